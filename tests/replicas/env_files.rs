//! However a line of an env file is written and delivered, the replica joins the same service or fails with the setting's name.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use support::folder::Folder;

use crate::doubtful_settings::{lead, try_settings};

const STAGE: &str = "prod";

/// The spellings of the stage. The first is the clean form.
const STAGES: [&str; 11] = [
    STAGE,
    "$STAGE",
    "${STAGE}",
    "$(STAGE)",
    "{{ .Values.stage }}",
    "{{stage}}",
    "%i",
    "%STAGE%",
    "<stage>",
    "`stage`",
    "prod\u{200b}",
];

const QUOTES: [[&str; 2]; 6] = [
    ["", ""],
    ["\"", "\""],
    ["'", "'"],
    ["\"", ""],
    ["“", "”"],
    [" ", " "],
];

const ENDS: [&str; 10] = [
    "", "\r", " # live", "\t#live", " ; live", " // live", ";", ",", " \\", " OTHER=1",
];

/// Turns the text after the `=` into the value that the process gets. The second argument is the value of `STAGE`, if it is set.
type Platform = fn(&str, Option<&str>) -> String;

/// Expands variables outside single quotes, even unset ones, and ends the value at a space or `;`. Keeps a carriage return.
fn shell(text: &str, stage: Option<&str>) -> String {
    let expand = |text: &str| {
        let stage = stage.unwrap_or_default();
        let text = text.replace("${STAGE}", stage).replace("$STAGE", stage);
        // Both run a command that does not exist.
        text.replace("$(STAGE)", "").replace("`stage`", "")
    };
    let word = |text: &str| expand(text.split([' ', '\t', ';']).next().unwrap());
    match quoted(text) {
        Some(('\'', inside, rest)) => inside.to_owned() + &word(rest),
        Some((_, inside, rest)) => expand(inside) + &word(rest),
        None => word(text),
    }
}

/// `EnvironmentFile=` removes quotes and the spaces around a value, but keeps variables and trailing comments.
fn systemd(text: &str, _: Option<&str>) -> String {
    let text = text.trim();
    quoted(text).map_or_else(
        || text.to_owned(),
        |(_, inside, rest)| inside.to_owned() + rest.trim_start(),
    )
}

/// `docker run --env-file` and `kubectl create configmap --from-env-file` keep all but the end of the line.
fn docker(text: &str, _: Option<&str>) -> String {
    text.trim_end_matches('\r').to_owned()
}

/// `env:` expands only `$(NAME)`, and only if that variable is defined further up. A block scalar ends with a line break.
fn kubernetes(text: &str, stage: Option<&str>) -> String {
    text.replace("$(STAGE)", stage.unwrap_or("$(STAGE)")) + "\n"
}

/// The opening quote, the text up to the closing one, and the rest.
fn quoted(text: &str) -> Option<(char, &str, &str)> {
    let quote = text.chars().next().filter(|it| "\"'".contains(*it))?;
    let (inside, rest) = text[1..].split_once(quote)?;
    Some((quote, inside, rest))
}

/// The texts that platforms deliver for a value that ends with the stage: each single change, each end after quotes, and a sample of other combinations.
fn deliveries(start: &str, random: &mut StdRng) -> BTreeSet<String> {
    let mut lines = Vec::from_iter(STAGES.map(|it| (QUOTES[0], it, "")));
    lines.extend(QUOTES.map(|it| (it, STAGE, "")));
    for quotes in &QUOTES[..2] {
        lines.extend(ENDS.map(|it| (*quotes, STAGE, it)));
    }
    for _ in 0..12 {
        let [stage, end] = [&STAGES[..4], &ENDS].map(|it| *it.choose(random).unwrap());
        lines.push((*QUOTES.choose(random).unwrap(), stage, end));
    }
    let mut values = BTreeSet::new();
    for ([open, close], stage, end) in lines {
        let text = format!("{open}{start}{stage}{close}{end}");
        for platform in [shell as Platform, systemd, docker, kubernetes] {
            values.insert(platform(&text, random.random_bool(0.5).then_some(STAGE)));
        }
    }
    values
}

/// Every service has files of its own. A replica that is refused may leave a lock file.
fn files(directory: &Path) -> BTreeSet<PathBuf> {
    let paths = directory.read_dir().unwrap().map(|it| it.unwrap().path());
    let files = paths.flat_map(|it| match it.is_dir() {
        true => files(&it),
        false => BTreeSet::from([it]),
    });
    files
        .filter(|it| it.extension().is_none_or(|it| it != "lock"))
        .collect()
}

async fn check(setting: &str, start: &str, others: &[(&str, &str)], seed: u64) {
    let folder = Folder::new();
    let root = folder.to_str().unwrap();
    let start = start.replace("DIR", root);
    let others = Vec::from_iter(others.iter().map(|it| (it.0, it.1.replace("DIR", root))));
    let run = async |value: &str| {
        // Entrypoints and volumes create whichever directory they are given.
        if setting == "DATA_DIR" && value.starts_with(root) {
            drop(fs::create_dir_all(value));
        }
        let mut variables = vec![(setting, value)];
        variables.extend(others.iter().map(|it| (it.0, &*it.1)));
        lead(try_settings(&variables)?).await
    };
    run(&format!("{start}{STAGE}")).await.unwrap();
    let (before, mut joined) = (files(&folder), 0);
    for value in deliveries(&start, &mut StdRng::seed_from_u64(seed)) {
        match run(&value).await.map_err(|it| it.to_string()) {
            Ok(()) => joined += 1,
            Err(error) => assert!(
                error.contains(&format!("ORDERS_{setting}")),
                "{value:?}: {error}"
            ),
        }
        assert_eq!(files(&folder), before, "{value:?} starts a second service");
    }
    assert!(joined >= 4, "quotes and spaces alone are no reason to fail");
}

#[tokio::test]
async fn the_name() {
    check("CLUSTER", "orders-", &[("REGISTER", "file:DIR")], 1).await;
}

#[tokio::test]
async fn the_register() {
    check("REGISTER", "file:DIR/orders-", &[], 2).await;
}

#[tokio::test]
async fn the_data_directory() {
    check("DATA_DIR", "DIR/data-", &[("PEERS", "a=127.0.0.1:0")], 3).await;
}

#[tokio::test]
async fn the_id() {
    let others = [("PEERS", "a-prod=127.0.0.1:0"), ("DATA_DIR", "DIR")];
    check("ID", "a-", &others, 4).await;
}
