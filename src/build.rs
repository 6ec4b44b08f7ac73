//! The build script. It copies the Markdown pages and parts of the README to `OUT_DIR`, with links that rustdoc can follow, and tells clippy where its rules are.
//!
//! The pages link to files, so that they work in a repository and in the package:
//!
//! ```text
//! [alerts](operations.md#alerts)                 crate::guide::operations#alerts
//! [`Term::tick`](../leadership/work/term.rs)          crate::Term::tick
//! [a round](../leadership/work/term.rs "Term::tick")  crate::Term::tick
//! ```

use std::path::Path;
use std::{env, fs, io};

/// The guide and the reference. Each single page is part of the documentation of the `.rs` file with the same name.
const PAGES: [&str; 22] = [
    "src/guide",
    "src/reference",
    "src/config.md",
    "src/groups.md",
    "src/leadership/gate.md",
    "src/leadership/views.md",
    "src/raft.md",
    "src/raft/store/disk.md",
    "src/register.md",
    "src/replica.md",
    "src/replica/config.md",
    "src/replica/register/node.md",
    "src/replica/schedule.md",
    "src/replica/shares.md",
    "src/replicated.md",
    "src/replicated/remote/client.md",
    "src/serving/route.md",
    "src/serving/stateful.md",
    "src/sim.md",
    "src/tiny_raft.md",
    "src/transport.md",
    "src/witness.md",
];

fn main() -> io::Result<()> {
    let out = env::var_os("OUT_DIR").ok_or(io::ErrorKind::NotFound)?;
    println!(
        "cargo::rustc-env=CLIPPY_CONF_DIR={}/src",
        env!("CARGO_MANIFEST_DIR")
    );
    for place in PAGES {
        println!("cargo::rerun-if-changed={place}");
        copy(place, Path::new(&out))?;
    }
    println!("cargo::rerun-if-changed=README.md");
    copy_readme_parts(Path::new(&out))
}

/// Writes the parts of the README that `src/lib.rs` includes. Parts with the same name are joined.
fn copy_readme_parts(out: &Path) -> io::Result<()> {
    let readme = fs::read_to_string("README.md")?;
    for name in ["node", "replica"] {
        let marker = format!("<!-- front page: {name} -->");
        let parts = readme.split(&marker).skip(1);
        let parts = parts.filter_map(|rest| rest.split("<!-- end -->").next());
        let page = relink("", &parts.collect::<String>());
        fs::write(out.join(format!("{name}.md")), page)?;
    }
    Ok(())
}

fn copy(place: &str, out: &Path) -> io::Result<()> {
    let (folder, name) = place.rsplit_once('/').unwrap_or_default();
    if Path::new(place).is_dir() {
        for entry in fs::read_dir(place)? {
            copy(&format!("{place}/{}", entry?.file_name().display()), out)?;
        }
    } else if name.ends_with(".md") && !name.starts_with('.') {
        fs::create_dir_all(out.join(folder))?;
        fs::write(out.join(place), relink(folder, &fs::read_to_string(place)?))?;
    }
    Ok(())
}

fn relink(folder: &str, mut rest: &str) -> String {
    let mut page = String::new();
    while let Some((before, after)) = rest.split_once("](")
        && let Some((target, after)) = after.split_once(')')
    {
        let text = before.rsplit('[').next().unwrap_or_default();
        let item = item(folder, text, target).map(|item| format!("crate::{item}"));
        page += &format!("{before}]({})", item.as_deref().unwrap_or(target));
        rest = after;
    }
    page + rest
}

/// The item that a link stands for. `None`: the link works as it is.
fn item(folder: &str, text: &str, target: &str) -> Option<String> {
    if target.contains("://") {
        return None;
    }
    if let Some(title) = target.split('"').nth(1) {
        return Some(title.to_owned());
    }
    if target.ends_with(".rs") {
        return Some(text.trim_matches('`').to_owned());
    }
    let (page, anchor) = target.split_once(".md")?;
    let mut modules = Vec::new();
    for name in folder.split('/').chain(page.split('/')) {
        if name == ".." {
            modules.pop();
        } else if !matches!(name, "" | "src") {
            modules.push(name);
        }
    }
    Some(modules.join("::") + anchor)
}
