//! Keeps nodes without data from founding an empty cluster, unless an operator has permitted that.
//!
//! Nodes whose volumes are not mounted, and a new node whose peer list is missing, look exactly like a first deployment. The election
//! enforces the permission. This module follows its date, and tells the operator what is missing.

use std::path::Path;

use crate::raft::{DiskLog, Raft};
use crate::replica::config::invalid_setting;
use crate::replica::config::permission::{Day, Permission};
use crate::replica::{ReplicaConfig, ReplicaError};

/// For how many ticks of the supervisor a node waits for a peer that may found the cluster, before it logs why nobody does.
const PATIENCE: u32 = 8;

#[derive(Debug)]
pub(super) struct Founding {
    config: ReplicaConfig,
    permission: Permission,
    /// For how many ticks only the permission has been missing.
    barred_ticks: u32,
}

impl Founding {
    pub(super) fn new(config: &ReplicaConfig) -> Result<Self, ReplicaError> {
        Ok(Self {
            permission: config.permission()?,
            config: config.clone(),
            barred_ticks: 0,
        })
    }

    /// Why a node without data must not start. Without a peer list, it can only found a cluster, because nobody would contact it.
    pub(super) fn refusal(&self, directory: &Path) -> Option<ReplicaError> {
        let (field, problem) = match self.cluster_setting() {
            _ if !self.config.peers.is_empty() => return None,
            Some(setting) => (
                "peers",
                format!(
                    "not set, but {setting} is, and this node has no data: list all nodes, or only this one if it is to run alone"
                ),
            ),
            None if self.permission.is_valid_on(Day::today()) => return None,
            None => (
                "new_cluster",
                format!(
                    "this node has no peers, and no data in {}. {}",
                    directory.display(),
                    self.advice()
                ),
            ),
        };
        Some(invalid_setting(self.config.name(field), problem))
    }

    /// The name of a setting that a single node does not need, if there is one.
    pub(super) fn cluster_setting(&self) -> Option<String> {
        let field = (self.config.real_secret_field())
            .or(self.config.tls_dir.as_ref().map(|_| "tls_dir"))
            .or(self.config.listen.as_ref().map(|_| "listen"));
        field.map(|field| self.config.name(field))
    }

    /// Passes on the permission, which can expire while the node waits, and logs why an empty node is not elected.
    pub(super) fn tick(&mut self, raft: &mut Raft<DiskLog>) {
        if raft.log().last().index > 0 {
            return;
        }
        raft.permit_founding(self.permission.is_valid_on(Day::today()));
        if !raft.log().election().waits_for_permission() {
            return;
        }
        self.barred_ticks = self.barred_ticks.saturating_add(1);
        if self.barred_ticks < PATIENCE || !self.barred_ticks.is_power_of_two() {
            return;
        }
        if raft.state().hard_state().membership().cluster_id != 0 {
            tracing::error!(
                "the first leader of this cluster stopped before this node had any of its data: start that node again, and set {} if \
                 it has no data either. If its disk is lost, move the logs of the other nodes aside, and begin again",
                self.config.permission_line(Day::today())
            );
        } else if !raft.end_if_banned() {
            tracing::error!("no listed node has any data. {}", self.advice());
        }
    }

    fn advice(&self) -> String {
        self.config.founding_advice(self.permission)
    }
}
