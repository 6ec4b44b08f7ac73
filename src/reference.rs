//! Pages for look-up, on topics that belong to no single type. To learn the crate, start with the [guide](crate::guide).
//!
//! | I want to | page |
//! |---|---|
//! | find out why there is no leader, or what a log line means | [`troubleshooting`] |
//! | react to an alert | [`alerts`] |
//! | fence writes without SQL functions, or outside Postgres | [`fencing`] |
//! | operate a `StatefulSet`, or write an operator with kube-rs | [`kubernetes`] |
//! | set up certificates, or know what a leaked secret allows | [`security`] |
//! | plan for the handovers and outages of a `Replica` | [`replica_details`] |
//! | change the types of a replicated state | [`stored_values`] |
//! | run any program on one machine at a time, with the `streamraft` command | [`programs`] |
//! | compare measurements with the alternatives | [`performance`] |
//! | migrate from client-go, an advisory lock, etcd, openraft or tokioraft | [`migration`] |

#![allow(
    clippy::doc_markdown,
    reason = "product names such as MySQL are not code"
)]

use crate::guide::page;

page!(reference / alerts);
page!(reference / fencing);
page!(reference / kubernetes);
page!(reference / migration);
page!(reference / performance);
page!(
    reference / programs,
    "tcp",
    "file",
    "register-election",
    "process"
);
page!(
    reference / replica_details,
    "tcp",
    "file",
    "register-election"
);
page!(reference / security);
page!(reference / stored_values, "replicated");
page!(reference / troubleshooting);
