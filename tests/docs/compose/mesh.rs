use futures::prelude::*;
use std::{env, error::Error};
use streamraft::transport::{Adapter, Mesh};
use streamraft::{Config, NodeId, Replica, TinyRaft};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().init(); // the log says who leads, or whom this node is waiting for
    let var = |name| env::var(name).map_err(|error| format!("{name}: {error}"));
    let (me, nodes) = (NodeId::new(var("ME")?.trim())?, var("NODES")?);
    let nodes = nodes.split(|c: char| c.is_whitespace() || ",\"'".contains(c));
    let nodes = nodes.filter(|node| !node.is_empty()).map(NodeId::new);
    let nodes: Vec<_> = nodes.collect::<Result<_, _>>()?;
    let node = TinyRaft::new(Config::new(&me, &nodes)?.cluster("orders"))?;
    let node = node.stop_on(Replica::stop_signal()); // SIGTERM or Ctrl-C
    let peers = nodes.iter().map(|id| (id.clone(), id.as_str())); // (id, address) pairs
    let mesh = Mesh::builder("orders", me.clone()).listen(me.as_str());
    let (to_peers, from_peers) = Adapter::new(&node, mesh.peers(peers).build()?).split();
    let (to_node, from_node) = node.split(); // Sink<Inbound> and Stream of MsgRouter
    tokio::try_join!(from_node.forward(to_peers), from_peers.forward(to_node))?;
    Ok(())
}
// end of the snippet

#[test]
fn three_processes_fail_over() {
    super::processes::fail_over(module_path!(), "three_processes_fail_over", main);
}

#[test]
fn the_first_process_says_whom_it_waits_for_and_accepts_spaces_and_quotes_in_the_list() {
    use support::{harness::Harness, program::own_test, reserved_port::ReservedPort};

    if env::var("STREAMRAFT_TEST_NODE").is_ok() {
        return main().expect("the node runs");
    }
    let ports = [(); 3].map(|()| ReservedPort::new().expect("a free port"));
    let mut nodes = ports.each_ref().map(|port| port.address().to_string());
    nodes.sort();
    let [me, others @ ..] = nodes;
    let list = format!("\"{me}\"\n\t'{}', {},\r\n", others[0], others[1]);
    let (others, mut harness) = (others.join(", "), Harness::default());
    let test = "the_first_process_says_whom_it_waits_for_and_accepts_spaces_and_quotes_in_the_list";
    let mut command = own_test(module_path!(), test);
    command.envs([("NODES", &list), ("ME", &me)]);
    let _process = harness.start(command.env("STREAMRAFT_TEST_NODE", "yes"));
    let waits = format!("no answer from {others}");
    harness.find(&waits, |line| line.text.contains(&waits).then_some(()));
}

#[test]
fn an_unset_environment_variable_is_named() {
    let names = ["ME", "NODES"];
    super::processes::assert_names_unset_variables(
        module_path!(),
        "three_processes_fail_over",
        &names,
    );
}
