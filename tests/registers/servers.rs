//! Real servers for one test, on free ports of this machine. `tests/registers/install` installs them.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::azure::{AzureAccessKey, AzureAuthorizer, AzureCredential};
use object_store::client::{HttpRequest, HttpRequestBody};
use support::folder::Folder;
use support::process::Process;
use support::reserved_port::ReservedPort;

use crate::kubernetes::PATIENCE;

/// The account that every Azurite has, and its published key.
pub(crate) const AZURE_ACCOUNT: &str = "devstoreaccount1";
pub(crate) const AZURE_KEY: &str =
    "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";

const MINIO_USER: (&str, &str) = ("tester", "hidden-secret");

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Minio,
    /// Reports different version ids for a PUT and a GET while versioning is suspended.
    Seaweed,
    /// Saves its index only every five seconds, so a crash loses the newest writes.
    Azurite,
    /// Speaks S3, but ignores the conditions of a write.
    S3rver,
    /// etcd, the API server, and a `kubectl proxy` whose user has only the rights that a replica needs.
    Kubernetes,
}

/// A server with the bucket, container or namespace `votes`. Its methods block.
pub(crate) struct Server {
    kind: Kind,
    processes: Vec<Guarded>,
    /// The port for clients. Kubernetes also needs one for its API server, and two for etcd. `SeaweedFS` needs all of them.
    ports: [ReservedPort; 8],
    pub(crate) folder: Folder,
}

impl Server {
    /// Starts a server and waits until it is ready. Panics if it is not installed or does not start.
    pub(crate) fn start(kind: Kind) -> Self {
        let mut server = Self {
            kind,
            processes: Vec::new(),
            ports: [(); 8].map(|()| ReservedPort::new().unwrap()),
            folder: Folder::new(),
        };
        fs::create_dir(server.folder.join("data")).unwrap();
        if kind == Kind::Kubernetes {
            server.write_accounts();
        }
        server.restart();
        match kind {
            Kind::Minio | Kind::Seaweed | Kind::S3rver => server.ask("PUT", "votes", &[]),
            Kind::Azurite => server.ask("PUT", "votes?restype=container", &[]),
            Kind::Kubernetes => {
                server.kubectl("create namespace votes");
                server.kubectl("create role replica --verb get,create,update --resource leases");
                server.kubectl("create rolebinding replica --role replica --user replica");
                let lease = "apis/coordination.k8s.io/v1/namespaces/votes/leases/none";
                server.wait_for(lease, 404);
            }
        }
        server
    }

    /// Where clients connect.
    pub(crate) const fn socket(&self) -> SocketAddr {
        self.ports[0].address()
    }

    /// The address of the register with this name, with all credentials.
    pub(crate) fn address(&self, name: &str) -> String {
        let (socket, (user, key)) = (self.socket(), self.user());
        match self.kind {
            Kind::Minio | Kind::Seaweed | Kind::S3rver => format!(
                "s3://votes/{name}?endpoint=http://{socket}&region=us-east-1&access_key_id={user}&secret_access_key={key}"
            ),
            Kind::Azurite => format!(
                "az://votes/{name}?endpoint=http://{socket}/{user}&account_name={user}&account_key={key}"
            ),
            Kind::Kubernetes => format!("kubernetes://{socket}/votes/{name}"),
        }
    }

    /// Deletes the value of the register with this name, as an operator would.
    pub(crate) fn delete(&self, name: &str) {
        match self.kind {
            Kind::Kubernetes => drop(self.kubectl(&format!("delete lease {name} --wait=false"))),
            _ => self.ask("DELETE", &format!("votes/{name}"), &[]),
        }
    }

    /// Stops the server. Clients still connect, but get no answer.
    pub(crate) fn freeze(&self) {
        self.signal("STOP");
    }

    pub(crate) fn thaw(&self) {
        self.signal("CONT");
    }

    /// Waits until Azurite has saved this version. The other servers save a write before they confirm it.
    pub(crate) fn wait_until_saved(&self, version: &str) {
        let index = self.folder.join("data/__azurite_db_blob__.json");
        let extents = self.folder.join("data/__azurite_db_blob_extent__.json");
        let has = |path, part| fs::read_to_string(path).is_ok_and(|text| text.contains(part));
        let is_saved =
            || has(&index, version.trim_matches([' ', '"'])) && has(&extents, "locationId");
        let began = Instant::now();
        while self.kind == Kind::Azurite && !is_saved() {
            assert!(began.elapsed() < PATIENCE, "{version} is not saved");
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Kills the server. Connections are refused until `restart`.
    pub(crate) fn crash(&mut self) {
        self.processes.clear();
    }

    /// Kills the server if it runs, starts it with the same data and port, and waits until it is ready.
    pub(crate) fn restart(&mut self) {
        self.launch();
        match self.kind {
            Kind::Minio | Kind::Seaweed | Kind::S3rver => self.wait_for("", 200),
            Kind::Azurite => self.wait_for("?comp=list", 200),
            Kind::Kubernetes => self.wait_for("readyz", 200),
        }
    }

    /// Like `restart`, but does not wait.
    pub(crate) fn launch(&mut self) {
        self.crash();
        let [socket, api, etcd, peer, ..] = self.ports.each_ref().map(ReservedPort::address);
        let (port, api_port) = (socket.port(), api.port());
        let lines = match self.kind {
            Kind::Minio => vec![format!(
                "minio server --quiet --address {socket} --certs-dir certs data"
            )],
            Kind::Seaweed => {
                let parts = ["s3", "master", "volume", "filer"]
                    .iter()
                    .zip(self.ports.chunks(2));
                let ports = parts.map(|(part, ports)| {
                    let [http, grpc] = [0, 1].map(|index| ports[index].address().port());
                    format!("-{part}.port={http} -{part}.port.grpc={grpc}")
                });
                vec![format!(
                    "weed -logtostderr server -dir=data -ip=127.0.0.1 -master.peers=none -master.telemetry=false -volume.max=100 \
                     -volume.minFreeSpace=0 -filer.localSocket=filer -s3 -s3.localSocket=s3 -s3.port.iceberg=0 {}",
                    Vec::from_iter(ports).join(" ")
                )]
            }
            Kind::Azurite => vec![format!(
                "azurite-blob --disableTelemetry --silent --blobHost 127.0.0.1 --blobPort {port} --location data"
            )],
            Kind::S3rver => vec![format!(
                "s3rver --silent --address 127.0.0.1 --port {port} --directory data"
            )],
            Kind::Kubernetes => vec![
                format!(
                    "etcd --data-dir data/etcd --listen-client-urls http://{etcd} --advertise-client-urls http://{etcd} \
                     --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer} --initial-cluster default=http://{peer}"
                ),
                format!(
                    "kube-apiserver --etcd-servers http://{etcd} --bind-address 127.0.0.1 --secure-port {api_port} \
                     --advertise-address 127.0.0.1 --endpoint-reconciler-type none --service-cluster-ip-range 10.96.0.0/24 \
                     --tls-cert-file certificate --tls-private-key-file key --token-auth-file tokens --authorization-mode RBAC \
                     --service-account-issuer tests --service-account-key-file certificate --service-account-signing-key-file key"
                ),
                format!("{} proxy --port {port}", self.kubectl_as("replica")),
            ],
        };
        for line in lines {
            let mut options = File::options();
            let log = options.create(true).append(true);
            let log = log.open(self.folder.join("log")).unwrap();
            let mut command = self.command(&line);
            command.stdout(log.try_clone().unwrap()).stderr(log);
            self.processes.push(Guarded::start(&mut command));
        }
    }

    /// Runs `kubectl` as the administrator, in the server's folder. Returns its output.
    pub(crate) fn kubectl(&self, arguments: &str) -> String {
        let line = format!("{} {arguments}", self.kubectl_as("admin"));
        let output = self.command(&line).output().unwrap();
        assert!(output.status.success(), "{arguments}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Starts a program that elects its leader with client-go on this Lease, and has nothing else to do.
    pub(crate) fn client_go(&self, lease: &str, log: &Path) -> Guarded {
        let mut command = self.command(&format!(
            "kube-controller-manager --master http://{} --secure-port 0 --controllers ttl-after-finished-controller \
             --leader-elect-resource-namespace votes --leader-elect-resource-name {lease}",
            self.socket()
        ));
        Guarded::start(command.stderr(File::create(log).unwrap()))
    }

    /// Sends a signed request without a body to an object store. The request must succeed.
    pub(crate) fn ask(&self, method: &str, path: &str, headers: &[(&'static str, &str)]) {
        let answer = self.send(method, path, headers, "").unwrap();
        assert!(answer.starts_with("HTTP/1.1 2"), "{path}: {answer}");
    }

    /// Sets the versioning of the bucket to `Enabled` or `Suspended`.
    pub(crate) fn set_versioning(&self, status: &str) {
        let body =
            format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
        let answer = self.send("PUT", "votes?versioning", &[], &body).unwrap();
        assert!(answer.starts_with("HTTP/1.1 2"), "{answer}");
    }

    fn kubectl_as(&self, user: &str) -> String {
        let api = self.ports[1].address();
        format!(
            "kubectl --server https://{api} --certificate-authority certificate --token {user} --namespace votes"
        )
    }

    fn write_accounts(&self) {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let write = |name, text: &str| fs::write(self.folder.join(name), text).unwrap();
        write("certificate", &made.cert.pem());
        write("key", &made.signing_key.serialize_pem());
        write("tokens", "admin,admin,1,system:masters\nreplica,replica,2");
    }

    const fn user(&self) -> (&str, &str) {
        match self.kind {
            Kind::Minio | Kind::Seaweed => MINIO_USER,
            Kind::Azurite => (AZURE_ACCOUNT, AZURE_KEY),
            Kind::S3rver => ("S3RVER", "S3RVER"),
            Kind::Kubernetes => ("", ""),
        }
    }

    /// A command that sees none of this machine's settings.
    fn command(&self, line: &str) -> Command {
        let mut words = line.split(' ');
        let mut command = installed(words.next().unwrap());
        command.args(words).current_dir(&*self.folder).env_clear();
        command.env("PATH", env::var_os("PATH").unwrap_or_default());
        command.env("HOME", &*self.folder).stdin(Stdio::null());
        command.envs([
            ("MINIO_ROOT_USER", MINIO_USER.0),
            ("MINIO_ROOT_PASSWORD", MINIO_USER.1),
            ("AWS_ACCESS_KEY_ID", MINIO_USER.0),
            ("AWS_SECRET_ACCESS_KEY", MINIO_USER.1),
            ("MINIO_BROWSER", "off"),
            ("MINIO_CALLHOME_ENABLE", "off"),
            ("MINIO_UPDATE", "off"),
        ]);
        command
    }

    fn signal(&self, signal: &str) {
        self.processes.iter().for_each(|it| it.signal(signal));
    }

    fn wait_for(&mut self, path: &str, status: u16) {
        let (began, expected) = (Instant::now(), format!("HTTP/1.1 {status}"));
        loop {
            let answer = self.send("GET", path, &[], "");
            if answer.as_ref().is_ok_and(|it| it.starts_with(&expected)) {
                return;
            }
            let runs = |process: &mut Guarded| process.child.try_wait().unwrap().is_none();
            assert!(
                self.processes.iter_mut().all(runs) && began.elapsed() < PATIENCE,
                "{:?} does not start: {answer:?}\n{}",
                self.kind,
                fs::read_to_string(self.folder.join("log")).unwrap()
            );
            thread::sleep(Duration::from_millis(100));
        }
    }

    fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&'static str, &str)],
        body: &str,
    ) -> io::Result<String> {
        let socket = self.socket();
        let path = match self.kind {
            Kind::Azurite => format!("/{AZURE_ACCOUNT}/{path}"),
            _ => format!("/{path}"),
        };
        let mut request = HttpRequest::new(HttpRequestBody::from(body.to_owned()));
        *request.method_mut() = method.parse().unwrap();
        *request.uri_mut() = format!("http://{socket}{path}").parse().unwrap();
        let length = body.len().to_string();
        for (name, value) in [headers, &[("content-length", &length)]].concat() {
            request.headers_mut().insert(name, value.parse().unwrap());
        }
        self.sign(&mut request).unwrap();
        let mut text =
            format!("{method} {path} HTTP/1.1\r\nhost: {socket}\r\nconnection: close\r\n");
        for (name, value) in request.headers() {
            text += &format!("{name}: {}\r\n", value.to_str().unwrap());
        }
        let mut stream = TcpStream::connect_timeout(&socket, Duration::from_secs(1))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all((text + "\r\n" + body).as_bytes())?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    }

    fn sign(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        let (user, key) = self.user();
        match self.kind {
            Kind::Minio | Kind::Seaweed | Kind::S3rver => {
                let credential = AwsCredential {
                    key_id: user.to_owned(),
                    secret_key: key.to_owned(),
                    token: None,
                };
                AwsAuthorizer::new(&credential, "s3", "us-east-1").try_authorize(request, None)
            }
            Kind::Azurite => {
                let credential = AzureCredential::AccessKey(AzureAccessKey::try_new(key)?);
                AzureAuthorizer::new(&credential, user).try_authorize(request)
            }
            Kind::Kubernetes => Ok(()),
        }
    }
}

/// A program that `tests/registers/install` has installed.
pub(crate) fn installed(name: &str) -> Command {
    let servers = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("register-servers");
    let paths = [
        "conda/bin",
        "postgres/bin",
        "seaweed/bin",
        "npm/node_modules/.bin",
    ]
    .map(|bin| servers.join(bin).join(name));
    let path = paths.iter().find(|path| path.exists());
    Command::new(path.unwrap_or_else(|| panic!("{name} is missing: run tests/registers/install")))
}

/// A process that ends when this value is dropped, or when the test is killed.
pub(crate) struct Guarded {
    _guard: Process,
    pub(crate) child: Process,
}

impl Guarded {
    pub(crate) fn start(command: &mut Command) -> Self {
        let child = Process::start(command);
        let _guard = guard(&child);
        Self { _guard, child }
    }

    pub(crate) fn signal(&self, signal: &str) {
        self.child.signal(signal);
    }
}

/// Kills `child` when the test process exits. The guard has its own process group, so it survives a Ctrl-C that a frozen child cannot handle.
pub(crate) fn guard(child: &Process) -> Process {
    let mut guard = Command::new("sh");
    guard.args(["-c", &format!("read line; kill -KILL {}", child.id())]);
    Process::start(guard.stdin(Stdio::piped()).process_group(0))
}
