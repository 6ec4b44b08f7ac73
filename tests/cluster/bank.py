"""Operates the example `bank` under load, from its own manifest and with the steps of "Operate a StatefulSet" in src/reference/kubernetes.md.

Fails if a write is lost or repeated, if a step does not end with a full cluster, or if a rolling update logs a warning or fails a request.
"""

import json
import re
import secrets
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from functools import partial
from itertools import pairwise

from cases import send_sigkill
from ledger import Ledger, Outcome, balance
from logs import CLUSTER, Process
from programs import EXAMPLES, Namespace, is_ready, run, wait_until

VOTE = re.compile(r"(?P<pod>bank-\d) is (?P<change>now|no longer|not) a voter")
POSITION = re.compile(r"the log position of this node is (\S+)")
WARNING = re.compile(r"^\S+ +(WARN|ERROR) |panicked|^Error")
VOLUMES_PER_NODE = 10
DNS_CACHE_SECONDS = 30


def names(begin: int, end: int) -> list[str]:
    return [f"bank-{n}" for n in range(begin, end)]


def peers(size: int) -> str:
    return ",".join(f"{pod}.bank:7000" for pod in names(0, size))


def edit(text: str, old: str, new: str) -> str:
    assert text.count(old) == 1, old
    return text.replace(old, new)


def backup_manifest() -> str:
    """Each image of this cluster has only one program."""
    manifest = (EXAMPLES / "bank/backup.yaml").read_text()
    return edit(manifest, "localhost/bank:0.1.0\n              command: [streamraft]\n", "localhost/streamraft:0.1.0\n")


class Bank(Namespace):
    def __init__(self, size: int) -> None:
        super().__init__("bank")
        self.listed = self.replicas = size
        self.recovery = ""
        self.delays_readiness = size > 1
        self.provide_volumes()
        self.kubectl(f"label namespace {self.namespace} pod-security.kubernetes.io/enforce=restricted")
        self.kubectl(f"create secret generic bank-peers --from-literal=secret={secrets.token_hex(32)}")
        self.kubectl(f"create configmap bank-founding --from-literal=BANK_NEW_CLUSTER={time.strftime('%F')}")
        self.apply()
        self.wait_until_full()
        self.kubectl("delete configmap bank-founding")
        self.ledger = Ledger(self.kubectl("get service bank-http -o jsonpath={.spec.clusterIP}"))

    def close(self) -> None:
        self.ledger.closed.set()
        super().close()

    def provide_volumes(self) -> None:
        """Stands in for a provisioner, with empty directories. A volume is never used again after its claim is deleted."""
        default = {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
        kind = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
        items = [{"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": default, **kind}]
        for number in range(2 * VOLUMES_PER_NODE):
            node, name = f"n{number % 2 + 1}", f"{self.namespace}-{number}"
            path = CLUSTER / node / "volumes" / name
            path.mkdir(parents=True)
            on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}
            spec = {
                "storageClassName": "local",
                "capacity": {"storage": "1Gi"},
                "accessModes": ["ReadWriteOnce"],
                "local": {"path": str(path)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
            }
            items.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})
        self.kubectl("apply -f -", json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))

    def apply(self) -> None:
        """Edits the file as an operator would. With three pods, it is applied unchanged."""
        manifest = (EXAMPLES / "bank/statefulset.yaml").read_text()
        manifest = edit(manifest, f"BANK_PEERS: {peers(3)}\n", f"BANK_PEERS: {peers(self.listed)}\n{self.recovery}")
        if not self.delays_readiness:
            manifest = edit(manifest, "            initialDelaySeconds: 35\n", "")
        self.kubectl("apply -f -", edit(manifest, "replicas: 3\n", f"replicas: {self.replicas}\n"))

    def lines(self, since: float = 0) -> list[tuple[float, str, Process]]:
        lines = ((at, text, process) for process in self.logs.processes for at, text in process.lines[:] if at >= since)
        return sorted(lines, key=lambda line: line[0])

    def leader(self) -> Process:
        return [process for _, text, process in self.lines() if "this replica leads" in text][-1]

    def addresses(self) -> dict[str, str]:
        return {it["metadata"]["name"]: it["status"]["podIP"] for it in self.pods()}

    def wait_for_votes(self, pods: list[str], change: str, since: float) -> None:
        def logs_show_the_change() -> bool:
            latest = {found["pod"]: found["change"] for _, text, _ in self.lines(since) if (found := VOTE.search(text))}
            return all(latest.get(pod) == change for pod in pods)

        wait_until(logs_show_the_change)

    def wait_until_full(self) -> None:
        """Waits until all pods are ready, and the budget allows one eviction."""
        self.wait_for_pods()
        self.kubectl("wait poddisruptionbudget/bank --for=jsonpath={.status.disruptionsAllowed}=1 --timeout=300s")

    def restart_all(self) -> None:
        self.kubectl("rollout restart statefulset/bank")
        self.wait_for_rollout()

    def wait_for_rollout(self) -> None:
        self.kubectl("rollout status statefulset/bank")
        self.wait_for_pods()

    def wait_for_pods(self) -> None:
        def all_pods_are_ready() -> bool:
            return [is_ready(it) for it in self.pods()] == [True] * self.replicas

        wait_until(all_pods_are_ready)

    def change_members(self, *arguments: str) -> None:
        """The image of the nodes lacks the command, so that gets a pod like the backup job's."""
        cron_job = json.loads(self.kubectl("create --dry-run=client -o json -f -", backup_manifest().split("---\n")[-1]))
        spec, name = cron_job["spec"]["jobTemplate"]["spec"]["template"]["spec"], f"members-{secrets.token_hex(4)}"
        [container] = spec["containers"]
        container["args"] = ["members", *arguments, "--wait", "5m"]
        for owner, key in ((container, "volumeMounts"), (spec, "volumes")):
            owner[key] = [it for it in owner[key] if it["name"] == "secret"]
        self.kubectl("create -f -", json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}))
        self.kubectl(f"wait pod/{name} --for=jsonpath={{.status.phase}}=Succeeded --timeout=330s")
        self.kubectl(f"delete pod {name}")

    def add_pods(self, size: int) -> None:
        new = names(self.replicas, size)
        self.listed = self.replicas = size
        self.apply()
        for pod in new:
            self.change_members("add", f"{pod}.bank:7000")
        if not self.delays_readiness:
            self.delays_readiness = True
            self.apply()
            self.wait_for_rollout()

    def remove_pods(self, size: int) -> None:
        old = names(size, self.replicas)
        self.listed = size
        self.apply()
        for pod in reversed(old):
            self.change_members("remove", pod)
        self.replicas = size
        self.apply()
        self.set_volumes_aside(old)

    def set_volumes_aside(self, pods: list[str]) -> None:
        """Only deletes the claims, because Kubernetes retains volumes that no provisioner has created."""
        self.kubectl(f"delete pvc --wait=false {' '.join(f'data-{pod}' for pod in pods)}")

    def lose_volumes(self, pods: list[str]) -> None:
        """The processes get no chance to hand over, and their successors get empty volumes."""
        victims = [it for it in self.processes() if it.pod in pods]
        self.set_volumes_aside(pods)
        # The deletion comes first, or kubelet would restart the containers on their old volumes. Their `preStop` sleep delays SIGTERM.
        self.kubectl(f"delete pod --wait=false {' '.join(pods)}")
        for victim in victims:
            send_sigkill(victim)


def start(_: Bank) -> None:
    """Only measures the undisturbed cluster."""
    time.sleep(10)


def grow(it: Bank) -> None:
    it.add_pods(3)

    # A minute later, bank-0 logs the end of its warning, which must not count against the next step.
    def warning_has_ended() -> bool:
        warnings = [text for _, text, _ in it.lines() if "is the only voter" in text]
        return not warnings or "ended: " in warnings[-1]

    wait_until(warning_has_ended)


def assert_gaps(it: Bank, since: float) -> None:
    """All three pods have restarted, each after DNS had forgotten the old address of the previous one."""
    starts = sorted(process.lines[0][0] for process in it.logs.processes if process.lines and process.lines[0][0] >= since)
    gaps = [round(later - earlier, 1) for earlier, later in pairwise(starts)]
    print(f"evidence | Kubernetes | seconds between the restarts: {gaps}", flush=True)
    assert len(gaps) == 2 and min(gaps) > DNS_CACHE_SECONDS, gaps


def update(it: Bank) -> None:
    since = time.time()
    it.restart_all()
    assert_gaps(it, since)


def evict(it: Bank) -> None:
    """Evicts each pod as soon as the disruption budget allows it, as the drains of a node upgrade do."""

    def is_evicted(pod: str) -> bool:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        command = ["kubectl", "create", "--raw", f"/api/v1/namespaces/{it.namespace}/pods/{pod}/eviction", "-f", "-"]
        return subprocess.run(command, input=json.dumps(eviction), text=True, capture_output=True, check=False).returncode == 0

    since = time.time()
    for pod in names(0, 3):
        wait_until(partial(is_evicted, pod))
    wait_until(lambda: not all(is_ready(pod) for pod in it.pods()))
    it.wait_for_pods()
    assert_gaps(it, since)


def backup(it: Bank) -> None:
    """Runs the job twice, so that the second backup must replace the first."""
    it.kubectl("apply -f -", backup_manifest())
    indices = []
    for _ in range(2):
        job = f"bank-backup-{secrets.token_hex(4)}"
        it.kubectl(f"create job --from=cronjob/bank-backup {job}")
        it.kubectl(f"wait job/{job} --for=condition=complete --timeout=300s")
        assert it.kubectl(f"get job/{job} -o jsonpath={{.status.failed}}") == "", "the job needed several attempts"
        [file] = CLUSTER.glob(f"n?/volumes/{it.namespace}-*/bank")
        found = json.loads(run(CLUSTER.parents[1] / "debug/streamraft", "backup", "--inspect", file, "--json"))
        print(f"evidence | Kubernetes | the backup job wrote {found}", flush=True)
        indices.append(found["index"])
    assert 0 < indices[0] < indices[1], indices


def restore(it: Bank) -> None:
    """All volumes are replaced, so the writes after the backup are lost. The restored cluster then backs up to the same file."""
    since = time.time()
    backup(it)
    it.kubectl("scale statefulset bank --replicas=0")
    wait_until(lambda: not it.pods())
    it.ledger.at_risk = (since, time.time())
    it.set_volumes_aside(names(0, it.replicas))
    it.kubectl("wait pvc/data-bank-0 --for=delete --timeout=300s")
    it.kubectl("apply -f -", (EXAMPLES / "bank/restore.yaml").read_text())
    it.kubectl("wait job/bank-restore --for=condition=complete --timeout=300s")
    it.kubectl("delete job bank-restore")
    it.kubectl(f"scale statefulset bank --replicas={it.replicas}")
    it.wait_for_pods()
    backup(it)


def kill(it: Bank) -> None:
    victim = it.leader()
    send_sigkill(victim)
    wait_until(lambda: victim not in it.processes())


def volume(it: Bank) -> None:
    since, victim = time.time(), it.leader().pod
    it.lose_volumes([victim])
    it.wait_for_votes([victim], "now", since)


def five(it: Bank) -> None:
    it.add_pods(5)


def three(it: Bank) -> None:
    it.remove_pods(3)


def one(it: Bank) -> None:
    it.remove_pods(1)


def recover(it: Bank) -> None:
    """The leader and one follower lose their volumes."""
    survivor = max(set(names(0, 3)) - {it.leader().pod})
    lost = [pod for pod in names(0, 3) if pod != survivor]
    # The read is linearizable, so the survivor has every write that was acknowledged before it began.
    since = time.time()
    balance(it.addresses()[survivor], 0)
    it.lose_volumes(lost)
    it.ledger.at_risk = (since, time.time())
    wait_until(lambda: [is_ready(pod) for pod in it.pods()] == [False] * 3)
    wait_until(lambda: any(process.pod == survivor and POSITION.search(text) for _, text, process in it.lines(since)))
    position = POSITION.findall(it.kubectl(f"logs {survivor}"))[-1]
    it.recovery = f"  BANK_RECOVER_FROM: {position}\n"  # It stays set, because later restarts must ignore it.
    it.apply()
    it.kubectl(f"delete pod {survivor}")
    it.wait_for_votes(lost, "now", since)


STEPS: dict[str, Callable[[Bank], None]] = {
    it.__name__: it for it in (start, grow, update, evict, backup, restore, kill, volume, five, three, one, recover)
}
# The first list starts from the unchanged manifest. The last `kill` hits the survivor, so the replacements must elect a leader.
ALL = ["start,backup,restore,evict,kill,one", "grow,update,kill,volume,five,three,recover,kill"]


def measure(it: Bank, step: str) -> list[str]:
    """Runs one step, and returns its problems."""
    begin = time.time()
    STEPS[step](it)
    it.wait_until_full()
    end = time.time()
    writes = it.ledger.between(begin, end)
    outcomes = Counter(write.outcome for write in writes)
    failures = {write.reply: write.end for write in writes if write.outcome is not Outcome.ACKNOWLEDGED}
    violations, lost_with_majority = it.ledger.audit(list(it.addresses().values()))
    warnings = [f"{process.pod} {text}" for at, text, process in it.lines(begin) if at < end and WARNING.search(text)]
    counts = ", ".join(f"{outcomes[outcome]} {outcome.value}" for outcome in Outcome)
    print(
        f"evidence | Kubernetes | bank {step}, {end - begin:.0f} s: longest pause {it.ledger.longest_pause(begin, end):.2f} s; writes: {counts}, "
        f"{lost_with_majority} lost with a majority; {len(warnings)} warnings",
        *(f"    {warning}" for warning in warnings),
        *(f"    last at {time.strftime('%T', time.localtime(at))}: {reply}" for reply, at in failures.items()),
        sep="\n",
        flush=True,
    )
    problems = [f"{count} writes were {violation}" for violation, count in violations.items()]
    if not any(write.outcome is Outcome.ACKNOWLEDGED for write in it.ledger.between(end - 10, end)):
        problems.append("the Service takes no writes")
    if step in ("start", "update", "evict", "backup") and (warnings or failures):
        problems.append("a healthy cluster logged a warning or failed a request")
    return problems


def main(plan: str) -> bool:
    """Returns whether a check has failed. A list that begins with `grow` starts with one pod, and with `three`, with five."""
    has_failed = False
    for steps in (it.split(",") for it in ([plan] if plan else ALL)):
        if set(steps) - set(STEPS):
            sys.exit(f"bank:{plan}: write bank:STEP,STEP, with some of {', '.join(STEPS)}")
        with closing(Bank({"grow": 1, "three": 5}.get(steps[0], 3))) as it:
            for step in steps:
                for problem in measure(it, step):
                    print(f"FAILED: bank {step}: {problem}", flush=True)
                    has_failed = True
    return has_failed
