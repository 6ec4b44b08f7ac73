//! The log in a folder. It keeps its data in order, whatever happens to its process, its files and its disk.

mod cut_off;
#[cfg(unix)] // these tests read the file of an open log, which Windows locks
mod damage;
mod disks;
mod flushes;
mod mistakes;
mod model;
mod processes;
mod snapshots;
mod tools;
mod volume;
mod whole;
