//! Finds conditions under which a guard would lose track of its program.

use std::fs;
use std::path::Path;

/// The key in the auxiliary vector for the address of the dynamic loader.
const AT_BASE: usize = 7;

/// Why this process cannot guard a program, and the fix.
#[expect(clippy::disallowed_methods, reason = "/proc is not on a disk")]
pub(super) fn obstacle() -> Option<&'static str> {
    let Ok(status) = fs::read("/proc/self/status") else {
        return Some("/proc is not mounted for this PID namespace: run `mount -t proc proc /proc`");
    };
    // The line has one id for each namespace, from that of /proc down to that of the process.
    let status = String::from_utf8_lossy(&status);
    let ids = status.lines().find_map(|it| it.strip_prefix("NSpid:"));
    if ids.is_some_and(|ids| ids.split_whitespace().count() > 1) {
        return Some(
            "/proc belongs to an outer PID namespace, so it shows the wrong process ids: mount a new one, as `unshare --mount-proc` does",
        );
    }
    if is_started_through_loader() {
        return Some(
            "this executable was started through the dynamic loader (ld.so), so it cannot start itself as the guard: start it directly",
        );
    }
    let lists_children = Path::new("/proc/thread-self/children").exists();
    if !lists_children && !rustix::process::geteuid().is_root() && hides_processes() {
        return Some(
            "/proc is mounted with hidepid, and this kernel does not list the children of a process: mount /proc without hidepid",
        );
    }
    None
}

/// `/proc/self/exe` is then the loader, which would run the guard's first argument: the program, without any guard.
#[expect(clippy::disallowed_methods, reason = "/proc is not on a disk")]
fn is_started_through_loader() -> bool {
    let vector = fs::read("/proc/self/auxv").unwrap_or_default();
    let words = vector.as_chunks().0.iter();
    let words: Vec<usize> = words.map(|it| usize::from_ne_bytes(*it)).collect();
    // The kernel has mapped no loader, although this executable needs one.
    !cfg!(target_feature = "crt-static") && words.as_chunks().0.contains(&[AT_BASE, 0])
}

#[expect(clippy::disallowed_methods, reason = "/proc is not on a disk")]
fn hides_processes() -> bool {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let newest = mounts.lines().rfind(|it| it.contains(" /proc proc "));
    newest.is_some_and(|it| it.contains("hidepid="))
}
