//! The programs of the guide's chapter "Drive a node" and of the reference of transports, word for word, and tests that run them.

mod consumer;
mod embed;
mod events;
mod grow;
mod health;
mod json;
mod mesh;
mod processes;
mod readme;
#[cfg(unix)]
mod register;
#[cfg(unix)]
mod register_mesh;
#[cfg(unix)]
mod register_sockets;
mod select;
#[cfg(unix)]
mod service;
mod sockets;
mod udp;

use std::error::Error;

use streamraft::transport::Mesh;
use streamraft::{Config, NodeId, TinyRaft};

use crate::read;
use crate::snippets::snippets;

/// Three nodes and their meshes, on loopback. The first one is preferred as leader.
fn three_nodes() -> [(TinyRaft, Mesh); 3] {
    let ids = ["a", "b", "c"].map(|id| NodeId::new(id).expect("a name"));
    let mut parts = ids.clone().map(|me| {
        let config = Config::with_id(me.clone(), ids.clone()).expect("good names");
        let node = TinyRaft::new(config.leader_priority(u64::from(me == "a")));
        let mesh = Mesh::builder("", me).listen("127.0.0.1:0").build();
        (node.expect("good settings"), mesh.expect("a free port"))
    });
    let addresses = parts.each_ref().map(|(_, mesh)| mesh.local_addr());
    for (_, mesh) in &mut parts {
        mesh.set_peers(ids.iter().cloned().zip(addresses.into_iter().flatten()));
    }
    parts
}

/// Runs a program under `tokio::spawn`, which requires it to be `Send`.
fn run_in_a_task(
    program: impl Future<Output = Result<(), Box<dyn Error + Send + Sync>>> + Send + 'static,
) -> Result<(), Box<dyn Error>> {
    let result = tokio::runtime::Runtime::new()?.block_on(async { tokio::spawn(program).await })?;
    result.map_err(|error| error as _)
}

/// The part of a file that the guide shows. `cargo fmt --check` covers it.
fn program(name: &str) -> String {
    let text = read(format!("tests/docs/compose/{name}.rs"));
    let (program, _) = text.split_once("\n// end of the snippet").expect("a mark");
    program.to_owned()
}

#[test]
fn the_guide_and_the_readme_show_the_programs_that_are_tested_here() {
    let pages = [
        "src/guide/compose.md",
        "src/guide/jobs.md",
        "src/replica/register/node.md",
        "src/transport.md",
    ];
    let guide = pages.map(|page| snippets(page, "rust")).concat();
    for name in [
        "mesh",
        "sockets",
        "udp",
        "service",
        "grow",
        "health",
        "events",
        "select",
        "embed",
        "register_mesh",
        "register_sockets",
    ] {
        assert!(guide.contains(&program(name)), "{name}");
    }
    assert!(read("examples/register_node.rs").ends_with(&(program("register_mesh") + "\n")));
    let example = read("examples/own_protocol.rs");
    let is_its_part = |it: &String| it.contains("async fn serve") && example.contains(it);
    assert!(guide.iter().any(is_its_part));
    let plain = guide.iter().find(|it| it.contains("Framed::new(socket"));
    assert!(read("examples/plain.rs").contains(plain.expect("plain sockets")));
    let json = &snippets("src/transport.md", "rust,ignore")[0];
    assert!(program("json").replace("\n    ", "\n").contains(json));
    assert!(snippets("README.md", "rust").contains(&program("readme")));
}

#[test]
fn the_lines_for_metrics_replace_lines_of_the_program_for_production() {
    let lines = snippets("src/guide/compose.md", "rust,ignore").remove(0);
    let call = r#".report_metrics("orders")"#;
    let changed = lines.lines().filter(|line| line.contains(call));
    let found = changed.map(|line| program("service").contains(&line.replace(call, "")));
    assert_eq!(found.collect::<Vec<_>>(), [true, true]);
}

#[test]
fn the_programs_with_forward_convert_no_errors() {
    for name in ["readme", "mesh", "sockets", "register_sockets"] {
        // This conversion only names an environment variable that is not set.
        let program = program(name).replace("env::var(name).map_err", "");
        assert!(!program.contains("map_err") && !program.contains("err_into"));
    }
}
