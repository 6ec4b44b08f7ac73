//! The log in a folder. It keeps its data in order, whatever happens to its files. `tests/programs/disk` fills its disk and
//! kills its process.

mod commit_file;
mod cut_off;
#[cfg(unix)] // these tests read the file of an open log, which Windows locks
mod damage;
mod flushes;
mod mistakes;
mod model;
#[cfg(unix)]
mod open_files;
mod purging;
mod reopening;
mod snapshots;
mod tools;
mod whole;
