"""The faults. Each takes the Deployment and the process that it hits, which is the leader unless the faults are random."""

import json
import math
import os
import signal
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from logs import CLUSTER, Process
from programs import Deployment, run, wait_until

Fault = Callable[[Deployment, Process], None]


@dataclass
class Case:
    fault: Fault
    limit: float  # seconds without work
    is_planned: bool  # no round may be cut off


CASES: dict[str, Case] = {}


def case(limit: float = 1, is_planned: bool = False) -> Callable[[Fault], Fault]:
    def add(fault: Fault) -> Fault:
        CASES[fault.__name__] = Case(fault, limit, is_planned)
        return fault

    return add


def cluster(*arguments: str) -> None:
    run(Path(__file__).with_name("cluster"), *arguments)


def outage(begin: str, seconds: float, end: str, part: str) -> None:
    cluster(begin, part)
    time.sleep(seconds)
    cluster(end, part)


def send_sigkill(process: Process) -> None:
    assert process.pid, process.pod
    os.kill(process.pid, signal.SIGKILL)


@case(is_planned=True)
def update(it: Deployment, _: Process) -> None:
    it.roll_out(it.program)


@case(is_planned=True)
def twice(it: Deployment, _: Process) -> None:
    """A second update overtakes the first."""
    it.kubectl(f"rollout restart deployment/{it.name}")
    time.sleep(1.5)
    it.roll_out(it.program)


@case(is_planned=True)
def scale(it: Deployment, _: Process) -> None:
    it.kubectl(f"scale deployment/{it.name} --replicas=1")
    wait_until(lambda: len(it.pods()) == 1)
    it.kubectl(f"scale deployment/{it.name} --replicas=3")


@case(is_planned=True)
def delete(it: Deployment, victim: Process) -> None:
    it.kubectl(f"delete pod {victim.pod}")


@case()
def force(it: Deployment, victim: Process) -> None:
    it.kubectl(f"delete pod {victim.pod} --grace-period=0 --force")


@case(is_planned=True)
def drain(it: Deployment, victim: Process) -> None:
    it.kubectl(f"drain n{victim.node}")
    it.kubectl(f"uncordon n{victim.node}")


@case(is_planned=True)
def drain_both(it: Deployment, victim: Process) -> None:
    """As in an upgrade of the cluster. The second node has all replicas when its turn comes."""
    drain(it, victim)
    wait_until(it.is_steady)
    drain(it, it.leader())


@case(is_planned=True)
def neighbour(it: Deployment, victim: Process) -> None:
    """A pod on the same node requests one core, and runs eight busy loops for 20 s."""
    loops = "for _ in {1..8}; do while ((SECONDS < 20)); do :; done & done; wait"
    container = {"name": "busy", "image": "localhost/bash:0.1.0", "args": ["-c", loops], "resources": {"requests": {"cpu": "1"}}}
    spec = {"nodeName": f"n{victim.node}", "restartPolicy": "Never", "containers": [container]}
    it.kubectl("create -f -", json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "busy"}, "spec": spec}))
    it.kubectl("wait pod/busy --for=jsonpath={.status.phase}=Succeeded --timeout=120s")
    it.kubectl("delete pod busy")


@case()
def kill(_: Deployment, victim: Process) -> None:
    send_sigkill(victim)


@case(limit=math.inf)
def killall(it: Deployment, _: Process) -> None:
    for process in it.processes():
        send_sigkill(process)


@case()
def oom(_: Deployment, victim: Process) -> None:
    """Another process uses up the memory of the container. The kernel kills the replica, which has the worse score."""
    groups = dict(line.split(":")[1:] for line in Path(f"/proc/{victim.pid}/cgroup").read_text().splitlines())
    group = Path(f"/sys/fs/cgroup/memory{groups['memory']}")
    (group / "memory.limit_in_bytes").write_text("64M")
    halts = len(victim.halts)
    hog = f"echo $$ > {group}/cgroup.procs && exec dd if=/dev/zero of=/dev/null bs=128M count=1"
    subprocess.run(["sh", "-c", hog], capture_output=True, check=False)
    wait_until(lambda: len(victim.halts) > halts)


@case(limit=math.inf)
def panic(_: Deployment, victim: Process) -> None:
    """Only for the program `panics`."""
    Path(f"/proc/{victim.pid}/root/tmp/panic").touch()
    wait_until(lambda: bool(victim.halts))


@case()
def freeze(it: Deployment, victim: Process) -> None:
    cluster("freeze", victim.node)
    for process in it.logs.processes:
        if process.node == victim.node:
            process.halts.append(time.time())
    time.sleep(15)
    cluster("thaw", victim.node)


@case()
def unplug(_: Deployment, victim: Process) -> None:
    outage("unplug", 15, "plug", victim.node)


@case()
def power(it: Deployment, victim: Process) -> None:
    outage("node-down", 10, "node-up", victim.node)
    wait_until(lambda: any(pod["status"]["containerStatuses"][0]["restartCount"] for pod in it.pods()))


@case(limit=math.inf)
def api10(*_: object) -> None:
    outage("stop", 10, "start", "apiserver")


@case(limit=math.inf)
def api60(*_: object) -> None:
    outage("stop", 60, "start", "apiserver")


@case(limit=math.inf)
def newcert(*_: object) -> None:
    """The API server restarts with a new certificate."""
    for ending in ("crt", "key"):
        (CLUSTER / f"pki/apiserver.{ending}").unlink()
    run("kubeadm", "init", "phase", "certs", "apiserver", "--config", CLUSTER / "kubeadm.yaml")
    outage("stop", 0, "start", "apiserver")


@case()
def etcd(*_: object) -> None:
    outage("stop", 0, "start", "etcd")


@case()
def move(it: Deployment, _: Process) -> None:
    """From a client-go program to the service, on the same Lease. The case `update` moves back."""
    it.roll_out("service")


@case(is_planned=True)
def idle(it: Deployment, _: Process) -> None:
    """Counts the requests for the Lease in a minute."""
    time.sleep(20)  # the reads after a change of the leader
    with open(CLUSTER / "log/audit.log") as audit:
        audit.seek(0, os.SEEK_END)
        time.sleep(60)
        requests = sum(f"/namespaces/{it.namespace}/leases" in line for line in audit)
    print(f"evidence | Kubernetes | {it.program}: {requests} requests for the Lease in a minute")
