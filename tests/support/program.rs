//! Programs of the examples. `cargo test` does not build them as programs, so a test that needs one builds it.

use std::env::consts::EXE_SUFFIX;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

/// The name with which a test program runs one of its own tests (`--exact NAME`), from `module_path!()` and the test's
/// function.
#[must_use]
pub fn name_of_test(module: &str, test: &str) -> String {
    let (_, inside) = module.split_once("::").expect("tests are in modules");
    format!("{inside}::{test}")
}

/// A command that runs one test of this program, even an ignored one, and shows its output.
#[must_use]
pub fn own_test(module: &str, test: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("a test has a path"));
    command.args(["--include-ignored", "--nocapture", "--exact"]);
    command.arg(name_of_test(module, test));
    command
}

/// The environment variable that tells a test that it has its own process.
pub const INSIDE: &str = "STREAMRAFT_TEST_OWN_PROCESS";

/// Runs the calling test again, in its own process that may open at most `files` files. Returns `true` in that process.
///
/// All tests of a program share one limit, which is 256 on macOS. So a test with many sockets needs its own process.
/// Windows has no such limit, but tests also rely on having their own statics and global subscriber.
#[must_use]
pub fn in_own_process(files: u32) -> bool {
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let thread = std::thread::current();
    let test = thread.name().expect("a test's thread has the test's name");
    let program = std::env::current_exe().expect("a test has a path");
    let mut command = if cfg!(unix) {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("ulimit -n {files} && exec \"$0\" \"$@\"")]);
        shell.arg(program);
        shell
    } else {
        Command::new(program)
    };
    let output = command
        .args(["--include-ignored", "--exact", test])
        .env(INSIDE, "1")
        .output()
        .expect("the test's process starts");
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    let has_passed = output.status.success() && stdout.contains("ok. 1 passed");
    assert!(has_passed, "{}\n{stdout}{stderr}", output.status);
    // A skip is reported past the capture of output, and must also pass this process's.
    let _ = io::stderr().write_all(&output.stderr);
    false
}

/// The path of an example's program, which is built again if its sources are newer.
pub fn of_example(name: &str) -> PathBuf {
    of_example_with(name, "heavy")
}

/// Like [`of_example`], for an example that requires these features.
pub fn of_example_with(name: &str, features: &str) -> PathBuf {
    let program = profile_directory().join(format!("examples/{name}{EXE_SUFFIX}"));
    if !is_new(&program) {
        let status = build_example(name, features).status();
        assert!(
            status.as_ref().is_ok_and(ExitStatus::success),
            "`cargo build --example {name}` has failed: {status:?}"
        );
    }
    assert!(
        program.is_file(),
        "{} is missing: build it by `cargo build --example {name}` with the options of this test",
        program.display()
    );
    program
}

/// Cargo, as a user starts it.
#[must_use]
pub fn cargo() -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    // Cargo sets these variables for tests. With them, build scripts that depend on such variables would run again.
    for (variable, _) in std::env::vars_os() {
        let text = variable.to_string_lossy();
        if text.starts_with("CARGO_PKG_")
            || text.starts_with("CARGO_MANIFEST_")
            || text == "OUT_DIR"
        {
            cargo.env_remove(&variable);
        }
    }
    cargo
}

/// The command that builds an example with the profile and the build directory of this test.
#[must_use]
pub fn build_example(name: &str, features: &str) -> Command {
    let directory = profile_directory();
    let profile = directory.file_name().and_then(|name| name.to_str());
    let profile = profile.map_or("dev", |name| if name == "debug" { "dev" } else { name });
    let mut cargo = cargo();
    cargo
        .args(["build", "--quiet", "--example", name, "--profile", profile])
        .args(["--features", features, "--target-dir"])
        .arg(directory.parent().expect("a build directory"))
        .current_dir(crate::root());
    cargo
}

/// A test's program is `<target>/<profile>/build/<package>/<hash>/out/<test>-<hash>`.
fn profile_directory() -> PathBuf {
    let test = std::env::current_exe().expect("a test has a path");
    let directory = test.ancestors().nth(5);
    directory.expect("cargo's layout").to_owned()
}

/// Whether a program is newer than all its sources. Cargo lists them in a file beside it.
fn is_new(program: &Path) -> bool {
    let written = |file: &Path| file.metadata().and_then(|data| data.modified());
    let list = fs::read_to_string(program.with_extension("d"));
    let (Ok(built), Ok(list)) = (written(program), list) else {
        return false;
    };
    // PROGRAM: SOURCE SOURCE ..
    let Some((_, sources)) = list.split_once(": ") else {
        return false;
    };
    let settings = crate::root().join("Cargo.toml");
    // A space within a path has a backslash before it. No path contains a zero.
    let sources = sources.replace("\\ ", "\0");
    let mut sources = sources.split_whitespace().map(|it| it.replace('\0', " "));
    let is_older = |file: &Path| written(file).is_ok_and(|written| written <= built);
    is_older(&settings) && sources.all(|source| is_older(source.as_ref()))
}
