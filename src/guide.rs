//! The guide.
//!
//! The examples need `tokio` with its feature `full`, and most of them also the crate `futures`.
//!
//! | I want to | page |
//! |---|---|
//! | run with Kubernetes, Postgres or S3 | [`anywhere`] |
//! | run with a list of peers | [`production`], [`two_replicas`] |
//! | set up health checks, deployments, fences and alerts | [`operate`] |
//! | find out why nobody leads | [`nobody_leads`] |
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

#[cfg_attr(all(feature = "tcp", feature = "file"), doc = include_str!("guide/production.md"))]
#[cfg_attr(
    not(all(feature = "tcp", feature = "file")),
    doc = "The chapter on running a service comes with the features `tcp` and `file`."
)]
pub mod production {}

#[cfg_attr(all(feature = "tcp", feature = "file"), doc = include_str!("guide/jobs.md"))]
#[cfg_attr(
    not(all(feature = "tcp", feature = "file")),
    doc = "The chapter on jobs comes with the features `tcp` and `file`."
)]
pub mod jobs {}

#[cfg_attr(all(feature = "tcp", feature = "file"), doc = include_str!("guide/anywhere.md"))]
#[cfg_attr(
    not(all(feature = "tcp", feature = "file")),
    doc = "The chapter on replicas with a register comes with the features `tcp` and `file`."
)]
pub mod anywhere {}

#[cfg_attr(all(feature = "tcp", feature = "file"), doc = include_str!("guide/kubernetes.md"))]
#[cfg_attr(
    not(all(feature = "tcp", feature = "file")),
    doc = "The chapter on Kubernetes comes with the features `tcp` and `file`."
)]
pub mod kubernetes {}

#[cfg_attr(all(feature = "tcp", feature = "file"), doc = include_str!("guide/shares.md"))]
#[cfg_attr(
    not(all(feature = "tcp", feature = "file")),
    doc = "The chapter on shares comes with the features `tcp` and `file`."
)]
pub mod shares {}

#[cfg_attr(all(feature = "tcp", feature = "file"), doc = include_str!("guide/two_replicas.md"))]
#[cfg_attr(
    not(all(feature = "tcp", feature = "file")),
    doc = "The chapter on two replicas comes with the features `tcp` and `file`."
)]
pub mod two_replicas {}

#[cfg_attr(all(feature = "tcp", feature = "file"), doc = include_str!("guide/security.md"))]
#[cfg_attr(
    not(all(feature = "tcp", feature = "file")),
    doc = "The chapter on strangers and encryption comes with the features `tcp` and `file`."
)]
pub mod security {}

#[doc = include_str!("guide/operate.md")]
pub mod operate {}

#[doc = include_str!("guide/nobody_leads.md")]
pub mod nobody_leads {}

#[doc = include_str!("guide/timing.md")]
pub mod timing {}

#[doc = include_str!("guide/updates.md")]
pub mod updates {}

#[doc = include_str!("guide/leadership.md")]
pub mod leadership {}

#[doc = include_str!("guide/membership.md")]
pub mod membership {}

#[cfg_attr(feature = "groups", doc = include_str!("guide/groups.md"))]
#[cfg_attr(
    not(feature = "groups"),
    doc = "The chapter on many elections comes with the feature `groups`."
)]
pub mod groups {}

#[cfg_attr(feature = "raft", doc = include_str!("guide/log.md"))]
#[cfg_attr(
    not(feature = "raft"),
    doc = "The chapter on the replicated log comes with the feature `raft`."
)]
pub mod log {}

#[cfg_attr(feature = "sim", doc = include_str!("guide/simulation.md"))]
#[cfg_attr(
    not(feature = "sim"),
    doc = "The chapter on the simulator comes with the feature `sim`."
)]
pub mod simulation {}

#[cfg_attr(feature = "raft-redb", doc = include_str!("guide/storage.md"))]
#[cfg_attr(
    not(feature = "raft-redb"),
    doc = "The chapter on the log on disk comes with the feature `raft-redb`."
)]
pub mod storage {}

#[doc = include_str!("guide/performance.md")]
pub mod performance {}

#[doc = include_str!("guide/compose.md")]
pub mod compose {}

#[doc = include_str!("guide/recipes.md")]
pub mod recipes {}

#[doc = include_str!("guide/moving.md")]
pub mod moving {}

#[doc = include_str!("guide/contributing.md")]
pub mod contributing {
    #[doc = include_str!("guide/contributing/architecture.md")]
    pub mod architecture {}

    #[doc = include_str!("guide/contributing/anywhere.md")]
    pub mod anywhere {}

    #[doc = include_str!("guide/contributing/safety.md")]
    pub mod safety {}

    #[doc = include_str!("guide/contributing/tests.md")]
    pub mod tests {}

    #[doc = include_str!("guide/contributing/benchmarks.md")]
    pub mod benchmarks {}
}

/// The README's code, compiled by the tests of the documentation.
#[cfg(all(doctest, feature = "tcp", feature = "file"))]
#[doc = include_str!("../README.md")]
mod readme {}
