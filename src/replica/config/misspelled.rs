//! Finds variables whose names are almost those of settings.
//!
//! The service, its neighbours and Kubernetes have variables with similar names, so an unknown name alone is no mistake.

use std::cell::RefCell;
use std::collections::BTreeSet;

use strsim::osa_distance;

use super::env_var;

/// Looks up an environment variable by its name.
pub(crate) type Get<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Lets `read` look up variables, and logs a warning for each variable of this process that is a misspelling of one of them. Also returns
/// each misspelled name with the correct one.
///
/// There is no list of known variables that could miss one: `read` makes a variable known by asking for it. So it must ask for all of
/// them, even if it fails.
pub(crate) fn read<T>(prefix: &str, read: impl FnOnce(Get<'_>) -> T) -> (T, Vec<(String, String)>) {
    let fields = RefCell::new(BTreeSet::new());
    let value = read(&|name| {
        let field = name
            .strip_prefix(prefix)
            .and_then(|it| it.strip_prefix('_'));
        fields.borrow_mut().extend(field.map(str::to_owned));
        env_var(name)
    });
    let (fields, mut misspelled) = (fields.into_inner(), Vec::new());
    let is_set = |name: &str| std::env::var_os(name).is_some();
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        let Some(right) = intended(prefix, &fields, &name, is_set) else {
            continue;
        };
        // Windows ignores the case of names.
        if !(cfg!(windows) && name.eq_ignore_ascii_case(&right)) {
            tracing::warn!("ignoring the environment variable {name:?}: did you mean {right}?");
            misspelled.push((name.into_owned(), right));
        }
    }
    (value, misspelled)
}

/// The variable of which `name` is a misspelling.
fn intended(
    prefix: &str,
    fields: &BTreeSet<String>,
    name: &str,
    is_set: impl Fn(&str) -> bool,
) -> Option<String> {
    let is_service = |it| {
        let ends = ["PEERS", "REGISTER", "REGISTER_FILE"];
        ends.iter().any(|end| is_set(&format!("{it}_{end}")))
    };
    // Beside ORDERS_REGISTER, ORDERS2_REGISTER belongs to a second service. Alone, it is a mistake.
    let is_read = |field: &String| {
        let owner = name
            .strip_suffix(field.as_str())
            .and_then(|it| it.strip_suffix('_'));
        owner.is_some_and(|it| it == prefix || (is_service(it) && is_service(prefix)))
    };
    if fields.iter().any(is_read) {
        return None;
    }
    let (typed, start) = (letters(name), letters(prefix));
    let field = fields.iter().find(|field| {
        let end = letters(field);
        // One of the two parts must be right. ORDER_ID is too common a name for the end alone to count.
        let is_in_end = (typed.strip_prefix(&start)).is_some_and(|it| is_near(it, &end));
        let is_in_start = (typed.strip_suffix(&end)).is_some_and(|it| is_near(it, &start));
        is_in_end || (is_in_start && end != "ID")
    })?;
    Some(format!("{prefix}_{field}"))
}

/// The name in upper case, without separators.
fn letters(name: &str) -> String {
    name.replace(|c: char| !c.is_alphanumeric(), "")
        .to_uppercase()
}

/// Longer words may have more mistakes. In a short word, one letter changes the meaning: IP, ID and UID.
fn is_near(typed: &str, right: &str) -> bool {
    let mistakes = osa_distance(typed, right);
    match right.len() {
        ..5 => mistakes == 0 || typed.chars().rev().eq(right.chars()),
        5..12 => mistakes <= 1,
        12.. => mistakes <= 2,
    }
}
