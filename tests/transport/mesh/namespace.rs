//! Runs a test in network and mount namespaces of its own.

use std::process::Command;
use std::{env, thread};

use support::folder::Folder;

/// Runs the calling test again in new namespaces that have only a loopback interface. Returns `true` there.
///
/// `setup` is a shell script that runs first, in an empty directory.
pub(crate) fn is_isolated(setup: &str) -> bool {
    const INSIDE: &str = "STREAMRAFT_TEST_ISOLATED";
    if env::var_os(INSIDE).is_some() {
        return true;
    }
    if support::can_unshare("-rnm ip link set lo up") {
        let (folder, test) = (Folder::new(), thread::current());
        let script = format!("ip link set lo up\n{setup}\nexec \"$0\" \"$@\"");
        let output = Command::new("unshare")
            .args(["-rnm", "sh", "-ec", &script])
            .arg(env::current_exe().unwrap())
            .args(["--include-ignored", "--nocapture", "--exact"])
            .arg(test.name().expect("a test's thread has the test's name"))
            .env(INSIDE, "1")
            .current_dir(&*folder)
            .output()
            .unwrap();
        let [stdout, stderr] =
            [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        println!("{stdout}");
        assert!(stdout.contains("ok. 1 passed"), "{stderr}");
    }
    false
}
