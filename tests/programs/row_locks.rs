//! The SQL of the guide on a real Postgres.

use std::time::Duration;

use support::pages::{fencing_snippets, snippets};
use support::postgres::Server;
use support::sample::sample;
use tokio_postgres::{Client, NoTls};

async fn connect(server: &Server) -> Client {
    let address = format!("host={} user=test dbname=postgres", server.folder.display());
    let (client, connection) = tokio_postgres::connect(&address, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

#[tokio::test]
async fn without_functions_the_fence_and_the_hourly_job_free_the_row_of_a_silent_leader() {
    let Some(server) = Server::start() else {
        return;
    };
    let fence = crate::fences::sql("-- Once:");
    let fence = fence.split_once("\n\n").expect("tables, and a transaction");
    let runs = crate::fences::sql("create table runs");
    let blocks = fencing_snippets("");
    let once = blocks
        .iter()
        .find(|it| it.contains("fn process_hour"))
        .unwrap();
    let insert = once.split('"').find(|it| it.starts_with("insert")).unwrap();
    let limit = fence.1.lines().find(|it| it.starts_with("set local"));
    let once = format!("{} {insert}", limit.unwrap());
    for (tables, round) in [fence, (&runs, &once)] {
        let round = round.replace("$1", "7").replace("'10s'", "'100ms'");
        let (old, new) = (connect(&server).await, connect(&server).await);
        old.batch_execute(tables).await.unwrap();
        old.batch_execute(&format!("begin; {round}")).await.unwrap();
        let next = tokio::time::timeout(Duration::from_secs(120), new.batch_execute(&round));
        next.await.expect("the row is freed").unwrap();
        assert!(old.batch_execute("commit").await.is_err(), "{round}");
    }
    the_query_names_the_leader(&connect(&server).await).await;
}

async fn the_query_names_the_leader(database: &Client) {
    let query = snippets("src/guide/operations.md", "sql").remove(0);
    let query = query.trim_end_matches(';');
    let table = "streamraft_registers (name, value) as (values ('orders', $1::bytea))";
    let query = format!("with {table} select ({query}) ->> 'id'");
    for value in [sample("store/record.json"), Vec::new()] {
        let row = database.query_one(&query, &[&value]).await;
        let leader: Option<String> = row.unwrap().get(0);
        assert_eq!(leader.is_none(), value.is_empty());
    }
}
