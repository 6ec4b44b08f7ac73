//! `streamraft status` for a replicated state.

use serde_json::{Value, json};
use streamraft::replicated::{ClusterStatus, MemberStatus, RequestError, Role};

use crate::cluster::{self, plain};
use crate::settings::{Settings, invalid};
use crate::{Failure, print};

/// The columns of the table, each with its key in a member's JSON.
const COLUMNS: [(&str, &str); 8] = [
    ("MEMBER", "id"),
    ("ROLE", "role"),
    ("READY", "ready"),
    ("APPLIED", "applied"),
    ("LAG", "lag"),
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
        _ if any(|it| !it.answers) => ("standby_silent", 1,
            "The leader answers, but another node does not. Restart no further node until that one is ready."),
        _ if any(|it| !it.is_ready) => ("not_ready", 1,
            "The leader answers, but a node is not ready. Restart no further node until it is."),
        _ => ("leading", 0, "The leader answers, and all nodes are ready."),
    };
    (state, code, explanation.to_owned())
}

fn to_json(it: &MemberStatus) -> Value {
    json!({
        "id": it.id.as_str(), "address": it.address, "role": it.role.to_string(), "answers": it.answers, "ready": it.is_ready,
        "reason": it.reason, "release": it.release, "streamraft": it.version, "max_rules": it.max_rules,
        "applied": it.applied, "lag": it.lag, "position": it.position,
    })
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::String(text) => plain(text),
        value => value.to_string(),
    }
}

fn print_table(object: &Value) {
    for (label, value) in [
        ("service", &object["service"]),
        ("state", &object["state"]),
        ("leader", &object["leader"]["id"]),
        ("rules", &object["rules"]),
        ("recover from", &object["recover_from"]),
    ] {
        if !value.is_null() {
            print(format_args!("{label:<14}{}", cell(value)));
        }
    }
    let members = object["members"].as_array().map_or(&[][..], Vec::as_slice);
    if !members.is_empty() {
        print("");
        let mut rows = vec![COLUMNS.map(|(heading, _)| heading.to_owned())];
        rows.extend(
            members
                .iter()
                .map(|it| COLUMNS.map(|(_, key)| cell(&it[key]))),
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
    print(cell(&object["explanation"]));
}
