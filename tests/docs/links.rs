//! The pages can be read as files. `src/build.rs` translates their links for rustdoc, which checks items, but no anchors.

use std::path::{Path, PathBuf};

use crate::{files, has_word, package, read, root};

fn pages() -> Vec<PathBuf> {
    let others = [
        "README.md",
        "CHANGELOG.md",
        "benches/README.md",
        "examples/README.md",
        ".github/CONTRIBUTING.md",
    ];
    let others = others.map(|path| root().join(path));
    [files("src", ".md"), others.to_vec()].concat()
}

fn prose(text: &str) -> String {
    text.split("```").step_by(2).collect()
}

/// The text and the target of each link.
fn links(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.match_indices("](").filter_map(|(at, _)| {
        Some((
            text[..at].rsplit_once('[')?.1,
            text[at + 2..].split_once(')')?.0,
        ))
    })
}

fn has_heading(file: &Path, anchor: &str) -> bool {
    let text = prose(&read(file)).replace("//! ", "").replace("/// ", "");
    text.lines()
        .filter(|line| line.starts_with('#'))
        .any(|line| {
            let mut name = line.to_lowercase();
            name.retain(|c| c.is_alphanumeric() || " -_".contains(c));
            name.trim().replace(' ', "-") == anchor
        })
}

/// Whether the file is this module, or has this item.
fn defines(file: &Path, item: &str) -> bool {
    let (item, anchor) = item.split_once('#').unwrap_or((item, ""));
    let name = item.rsplit("::").next().unwrap_or_default();
    let source = read(file.with_extension("rs"));
    let code = source.lines().filter(|line| !line.trim().starts_with("//"));
    let is_there =
        file.ends_with(format!("{name}.rs")) || has_word(&code.collect::<String>(), name);
    is_there && (anchor.is_empty() || has_heading(file, anchor))
}

#[test]
fn every_link_of_a_page_leads_to_its_place_in_the_package() {
    let Some(list) = package::list() else { return };
    let packaged = list.lines().flat_map(|it| root().join(it).canonicalize());
    let packaged: Vec<PathBuf> = packaged.collect();
    let mut dead = Vec::new();
    for page in pages() {
        let in_rustdoc = page.starts_with(root().join("src")) && !page.ends_with("README.md");
        let prose = prose(&read(&page));
        let pictures = prose.split('"').filter(|it| it.ends_with(".png"));
        for (text, target) in links(&prose).chain(pictures.map(|it| ("", it))) {
            let (path, title) = target.split_once(' ').unwrap_or((target, ""));
            let (path, anchor) = path.split_once('#').unwrap_or((path, ""));
            let file = if path.is_empty() {
                page.clone()
            } else {
                page.with_file_name(path)
            };
            let is_packaged = file.canonicalize().is_ok_and(|it| packaged.contains(&it));
            let works = (path.is_empty() || is_packaged)
                && (anchor.is_empty() || has_heading(&file, anchor))
                && match title {
                    _ if !in_rustdoc => true,
                    "" if path.ends_with(".rs") => defines(&file, text.trim_matches('`')),
                    "" => path.is_empty() || path.ends_with(".md"),
                    _ => defines(&file, title.trim_matches('"')),
                };
            if !works && !target.starts_with("https://") {
                dead.push(format!("{}: {target}", page.display()));
            }
        }
    }
    assert!(
        dead.is_empty(),
        "see src/build.rs for the form of links: {dead:#?}"
    );
}

#[test]
fn every_link_from_the_code_finds_its_heading() {
    let sources = files("src", ".rs");
    let pages = files("src", ".md");
    for source in &sources {
        for (_, target) in links(&read(source)) {
            let Some((item, anchor)) = target.split_once('#').filter(|_| !target.contains("://"))
            else {
                continue;
            };
            let module = item.trim_start_matches("crate::").replace("::", "/");
            let page = root().join(format!("src/{module}.md"));
            let is_there = if module.starts_with("guide/") || module.starts_with("reference/") {
                has_heading(&page, anchor)
            } else {
                // Only rustdoc knows the file of a re-exported item.
                let mut places = pages.iter().chain(&sources);
                places.any(|it| has_heading(it, anchor))
            };
            assert!(is_there, "{source:?}: {target}");
        }
    }
}

#[test]
fn no_page_has_lines_that_only_rustdoc_hides() {
    let mut pages = pages();
    pages.retain(|page| {
        let text = read(page);
        let mut blocks = text.split("```").skip(1).step_by(2);
        blocks.any(|block| {
            let is_rust = ["\n", "rust", "no_run"]
                .iter()
                .any(|it| block.starts_with(it));
            is_rust && block.lines().any(|line| line.trim().starts_with("# "))
        })
    });
    assert!(pages.is_empty(), "{pages:#?}");
}

#[test]
fn the_rows_of_each_table_have_the_same_number_of_cells() {
    for page in pages() {
        let text = prose(&read(&page)).replace("\\|", "");
        for table in text.split("\n\n").filter(|it| it.starts_with('|')) {
            let rows: Vec<&str> = table.lines().filter(|it| it.starts_with('|')).collect();
            let cells = |row: &&str| row.matches('|').count();
            let is_even = rows.iter().all(|row| cells(row) == cells(&rows[0]));
            assert!(rows.len() > 2 && is_even, "{}: {table}", page.display());
        }
    }
}
