//! `Leadership`: the rest of a program works only while its node has a lease.

mod blocked;
mod cache;
mod cancelled;
mod failing_work;
mod fairness;
mod gate;
mod gate_fairness;
mod job_state;
mod load_retry;
mod periodic_saves;
mod routing;
mod state;
mod terms;
mod view;
mod work;
