//! The compiler's error for a newcomer's mistake names the fix.

use std::fs;

use support::program::build_example;

#[test]
fn forwarding_a_node_straight_into_a_socket_names_the_routers_and_the_guide() {
    let output = build_example("unrouted", "wrong-programs").output();
    let error = String::from_utf8(output.unwrap().stderr).unwrap();
    let section = "Plain framed sockets";
    for text in [
        "transport::Router",
        "transport::Lossy",
        "guide::compose",
        section,
    ] {
        assert!(error.contains(text), "{text}: {error}");
    }
    let page = fs::read_to_string(support::root().join("src/guide/compose.md"));
    assert!(page.unwrap().contains(&format!("# {section}\n")));
}
