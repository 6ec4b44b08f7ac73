use std::time::Duration;
use streamraft::{Id, Leadership};
use streamraft::replicated::{ReplicatedHandle, StateMachine};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Invoices(Vec<u64>);

impl StateMachine for Invoices {
    type Command = u64;
    type Answer = ();
    fn apply(&mut self, number: u64, _rules: u32) { self.0.push(number) }
}

// let job = bill(replica.leadership(), replica.handle());
// replica.run(job, shutdown).await?;
async fn bill(leadership: Leadership<impl Id>, invoices: ReplicatedHandle<Invoices>) {
    leadership.try_each(async move |mut term| {
        while term.tick(Duration::from_secs(1)).await {
            let last = invoices.read(|it| it.0.last().copied()).await?;
            invoices.write(last.unwrap_or(0) + 1).await?; // fails if another leader came in between
        }
        Ok(())
    }).await;
}
// end of the snippet

/// The lines in the program's comment must compile.
async fn _run(replica: streamraft::replicated::Replicated<Invoices>, shutdown: impl Future) -> Result<(), streamraft::ReplicaError> {
    let job = bill(replica.leadership(), replica.handle());
    replica.run(job, shutdown).await
}

#[test]
fn the_guide_shows_this_job() {
    let (program, _) = include_str!("invoices.rs").split_once("\n// end").unwrap();
    let snippets = support::pages::snippets("src/guide/replicated_log.md", "rust");
    assert!(snippets.iter().any(|it| it.trim() == program));
}

#[tokio::test(start_paused = true)]
async fn each_invoice_gets_the_next_number_through_stalls_of_the_leader() {
    let (mut group, ids, handles) = super::three::<Invoices>(streamraft::raft::LogLimits::default()).await;
    for (id, invoices) in ids.iter().zip(handles.clone()) {
        tokio::spawn(bill(group.nodes[id].leadership(), invoices));
    }
    for _ in 0..4 {
        group.run(Duration::from_secs(3)).await;
        let leader = group.leader().unwrap();
        let stalled = group.nodes.remove(&leader).unwrap();
        group.run(Duration::from_secs(3)).await;
        group.nodes.insert(leader, stalled);
    }
    let numbers = group.until(handles[0].read(|it| it.0.clone())).await.unwrap();
    assert!(numbers.len() >= 12 && numbers.iter().copied().eq(1..=numbers.len() as u64), "{numbers:?}");
}
