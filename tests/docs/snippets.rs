//! Tests the code that the README and the guide show.

pub(crate) use support::pages::snippets;

use crate::read;

mod replica {
    use std::time::Duration;
    use streamraft::{Replica, ReplicaError};

    #[tokio::main]
    async fn main() -> Result<(), ReplicaError> {
        tracing_subscriber::fmt().init();
        let replica = Replica::from_env("ORDERS")?;
        let job = replica.leadership().each(async move |mut term| {
            while term.tick(Duration::from_secs(1)).await {
                println!("your job, with fencing token {}", term.token().to_text());
            }
        });
        replica.run(job, Replica::stop_signal()).await
    }
    // end of the snippet

    use std::collections::BTreeMap;
    use std::env;
    use std::process::Stdio;
    use std::sync::mpsc::{Receiver, Sender, channel};

    use support::folder::Folder;
    use support::process::{Output, Process};
    use support::program::own_test;
    use support::reserved_port::ReservedPort;

    /// The limit of every wait. Nothing takes that long, even on a busy machine.
    const PATIENCE: Duration = Duration::from_secs(120);

    /// Set in the processes that run as replicas.
    const REPLICA: &str = "STREAMRAFT_TEST_REPLICA";

    /// Starts this test again as a replica, and passes on the tokens under which it works.
    fn start(
        id: &str,
        backend: (&str, &str),
        folder: &Folder,
        tokens: &Sender<(String, u64)>,
    ) -> Process {
        let mut command = own_test(module_path!(), "replicas_do_the_job_one_at_a_time");
        command
            .envs([backend, ("ORDERS_ID", id), (REPLICA, "yes")])
            .env("ORDERS_DATA_DIR", &**folder)
            .stdout(Stdio::piped());
        let mut child = Process::start(&mut command);
        let (id, tokens) = (id.to_owned(), tokens.clone());
        child.watch(move |output| {
            if let Output::Out(line) = output
                && let Some((_, token)) = line.split_once("your job, with fencing token ")
            {
                let _ = tokens.send((id.clone(), token.parse().expect("a number")));
            }
        });
        child
    }

    /// The next replica that works with a token other than this one.
    fn next(tokens: &Receiver<(String, u64)>, after: u64) -> (String, u64) {
        loop {
            let next = tokens.recv_timeout(PATIENCE).expect("somebody works");
            if next.1 != after {
                return next;
            }
        }
    }

    #[test]
    fn replicas_do_the_job_one_at_a_time() {
        if env::var_os(REPLICA).is_some() {
            return main().expect("good settings");
        }
        let ports = ["a", "b", "c"].map(|id| (id, ReservedPort::new().expect("a free port")));
        let peers = ports
            .each_ref()
            .map(|(id, port)| format!("{id}={}", port.address()));
        fail_over(("ORDERS_PEERS", &peers.join(",")), &Folder::new());
    }

    #[test]
    fn replicas_with_a_file_register_do_the_job_one_at_a_time() {
        let folder = Folder::new();
        let address = format!("file:{}", folder.join("orders").display());
        fail_over(("ORDERS_REGISTER", &address), &folder);
    }

    /// Starts three replicas with this environment variable, and kills the one that has the job.
    fn fail_over(backend: (&str, &str), folder: &Folder) {
        let (sender, tokens) = channel();
        let start = |id| start(id, backend, folder, &sender);
        let mut replicas = BTreeMap::from(["a", "b", "c"].map(|id| (id, start(id))));
        let (first, token) = next(&tokens, 0);
        drop(replicas.remove(&*first));
        let (second, newer) = next(&tokens, token);
        assert!(second != first && newer > token);
    }
}

type Outlet = std::pin::Pin<
    Box<dyn futures::Sink<streamraft::Message, Error = futures::channel::mpsc::SendError>>,
>;
pub(crate) type Parts = (
    streamraft::TinyRaft,
    streamraft::transport::Router<streamraft::NodeId, Outlet>,
    futures::channel::mpsc::Receiver<(streamraft::NodeId, streamraft::Message)>,
);

/// Three nodes, connected by bounded channels.
pub(crate) fn three_nodes() -> [Parts; 3] {
    use futures::SinkExt;
    use streamraft::transport::Router;
    use streamraft::{Config, NodeId, TinyRaft};

    let names = ["a", "b", "c"];
    let (outlets, inboxes): (Vec<_>, Vec<_>) = names
        .iter()
        .map(|_| futures::channel::mpsc::channel(16))
        .unzip();
    let mut inboxes = inboxes.into_iter();
    names.map(|me| {
        let id = NodeId::new(me).expect("a name");
        let mut router = Router::new();
        for (peer, outlet) in names.iter().zip(&outlets).filter(|(peer, _)| **peer != me) {
            let id = id.clone();
            let outlet = outlet
                .clone()
                .with(move |message| std::future::ready(Ok((id.clone(), message))));
            let outlet: Outlet = Box::pin(outlet);
            router.insert(NodeId::new(peer).expect("a name"), outlet);
        }
        let node =
            TinyRaft::new(Config::new(me, names).expect("good names")).expect("good settings");
        (node, router, inboxes.next().expect("one a node"))
    })
}

#[test]
fn the_replica_program_of_the_readme_is_the_code_tested_here() {
    let here = read("tests/docs/snippets.rs");
    let readme = snippets("README.md", "rust");
    assert_eq!(readme.len(), 2, "the first is tested in compose");
    let module = here.split("\nmod replica {\n").nth(1);
    let code = module.and_then(|rest| rest.split("\n    // end of the snippet").next());
    let lines = code.expect("a module of this name").lines();
    let dedented: Vec<&str> = lines
        .map(|line| line.strip_prefix("    ").unwrap_or(line))
        .collect();
    assert_eq!(readme[1].trim(), dedented.join("\n").trim());
}

#[test]
fn the_chapter_on_deploying_shows_the_replica_program_of_the_readme() {
    let shown = snippets("src/guide/deploy.md", "rust");
    assert_eq!(shown, snippets("README.md", "rust")[1..]);
}

/// `kube` takes minutes to build, so these snippets cannot be doctests.
#[test]
fn the_snippets_of_the_operator_are_parts_of_its_example() {
    let unindented = |code: &str| code.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let shown = snippets("src/reference/kubernetes.md", "rust,ignore");
    let files = ["main", "controller", "shares"];
    assert_eq!(shown.len(), files.len());
    for (snippet, file) in shown.iter().zip(files) {
        let example = unindented(&read(format!("examples/operator/{file}.rs")));
        assert!(example.contains(&unindented(snippet)), "{file}");
    }
}

/// `src/build.rs` copies the marked parts, and would copy nothing after a marker was lost.
#[test]
fn the_front_page_includes_both_programs_of_the_readme() {
    let (readme, front_page) = (read("README.md"), read("src/lib.rs"));
    let programs = snippets("README.md", "rust");
    for (name, program) in ["node", "replica"].into_iter().zip(programs) {
        let marker = format!("<!-- front page: {name} -->");
        let (_, rest) = readme.split_once(&marker).expect("a start marker");
        let (part, _) = rest.split_once("<!-- end -->").expect("an end marker");
        assert!(part.contains(&program), "{name}");
        assert!(front_page.contains(&format!("/{name}.md")), "{name}");
    }
}

/// A doctest would need a C compiler and `make`.
#[test]
fn the_allocator_of_the_reference_is_that_of_the_benchmark() {
    let shown = snippets("src/replicated.md", "rust,ignore").remove(0);
    assert!(read("benches/etcd/typed_node.rs").contains(shown.trim()));
}
