//! The secret as people type it: in variables, in files and in configuration files.

use serde_json::{Value, json};
use streamraft::replicated::{Replicated, StateMachine};
use streamraft::{NodeId, Replica, ReplicaConfig};
use support::folder::Folder;

use crate::mesh::certs::{Ca, name};
use crate::mesh::net::*;
use crate::mesh::secret::filled;

const TEXT: &str = "ORDERS_PEERS_SECRET";
const FILE: &str = "ORDERS_PEERS_SECRET_FILE";

fn from_variables(folder: &Folder, more: &[(&str, &str)]) -> ReplicaConfig {
    let usual = [
        ("ORDERS_ID", "a"),
        ("ORDERS_PEERS", "a=127.0.0.1:0"),
        ("ORDERS_DATA_DIR", folder.to_str().unwrap()),
    ];
    let get = |name: &str| more.iter().chain(&usual).find(|it| it.0 == name);
    ReplicaConfig::from_variables("ORDERS", |name| Some(get(name)?.1.to_owned())).unwrap()
}

fn from_json(folder: &Folder, secret: Value) -> serde_json::Result<ReplicaConfig> {
    let mut json = serde_json::to_value(from_variables(folder, &[]))?;
    assert!(!json.to_string().contains("peers_secret"));
    json["peers_secret"] = secret;
    serde_json::from_value(json)
}

fn file(folder: &Folder, name: &str, text: &str) -> String {
    std::fs::write(folder.join(name), filled(text)).unwrap();
    folder.join(name).display().to_string()
}

#[tokio::test]
async fn every_form_gives_the_same_secret_and_none_shows_it() {
    let folder = &Folder::new();
    let path = file(folder, "peers", "\u{feff}NEW\r\nOLD\r\n");
    let typed = [
        "NEW",
        " \"NEW\"\r\n",
        "NEW OLD",
        "'OLD'; 'NEW',",
        "[OLD, NEW]",
        "None, NEW",
    ];
    let typed = typed.map(|text| from_variables(folder, &[(TEXT, &filled(text))]));
    let others = [
        from_variables(folder, &[(FILE, &format!(" '{path}'\r"))]),
        from_variables(folder, &[]).peers_secret_file(path),
        from_variables(folder, &[]).peers_secret(filled("NEW")),
        from_json(folder, json!(filled("NEW"))).unwrap(),
        from_json(folder, json!(["OLD", "NEW"].map(filled))).unwrap(),
    ];
    for config in typed.into_iter().chain(others) {
        let (_, builder, _) = config.clone().parts().unwrap();
        let shown = format!("{config:?} {} {builder:?}", json!(config));
        assert!(!shown.contains("5ec2e7"), "{shown}");
        let mut a = builder.build().unwrap();
        let b = Mesh::builder(CLUSTER, NodeId::new("b").unwrap()).secret(filled("NEW"));
        let b = b.peer(a.hello().node_id.clone(), a.local_addr().unwrap());
        let mut b = b.build().unwrap();
        let connected = poll_fn(|cx| {
            while a.poll_next_unpin(cx).is_ready() || b.poll_next_unpin(cx).is_ready() {}
            assert_eq!(b.stats().bad_certificate, 0, "{shown}");
            b.connected()
                .next()
                .map_or(Poll::Pending, |_| Poll::Ready(()))
        });
        timeout(PATIENCE, connected).await.unwrap();
    }
}

#[test]
fn a_wrong_setting_is_named_with_its_cause_and_without_the_secret() {
    let folder = &Folder::new();
    let (secret, five) = (&*filled("NEW"), &*filled(&"OLD,".repeat(5)));
    let (empty, long) = (
        file(folder, "empty", "\n"),
        file(folder, "long", &"OLD".repeat(200)),
    );
    let commented = file(folder, "commented", "#OLD\nNEW\n");
    let (missing, register) = (format!("{empty}.txt"), format!("file:{empty}.register"));
    let cases: [(&[(&str, &str)], &str); 19] = [
        (&[(TEXT, "")], "is empty"),
        (&[(TEXT, "5ec2e7")], "openssl rand -hex 32"),
        (&[(TEXT, &filled("NEW,nome"))], "too short"),
        (&[(TEXT, &filled("“NEW”"))], "not ASCII"),
        (
            &[(TEXT, "$(THE_SECRET_OF_ALL_PEERS_OF_ORDERS)")],
            "placeholder",
        ),
        (&[(TEXT, &filled("NEW #OLD"))], "next to a comment"),
        (
            &[(TEXT, &filled("'NEW'\t# from the vault"))],
            "next to a comment",
        ),
        (
            &[(
                TEXT,
                &filled("NEW ; https://wiki.example.org/orders/secrets"),
            )],
            "next to a comment",
        ),
        (
            &[(
                TEXT,
                &filled("'NEW'#https://wiki.example.org/orders/secrets"),
            )],
            "next to a comment",
        ),
        (&[(FILE, &commented)], "next to a comment"),
        (&[(TEXT, five)], "more than 4"),
        (&[(TEXT, &empty)], "_FILE instead"),
        (&[(TEXT, secret), (FILE, &empty)], "_FILE is also set"),
        (
            &[
                (TEXT, secret),
                ("ORDERS_PEERS", ""),
                ("ORDERS_REGISTER", &register),
            ],
            "need no secret",
        ),
        (&[(FILE, "")], "cannot read"),
        (&[(FILE, secret)], "cannot read"),
        (&[(FILE, &missing)], "empty.txt"),
        (&[(FILE, &empty)], "is empty"),
        (&[(FILE, &long)], "too long"),
    ];
    let refusal = |config| Replica::new(config).unwrap_err().to_string();
    for (variables, cause) in cases {
        let error = refusal(from_variables(&Folder::new(), variables));
        assert!(
            error.starts_with(&format!("{}: ", variables[0].0)),
            "{error}"
        );
        assert!(
            error.contains(cause) && !error.contains("5ec2e7"),
            "{error}"
        );
    }

    let saved = json!(from_variables(folder, &[(TEXT, secret)]));
    assert!(refusal(serde_json::from_value(saved).unwrap()).contains("saved without"));
    for value in [json!(12345), Value::Null] {
        let error = from_json(folder, value).unwrap_err().to_string();
        assert_eq!(error, "peers_secret must be a quoted string");
    }
    let both = builder(1).secret(secret).tls_named(Ca::new().tls(1), name);
    let error = both.build().unwrap_err().to_string();
    assert!(error.contains("together with certificates"), "{error}");
}

/// All replicas would agree on it, and anybody could guess it.
#[test]
fn the_path_of_a_file_is_no_secret() {
    let build = |secret| Mesh::builder("orders", 1_u64).secret(secret).build();
    let error = build("/run/secrets/orders-service/peers-secret").unwrap_err();
    assert!(error.to_string().contains("path of a file"), "{error}");
    assert!(build("/k3Jd9/QmZp0vXr7Tb2LwYc5Hn8sGf1AeUo4Ri6MxVg=").is_ok());
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Nothing;

impl StateMachine for Nothing {
    type Command = ();
    type Answer = ();

    fn apply(&mut self, (): (), _: u32) {}
}

#[test]
fn a_node_on_a_network_needs_a_secret_if_only_none() {
    let error = builder(1)
        .listen("0.0.0.0:0")
        .build()
        .unwrap_err()
        .to_string();
    assert!(error.starts_with("secret is not set"), "{error}");
    for secret in [None, Some("none"), Some(&*filled("NEW"))] {
        let folder = Folder::new();
        let mut variables = vec![
            ("ORDERS_LISTEN", "0.0.0.0:0"),
            ("ORDERS_NEW_CLUSTER", "always"),
        ];
        variables.extend(secret.map(|it| (TEXT, it)));
        let config = from_variables(&folder, &variables);
        let errors = [
            Replica::new(config.clone()).err(),
            Replicated::<Nothing>::new(config).err(),
        ];
        for error in errors.map(|it| it.map(|error| error.to_string())) {
            assert_eq!(error.is_some(), secret.is_none(), "{error:?}");
            let parts = ["ORDERS_PEERS_SECRET: not set", "0.0.0.0:", "append `,none`"];
            assert!(
                error
                    .iter()
                    .all(|it| parts.iter().all(|part| it.contains(part))),
                "{error:?}"
            );
        }
    }
}

#[test]
fn none_is_accepted_with_a_register() {
    let folder = &Folder::new();
    let (path, register) = (
        file(folder, "none", "none\n"),
        format!("file:{}", folder.display()),
    );
    for secret in [(TEXT, " 'None'"), (FILE, &path)] {
        let variables = [secret, ("ORDERS_PEERS", ""), ("ORDERS_REGISTER", &register)];
        drop(Replica::new(from_variables(folder, &variables)).unwrap());
    }
}
