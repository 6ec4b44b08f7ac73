//! A reference to a secret is refused wherever a secret is expected. `tests/released/mixed/run` replaces one in a running cluster.

use streamraft::Replica;
use streamraft::replicated::{RemoteClient, Replicated};
use streamraft::transport::Mesh;
use support::folder::Folder;
use support::reserved_port::ReservedPort;

use crate::doubtful_settings::{Nothing, try_settings};

const SECRET: &str = "6f1c0b7e9a2d4c58b3e7f01a9d6c2e84";

#[test]
fn no_setting_takes_a_reference_for_the_secret() {
    let port = ReservedPort::new().unwrap();
    for reference in [
        "@Microsoft.KeyVault(SecretUri=https://hunter2.vault.azure.net/secrets/peers)",
        "@Microsoft.KeyVault(VaultName=hunter2;SecretName=peers)",
        "op://Production/hunter2/peers-secret",
        "op://Private Vault/hunter2/peers-secret",
        "vault:secret/data/hunter2#peers_secret",
        "arn:aws:secretsmanager:eu-west-1:123456789012:secret:hunter2",
        "$ORDERS_PEERS_SECRET_FOR_PRODUCTION",
        "{{ .Values.hunter2 }}",
    ] {
        for text in [
            reference.to_owned(),
            format!("\"{reference}\"\r\n"),
            format!("{reference},{SECRET}"),
            format!("{SECRET},{reference}"),
            format!("{reference},none"),
        ] {
            let folder = Folder::new();
            let file = folder.join("secret");
            std::fs::write(&file, &text).unwrap();
            let config = |more: &[(&str, &str)]| {
                let data_dir = folder.to_str().unwrap();
                let usual = [("PEERS", "a=127.0.0.1:0"), ("DATA_DIR", data_dir)];
                try_settings(&[more, &usual].concat()).unwrap()
            };
            let refusal = |it| Replica::new(config(&[it])).unwrap_err().to_string();
            let in_file = ("PEERS_SECRET_FILE", file.to_str().unwrap());
            let mesh = Mesh::builder("orders", 1_u64).secret(&text).build();
            let node = Replicated::<Nothing>::new(config(&[])).unwrap();
            let served = node.serve_clients("127.0.0.1:0", &text);
            let client =
                RemoteClient::<Nothing>::new("orders", [port.address().to_string()], &text);
            for (error, setting) in [
                (refusal(("PEERS_SECRET", &text)), "ORDERS_PEERS_SECRET: "),
                (refusal(in_file), "ORDERS_PEERS_SECRET_FILE: "),
                (mesh.unwrap_err().to_string(), "secret"),
                (served.map(drop).unwrap_err().to_string(), "secret"),
                (client.map(drop).unwrap_err().to_string(), "secret"),
            ] {
                let is_clear = error.contains(setting) && error.contains("unresolved reference");
                assert!(is_clear && !error.contains("hunter2"), "{text}: {error}");
            }
        }
    }
}

#[test]
fn a_generated_password_may_resemble_a_reference() {
    for secret in [
        "${k9!Tz@4mQ^x7Lp*2Vb&Rn8#Wc%5Hj}",
        "$(k9!Tz@4mQ^x7Lp*2Vb&Rn8#Wc%5Hjd",
        "$k9Tz4mQx7Lp2VbRn8Wc5HjdF3sYe6Ua",
        "/k9!tz@4mq^x7lp*2vb&rn8#wc%5hjd)",
        "k9!Tz@4mQ^x7://*2Vb&Rn8#Wc%5Hjd)",
    ] {
        for text in [secret.to_owned(), format!("{SECRET},{secret}")] {
            let mesh = Mesh::builder("orders", 1_u64).secret(&text).build();
            assert!(mesh.is_ok(), "{text}: {mesh:?}");
        }
    }
}
