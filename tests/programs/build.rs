//! Runs the build script of the parent folder. `cargo package` refuses a manifest that names one outside its package.

#[path = "../build.rs"]
mod threads;

fn main() {
    threads::main();
}
