//! A grid of ordinary handovers and failovers, on virtual time. It notices when a change makes one of them slower or more expensive.
//!
//! `table.tsv` holds the accepted results. After a deliberate trade-off, or to add rows, rewrite it and review the diff:
//!
//! ```sh
//! STREAMRAFT_GRID=rewrite cargo test --test election grid::no_row -- --ignored
//! ```
//!
//! With the name of a row instead of `rewrite`, and with `--nocapture`, the command prints the events of that row.

mod held_runs;
mod peer_list;
mod register;
mod score;
mod service;
mod with_register;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{env, fs};

use futures::future::LocalBoxFuture;
use tracing::Level;

use score::Score;

/// The name of a situation, and the run that measures it.
type Row = (String, LocalBoxFuture<'static, Score>);

/// Plain `cargo test` runs one row in this many.
const SAMPLE: usize = 19;

fn rows() -> impl Iterator<Item = Row> {
    with_register::rows().into_iter().chain(peer_list::rows())
}

fn measure((name, run): Row) -> (String, Score) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().unwrap();
    (name, runtime.block_on(run))
}

fn path() -> PathBuf {
    support::root().join("tests/election/grid/table.tsv")
}

fn table() -> BTreeMap<String, Score> {
    let text = fs::read_to_string(path()).unwrap();
    let rows = text
        .lines()
        .skip(1)
        .map(|it| it.split_once('\t').expect(it));
    rows.map(|(name, values)| (name.to_owned(), Score::parse(values)))
        .collect()
}

fn check(rows: impl Iterator<Item = Row>) {
    let (table, mut worse) = (table(), Vec::new());
    for (name, score) in rows.map(measure) {
        let losses = score.losses(table[&name]);
        if !losses.is_empty() {
            worse.push(format!("{name}: {}", losses.join(", ")));
        }
    }
    let (count, help) = (worse.len(), file!());
    assert!(
        worse.is_empty(),
        "{count} rows are worse than the table (see {help}): {worse:#?}"
    );
}

#[test]
fn the_table_lists_exactly_the_rows_of_the_grid() {
    let mut names: Vec<_> = rows().map(|(name, _)| name).collect();
    names.sort();
    assert!(table().keys().eq(&names), "rewrite it: see {}", file!());
}

#[test]
fn a_sample_of_the_grid_is_not_clearly_worse_than_the_table() {
    check(rows().step_by(SAMPLE));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn no_row_of_the_grid_is_clearly_worse_than_the_table() {
    match env::var("STREAMRAFT_GRID").as_deref() {
        Err(_) => check(rows()),
        Ok("rewrite") => {
            let lines = rows()
                .map(measure)
                .map(|(name, it)| format!("{name}\t{it}\n"));
            let text = format!("row\t{}\n{}", Score::header(), String::from_iter(lines));
            fs::write(path(), text).unwrap();
        }
        Ok(name) => {
            let row = rows().find(|it| it.0 == name);
            let row = row.expect("STREAMRAFT_GRID must be `rewrite` or the name of a row");
            let (log, _guard) = support::traces::listen(Level::INFO);
            let (_, score) = measure(row);
            println!("{}\n{score:?}", log.lines().join("\n"));
        }
    }
}
