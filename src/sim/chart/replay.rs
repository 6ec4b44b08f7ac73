//! A recorded run as JSON lines, for the page of the `dashboard` example.
//!
//! The JSON is written by hand. `serde_json` implements comparisons between numbers and its `Value`. With that dependency, some
//! comparisons in tests that use the simulator would be ambiguous and no longer compile.

use std::fmt::Write;

use super::{Line, Look, Mark, Recorder};
use crate::sim::protocol::Protocol;
use crate::sim::world::World;

impl<P: Protocol> Recorder<P> {
    /// The lines of the chart, each as an object with the time and the states of all nodes.
    pub(in crate::sim) fn replay(&self, world: &World<P>) -> String {
        let ids = world.nodes.iter().map(|node| format!("{:?}", node.id));
        let names: Vec<String> = ids.map(|id| quote(id.trim_matches('"'))).collect();
        let lines = self.last_lines().iter();
        lines.map(|line| line.to_json(&names)).collect()
    }
}

/// The last line of a replay: the broken invariant.
pub(in crate::sim) fn broken(now: u64, invariant: &str, cause: &str) -> String {
    let (at, broken, text) = (now / 1_000, quote(invariant), quote(cause));
    format!("{{\"at\":{at},\"broken\":{broken},\"text\":{text}}}\n")
}

impl<P: Protocol> Line<P> {
    fn to_json(&self, names: &[String]) -> String {
        let name = |at: usize| names.get(at).map_or("null", String::as_str);
        let nodes = names.iter().zip(&self.looks);
        let nodes: Vec<String> = nodes.map(|(name, look)| look.to_json(name)).collect();
        let mark = match self.mark {
            Mark::Arrived { link, sent, .. } => {
                let (from, to, sent) = (name(link.0), name(link.1), sent / 1_000);
                format!("\"from\":{from},\"to\":{to},\"sent\":{sent}")
            }
            Mark::Lost { link, .. } => {
                format!("\"from\":{},\"to\":{}", name(link.0), name(link.1))
            }
            Mark::Node(at, _) => format!("\"node\":{}", name(at)),
            Mark::Step(_) => "\"is_step\":true".to_owned(),
        };
        let (at, nodes, text) = (self.at / 1_000, nodes.join(","), quote(&self.text()));
        format!("{{\"at\":{at},{mark},\"text\":{text},\"nodes\":[{nodes}]}}\n")
    }
}

impl Look {
    fn to_json(self, name: &str) -> String {
        let role = self
            .kind
            .map_or_else(|| "dead".to_owned(), |kind| kind.to_string());
        let lease_end = self.lease_end.map(|end| (end / 1_000).to_string());
        let lease_end = lease_end.as_deref().unwrap_or("null");
        let (is_paused, term) = (self.is_paused, self.term);
        format!(
            "{{\"id\":{name},\"role\":\"{role}\",\"is_paused\":{is_paused},\"term\":{term},\"lease_end\":{lease_end}}}"
        )
    }
}

/// A text as a JSON string.
fn quote(text: &str) -> String {
    let mut quoted = "\"".to_owned();
    for letter in text.chars() {
        if letter.is_control() {
            // Writing into a string cannot fail.
            let _ = write!(quoted, "\\u{:04x}", u32::from(letter));
        } else {
            if matches!(letter, '"' | '\\') {
                quoted.push('\\');
            }
            quoted.push(letter);
        }
    }
    quoted + "\""
}

#[cfg(test)]
mod tests {
    #[test]
    fn quote_turns_any_text_into_a_json_string() {
        for text in ["", "a\"b\\c", "two\nlines\tand\u{0}", "→ ü 🦀 \u{7f}"] {
            let read: String = serde_json::from_str(&super::quote(text)).unwrap();
            assert_eq!(read, text);
        }
    }
}
