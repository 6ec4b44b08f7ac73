//! Checks that the files, functions and examples named in the README and the guide exist.

use std::collections::BTreeSet;
use std::fs;

use crate::{files, has_word, quoted, read, root};

#[test]
fn the_index_names_every_example_and_no_other() {
    let mut examples = BTreeSet::new();
    let mut manifests = files("examples", "Cargo.toml");
    manifests.push(root().join("Cargo.toml"));
    for manifest in manifests {
        let text = fs::read_to_string(manifest).expect("it was found");
        let names = text.split("[[example]]\nname = \"").skip(1);
        examples.extend(names.filter_map(|rest| Some(rest.split_once('"')?.0.to_owned())));
    }
    let index = read("examples/README.md");
    let rows = index.lines().filter(|line| line.starts_with("| [`"));
    let named: BTreeSet<String> = rows
        .filter_map(|row| Some(quoted(row).next()?.to_owned()))
        .collect();
    assert_eq!(named, examples);
}

#[test]
fn the_files_functions_and_tests_that_the_guide_names_exist() {
    let mut named = 0;
    let mut chapters = [files("src/guide", ".md"), files("src/reference", ".md")].concat();
    chapters.push(root().join("benches/README.md"));
    for chapter in chapters {
        let text = fs::read_to_string(&chapter).expect("a chapter");
        let places = quoted(&text).filter(|text| {
            text.starts_with("src/") || text.starts_with("tests/") || text.starts_with("benches/")
        });
        for place in places {
            let (path, function) = place.split_once("::").unwrap_or((place, ""));
            // A script can have arguments.
            let found = root().join(path.split_once(' ').map_or(path, |(script, _)| script));
            assert!(
                found.exists(),
                "{}: {place}: no such file",
                chapter.display()
            );
            if !function.is_empty() {
                assert!(
                    has_word(&read(path), &format!("fn {function}")),
                    "{}: {place}: no such function",
                    chapter.display()
                );
            }
            named += 1;
        }
    }
    assert!(
        named > 30,
        "only {named}: are they written as `path::function`?"
    );
}

#[test]
fn every_claim_of_the_safety_chapter_names_a_function_and_a_test() {
    let safety = read("src/guide/contributing/safety.md");
    let sections = safety
        .split("\n# ")
        .filter(|it| !it.starts_with("The deep checks"));
    for row in sections
        .flat_map(str::lines)
        .filter(|line| line.starts_with("| "))
    {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let &[_, claim, _, functions, tests, _] = cells.as_slice() else {
            panic!("four columns: {row}");
        };
        if claim == "claim" {
            continue;
        }
        assert!(
            functions.contains("`src/") && functions.contains("::"),
            "{claim}: names no function"
        );
        assert!(tests.contains("::"), "{claim}: names no test");
        for place in quoted(tests).filter(|place| place.contains("::")) {
            let (path, name) = place.split_once("::").expect("just seen");
            let text = read(path);
            let before = text
                .split(&format!("fn {name}("))
                .next()
                .unwrap_or_default();
            let attributes: Vec<&str> = before.lines().rev().take(3).collect();
            assert!(
                attributes.iter().any(|line| line.contains("test]")
                    || line.contains("::test(")
                    || line.contains("proptest!")),
                "{place} is no test"
            );
        }
    }
}

#[test]
fn every_page_is_in_the_guide_or_the_reference() {
    let guide = read("src/guide.rs") + &read("src/reference.rs").replace("(\n    ", "(");
    let chapters = [files("src/guide", ".md"), files("src/reference", ".md")].concat();
    assert!(chapters.len() >= 6);
    for chapter in &chapters {
        let name = chapter.strip_prefix(root().join("src"));
        let name = name.expect("found there").with_extension("");
        let name = name.to_string_lossy().replace(['/', '\\'], " / ");
        let is_in = |call| has_word(&guide, &format!("{call}!({name}"));
        assert!(is_in("page") || is_in("text"), "{name} is in no module");
    }
}

#[test]
fn the_commands_in_the_contributing_guide_find_tests() {
    let pages = read("src/guide/contributing/tests.md") + &read("src/guide/contributing.md");
    for command in pages.split("cargo test --test ").skip(1) {
        let command = command.split(['`', '#', '\n']).next().unwrap_or_default();
        let mut words = command
            .split([' ', ':'])
            .filter(|word| word.starts_with(char::is_lowercase));
        let program = format!("tests/{}", words.next().expect("a program"));
        let code: String = files(&program, ".rs").iter().map(read).collect();
        for name in words {
            let exists =
                code.contains(&format!("mod {name};")) || code.contains(&format!("fn {name}("));
            assert!(exists, "cargo test --test {command}: there is no {name}");
        }
    }
}
