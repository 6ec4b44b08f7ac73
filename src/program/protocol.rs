//! The messages between a replica and its guard. Both are the same executable, so the format may change with any release.

use std::fmt;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use super::stopping::Timing;

/// From the replica to the guard.
#[derive(Clone, Copy, Debug)]
pub(super) struct Order {
    /// The end of the lease.
    pub(super) until: Duration,
    pub(super) is_ending: bool,
    pub(super) timing: Timing,
    pub(super) signal: i32,
    /// The signals to send to the program now. Bit `n` stands for signal `n`.
    pub(super) forward: u64,
}

impl Order {
    pub(super) fn encode(self) -> Vec<u8> {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let numbers = [
            nanos(self.until),
            self.is_ending.into(),
            nanos(self.timing.delay),
            self.timing.head_start.map_or(0, |it| nanos(it).max(1)),
            nanos(self.timing.grace),
            self.signal.unsigned_abs().into(),
            self.forward,
        ];
        numbers.map(u64::to_le_bytes).concat()
    }

    pub(super) fn read(socket: &mut UnixStream) -> io::Result<Self> {
        let mut numbers = [[0; 8]; 7];
        socket.read_exact(numbers.as_flattened_mut())?;
        let [until, is_ending, delay, head_start, grace, signal, forward] =
            numbers.map(u64::from_le_bytes);
        Ok(Self {
            until: Duration::from_nanos(until),
            is_ending: is_ending != 0,
            timing: Timing {
                delay: Duration::from_nanos(delay),
                head_start: (head_start != 0).then(|| Duration::from_nanos(head_start)),
                grace: Duration::from_nanos(grace),
            },
            signal: signal.try_into().map_err(io::Error::other)?,
            forward,
        })
    }
}

/// A process, for the log.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Process {
    pub(super) id: i32,
    /// The kernel's name for it, padded with zeros.
    pub(super) name: [u8; 15],
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = String::from_utf8_lossy(&self.name);
        write!(f, "{} ({:?})", self.id, name.trim_end_matches(['\0', '\n']))
    }
}

/// From the guard to the replica. The guard never logs, because a full pipe would block it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Report {
    /// The id of the program's process, and of its group. The launcher sends it before the program can run.
    Started(i32),

    /// This process has outlived the program, and is cut off.
    Leftover(Process),
    /// This process has outlived the grace period.
    Killed(Process),
    Unkillable(Process),

    // After each of the following, none of the program's processes is left.
    /// The program has exited by itself, with this raw status.
    Exited(i32),
    /// The replica or a signal has asked for the stop.
    Stopped,
    /// The lease has ended.
    Lapsed,
    /// The guard has failed, and would fail again.
    Unsupported,
}

impl Report {
    pub(super) const LEN: usize = 20;

    pub(super) fn send(self, socket: &mut UnixStream) {
        let number = |id| Process {
            id,
            ..Process::default()
        };
        let (kind, Process { id, name }) = match self {
            Self::Started(id) => (0, number(id)),
            Self::Leftover(process) => (1, process),
            Self::Killed(process) => (2, process),
            Self::Unkillable(process) => (3, process),
            Self::Exited(status) => (4, number(status)),
            Self::Stopped => (5, number(0)),
            Self::Lapsed => (6, number(0)),
            Self::Unsupported => (7, number(0)),
        };
        // The replica may be gone.
        let _ = socket.write_all(&[&[kind][..], &id.to_le_bytes(), &name].concat());
    }

    pub(super) fn decode([kind, a, b, c, d, name @ ..]: [u8; Self::LEN]) -> Self {
        let id = i32::from_le_bytes([a, b, c, d]);
        match kind {
            0 => Self::Started(id),
            1 => Self::Leftover(Process { id, name }),
            2 => Self::Killed(Process { id, name }),
            3 => Self::Unkillable(Process { id, name }),
            4 => Self::Exited(id),
            5 => Self::Stopped,
            6 => Self::Lapsed,
            _ => Self::Unsupported,
        }
    }
}
