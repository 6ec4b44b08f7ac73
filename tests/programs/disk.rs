//! The log on disks that fill up, and in processes that are killed. `tests/log/disk` has its other tests.

mod disks;
mod failed_sync;
mod processes;
#[path = "../log/disk/tools.rs"]
#[expect(dead_code, reason = "`tests/log` uses the rest")]
mod tools;
mod volume;
