use streamraft::Replica;
use streamraft::replicated::{Replicated, StateMachine};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Answer = u64;
    fn apply(&mut self, amount: u64, _rules: u32) -> u64 {
        self.0 = self.0.saturating_add(amount);
        self.0
    }
}

#[tokio::main]
async fn main() -> Result<(), streamraft::ReplicaError> {
    tracing_subscriber::fmt().init();
    let replica = Replicated::<Counter>::from_env("COUNTER")?;
    let counter = replica.handle(); // Clone + Send, for your request handlers
    tokio::spawn(async move {
        println!("{:?}", counter.write(1).await); // applied once, even across a failover
        println!("{:?}", counter.read(|counter| counter.0).await); // linearizable
    });
    replica.run(std::future::pending::<()>(), Replica::stop_signal()).await
}
// end of the snippet

#[test]
fn the_guide_shows_this_program() {
    let (program, _) = include_str!("guide.rs").split_once("\n// end").unwrap();
    assert_eq!(
        support::pages::snippets("src/guide/replicated_log.md", "rust")[0].trim(),
        program
    );
}

#[test]
fn the_counter_of_the_guide_continues_after_a_stop_and_after_a_kill() {
    if std::env::var_os("COUNTER_DATA_DIR").is_some() {
        return main().unwrap();
    }
    let (folder, mut harness) = (
        support::folder::Folder::new(),
        support::harness::Harness::default(),
    );
    let test = "the_counter_of_the_guide_continues_after_a_stop_and_after_a_kill";
    let mut command = support::program::own_test(module_path!(), test);
    command.env("COUNTER_DATA_DIR", &*folder).env("COUNTER_NEW_CLUSTER", "always");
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
