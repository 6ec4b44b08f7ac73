//! `Leadership`: the rest of a program works only while its node has a lease.

mod failing_work;
mod routing;
mod view;
mod work;
