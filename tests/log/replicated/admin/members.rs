//! Members that change at run time, and a status that says whether a node can be restarted.

use std::net::TcpListener;

use streamraft::ReplicaConfig;
use streamraft::replicated::{Admin, RequestError};
use support::folder::Folder;
use support::{PATIENCE, until_async};

use super::{SECRET, Site, admin, node, ready, start};
use crate::replicated::nodes::{Running, stop_all};

impl Site {
    fn entry(&self, id: &str) -> String {
        let (_, port) = self.ports.iter().find(|it| it.0 == id).unwrap();
        format!("{id}={}", port.address())
    }

    /// The settings of `id` with a list of the nodes whose ids are the letters of `list`.
    fn listing(&self, id: &str, list: &str) -> ReplicaConfig {
        let peers = list.chars().map(|it| self.entry(&it.to_string()));
        let config = ReplicaConfig::new("bank", peers, &*self.folder);
        config.id(id).new_cluster("always").peers_secret(SECRET)
    }
}

#[tokio::test]
async fn a_single_node_grows_through_its_handle_and_then_removes_itself() {
    let site = Site::new(&["a", "b", "c"]);
    let a = start(node(site.listing("a", "a")));
    a.write(5).await.unwrap();
    let [b, c] = [("b", "ab"), ("c", "ac")].map(|(id, list)| start(node(site.listing(id, list))));
    for id in ["b", "b", "c"] {
        a.add_member(&site.entry(id)).await.unwrap();
    }
    assert!(c.is_ready());
    a.remove_member("a").await.unwrap();
    assert_eq!(b.write(1).await, Ok(6));
    let status = ready(&c).await;
    assert_eq!(
        status.peers.unwrap(),
        [site.entry("b"), site.entry("c")].join(",")
    );
    assert!(status.restart_risk.unwrap().contains("two voters"));
    until_async(PATIENCE, async || {
        a.write(0).await == Err(RequestError::Stopped)
    })
    .await;
    c.add_member(&site.entry("a")).await.unwrap();
    assert_eq!(a.write(1).await, Ok(7));
}

#[tokio::test]
async fn a_node_without_a_list_adds_nobody() {
    let (site, folder) = (Site::new(&["local", "b"]), Folder::new());
    let alone = ReplicaConfig::new("bank", [""; 0], &*folder).new_cluster("always");
    drop(start(node(site.config("b"))));
    let alone = start(node(alone));
    alone.write(1).await.unwrap();
    let error = alone.add_member(&site.entry("b")).await.unwrap_err();
    assert!(error.to_string().contains("has no peer list"), "{error}");
}

#[tokio::test]
async fn a_node_that_was_down_learns_the_new_members_and_survives_a_damaged_file() {
    let site = Site::new(&["a", "b", "c", "d", "e"]);
    let run = |id, list| Running::start(&site.listing(id, list));
    let [a, b, c] = ["a", "b", "c"].map(|id| run(id, "abc"));
    c.bank.caught_up().await.unwrap();
    c.stop().await;
    let (d, e) = (run("d", "ad"), run("e", "ae"));
    for id in ["d", "e"] {
        a.bank.add_member(&site.entry(id)).await.unwrap();
    }
    a.bank.remove_member("b").await.unwrap();
    let c = run("c", "abc");
    until_async(PATIENCE, async || c.bank.is_ready()).await;
    d.bank.remove_member("a").await.unwrap();
    stop_all([a, b, c, d, e]).await;

    let file = site.folder.join("e.node/members");
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[40] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    let nodes = [run("c", "abc"), run("e", "ae")];
    nodes[1].bank.caught_up().await.unwrap();
    let expected = ["c", "d", "e"].map(|id| site.entry(id)).join(",");
    let only_e = Admin::new(site.listing("e", "e")).unwrap();
    until_async(PATIENCE, async || {
        (only_e.status().await).is_ok_and(|it| it.peers.as_ref() == Some(&expected))
    })
    .await;
    stop_all(nodes).await;
}

#[tokio::test]
async fn followers_that_cannot_reach_each_other_say_so() {
    let (site, void) = (
        Site::new(&["a", "b", "c"]),
        TcpListener::bind("127.0.0.1:0").unwrap(),
    );
    let cut = |id: &str, other: &str| {
        let peers = [
            site.entry("a"),
            site.entry(id),
            format!("{other}={}", void.local_addr().unwrap()),
        ];
        ReplicaConfig::new("bank", peers, &*site.folder)
            .id(id)
            .can_lead(false)
    };
    let nodes = [site.config("a"), cut("b", "c"), cut("c", "b")].map(|it| start(node(it)));
    ready(&nodes[0]).await;
    until_async(PATIENCE, async || {
        let status = admin(site.config("a")).status().await.unwrap();
        let reasons = Vec::from_iter(status.members.iter().map(|it| it.reason.as_deref().unwrap_or("")));
        let is_right = matches!(reasons[..], ["", b, c] if b.contains("reach \"c\"") && c.contains("reach \"b\""))
            && status.restart_risk.as_ref().is_some_and(|it| it.contains("only one voter may lead"));
        is_right.then_some(()).ok_or_else(|| format!("{status:?}"))
    })
    .await;
}
