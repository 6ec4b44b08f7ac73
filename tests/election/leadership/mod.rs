//! `Leadership`: the rest of a program works only while its node has a lease.

mod cancelled;
mod failing_work;
mod job_state;
mod load_retry;
mod routing;
mod state;
pub(crate) mod view;
mod work;
