//! Checks the platform files beside the examples with the platform's own tools.

use std::fs;
use std::process::Command;

use support::folder::Folder;

#[test]
fn systemd_accepts_the_unit_of_the_service() {
    verify("service/orders.service", "orders");
}

#[test]
fn the_unit_of_the_command_leaves_the_signals_to_it() {
    let unit = verify("once/streamraft@.service", "streamraft");
    assert!(unit.lines().any(|line| line == "KillMode=mixed"));
}

fn verify(file: &str, program: &str) -> String {
    let unit = fs::read_to_string(support::root().join("examples").join(file));
    let folder = Folder::new();
    let path = folder.join("orders.service");
    // systemd also checks that the program exists.
    let unit = unit.expect("a file").replace("%i", "job");
    let unit = unit.replace(&format!("/usr/local/bin/{program}"), "/bin/true");
    fs::write(&path, &unit).expect("a disk");
    let checked = Command::new("systemd-analyze")
        .arg("verify")
        .arg(&path)
        .output();
    let Ok(checked) = checked else {
        support::skip("systemd-analyze", "`apt-get install systemd` installs it");
        return unit;
    };
    let said = String::from_utf8_lossy(&checked.stderr);
    let about_it = said.lines().filter(|line| line.contains("orders.service"));
    assert_eq!(about_it.collect::<Vec<_>>(), Vec::<&str>::new());
    unit
}
