//! The code that the README and the guide show.

/// The code blocks that begin with this line, without the lines that the documentation hides.
#[must_use]
pub fn snippets(path: &str, opening: &str) -> Vec<String> {
    let text = std::fs::read_to_string(crate::root().join(path)).expect(path);
    let blocks = text.split("\n```").skip(1).step_by(2);
    let blocks = blocks.filter_map(|block| block.strip_prefix(opening)?.split_once('\n'));
    let shown = |block: &str| {
        let lines = block.lines().filter(|line| !line.starts_with("# "));
        lines.collect::<Vec<_>>().join("\n")
    };
    blocks.map(|(_, block)| shown(block)).collect()
}

/// The [`snippets`] of the chapter that explains fencing, followed by those of its reference page.
#[must_use]
pub fn fencing_snippets(opening: &str) -> Vec<String> {
    let pages = ["src/guide/jobs.md", "src/reference/fencing.md"];
    pages.map(|page| snippets(page, opening)).concat()
}
