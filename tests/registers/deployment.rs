//! Runs the Deployment `orders` as Kubernetes does. Its pods are processes of the example `service` on this machine.
//!
//! Follows the pages "Deployments", "`ReplicaSet`" and "Pod lifecycle" of the Kubernetes documentation.

use std::fs::File;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use example_support::reserved_port::ReservedPort;
use serde_json::{Value, json};
use support::kubernetes::Api;
use support::process::Process;

const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/shop/deployments/orders";
const MACHINES: &str = "/api/v1/nodes";
pub(crate) const PODS: &str = "/api/v1/namespaces/shop/pods";

struct Pod {
    name: String,
    /// The template of the Deployment when this pod started.
    template: Value,
    process: Process,
    /// The port for the pod's probes.
    web: ReservedPort,
    ready_since: Option<Instant>,
    /// When the pod is killed, once it was told to stop.
    ends_by: Option<Instant>,
}

impl Pod {
    fn start(api: &Api, name: String, template: Value, output: File) -> Self {
        let web = ReservedPort::new().expect("a free port");
        let container = &template["spec"]["containers"][0];
        let mut program = Command::new(env!("CARGO_BIN_EXE_orders"));
        for variable in container["env"].as_array().expect("a list") {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                Some("metadata.name") => &name,
                Some("status.podIP") => "127.0.0.1",
                Some(other) => panic!("{other} is new here"),
                None => variable["value"].as_str().expect("a text"),
            };
            // Outside of a cluster, the register's address must contain the server.
            let server = api.url.replace("http:", "kubernetes:") + "/shop/";
            let value = value.replace("kubernetes:", &server);
            let value = value.replace("$(POD_IP)", "127.0.0.1");
            program.env(variable["name"].as_str().expect("a name"), value);
        }
        program.env("HTTP", web.address().to_string());
        Self {
            process: Process::start(program.stdout(output).stderr(Stdio::null())),
            name,
            template,
            web,
            ready_since: None,
            ends_by: None,
        }
    }

    fn is_ready(&self) -> bool {
        let probe = &self.template["spec"]["containers"][0]["readinessProbe"]["httpGet"]["path"];
        let path = probe.as_str().expect("a path");
        let request = format!("GET {path} HTTP/1.1\r\nhost: pod\r\nconnection: close\r\n\r\n");
        let mut answer = String::new();
        let asked = self.web.connect().and_then(|mut stream| {
            stream.set_read_timeout(Some(Duration::from_secs(1)))?;
            stream.write_all(request.as_bytes())?;
            stream.read_to_string(&mut answer)
        });
        asked.is_ok() && answer.starts_with("HTTP/1.1 200")
    }

    fn end(&mut self, grace: &Value) {
        self.process.signal("TERM");
        let grace = Duration::from_secs(grace.as_u64().expect("seconds"));
        self.ends_by = Some(Instant::now() + grace);
    }
}

pub(crate) struct Deployment<'a> {
    api: &'a Api,
    /// The file into which all pods print.
    output: PathBuf,
    /// All pods, oldest first.
    pods: Vec<Pod>,
    started: usize,
}

impl<'a> Deployment<'a> {
    /// Two machines without pods.
    pub(crate) fn new(api: &'a Api, output: PathBuf) -> Self {
        for name in ["machine-1", "machine-2"] {
            api.ask("POST", MACHINES, &json!({ "metadata": { "name": name } }));
        }
        Self {
            api,
            output,
            pods: Vec::new(),
            started: 0,
        }
    }

    /// Does what is due now. Returns the number of pods once all are in the desired state.
    pub(crate) fn act(&mut self) -> Option<usize> {
        self.run_pods();
        let deployment = self.api.ask("GET", DEPLOYMENT, &Value::Null);
        let spec = &deployment["spec"];
        let number = |value: &Value| Some(usize::try_from(value.as_u64()?).expect("small"));
        let wanted = number(&spec["replicas"])?;
        let time = Duration::from_secs(spec["minReadySeconds"].as_u64().unwrap_or(0));
        // By default, a quarter of the pods may be missing (rounded down), and a quarter may be extra (rounded up).
        let update = &spec["strategy"]["rollingUpdate"];
        let missing = number(&update["maxUnavailable"]).unwrap_or(wanted / 4);
        let more = number(&update["maxSurge"]).unwrap_or(wanted.div_ceil(4));

        let staying = self.pods.iter().filter(|pod| pod.ends_by.is_none());
        let is_available = |pod: &&Pod| pod.ready_since.is_some_and(|it| it.elapsed() >= time);
        let available = staying.clone().filter(is_available).count();
        let is_new = |pod: &&Pod| pod.template == spec["template"];
        let (new, old): (Vec<&Pod>, Vec<&Pod>) = staying.partition(is_new);
        let (new_count, old_count) = (new.len(), old.len());
        let is_done = [available, new_count, self.pods.len()] == [wanted; 3];
        // The youngest pods are removed first.
        let too_new = new.iter().rev().take(new_count.saturating_sub(wanted));
        let spare = (available + missing).saturating_sub(wanted);
        for pod in too_new.chain(old.iter().rev().take(spare)) {
            let path = format!("{PODS}/{}", pod.name);
            self.api.ask("DELETE", &path, &Value::Null);
        }
        if new_count < wanted.min((wanted + more).saturating_sub(old_count)) {
            self.start_pod(&spec["template"]);
        }
        is_done.then_some(wanted)
    }

    /// Starts a pod on the next machine that accepts pods.
    fn start_pod(&mut self, template: &Value) {
        let machines = self.api.ask("GET", MACHINES, &Value::Null);
        let machines = machines["items"].as_array().expect("a list").iter();
        let machines = machines.filter(|machine| machine["spec"]["unschedulable"] != true);
        let machine = machines.cycle().nth(self.started).expect("a machine");

        self.started += 1;
        let name = format!("orders-{}", self.started);
        let mut pod = template.clone();
        pod["metadata"]["name"] = name.clone().into();
        pod["metadata"]["ownerReferences"] = json!([{ "kind": "ReplicaSet", "controller": true }]);
        pod["spec"]["nodeName"] = machine["metadata"]["name"].clone();
        self.api.ask("POST", PODS, &pod);
        let output = File::options().create(true).append(true).open(&self.output);
        let output = output.expect("a file");
        let pod = Pod::start(self.api, name, template.clone(), output);
        self.pods.push(pod);
    }

    /// Does the work of the machines. They never tell two pods to stop at the same moment.
    fn run_pods(&mut self) {
        let mut has_told = false;
        self.pods.retain_mut(|pod| {
            let path = format!("{PODS}/{}", pod.name);
            let object = self.api.ask("GET", &path, &Value::Null);
            if pod.ready_since.is_none() && pod.is_ready() {
                pod.ready_since = Some(Instant::now());
            }
            let is_deleted = object["metadata"]["deletionTimestamp"].is_string();
            if is_deleted && pod.ends_by.is_none() && !has_told {
                pod.end(&object["spec"]["terminationGracePeriodSeconds"]);
                has_told = true;
            }
            if pod.ends_by.is_some_and(|at| at <= Instant::now()) {
                pod.process.kill().expect("it runs");
            }
            let end = pod.process.try_wait().expect("a process");
            if let Some(end) = end {
                assert!(pod.ends_by.is_some(), "{} ended by itself: {end}", pod.name);
                let at_once = json!({ "gracePeriodSeconds": 0 });
                self.api.ask("DELETE", &path, &at_once);
            }
            end.is_none()
        });
    }
}
