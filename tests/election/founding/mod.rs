//! Nodes with stores found one cluster, whatever happens to their lists and disks.

mod day;
mod lists_and_disks;
mod other_cluster;
mod random;
mod world;
