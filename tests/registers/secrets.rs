//! No error, log line or `Debug` output shows a password, however the address is mistyped.

use std::fmt::Write;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use streamraft::register::open;
use streamraft::{Register, Replica, ReplicaConfig};
use support::postgres::Server;
use support::reserved_port::ReservedPort;
use support::seeds::seeds;
use support::traces::listen;

/// Each word of a generated password begins with this.
const MARK: &str = "hunter";

/// `PW` stands for the password, and `HOST` for a server.
const FORMS: &[&str] = &[
    "postgres://test:PW@HOST/postgres",
    "postgres://test:PW@HOST/postgres?sslmode=require",
    "postgres://test:PW@HOST,HOST/absent",
    "postgres://test:PW@HOST,HOST/absent?host=127.0.0.1",
    "postgres://test:x@HOST/PW@HOST/postgres",
    "postgres://test@HOST/absent?password=PW",
    "postgres://HOST/absent?password=PW&user=test",
    "postgres://test@HOST/postgres&password=PW",
    "postgres://test@HOST/postgres;password=PW",
    "postgres://HOST/postgres?user=test;password=PW",
    "postgres://test@HOST/postgres?sslrootcert=/absent password=PW",
    "postgres://test@HOST/postgres?sslmode=require?password=PW",
    "postgres://test:PW/postgres",
    "postgres://test:PW",
    "postgres:/test:PW@HOST",
    "postgres//test:PW@HOST",
    "test:PW@HOST/postgres",
    "jdbc:postgresql://HOST/absent?user=test&password=PW",
    "postgresql+asyncpg://test:PW@HOST/absent",
    "host=127.0.0.1 password=PW dbname=absent",
    "host=127.0.0.1 password='PW' dbname=absent",
    "host=127.0.0.1;password=PW",
    "host=127.0.0.1,password=PW",
    "s3://key:PW@bucket/orders?S3",
    "s3://key:PW/orders?S3",
    "s3://bucket/orders?S3&secret_access_key=PW",
    "s3://bucket/orders&secret_access_key=PW?S3",
    "s3://bucket/orders?S3&skip_signature=no;session_token=PW",
    "s3://bucket/orders?S3&endpoint=http://user:PW@HOST",
    "s3://bucket/orders?S3&proxy_url=http://user:PW@HOST",
    "az://account:PW@container/orders",
    "az://container/orders?account_name=a&account_key=PW",
    "gs://key:PW@bucket?service_account_key=PW",
    "kubernetes://user:PW@HOST/default/orders",
    "kubernetes://HOST/default/orders?token=PW",
    "file://user:PW@HOST/orders",
    "redis://:PW@HOST",
];

/// The first seed gives a password without signs, which gets furthest.
fn password(seed: u64, random: &mut StdRng) -> String {
    let signs = [
        "@", "@", "/", "/", "?", "&", "=", ":", ",", "#", "%", "%40", " ", "'", "\"", "[", "]",
        "\\", ";", "ü", "-",
    ];
    let mut password = String::new();
    for _ in 0..seed % 5 {
        let word = random.random_range(0..100);
        write!(password, "{MARK}{word}{}", signs.choose(random).unwrap()).unwrap();
    }
    password + MARK
}

#[tokio::test]
async fn no_output_shows_a_part_of_a_password() {
    let port = ReservedPort::new().unwrap();
    let _server = Server::require(&format!("-h 127.0.0.1 -p {}", port.address().port()));
    let host = port.address().to_string();
    let s3 = format!("endpoint=http://{host}&access_key_id=a&secret_access_key=b");
    for seed in seeds(6) {
        let random = &mut StdRng::seed_from_u64(seed);
        for form in FORMS {
            let address = form.replace("S3", &s3).replace("HOST", &host);
            // If the host is left out, an `@` makes the address well-formed, and what follows it is then the host.
            let lacks_host = form.contains(":PW") && !form.contains('@');
            let password = password(seed, random).replace('@', if lacks_host { "" } else { "@" });
            let address = address.replace("PW", &password);
            let (log, _guard) = listen(tracing::Level::TRACE);
            let config = ReplicaConfig::with_register("orders", &address).address("127.0.0.1");
            let mut shown = format!("{config:?}");
            let saved = serde_json::to_string(&config).unwrap();
            assert_eq!(config, serde_json::from_str(&saved).unwrap());
            match open(&address, "orders") {
                Ok(register) => {
                    write!(shown, " {register:?}").unwrap();
                    // Only the test's own server is contacted.
                    let is_own = register.server() == Some(&host);
                    if is_own && !form.contains("proxy_url") {
                        write!(shown, " {:?}", register.read().await.err()).unwrap();
                    }
                }
                Err(error) => write!(shown, " {error} {:?}", Replica::new(config)).unwrap(),
            }
            write!(shown, " {:?}", log.lines()).unwrap();
            assert!(!shown.to_lowercase().contains(MARK), "{address}\n{shown}");
        }
    }
}
