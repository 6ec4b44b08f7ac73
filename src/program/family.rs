//! A program and all processes that it has started, even those that have left its group or lost their parent.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use rustix::process::{
    Pid, Signal, WaitOptions, getpid, kill_process, kill_process_group, set_child_subreaper, wait,
};

use super::protocol::Process;
use crate::runtime::blocking::pause;

/// A process that survives SIGKILL for this long is reported.
const KILL_PATIENCE: Duration = Duration::from_secs(2);

/// Fields in the line `ID (NAME) STATE PARENT GROUP SESSION ..`, counted after the name.
const PARENT: usize = 1;
const SESSION: usize = 3;

/// All descendants of this process. Dropping the value kills them, and waits for their end.
pub(super) struct Family {
    program: Pid,
    status: Option<i32>,
}

impl Family {
    pub(super) fn start(program: &mut Command) -> io::Result<Self> {
        // Orphans become children of this process, and not of `init`.
        set_child_subreaper(Some(getpid()))?;
        Ok(Self {
            program: Pid::from_child(&program.spawn()?),
            status: None,
        })
    }

    fn id(&self) -> i32 {
        self.program.as_raw_pid()
    }

    /// The raw status of the program, after [`reap`](Self::reap) has found its end.
    pub(super) fn status(&self) -> Option<i32> {
        self.status
    }

    /// Collects the processes that have ended. Returns whether any is left.
    pub(super) fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((id, status))) if id == self.program => {
                    self.status.get_or_insert(status.as_raw());
                }
                Ok(Some(_)) => {}
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }

    /// Call this only while the program runs. After its exit, its id may belong to another process.
    pub(super) fn signal_program(&self, signal: Signal) {
        send(self.id(), signal);
    }

    pub(super) fn signal_all(&self, signal: Signal) {
        for id in descendants() {
            send(id, signal);
        }
    }

    pub(super) fn terminate_rest(&self) {
        let is_program = |id: &i32| self.status.is_none() && *id == self.id();
        for id in descendants().into_iter().filter(|id| !is_program(id)) {
            send(id, Signal::TERM);
        }
    }

    #[expect(clippy::disallowed_methods, reason = "/proc is not on a disk")]
    pub(super) fn first_survivor() -> Option<Process> {
        let id = *descendants().first()?;
        let mut name = fs::read(format!("/proc/{id}/comm")).unwrap_or_default();
        name.resize(Process::default().name.len(), 0);
        let name = name.try_into().unwrap_or_default();
        Some(Process { id, name })
    }

    /// Kills all processes, and waits until they have exited. Calls `on_survivor` once if that takes long.
    pub(super) fn kill(&mut self, on_survivor: impl FnOnce(Process)) {
        // One call reaches most processes, however fast they multiply. After the program's exit, its id may be another's.
        if self.status.is_none() {
            kill_group(self.id());
        }
        let (mut time, mut waited) = (Duration::from_millis(1), Duration::ZERO);
        let mut on_survivor = Some(on_survivor);
        while self.reap() {
            self.signal_all(Signal::KILL);
            if let Some(report) = on_survivor.take_if(|_| waited >= KILL_PATIENCE) {
                report(Self::first_survivor().unwrap_or_default());
            }
            pause(time);
            waited += time;
            // A process can hang in the kernel, or belong to another user.
            time = Duration::from_millis(100).min(time * 5 / 4);
        }
    }
}

impl Drop for Family {
    fn drop(&mut self) {
        self.kill(drop);
    }
}

fn send(id: i32, signal: Signal) {
    // The process may have exited meanwhile.
    let _ = Pid::from_raw(id).map(|id| kill_process(id, signal));
}

/// Each descendant of this process once, parents first.
fn descendants() -> Vec<i32> {
    let mut by_parent = processes_by(PARENT);
    let (mut found, mut seen) = (Vec::new(), BTreeSet::new());
    let mut parents = vec![getpid().as_raw_pid()];
    while let Some(parent) = parents.pop() {
        let scanned = by_parent.remove(&parent).unwrap_or_default();
        let children = scanned.into_iter().chain(listed_children(parent));
        for child in children.filter(|id| seen.insert(*id)) {
            found.push(child);
            parents.push(child);
        }
    }
    found
}

/// With `hidepid`, a scan of /proc misses setuid programs and others that may not be traced, such as `ssh-agent`. The list of their
/// parent still names them. Their own children appear in the guard's list once they are orphans. Not every kernel has these lists.
#[expect(clippy::disallowed_methods, reason = "/proc is not on a disk")]
fn listed_children(parent: i32) -> Vec<i32> {
    let threads = fs::read_dir(format!("/proc/{parent}/task"));
    let threads = threads.into_iter().flatten().flatten();
    let lists = threads.flat_map(|thread| fs::read_to_string(thread.path().join("children")));
    let lists: String = lists.collect();
    lists.split_whitespace().flat_map(str::parse).collect()
}

fn kill_group(id: i32) {
    // For the system, 1 stands for all processes.
    if let Some(group) = Some(id).filter(|id| *id > 1).and_then(Pid::from_raw) {
        let _ = kill_process_group(group, Signal::KILL);
    }
}

/// Kills what a guard that was killed has left of its program. Only a daemon leaves the program's session.
pub(super) fn kill_session(program: i32) {
    kill_group(program);
    for id in processes_by(SESSION).remove(&program).unwrap_or_default() {
        // Programs such as `timeout` lead a group of their own.
        kill_group(id);
        send(id, Signal::KILL);
    }
}

/// The ids of all processes, by the value of this field.
#[expect(clippy::disallowed_methods, reason = "/proc is not on a disk")]
fn processes_by(field: usize) -> BTreeMap<i32, Vec<i32>> {
    let mut processes = BTreeMap::<i32, Vec<i32>>::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        if let Some(id) = entry.file_name().to_str().and_then(|it| it.parse().ok())
            && let Ok(stat) = fs::read(entry.path().join("stat"))
            && let Some(value) = parse(&stat, field)
        {
            processes.entry(value).or_default().push(id);
        }
    }
    processes
}

/// The name of a process can hold any bytes.
fn parse(stat: &[u8], field: usize) -> Option<i32> {
    let rest = stat.rsplit(|byte| *byte == b')').next()?;
    let mut fields = str::from_utf8(rest).ok()?.split_whitespace();
    fields.nth(field)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_hide_the_parent_of_a_process() {
        assert_eq!(parse(b"9 (a) S 1 \xff\n) R 7 9 9 0", PARENT), Some(7));
    }
}
