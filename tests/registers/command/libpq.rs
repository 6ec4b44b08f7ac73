//! libpq's variables and files, compared with `psql`.

use std::fs;

use support::postgres::Server;
use support::reserved_port::ReservedPort;
use support::until;

use super::{Shell, address, sql};

/// A server with TLS and the user `app`, who logs in with SCRAM. The shell's directory is the home directory, and has the server's
/// certificate as `ca.crt`.
struct Lab {
    server: Server,
    shell: Shell,
    url: String,
    _port: ReservedPort,
}

impl Lab {
    fn start() -> Self {
        let port = ReservedPort::new().unwrap();
        let server = Server::require(&format!("-h 127.0.0.1 -p {}", port.address().port()));
        sql(&server, "create user app superuser password 'word'");
        let rules = "local all all trust\nhost all app all scram-sha-256";
        fs::write(server.folder.join("data/pg_hba.conf"), rules).unwrap();
        let lab = Self {
            server,
            shell: Shell::new(""),
            url: format!("postgres://app@{}/postgres", port.address()),
            _port: port,
        };
        lab.present("first", CURVE);
        lab.set("ssl", "on");
        lab
    }

    /// Gives the server a new certificate for the name `db`, made with these options of `openssl req`.
    fn present(&self, name: &str, options: &str) {
        let path = format!("{}/{name}", self.server.folder.display());
        let line = format!(
            "openssl req -x509 {options} -nodes -subj /CN=db -keyout {path} -out ca.crt && cat ca.crt >> {path} && chmod 600 {path}"
        );
        self.shell.expect(&line, 0, "");
        self.server.take_folder();
        sql(
            &self.server,
            &format!("alter system set ssl_key_file = '{path}'"),
        );
        self.set("ssl_cert_file", &path);
    }

    fn set(&self, name: &str, value: &str) {
        sql(
            &self.server,
            &format!("alter system set {name} = '{value}'"),
        );
        sql(&self.server, "select pg_reload_conf()");
        until(|| sql(&self.server, &format!("show {name}")) == value);
    }

    /// Asserts whether `psql` connects, and what `streamraft check` says.
    #[track_caller]
    fn compare(&self, variables: &str, address: &str, psql_connects: bool, outcome: Outcome) {
        let address = match address.starts_with("host=") {
            true => address.to_owned(),
            false => format!("{}{address}", self.url),
        };
        let variables = format!("HOME=$PWD PGPASSWORD=word {variables}");
        let psql = self
            .shell
            .run(&format!("{variables} psql -Xwc '' '{address}' 2> psql.log"));
        assert_eq!(psql.0 == 0, psql_connects, "{variables} {address}");
        let (code, text) = match outcome {
            Connects => (0, ""),
            Fails(text) => (1, text),
            Invalid(text) => (2, &*format!("streamraft: {text}")),
        };
        let line = format!("{variables} $S check --name job --register '{address}'");
        let output = self.shell.expect(&line, code, text);
        assert!(!output.contains("hunter2"), "{output}");
    }
}

const CURVE: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";

#[derive(Clone, Copy)]
enum Outcome {
    Connects,
    /// The connection is refused with this text.
    Fails(&'static str),
    /// The settings are refused with this text.
    Invalid(&'static str),
}

use Outcome::{Connects, Fails, Invalid};

#[test]
fn channel_binding_works_with_each_signature_or_names_it() {
    let lab = Lab::start();
    let pss = "-newkey rsa:2048 -sigopt rsa_padding_mode:pss";
    for (number, (options, psql_connects, outcome)) in (0..).zip([
        (format!("{CURVE} -sha256"), true, Connects),
        (format!("{CURVE} -sha384"), true, Connects),
        (format!("{CURVE} -sha512"), true, Connects),
        ("-newkey rsa:2048 -sha512".to_owned(), true, Connects),
        (format!("{pss} -sha256"), true, Connects),
        (format!("{pss} -sha384"), true, Connects),
        (format!("{CURVE} -sha224"), true, Fails("the signature of")),
        (
            "-newkey ed25519".to_owned(),
            false,
            Fails("the signature of"),
        ),
        (
            "-newkey rsa-pss".to_owned(),
            true,
            Fails("the server's key"),
        ),
        (CURVE.replace("256", "521"), true, Fails("the server's key")),
    ]) {
        lab.present(&format!("key{number}"), &options);
        let variables = format!("KIND='{options}' PGCHANNELBINDING=require");
        lab.compare(&variables, "", psql_connects, outcome);
    }
}

#[test]
fn an_untidy_variable_counts_and_an_unknown_value_is_refused() {
    let lab = Lab::start();
    lab.shell.expect("cp ca.crt other.crt", 0, "");
    lab.present("second", CURVE);
    let socket = address(&lab.server, "app");
    let issuer = Fails("was not issued by");
    #[rustfmt::skip]
    let rows = [
        ("PGSSLMODE=\"'verify-ca'\" PGSSLROOTCERT=' ca.crt\r'", "", false, Connects),
        ("PGSSLMODE='\u{feff}disable\r'", "", false, Connects),
        ("PGSSLMODE=require PGSSLROOTCERT='\"other.crt\"'", "", true, issuer),
        ("PGSSLMODE=require PGSSLROOTCERT='system\r'", "", true, Fails("does not trust")),
        ("PGSSLMODE=require PGSSLROOTCERT=missing.crt", "", true, Connects),
        ("PGSSLMODE=require PGSSLROOTCERT='other.crt # ours'", "", true, Invalid("PGSSLROOTCERT: ")),
        ("PGSSLMODE=require PGSSLROOTCERT='~/other.crt'", "", true, Invalid("PGSSLROOTCERT: ")),
        ("PGSSLMODE=verify-ca PGSSLROOTCERT=missing.crt", "", false, Invalid("PGSSLROOTCERT: ")),
        ("PGSSLMODE='require PGPASSWORD=hunter2'", "", false, Invalid("PGSSLMODE: ")),
        ("PGSSLMODE=requirePGPASSWORD=hunter2", "", false, Invalid("PGSSLMODE: ")),
        ("PGSSLMODE=$(printf 'require\\377')", "", false, Invalid("PGSSLMODE: ")),
        ("PGSSLMODE=wrong", "?sslmode=require", true, Connects),
        ("PGREQUIRESSL=maybe", "", true, Invalid("PGREQUIRESSL: ")),
        ("PGCHANNELBINDING=required", "", false, Invalid("PGCHANNELBINDING: ")),
        ("PGCHANNELBINDING=\"'require'\"", "?sslmode=disable", false, Fails("channel binding")),
        ("PGCHANNELBINDING=require", &socket, false, Fails("channel binding")),
        ("PGGSSENCMODE='require\r'", "", false, Invalid("PGGSSENCMODE: ")),
        ("PGGSSENCMODE=require", "?sslmode=require", false, Invalid("PGGSSENCMODE: ")),
        ("PGGSSENCMODE=require", "?gssencmode=disable", true, Connects),
        ("PGREQUIREPEER=nobody", &socket, false, Invalid("PGREQUIREPEER: ")),
        ("PGREQUIREPEER=nobody", "", true, Connects),
        ("PGSSLMODE=verify-full PGSSLCRL=list", &socket, true, Connects),
        ("PGSSLCRL=list", "?sslmode=require", true, Connects),
        ("PGSSLCRL=list", "?sslmode=verify-ca&sslrootcert=ca.crt", true, Invalid("PGSSLCRL: ")),
        ("PGPASSWORD='word\r'", "", false, Fails("PGPASSWORD has")),
        ("PGSSLMINPROTOCOLVERSION=TLSv1.3", "?sslmode=require", true, Connects),
    ];
    for (variables, address, psql_connects, outcome) in rows {
        lab.compare(variables, address, psql_connects, outcome);
    }

    lab.set("ssl_max_protocol_version", "TLSv1.2");
    let newest = "PGSSLMODE=require PGSSLMINPROTOCOLVERSION=TLSv1.3";
    lab.compare(newest, "", false, Fails("no TLS 1.3"));
    lab.compare(newest, "?ssl_min_protocol_version=TLSv1.2", true, Connects);

    // Quotes can belong to a password.
    sql(&lab.server, "alter user app password '\"word\"'");
    lab.compare("PGPASSWORD='\"word\"'", "", true, Connects);
}

#[test]
fn the_ca_in_the_home_directory_counts_as_in_psql() {
    let lab = Lab::start();
    // The system trusts this certificate, but anybody can get one from a public CA, so its name must count.
    lab.present(
        "public",
        &format!("{CURVE} -addext basicConstraints=CA:false -addext subjectAltName=DNS:db"),
    );
    lab.compare(
        "SSL_CERT_FILE=ca.crt",
        "?sslmode=verify-ca",
        false,
        Fails("a name that is in the certificate"),
    );
    lab.shell
        .expect("mkdir .postgresql; cp ca.crt .postgresql/root.crt", 0, "");
    lab.compare("", "?sslmode=verify-ca", true, Connects);
    lab.compare("PGSSLMODE=verify-ca", "", true, Connects);

    lab.present("second", CURVE);
    lab.compare("", "?sslmode=require", false, Fails(".postgresql/root.crt"));
    lab.compare("", "?sslmode=require&sslrootcert=ca.crt", true, Connects);
    lab.compare("PGSSLROOTCERT=ca.crt", "?sslmode=require", true, Connects);
    lab.compare("", "", true, Connects);

    lab.shell.expect(
        "cp ca.crt .postgresql/root.crt; touch .postgresql/root.crl",
        0,
        "",
    );
    lab.compare(
        "",
        "?sslmode=require",
        true,
        Invalid("~/.postgresql/root.crl: "),
    );
}
