"""Deploys the programs under test, each in a namespace of its own, from the manifests of the examples."""

import json
import ssl
import subprocess
import time
from collections.abc import Callable
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any

from logs import CLUSTER, Logs, Process

EXAMPLES = Path(__file__).parents[2] / "examples"
OURS = ("service", "operator", "shares", "panics")
# Real client-go programs that take any Lease. Only the scheduler releases it after SIGTERM.
CLIENT_GO = ("kube-scheduler", "kube-controller-manager")
PROGRAMS = (*OURS, *CLIENT_GO, "peer")


def run(*command: str | Path, stdin: str = "") -> str:
    done = subprocess.run(command, input=stdin, text=True, capture_output=True, timeout=600, check=False)
    if done.returncode:
        raise RuntimeError(f"{command}: {done.stderr}")
    return done.stdout


def get(connection: HTTPConnection, path: str) -> str:
    with closing(connection):
        connection.request("GET", path)
        answer = connection.getresponse()
        if answer.status != 200:
            raise ConnectionError(f"{path}: {answer.status}")
        return answer.read().decode()


def is_ready(pod: dict[str, Any]) -> bool:
    return "deletionTimestamp" not in pod["metadata"] and bool(pod["status"].get("containerStatuses", [{}])[0].get("ready"))


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 300
    while time.monotonic() < deadline:
        with suppress(OSError):
            if condition():
                return
        time.sleep(0.5)
    raise TimeoutError(f"waited in vain for {condition.__name__}")


class Namespace:
    def __init__(self, program: str) -> None:
        self.program = program
        self.namespace = f"{program}-{time.strftime('%H%M%S')}"
        self.logs = Logs(self.namespace)
        self.kubectl(f"create namespace {self.namespace}")

    def close(self) -> None:
        self.kubectl(f"delete namespace {self.namespace} --wait=false")
        self.logs.closed.set()

    def kubectl(self, arguments: str, stdin: str = "") -> str:
        return run("kubectl", "--namespace", self.namespace, *arguments.split(), stdin=stdin)

    def pods(self) -> Any:
        """Asks without kubectl, whose start takes enough CPU time to disturb a measurement."""
        tls = ssl.create_default_context(cafile=CLUSTER / "pki/ca.crt")
        tls.load_cert_chain(CLUSTER / "pki/apiserver-kubelet-client.crt", CLUSTER / "pki/apiserver-kubelet-client.key")
        server = HTTPSConnection("10.200.0.1", 6443, context=tls, timeout=5)
        return json.loads(get(server, f"/api/v1/namespaces/{self.namespace}/pods?labelSelector=app"))["items"]

    def processes(self) -> list[Process]:
        newest = {it.pod: it for it in self.logs.processes}
        return [newest[it["metadata"]["name"]] for it in self.pods()]


class Deployment(Namespace):
    def __init__(self, program: str) -> None:
        super().__init__(program)
        example, self.name = ("service", "orders") if program in ("service", *CLIENT_GO) else ("operator", "operator")
        manifest = (EXAMPLES / example / "deployment.yaml").read_text()
        self.objects = json.loads(self.kubectl("apply --dry-run=client -o json -f -", manifest))
        if example == "operator":
            self.kubectl("apply -f -", (EXAMPLES / "operator/orders.yaml").read_text())
        if program not in OURS:  # they need other rights
            self.kubectl(f"create clusterrolebinding {self.namespace} --clusterrole=cluster-admin --serviceaccount={self.namespace}:{self.name}")
        self.roll_out(program)

    def roll_out(self, program: str) -> None:
        """Replaces all pods with new ones of this program, by a rolling update."""
        objects = json.loads(json.dumps(self.objects))
        template = objects["items"][-1]["spec"]["template"]
        template["metadata"]["annotations"] = {"changed": str(time.time())}
        container = template["spec"]["containers"][0]
        if program != "service":
            container["image"] = f"localhost/{program}:0.1.0"
        if program in CLIENT_GO:
            del container["livenessProbe"], container["readinessProbe"]
            container["args"] = ["--secure-port=0", "--leader-elect-resource-name=orders", f"--leader-elect-resource-namespace={self.namespace}"]
        if program == "kube-controller-manager":
            container["args"].append("--controllers=ttl-after-finished-controller")
        self.kubectl("apply -f -", json.dumps(objects))
        self.kubectl(f"rollout status deployment/{self.name}")

    def leader(self) -> Process:
        return self.logs.rounds()[-1].process

    def is_steady(self) -> bool:
        """Three pods are ready, no other is left, and all work is under way."""
        pods = self.pods()
        ready = [it for it in pods if is_ready(it)]
        states = {it.order: it.state for it in self.logs.rounds()}
        return len(pods) == len(ready) == 3 and set(states.values()) == {"running"}

    def is_calm(self) -> bool:
        """After a busy time, replicas wait longer for a silent leader."""
        servers = (HTTPConnection(it["status"]["podIP"], 8080 if self.name == "orders" else 9000, timeout=5) for it in self.pods())
        return self.program not in OURS or all('streamraft_promise_seconds{service="orders"} 0.5\n' in get(it, "/metrics") for it in servers)

    def refresh(self) -> None:
        """Kubernetes delays each further restart of a pod, and a drain leaves all pods on one node. New pods undo both."""
        wait_until(self.is_steady)
        pods = self.pods()
        if len({it["spec"]["nodeName"] for it in pods}) < 2 or any(it["status"]["containerStatuses"][0]["restartCount"] for it in pods):
            self.roll_out(self.program)
            wait_until(self.is_steady)
