//! A test that lacks a prerequisite never passes silently.

use std::env;

use support::prerequisites::{ALLOW_SKIP, REQUIRE_ALL};
use support::program::name_of_test;
use support::skip;

const CHILD: &str = "STREAMRAFT_TEST_SKIPS";

#[test]
fn a_skip_is_visible_and_fails_if_all_prerequisites_are_required() {
    if env::var_os(CHILD).is_some() {
        return skip("tool", "install\nthe tool");
    }
    let test = "a_skip_is_visible_and_fails_if_all_prerequisites_are_required";
    let test = name_of_test(module_path!(), test);
    let required = (REQUIRE_ALL, "1");
    for (variables, passes) in [
        (&[][..], true),
        (&[required], false),
        (&[required, (ALLOW_SKIP, "tools,too")], false),
        (&[required, (ALLOW_SKIP, "root, tool")], true),
    ] {
        // Without `--nocapture`, so that the test runner hides ordinary output.
        let output = std::process::Command::new(env::current_exe().unwrap())
            .args(["--exact", &test])
            .env_remove(REQUIRE_ALL)
            .env_remove(ALLOW_SKIP)
            .env_remove("RUST_TEST_NOCAPTURE")
            .env(CHILD, "1")
            .envs(variables.iter().copied())
            .output()
            .unwrap();
        assert_eq!(output.status.success(), passes, "{output:?}");
        let [out, err] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        if passes {
            assert_eq!(err, format!("skipped | tool | install the tool ({test})\n"));
        } else {
            let fix = "the tool. Provide it, or add `tool` to STREAMRAFT_ALLOW_SKIP";
            assert!(out.contains(fix) && err.is_empty(), "{out}{err}");
        }
    }
}
