//! The proof of the register election, its code and its tests use one numbering.

use crate::{files, quoted, read};

const PAGE: &str = "src/guide/contributing/register_election.md";

/// The numbers in phrases such as "case 4" and "Cases 5, 8 and 9".
fn cited(text: &str) -> Vec<usize> {
    let text = text.to_lowercase();
    let phrases = text.split("case").skip(1);
    let numbers = phrases.flat_map(|rest| {
        let words = rest.split([' ', ',', '.', ')']);
        let words = words.filter(|word| !["", "s", "and", "to"].contains(word));
        words.map_while(|word| word.parse::<usize>().ok())
    });
    numbers.collect()
}

/// A function such as `src/file.rs::name`, with the comment above it.
fn function(place: &str) -> String {
    let (file, name) = place.split_once("::").expect("a file and a function");
    let source = read(file);
    let found = ["(", "<"]
        .iter()
        .find_map(|next| source.rfind(&format!("fn {name}{next}")));
    let at = found.unwrap_or_else(|| panic!("there is no {place}"));
    let start = source[..at].rfind("\n\n").unwrap_or(0);
    let end = source[at..]
        .find("\n    }\n")
        .map_or(source.len(), |len| at + len);
    source[start..end].to_owned()
}

#[test]
fn each_case_names_code_and_tests_that_cite_it() {
    let page = read(PAGE);
    let cases: Vec<&str> = page.split("\n## Case ").skip(1).collect();
    assert!(cases.len() >= 9);
    for (number, case) in (1..).zip(&cases) {
        assert!(case.starts_with(&format!("{number}: ")), "{case}");
        for list in ["- Code: ", "- Tests: "] {
            let places = case.lines().find_map(|line| line.strip_prefix(list));
            for place in quoted(places.expect("each case has both lists")) {
                assert!(
                    cited(&function(place)).contains(&number),
                    "{place} does not cite case {number}"
                );
            }
        }
    }
    for source in [
        files("src/register_election", ".rs"),
        files("tests/election/register", ".rs"),
    ]
    .concat()
    {
        let numbers = cited(&read(&source));
        assert!(
            numbers.iter().all(|it| *it <= cases.len()),
            "{source:?}: {numbers:?}"
        );
    }
}
