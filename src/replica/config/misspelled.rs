//! Finds variables whose names are almost those of settings.
//!
//! The service, its neighbours and Kubernetes have variables with similar names, so an unknown name alone is no mistake.

use strsim::osa_distance;

const FIELDS: [&str; 17] = [
    "ADDRESS",
    "CAN_LEAD",
    "CLUSTER",
    "DATA_DIR",
    "DRAIN_TIMEOUT",
    "ID",
    "LIFETIME",
    "LISTEN",
    "NO_PROXIES",
    "PEERS",
    "PEERS_SECRET",
    "PEERS_SECRET_FILE",
    "PROMISE",
    "REGISTER",
    "REGISTER_FILE",
    "SERVICE",
    "TLS_DIR",
];

/// Logs a warning for each misspelled variable of this process.
pub(crate) fn warn(prefix: &str) {
    let is_set = |name: &str| std::env::var_os(name).is_some();
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        let Some(right) = intended(prefix, &name, is_set) else {
            continue;
        };
        // Windows ignores the case of names.
        if !(cfg!(windows) && name.eq_ignore_ascii_case(&right)) {
            tracing::warn!("ignoring the environment variable {name:?}: did you mean {right}?");
        }
    }
}

/// The variable of which `name` is a misspelling.
fn intended(prefix: &str, name: &str, is_set: impl Fn(&str) -> bool) -> Option<String> {
    let is_service = |it| {
        let ends = ["PEERS", "REGISTER", "REGISTER_FILE"];
        ends.iter().any(|end| is_set(&format!("{it}_{end}")))
    };
    // Beside ORDERS_REGISTER, ORDERS2_REGISTER belongs to a second service. Alone, it is a mistake.
    let is_read = |field: &&str| {
        let owner = name.strip_suffix(field).and_then(|it| it.strip_suffix('_'));
        owner.is_some_and(|it| it == prefix || (is_service(it) && is_service(prefix)))
    };
    if FIELDS.iter().any(is_read) {
        return None;
    }
    let (typed, start) = (letters(name), letters(prefix));
    let field = FIELDS.iter().find(|field| {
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
