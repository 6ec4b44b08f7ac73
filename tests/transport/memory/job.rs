use std::{error::Error, future::pending};
use streamraft::{Config, Id, Leadership, TinyRaft, Token, transport::MemoryNetwork};
use tokio::sync::mpsc;

async fn job<I: Id>(me: I, leadership: Leadership<I>, starts: mpsc::Sender<(I, Token)>) {
    let job = leadership.each(async move |term| {
        let _ = starts.send((me.clone(), term.token())).await; // your work goes here
    });
    job.await;
}

#[tokio::test(start_paused = true)]
async fn the_job_moves_when_the_leader_is_cut_off() -> Result<(), Box<dyn Error>> {
    let network = MemoryNetwork::new();
    let (starts, mut started) = mpsc::channel(8);
    for id in [1, 2, 3] {
        let node = TinyRaft::new(Config::with_id(id, [1, 2, 3])?)?;
        tokio::spawn(job(id, node.leadership(), starts.clone()));
        tokio::spawn(node.over(network.connect(id)).run(pending::<()>())); // no shutdown signal
    }
    let (leader, token) = started.recv().await.unwrap();
    network.isolate(&leader);
    let (successor, next_token) = started.recv().await.unwrap();
    assert!(successor != leader && next_token > token);
    Ok(())
}
