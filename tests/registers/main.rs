//! The registers that need a database or a cloud, on real servers. Run `tests/registers/install` first.
//!
//! Stand-ins serve only for Google Cloud, for a Deployment, and for faults that a real server cannot be made to show.
#![cfg(unix)]

mod client_go;
#[cfg(target_os = "linux")]
mod command;
mod deployment;
mod dropping;
mod kubectl;
mod kubernetes;
mod leaders;
mod mysql;
mod names;
mod objects;
mod outage;
mod postgres;
mod replicas;
mod rules;
mod schedules;
mod secrets;
mod servers;
mod template;
mod untidy;

use streamraft::Register;
use streamraft::register::{Opened, open};

/// The number of concurrent writers to one register.
const WRITERS: usize = 6;

/// Several connections to the register of the service "orders".
fn connect(address: &str) -> Vec<Opened> {
    let open = |_| open(address, "orders").expect(address);
    (0..WRITERS).map(open).collect()
}

/// The error of a register that cannot be read.
async fn refusal(address: &str) -> String {
    let register = open(address, "orders").expect(address);
    register.read().await.expect_err(address).to_string()
}

#[test]
fn a_wrong_address_is_refused_with_the_cure_and_without_its_password() {
    for (address, cure) in [
        ("postgres:orders", "postgres://user@host/database"),
        ("postgres://user:secret@host:port/orders", "port"),
        ("postgres://user:p@secret@host/orders", "%40"),
        ("postgres://user:secret@host/orders?sslcert=x", "sslcert"),
        (
            "postgres://user:secret@host/orders?sslmode=verify-ca&sslrootcert=/no",
            "/no",
        ),
        ("s3:orders", "s3://bucket"),
        ("s3://", "s3://bucket"),
        ("s3://bucket?secret=1", "unknown setting"),
        ("kubernetes:orders", "kubectl proxy"),
        ("kubernetes://localhost:1/default/Orders_1", "lowercase"),
    ] {
        let error = open(address, "orders").expect_err(address).to_string();
        assert!(error.contains(cure), "{address}: {error}");
        assert!(
            !error.contains("secret@") && !error.contains(":secret"),
            "{error}"
        );
        assert!(!error.contains('\n'), "{error}");
    }
}
