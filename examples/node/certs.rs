//! Creates a CA for a test cluster, and a certificate and a key for each of its nodes:
//!
//! ```text
//! cargo run --features heavy --example certs -- --out tls a b c
//! cargo run --features heavy --example node -- --tls tls --id a --listen 127.0.0.1:7001 --peer b=127.0.0.1:7002 --peer c=127.0.0.1:7003
//! ```
//!
//! The first command writes `ca.pem`, and `ID.pem` and `ID.key` for each id. Only your user can read the keys. Each node needs
//! `ca.pem` and its own two files. Existing files are replaced only with `--force`, which creates all of them again.
//!
//! The CA's key is not saved, so it can sign no further certificates. To add a node later, create a new CA and new certificates
//! for all nodes. That is good enough for tests. In production, use the CA that signs your other certificates.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use clap::Parser;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, SanType, date_time_ymd,
};
use streamraft::NodeId;
use streamraft::transport::MeshTls;

type Failure = Box<dyn std::error::Error>;

const HOUR: Duration = Duration::from_secs(60 * 60);

/// Creates a CA for a test cluster, and a certificate and a key for each of its nodes.
#[derive(Parser)]
struct Args {
    /// The folder to write to; created if it does not exist
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// How many days the certificates are valid
    #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    /// Replace existing files; certificates of nodes that you do not list stay, but the new CA does not match them
    #[arg(long)]
    force: bool,
    /// The ids of the nodes
    #[arg(value_name = "ID", required = true)]
    ids: Vec<NodeId>,
}

/// A file to write.
struct Output {
    path: PathBuf,
    content: String,
    #[cfg_attr(not(unix), expect(dead_code, reason = "only Unix has file modes"))]
    is_secret: bool,
}

fn run(args: &Args) -> Result<(), Failure> {
    let ids: BTreeSet<&NodeId> = args.ids.iter().collect();
    for id in &ids {
        let file = Path::new(id.as_str()).file_name();
        if file != Some(id.as_str().as_ref()) || id.as_str() == "ca" {
            return Err(format!("{id:?} cannot be used as a file name: choose another id").into());
        }
    }
    let outputs = issue(&ids, args)?;
    let there: Vec<_> = outputs
        .iter()
        .filter(|output| output.path.exists())
        .collect();
    if let Some(first) = there.first().filter(|_| !args.force) {
        let (path, count) = (first.path.display(), there.len());
        return Err(format!(
            "{path} already exists ({count} files in total): choose another directory, or use --force"
        )
        .into());
    }
    fs::create_dir_all(&args.out)?;
    for output in &outputs {
        write(output).map_err(|error| format!("{}: {error}", output.path.display()))?;
    }
    // Check that each node can read its files.
    for id in &ids {
        let [ca, certificate, key] = [file(args, "ca.pem"), pem_of(args, id), key_of(args, id)];
        MeshTls::from_pem_files(ca, certificate, key)?;
    }
    explain(&ids, args)
}

fn issue(ids: &BTreeSet<&NodeId>, args: &Args) -> Result<Vec<Output>, Failure> {
    let mut params = params("streamraft test CA", args)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    let mut outputs = vec![Output {
        path: file(args, "ca.pem"),
        content: ca.pem(),
        is_secret: false,
    }];
    for id in ids {
        let (certificate, key) = issue_one(id, &ca, args)?;
        outputs.push(Output {
            path: pem_of(args, id),
            content: certificate,
            is_secret: false,
        });
        outputs.push(Output {
            path: key_of(args, id),
            content: key,
            is_secret: true,
        });
    }
    Ok(outputs)
}

fn issue_one(
    id: &NodeId,
    ca: &CertifiedIssuer<'_, KeyPair>,
    args: &Args,
) -> Result<(String, String), Failure> {
    let mut params = params(id.as_str(), args)?;
    let alt_name = MeshTls::alt_name(id.as_str());
    params.subject_alt_names = vec![match alt_name.split_once(':') {
        Some(("DNS", name)) => SanType::DnsName(name.try_into()?),
        Some((_, uri)) => SanType::URI(uri.try_into()?),
        None => return Err(format!("unknown kind of name: {alt_name}").into()),
    }];
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    // Each node both dials and accepts connections.
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let key = KeyPair::generate()?;
    let certificate = params.signed_by(&key, ca)?;
    Ok((certificate.pem(), key.serialize_pem()))
}

fn params(common_name: &str, args: &Args) -> Result<CertificateParams, Failure> {
    let now = date_time_ymd(1970, 1, 1) + SystemTime::UNIX_EPOCH.elapsed()?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    // The clock of a node may be behind.
    params.not_before = now - HOUR;
    params.not_after = now + HOUR * 24 * args.days;
    Ok(params)
}

fn file(args: &Args, name: &str) -> PathBuf {
    args.out.join(name)
}

fn pem_of(args: &Args, id: &NodeId) -> PathBuf {
    file(args, &format!("{id}.pem"))
}

fn key_of(args: &Args, id: &NodeId) -> PathBuf {
    file(args, &format!("{id}.key"))
}

/// Removes an old file first, because it would keep its permissions.
fn write(output: &Output) -> io::Result<()> {
    match fs::remove_file(&output.path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    if output.is_secret {
        use std::os::unix::fs::OpenOptionsExt;
        options.mode(0o600);
    }
    options
        .open(&output.path)?
        .write_all(output.content.as_bytes())
}

fn explain(ids: &BTreeSet<&NodeId>, args: &Args) -> Result<(), Failure> {
    let folder = args.out.display();
    let mut out = io::stdout().lock();
    writeln!(out, "Created in {folder}, valid for {} days:", args.days)?;
    writeln!(out, "  ca.pem  the CA, for all nodes; its key is not saved")?;
    for id in ids {
        let alt_name = MeshTls::alt_name(id.as_str());
        writeln!(
            out,
            "  {id}.pem, {id}.key  only for the node {id} ({alt_name})"
        )?;
    }
    writeln!(out, "Each node needs ca.pem and its own two files:")?;
    // Quotes, only if a shell needs them.
    let folder = match args.out.to_str() {
        Some(text) if text.contains(char::is_whitespace) => format!("{text:?}"),
        _ => folder.to_string(),
    };
    for id in ids {
        writeln!(
            out,
            "  cargo run --features heavy --example node -- --tls {folder} --id {id} .."
        )?;
    }
    Ok(())
}

fn main() -> ExitCode {
    match run(&Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("certs: {error}");
            ExitCode::FAILURE
        }
    }
}
