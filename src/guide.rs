//! The guide.
//!
//! The examples need `tokio` with its feature `full`, and most of them also the crate `futures`.
//!
//! | I want to | page |
//! |---|---|
//! | run with Kubernetes, Postgres or S3 | [`registers`] |
//! | run with a list of peers | [`production`], [`two_replicas`] |
//! | set up health checks, deployments, fences and alerts | [`operate`] |
//! | find out why nobody leads | [`nobody_leads`] |
//! | run a job at given times, or a program on one machine | [`schedules`], [`programs`] |
//! | divide queues, tenants or partitions over all replicas | [`shares`] |
//! | deploy in Kubernetes, or write an operator with kube-rs | [`kubernetes`] |
//! | survive errors, panics and hangs of a job, end a service cleanly, and test a job | [`jobs`] |
//! | know what a leader may do, and until when | [`leadership`] |
//! | add, remove or replace nodes | [`membership`] |
//! | keep strangers out, and encrypt the connections | [`security`] |
//! | choose timeouts | [`timing`] |
//! | know what stays the same between releases | [`updates`] |
//! | replicate state | [`log`], [`storage`] |
//! | run thousands of elections in one process | [`groups`] |
//! | test my service with simulated faults | [`simulation`] |
//! | compose a node with other streams and sinks | [`compose`] |
//! | solve a common task, or find the template for a service | [`recipes`] |
//! | move from tokioraft, tinyraft, a Kubernetes lease, an advisory lock, etcd or openraft | [`moving`] |
//! | compare the cost with alternatives | [`performance`] |
//! | contribute, or find the test behind a guarantee | [`contributing`] |

/// The text of a page, with the links that `src/build.rs` has translated for rustdoc.
macro_rules! text {
    ($($name:ident)/+) => {
        include_str!(concat!(env!("OUT_DIR"), "/src/guide", $("/", stringify!($name),)+ ".md"))
    };
}

/// A page, and the features that its code needs.
macro_rules! page {
    ($name:ident $(, $feature:literal)*) => {
        #[cfg_attr(all($(feature = $feature),*), doc = text!($name))]
        #[cfg_attr(not(all($(feature = $feature),*)), doc = concat!("This page needs the features:" $(, " `", $feature, "`")*))]
        pub mod $name {}
    };
}

page!(compose, "tcp", "file");
page!(groups, "groups");
page!(jobs, "tcp", "file");
page!(kubernetes, "tcp", "file");
page!(leadership);
page!(log, "raft");
page!(membership);
page!(moving);
page!(nobody_leads);
page!(operate, "tcp", "file");
page!(performance);
page!(production, "tcp", "file");
page!(programs, "tcp", "file", "process");
page!(recipes);
page!(registers, "tcp", "file");
page!(schedules, "tcp", "file");
page!(security, "tcp", "file");
page!(shares, "tcp", "file");
page!(simulation, "sim");
page!(storage, "raft-redb");
page!(timing);
page!(two_replicas, "tcp", "file");
page!(updates);

#[doc(hidden)]
pub use registers as anywhere;

#[doc = text!(contributing)]
pub mod contributing {
    #[doc = text!(contributing / architecture)]
    pub mod architecture {}

    #[doc = text!(contributing / register_election)]
    pub mod register_election {}

    #[doc(hidden)]
    pub use register_election as anywhere;

    #[doc = text!(contributing / safety)]
    pub mod safety {}

    #[doc = text!(contributing / tests)]
    pub mod tests {}

    #[doc = text!(contributing / benchmarks)]
    pub mod benchmarks {}
}

/// The README's code, compiled by the tests of the documentation.
#[cfg(all(doctest, feature = "tcp", feature = "file"))]
#[doc = include_str!("../README.md")]
mod readme {}
