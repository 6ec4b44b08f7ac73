//! `streamraft status` for a replicated state.

use serde_json::{Value, json};
use streamraft::NodeId;
use streamraft::replicated::{ClusterStatus, MemberStatus, RequestError, Role};

use crate::cluster::{self, plain};
use crate::settings::{Settings, invalid};
use crate::{Failure, print};

/// The columns of the table, each with its key in a member's JSON.
const COLUMNS: [(&str, &str); 11] = [
    ("MEMBER", "id"),
    ("ROLE", "role"),
    ("READY", "ready"),
    ("APPLIED", "applied"),
    ("LAG", "lag"),
    ("STATE", "state_bytes"),
    ("LOG", "log_bytes"),
    ("FREE", "free_bytes"),
    ("RELEASE", "release"),
    ("RULES", "max_rules"),
    ("STREAMRAFT", "streamraft"),
];

pub(crate) async fn status(settings: &Settings) -> Result<u8, Failure> {
    if settings.is_on("check-job")? {
        let problem = "a replicated state stores no results of a job: remove this setting";
        return Err(invalid("check-job", problem).into());
    }
    let (is_json, admin) = (settings.is_on("json")?, cluster::admin(settings)?);
    let status = admin.status().await;
    let (state, code, explanation) = judge(&status);
    let status = status.ok();
    let status = status.as_ref();
    // Each key is always present, so that scripts need no special cases.
    let members = status.map_or(&[][..], |it| &it.members);
    let leader = members.iter().find(|it| it.role == Role::Leader);
    let object = json!({
        "service": admin.service(), "state": state, "explanation": explanation,
        "leader": leader.map(|it| json!({ "id": it.id.as_str(), "address": it.address, "answers": it.answers })),
        "rules": status.map(|it| it.rules),
        "members": Vec::from_iter(members.iter().map(to_json)),
        "recover_from": status.and_then(|it| it.recover_from.as_deref()),
        "peers": status.and_then(|it| it.peers.as_deref()),
        "waiting_for": status.map_or_default(|it| names(&it.waiting_for)),
    });
    match is_json {
        true => print(format_args!("{object:#}")),
        false => print_table(&object),
    }
    Ok(code)
}

/// The name of the state for scripts, the exit code, and the explanation.
#[rustfmt::skip]
fn judge(status: &Result<ClusterStatus, RequestError>) -> (&'static str, u8, String) {
    let status = match status {
        Ok(status) => status,
        Err(RequestError::Unavailable(cause)) => return ("unreachable", 3, cause.clone()),
        Err(error) => return ("unreachable", 3, error.to_string()),
    };
    let any = |holds: fn(&MemberStatus) -> bool| status.members.iter().any(holds);
    let (state, code, explanation) = match status.leader {
        None if status.recover_from.is_some() => ("no_majority", 1,
            "Nobody leads, and no majority of the voters answers with its disk. Start the silent nodes. Only if the other voters have \
             lost their disks for good, start them with empty ones, set the service's RECOVER_FROM to the value above, and restart \
             the survivors."),
        None => ("no_leader", 1,
            "Nobody leads. An election takes a few seconds. If this lasts, the logs of the nodes name the cause."),
        _ if any(|it| it.role == Role::Leader && !it.answers) => ("leader_silent", 1,
            "The leader does not answer, but other nodes follow it. If it has just failed, they elect another one within seconds."),
        _ if any(|it| !it.answers) => ("node_silent", 1,
            "The leader answers, but another node does not. Restart no further node until that one is ready."),
        _ if any(|it| !it.is_ready) => ("not_ready", 1,
            "The leader answers, but a node is not ready. Restart no further node until it is."),
        _ if any(|it| it.reason.is_some()) => ("partitioned", 1,
            "All nodes are ready, but some cannot reach each other. Restart no node until they can."),
        _ if let Some(risk) = &status.restart_risk =>
            return ("not_redundant", 1, format!("All nodes are ready, but a restart could stop the writes, because {risk}.")),
        _ if status.members.len() == 1 => ("leading", 0, "The only node is ready. It serves nothing while it restarts."),
        _ => ("leading", 0, "The leader answers, and all nodes are ready."),
    };
    (state, code, explanation.to_owned())
}

fn to_json(it: &MemberStatus) -> Value {
    json!({
        "id": it.id.as_str(), "address": it.address, "role": it.role.to_string(), "answers": it.answers, "ready": it.is_ready,
        "reason": it.reason, "release": it.release, "streamraft": it.version, "max_rules": it.max_rules,
        "applied": it.applied, "lag": it.lag, "position": it.position, "unreachable": names(&it.unreachable),
        "outdated_list": it.has_outdated_list, "state_bytes": it.state_bytes, "log_bytes": it.log_bytes, "free_bytes": it.free_bytes,
    })
}

fn names(ids: &[NodeId]) -> Vec<&str> {
    ids.iter().map(NodeId::as_str).collect()
}

fn size(bytes: f64) -> String {
    match bytes {
        ..1e6 => format!("{:.0}kB", (bytes / 1e3).ceil()),
        ..1e9 => format!("{:.1}MB", bytes / 1e6),
        _ => format!("{:.1}GB", bytes / 1e9),
    }
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::String(text) => plain(text),
        Value::Array(items) => Vec::from_iter(items.iter().map(cell)).join(", "),
        value => value.to_string(),
    }
}

fn print_table(object: &Value) {
    for (label, value) in [
        ("service", &object["service"]),
        ("state", &object["state"]),
        ("leader", &object["leader"]["id"]),
        ("rules", &object["rules"]),
        ("waiting for", &object["waiting_for"]),
        ("recover from", &object["recover_from"]),
    ] {
        if !value.is_null() && *value != json!([]) {
            print(format_args!("{label:<14}{}", cell(value)));
        }
    }
    let members = object["members"].as_array().map_or(&[][..], Vec::as_slice);
    if !members.is_empty() {
        print("");
        let mut rows = vec![COLUMNS.map(|(heading, _)| heading.to_owned())];
        let show = |it: &Value, key: &str| match it[key].as_f64() {
            Some(bytes) if key.ends_with("_bytes") => size(bytes),
            _ => cell(&it[key]),
        };
        rows.extend(
            members
                .iter()
                .map(|it| COLUMNS.map(|(_, key)| show(it, key))),
        );
        let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
        for row in &rows {
            let padded = |(column, text)| format!("{text:<0$}  ", width(column).unwrap_or(0));
            print(String::from_iter(row.iter().enumerate().map(padded)).trim_end());
        }
    }
    print("");
    for member in members.iter().filter(|it| !it["reason"].is_null()) {
        let [id, reason] = ["id", "reason"].map(|key| cell(&member[key]));
        print(format_args!("{id}: {reason}"));
    }
    let outdated = members.iter().filter(|it| it["outdated_list"] == true);
    let outdated = cell(&outdated.map(|it| it["id"].clone()).collect());
    if !outdated.is_empty() {
        let peers = cell(&object["peers"]);
        print(format_args!(
            "The peer list of {outdated} is outdated. Deploy this one: {peers}"
        ));
    }
    print(cell(&object["explanation"]));
}
