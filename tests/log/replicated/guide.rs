use std::collections::BTreeMap;
use serde::{Deserialize, Serialize};
use streamraft::replicated::{Replicated, ReplicatedHandle, StateMachine};
use streamraft::{Replica, ReplicaError};

#[derive(Default, Serialize, Deserialize)]
struct Bank { accounts: BTreeMap<String, u64>, invoices: Vec<u64> }

#[derive(Serialize, Deserialize)]
enum Command { Deposit { to: String, amount: u64 }, Invoice { number: u64 } }

impl StateMachine for Bank {
    type Command = Command;
    type Answer = u64;
    const NO_SIDE_EFFECTS: bool = true;
    fn apply(&mut self, command: Command, _rules: u32) -> u64 {
        match command {
            Command::Deposit { to, amount } => {
                let balance = self.accounts.entry(to).or_default();
                *balance = balance.saturating_add(amount);
                *balance
            }
            Command::Invoice { number } => { self.invoices.push(number); number }
        }
    }
}

async fn deposit(bank: ReplicatedHandle<Bank>) {
    let command = Command::Deposit { to: "ann".into(), amount: 1 };
    println!("{:?}", bank.write(command).await); // applied once, even across a failover
    println!("{:?}", bank.read(|bank| bank.accounts.values().sum::<u64>()).await);
}

#[tokio::main]
async fn main() -> Result<(), ReplicaError> {
    tracing_subscriber::fmt().init();
    let args: Vec<String> = std::env::args().collect();
    if let [_, action, file] = &args[..] && action == "restore" {
        return Replicated::<Bank>::restore_from_env("BANK", file).await;
    }
    let replica = Replicated::<Bank>::from_env("BANK")?;
    tokio::spawn(deposit(replica.handle())); // clone the handle for your request handlers
    let job = std::future::pending::<()>(); // no job for the leader yet
    replica.run(job, Replica::stop_signal()).await
}

use streamraft::{Id, Leadership};

// In `main`: let job = bill(replica.leadership(), replica.handle());
async fn bill(leadership: Leadership<impl Id>, bank: ReplicatedHandle<Bank>) {
    leadership.try_each(async move |mut term| {
        while term.tick(std::time::Duration::from_secs(1)).await {
            let last = bank.read(|bank| bank.invoices.last().copied()).await?;
            let number = last.unwrap_or(0) + 1;
            bank.write(Command::Invoice { number }).await?; // fails if another leader came in between
        }
        Ok(())
    }).await;
}

#[test]
fn all_nodes_apply_the_commands_alike() {
    let pay = |amount| Command::Deposit { to: "ann".into(), amount };
    let answers = Replicated::<Bank>::check([pay(4), pay(3), Command::Invoice { number: 1 }]);
    assert_eq!(answers.unwrap(), [4, 7, 1]);
}

use streamraft::replicated::{Queryable, RemoteClient};

// In `main`: let replica = Replicated::<Bank>::from_env("BANK")?.serve_queries();
impl Queryable for Bank {
    type Query = String;
    type Reply = Option<u64>;
    fn query(&self, name: String) -> Option<u64> { self.accounts.get(&name).copied() }
}

async fn pay_ann(nodes: &[&str], secret: &str) -> Result<Option<u64>, Box<dyn std::error::Error>> {
    let bank = RemoteClient::<Bank>::new("bank", nodes, secret)?; // keep it, and clone it
    bank.write(Command::Deposit { to: "ann".into(), amount: 10 }).await?;
    let balance = bank.read("ann".into()).await?;
    bank.close().await?; // once, before the process exits
    Ok(balance)
}

// In `main`: tokio::spawn(back_up(replica.handle(), "/backups".into()));
async fn back_up(bank: ReplicatedHandle<Bank>, directory: std::path::PathBuf) {
    let mut hourly = tokio::time::interval(std::time::Duration::from_hours(1));
    loop {
        hourly.tick().await;
        let hour = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() / 3600 % 24;
        if let Err(error) = bank.backup(directory.join(format!("bank-{hour}"))).await {
            eprintln!("the backup has failed: {error}");
        }
    }
}

mod second_release {
use super::{BTreeMap, Command, Deserialize, Replicated, Serialize, StateMachine};

#[derive(Default, Serialize, Deserialize)]
struct Bank { accounts: BTreeMap<String, u64>, invoices: Vec<u64> }

impl StateMachine for Bank {
    type Command = Command;
    type Answer = u64;
    const NO_SIDE_EFFECTS: bool = true;
    const RULES: u32 = 2;
    fn apply(&mut self, command: Command, rules: u32) -> u64 {
        match command {
            Command::Deposit { to, amount } => {
                let fee = if rules >= 2 { amount / 100 } else { 0 };
                let balance = self.accounts.entry(to).or_default();
                *balance = balance.saturating_add(amount - fee);
                *balance
            }
            Command::Invoice { number } => { self.invoices.push(number); number }
        }
    }
}

#[test]
fn the_fee_applies_only_under_the_new_rules() {
    let commands = || [Command::Deposit { to: "ann".into(), amount: 200 }, Command::Invoice { number: 1 }];
    assert_eq!(Replicated::<Bank>::check_with_rules(1, commands()).unwrap(), [200, 1]);
    assert_eq!(Replicated::<Bank>::check(commands()).unwrap(), [198, 1]);
}
}

/// The lines that the comments of the snippets put into `main` must compile.
async fn _extended_main() -> Result<(), ReplicaError> {
    let replica = Replicated::<Bank>::from_env("BANK")?.serve_queries();
    tokio::spawn(back_up(replica.handle(), "/backups".into()));
    let job = bill(replica.leadership(), replica.handle());
    replica.run(job, Replica::stop_signal()).await
}

#[test]
fn the_guide_shows_only_code_that_is_tested_here() {
    let here = include_str!("guide.rs");
    let snippets = support::pages::snippets("src/guide/replicated_state.md", "rust");
    assert!(here.starts_with(&snippets[0]));
    for snippet in snippets {
        assert!(here.contains(&snippet), "{snippet}");
        for line in snippet.lines().filter_map(|it| it.strip_prefix("// In `main`: ")) {
            assert!(here.contains(&format!("\n    {line}\n")), "{line}");
        }
    }
}

#[test]
fn the_bank_of_the_guide_continues_after_a_stop_and_after_a_kill() {
    if std::env::var_os("BANK_DATA_DIR").is_some() {
        return main().unwrap();
    }
    let (folder, mut harness) = (
        support::folder::Folder::new(),
        support::harness::Harness::default(),
    );
    let test = "the_bank_of_the_guide_continues_after_a_stop_and_after_a_kill";
    let mut command = support::program::own_test(module_path!(), test);
    command.env("BANK_DATA_DIR", &*folder).env("BANK_NEW_CLUSTER", "always");
    let stop = if cfg!(unix) { "TERM" } else { "KILL" };
    let (mut possible, mut signals) = (1..=1, vec![stop, "KILL", stop]);
    for _ in 0..12 {
        let Some(&signal) = signals.last() else { break };
        let began = std::time::Instant::now();
        let mut process = harness.start(&mut command);
        let [written, read] = [(); 2].map(|()| {
            harness.find("a result", |line| match line.text.split_once("Ok(") {
                Some((_, count)) => Some(count.trim_end_matches(')').parse::<u64>().ok()),
                None => line.text.contains("Err(").then_some(None),
            })
        });
        // The program gives each request 10 s. If the host needs longer, the outcome of the write is unknown, and the step is repeated.
        possible = match written {
            Some(count) => {
                assert!(possible.contains(&count), "{count} is not in {possible:?}");
                assert!(read.is_none_or(|it| it == count), "{read:?} after {count}");
                signals.pop_if(|_| read.is_some());
                count + 1..=count + 1
            }
            None => {
                assert!(began.elapsed().as_secs() >= 10, "the write has failed");
                *possible.start()..=possible.end() + 1
            }
        };
        match signal {
            "KILL" => process.kill().unwrap(),
            _ => process.signal(signal),
        }
        assert_eq!(process.finish().0.success(), signal == "TERM");
    }
    assert!(signals.is_empty(), "the requests keep timing out");
}

#[tokio::test(start_paused = true)]
async fn each_invoice_gets_the_next_number_through_stalls_of_the_leader() {
    let (mut group, ids, handles) = super::three::<Bank>(streamraft::raft::LogLimits::default()).await;
    for (id, bank) in ids.iter().zip(handles.clone()) {
        tokio::spawn(bill(group.nodes[id].leadership(), bank));
    }
    for _ in 0..4 {
        group.run(crate::ms(3_000)).await;
        let leader = group.leader().unwrap();
        let stalled = group.nodes.remove(&leader).unwrap();
        group.run(crate::ms(3_000)).await;
        group.nodes.insert(leader, stalled);
    }
    let numbers = group.until(handles[0].read(|it| it.invoices.clone())).await.unwrap();
    assert!(numbers.len() >= 12 && numbers.iter().copied().eq(1..=numbers.len() as u64), "{numbers:?}");
}

#[tokio::test]
async fn the_backup_of_the_guide_restores_what_its_client_has_paid() {
    use super::nodes::{CLIENT_SECRET, PATIENCE, alone};
    use support::{folder::Folder, until_async};

    if !support::program::in_own_process(256) {
        return;
    }
    let (original, backups, restored) = (Folder::new(), Folder::new(), Folder::new());
    let node = Replicated::<Bank>::new(alone(&original)).unwrap().serve_queries();
    let node = node.serve_clients("127.0.0.1:0", CLIENT_SECRET).unwrap();
    let (bank, address) = (node.handle().with_timeout(PATIENCE), node.client_addr().unwrap().to_string());
    let scenario = async {
        // The client gives each request 10 s. If the host needs longer, it pays again.
        let pay = async || pay_ann(&[&address], CLIENT_SECRET).await.map_err(|it| it.to_string());
        let balance = until_async(PATIENCE, pay).await;
        assert!(balance >= Some(10), "{balance:?}");
        tokio::spawn(back_up(bank, backups.to_path_buf()));
        let files = || (0..24).map(|hour| backups.join(format!("bank-{hour}")));
        (balance, until_async(PATIENCE, async || files().find(|it| it.exists())).await)
    };
    let mut outcome = None;
    node.run(std::future::pending::<()>(), async { outcome = Some(scenario.await) }).await.unwrap();
    let (balance, file) = outcome.unwrap();

    Replicated::<Bank>::restore(alone(&restored), file).await.unwrap();
    let node = Replicated::<Bank>::new(alone(&restored)).unwrap();
    let (bank, mut found) = (node.handle().with_timeout(PATIENCE), None);
    let read = async { found = bank.read(|it| it.query("ann".into())).await.unwrap() };
    node.run(std::future::pending::<()>(), read).await.unwrap();
    // A payment that has timed out can still be applied before the backup.
    assert!(found >= balance, "{found:?} after {balance:?}");
}
