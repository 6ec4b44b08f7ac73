#[tokio::test(start_paused = true)]
async fn the_job_gets_the_token() {
    let manual = streamraft::ManualLeadership::new();
    let (starts, mut started) = tokio::sync::mpsc::channel(8);
    let job = async move |term: streamraft::Term| starts.send(term.token()).await.unwrap();
    tokio::spawn(manual.leadership().each(job));
    let token = manual.grant();
    assert_eq!(started.recv().await, Some(token));
}
