//! Asks the nodes about themselves: those in the operator's list, and the members that their answers name.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

use super::link::Link;
use super::status::Cluster;
use super::{Admin, Answer, Report, failures, reports};
use crate::types::id::NodeId;

impl Admin {
    /// Asks all nodes, until one of them `is_wanted`. Fails if none answers.
    pub(super) async fn survey(
        &self,
        wait: Duration,
        is_wanted: impl Fn(&Report) -> bool,
    ) -> Result<Vec<Answer>, String> {
        let silent = format!(
            "no answer within {wait:?}: the node may be frozen or cut off, or this may be another one of its ports"
        );
        let (mut answers, mut pending) = (Vec::<Answer>::new(), BTreeSet::new());
        let (mut asking, mut links) = (FuturesUnordered::new(), self.links.to_vec());
        let rounds = async {
            let mut is_found = false;
            loop {
                for link in links.drain(..) {
                    let at = answers.len();
                    answers.push((link.clone(), Err(silent.clone())));
                    pending.insert(at);
                    asking.push(async move { (at, link.report(&self.service).await) });
                }
                let cluster = Cluster::of(&answers);
                let awaited = pending.iter().filter_map(|at| Some(&answers.get(*at)?.0));
                let mut awaited = awaited.filter(|it| !is_needless(it, &cluster, &answers));
                // One listed node of another cluster leads to its leader, and must not outrun the other listed nodes.
                if !awaited.any(|it| !is_found || !it.is_learned()) {
                    return;
                }
                let Some((at, answer)) = asking.next().await else {
                    return;
                };
                pending.remove(&at);
                let is_match = answer.as_ref().is_ok_and(&is_wanted);
                links.extend(answer.iter().flat_map(|it| self.learn(it, &answers)));
                let Some((link, place)) = answers.get_mut(at) else {
                    return;
                };
                (*place, is_found) = (answer, is_found || is_match);
                if is_match && !link.is_learned() {
                    return;
                }
            }
        };
        let _ = timeout(wait, rounds).await;
        if reports(&answers).next().is_none() {
            return Err(format!("no node has answered: {}", failures(&answers)));
        }
        Ok(without_needless(&answers))
    }

    /// The links to the members that `report` knows at other addresses than those that were tried.
    fn learn(&self, report: &Report, answers: &[Answer]) -> Vec<Link> {
        let (Some(details), Some(dialer)) = (&report.details, &self.dialer) else {
            return Vec::new();
        };
        let membership = &report.membership;
        let mut list = (details.roster).list_of(membership.voters.iter().chain(&membership.target));
        list.retain(|id, address| {
            let mut known = answers.iter().filter(|(link, _)| link.id() == Some(id));
            *id != report.id
                && !known.any(|(link, it)| it.is_ok() || link.address() == Some(address))
        });
        let link = |(id, address)| Link::Learned(id, address, dialer.clone());
        list.into_iter().map(link).collect()
    }
}

/// Whether the node has answered at some address, or an operator has removed it.
fn is_needless(link: &Link, cluster: &Cluster<'_>, answers: &[Answer]) -> bool {
    let has_answered = |id: &NodeId| reports(answers).any(|(_, it)| it.id == *id);
    (link.id()).is_some_and(|id| cluster.has_removed(id) || has_answered(id))
}

/// Keeps one answer of each node, and the failures of the nodes without one.
fn without_needless(answers: &[Answer]) -> Vec<Answer> {
    let (cluster, mut seen) = (Cluster::of(answers), BTreeSet::new());
    // The report that tells of its own node's removal may be the only one.
    let has_member = reports(answers).any(|(_, it)| !cluster.has_removed(&it.id));
    let is_kept = |(link, answer): &&Answer| match answer {
        Ok(it) => !(has_member && cluster.has_removed(&it.id)) && seen.insert(it.id.clone()),
        Err(_) => !is_needless(link, &cluster, answers),
    };
    answers.iter().filter(is_kept).cloned().collect()
}
