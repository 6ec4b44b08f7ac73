//! Finds the replicated state that `status`, `backup` and `transfer` are about: from the service's own environment variables, and from
//! the options, which override them.

use std::collections::BTreeSet;
use std::path::Path;

use streamraft::replicated::Admin;
use streamraft::{__cli, ReplicaError};

use crate::settings::{PREFIX, Settings, invalid, read, variable};

/// The options that replace a variable of the service, whose name ends like theirs.
const OVERRIDES: [&str; 6] = [
    "peers",
    "peers-secret",
    "peers-secret-file",
    "tls-dir",
    "id",
    "data-dir",
];

/// Whether `status` is about a replicated state, and not about a register.
pub(crate) fn is_meant(settings: &Settings) -> bool {
    let has_register = settings.is_set("register") || settings.is_set("register-file");
    // The variable STREAMRAFT_PEERS belongs to `streamraft run`, which has no replicated state.
    let is_named = settings.is_set("prefix") || settings.is_set("client-addresses");
    let is_found = || candidates(settings).is_ok_and(|it| !it.is_empty());
    let is_typed = |name: &&str| settings.option(name).is_some();
    let options = ["prefix", "peers", "data-dir", "client-addresses"];
    options.iter().any(is_typed) || !has_register && (is_named || is_found())
}

/// The prefixes of the variables that only a service with a peer list or a replicated state has.
fn prefixes() -> BTreeSet<String> {
    let is_set = |name: String| read(&name).is_some_and(|it| !__cli::tidy(&it).is_empty());
    let prefix = |name: String| {
        let ends = ["_PEERS", "_DATA_DIR"];
        let prefix = ends.iter().find_map(|end| name.strip_suffix(end))?;
        let has = |field| is_set(format!("{prefix}_{field}"));
        // Many programs have a data directory, so it counts only if it has the log of a node.
        let has_log = || {
            let [directory, id] = ["DATA_DIR", "ID"].map(|it| read(&format!("{prefix}_{it}")));
            let node = format!("{}.node", id.as_deref().map_or("local", __cli::tidy));
            directory.is_some_and(|it| Path::new(__cli::tidy(&it)).join(node).exists())
        };
        let is_service = (has("PEERS") || has_log()) && !has("REGISTER") && !has("REGISTER_FILE");
        (is_service && prefix != PREFIX).then(|| prefix.to_owned())
    };
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    names.filter_map(prefix).collect()
}

/// The prefix of the service's variables. `None`: the options say everything.
fn prefix(settings: &Settings) -> Result<Option<String>, ReplicaError> {
    let plain = |it: &str| Ok(it.trim_end_matches('_').to_owned());
    if let Some(prefix) = settings.get("prefix", plain)? {
        return Ok(Some(prefix));
    }
    let mut found = candidates(settings)?;
    if found.len() > 1 {
        let problem =
            format!("the environment has the variables of the services {found:?}: choose one");
        return Err(invalid("prefix", problem));
    }
    Ok(found.pop())
}

/// The prefixes that fit `--name`, because the secret of one service must not be offered to another.
fn candidates(settings: &Settings) -> Result<Vec<String>, ReplicaError> {
    let name = settings.name()?;
    let fits = |prefix: &String| name.as_ref().is_none_or(|it| *it == name_of(prefix));
    Ok(prefixes().into_iter().filter(fits).collect())
}

fn name_of(prefix: &str) -> String {
    let name = read(&format!("{prefix}_CLUSTER")).map(|it| __cli::tidy(&it).to_owned());
    (name.filter(|it| !it.is_empty())).unwrap_or_else(|| prefix.to_lowercase())
}

pub(crate) fn admin(settings: &Settings) -> Result<Admin, ReplicaError> {
    let prefix = prefix(settings)?;
    let name = settings.name()?.or(prefix.as_deref().map(name_of));
    let name = name.ok_or_else(|| {
        let problem = "it is not set, and the environment has no variable such as BANK_PEERS: run the command with the service's \
                       variables, or give --name, --peers and --peers-secret-file";
        invalid("name", problem)
    })?;
    let admin = match settings.raw("client-addresses") {
        Some(addresses) => for_clients(settings, prefix.as_deref(), &name, &addresses)?,
        None => for_peers(settings, prefix.as_deref().unwrap_or(PREFIX), &name)?,
    };
    Ok(match settings.get("wait", __cli::duration)? {
        Some(wait) => admin.with_timeout(wait),
        None => admin,
    })
}

fn for_peers(settings: &Settings, prefix: &str, name: &str) -> Result<Admin, ReplicaError> {
    let option_of = |variable: &str| {
        let field = variable.strip_prefix(prefix)?.strip_prefix('_')?;
        let field = field.to_lowercase().replace('_', "-");
        OVERRIDES.into_iter().find(|it| *it == field)
    };
    // Beside a service, the STREAMRAFT_* variables may belong to `streamraft run`, so only a typed option overrides.
    let typed = |option: &str| settings.option(option);
    let proofs = ["peers-secret", "peers-secret-file", "tls-dir"];
    let has_typed_proof = proofs.iter().any(|it| typed(it).is_some());
    let admin = Admin::from_variables(prefix, |variable| match option_of(variable) {
        _ if variable == format!("{prefix}_CLUSTER") => Some(name.to_owned()),
        Some(option) if has_typed_proof && proofs.contains(&option) => typed(option),
        Some(option) => typed(option).or_else(|| read(variable)),
        None => read(variable),
    });
    admin.map_err(|error| match error {
        ReplicaError::Setting { name, problem } => {
            let option = option_of(&name).filter(|it| typed(it).is_some());
            let name = option.map_or(name, variable);
            ReplicaError::Setting { name, problem }
        }
        error => error,
    })
}

fn for_clients(
    settings: &Settings,
    prefix: Option<&str>,
    name: &str,
    addresses: &str,
) -> Result<Admin, ReplicaError> {
    let of_service = |field| read(&format!("{}_{field}", prefix?));
    let sources = [
        (
            settings.raw("client-secret"),
            settings.raw("client-secret-file"),
        ),
        (
            of_service("CLIENT_SECRET"),
            of_service("CLIENT_SECRET_FILE"),
        ),
    ];
    let (option, secret) = match sources.into_iter().find(|it| *it != (None, None)) {
        Some((Some(secret), None)) => ("client-secret", Ok(secret)),
        Some((None, Some(file))) => (
            "client-secret-file",
            __cli::read_secret(Path::new(__cli::tidy(&file))),
        ),
        Some(_) => (
            "client-secret",
            Err("a file with the secret is also set: remove one of the two".to_owned()),
        ),
        None => (
            "client-secret-file",
            Err("it is not set: give the clients' secret of the service".to_owned()),
        ),
    };
    let secret = secret.map_err(|problem| invalid(option, problem))?;
    Admin::for_clients(name, [addresses], &secret).map_err(|error| match error {
        ReplicaError::Setting { name, problem } => match &*name {
            "secret" => invalid(option, problem),
            "service" => invalid("name", problem),
            _ => invalid("client-addresses", problem),
        },
        error => error,
    })
}

/// Replaces control characters, because a node or a file chooses the text, and must not control the terminal.
pub(crate) fn plain(text: impl std::fmt::Display) -> String {
    text.to_string().replace(char::is_control, "?")
}
