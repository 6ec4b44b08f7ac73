#!/usr/bin/env python3
"""Backups and remote watchers beside etcd: three processes each, on this machine, in one run.

    benches/etcd/operate.py [--rounds 3] [--megabytes 100] [--watchers 1 1000] [--kinds plain] [--baseline PATH] [--folder DIR] [--etcd PATH] [--etcdctl PATH]

**Watchers.** One client writes a number to the leader 100 times, each after all watchers have received the one before. The watchers run
in the writer's process, have a connection each, and are spread evenly over the nodes, beginning with the leader. A delay counts from the
start of the write. streamraft's connections are encrypted, and etcd's are not.

**Backups.** Both clusters then get the user records of `typed.py`. The time is that of a whole process: one that calls `Admin::backup`,
as `streamraft backup` does, or `etcdctl snapshot save`. Both sync their file. A typed cluster runs only during its own turn, and
makes two backups in it. The first gives the time, and the CPU time of the node that makes it, until that node is idle again. During the
second, a caller on each node writes every 10 ms, which gives the longest write. Memory is the peak of any server. With `--baseline`,
another build of `typed_node` takes its turns in the same run.

It has the needs of `kv.py`. It ends only the processes that it has started.
"""

import argparse
import json
import os
import resource
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

from clusters import ROOT, Cluster, Etcds, build, find_etcd, give_up, now
from kv import disk, load_average
from typed import (
    BASELINE,
    KINDS,
    TARGETS,
    Builds,
    Figures,
    Nodes,
    Users,
    cpu_seconds,
    peak_memory,
)

WATCH_FIGURES = {
    "write_ms": "the write's answer",
    "median_watcher_ms": "the median watcher",
    "last_watcher_ms": "the last watcher",
    "last_watcher_p90_ms": "the last watcher, 90th percentile",
}
BACKUP_COLUMNS = {"backup, s": ".2f", "its CPU time, s": ".2f", "its file, MB": ",.0f", "longest write, ms": ",.0f", "peak memory, MB": ",.0f"}


class ServingNodes(Nodes):
    """Processes of `typed_node` that serve remote clients."""

    def __init__(self, program: str, folder: Path, kind: str, megabytes: float) -> None:
        super().__init__(program, folder, kind, megabytes)
        self.reserved += self.network.reserve_ports(len(self.members))
        self.ports = [each.getsockname()[1] for each in self.reserved]
        self.secrets = [f"NODE_{kind}_SECRET={os.urandom(32).hex()}" for kind in ("PEERS", "CLIENT")]

    def arguments(self, number: int) -> list[str]:
        listen = f"NODE_CLIENT_LISTEN=127.0.0.1:{self.ports[2 * len(self.members) + number]}"
        return [listen, *self.secrets, *super().arguments(number)]

    def client(self, *arguments: str) -> list[str]:
        """A command with the settings of a node, as inside a pod."""
        return ["env", *self.arguments(0)[:-2], *arguments]


def client_addresses(cluster: Cluster, scheme: str = "") -> list[str]:
    """The leader's address comes first."""
    leader, _ = cluster.won[cluster.wait("a whole cluster", cluster.whole)]
    first, ports = cluster.members.index(leader), cluster.ports[-len(cluster.members):]
    return [f"{scheme}127.0.0.1:{port}" for port in ports[first:] + ports[:first]]


def run(cluster: Cluster, command: list[str]) -> tuple[str, float]:
    """Returns the output of a client, and its time in seconds."""
    began = now()
    done = cluster.network.inside(lambda: subprocess.run(command, capture_output=True, text=True, timeout=600, check=False))
    seconds = now() - began
    if done.returncode != 0:
        give_up(f"a client of {type(cluster).__name__} has failed: {done.stderr}")
    Cluster.rest(0.5)
    return done.stdout, seconds


def print_row(name: str, ours: list[float], theirs: list[float]) -> None:
    cells = [f"{statistics.median(it):,.2f} ({min(it):,.2f} to {max(it):,.2f})" for it in (ours, theirs)]
    print(f"| {name} | {' | '.join(cells)} | {statistics.median(ours) / statistics.median(theirs):.2f} |", flush=True)


def compare_watchers(nodes: ServingNodes, etcds: Etcds, grpc: str, count: int, rounds: int) -> None:
    found: dict[Cluster, list[Figures]] = defaultdict(list)
    for _ in range(rounds):
        ours = nodes.client("watch", ",".join(client_addresses(nodes)), str(count))
        theirs = [grpc, f"--etcd={','.join(client_addresses(etcds, 'http://'))}", f"--watchers={count}"]
        for cluster, command in [(nodes, ours), (etcds, theirs)]:
            found[cluster].append(json.loads(run(cluster, command)[0]))
    for key, name in WATCH_FIGURES.items():
        print_row(f"{count:,} watching, ms until {name}", *([it[key] for it in found[side]] for side in (nodes, etcds)))


def measure_backup(cluster: Cluster, command: list[str]) -> Figures:
    file, before = cluster.folder / "backup", [cpu_seconds([it]) for it in cluster.members]
    _, seconds = run(cluster, [*command, str(file)])
    if isinstance(cluster, Nodes):
        cluster.settle()
    cpu = max(cpu_seconds([member]) - earlier for member, earlier in zip(cluster.members, before))
    memory = max(map(peak_memory, cluster.members))
    return {"backup, s": seconds, "its CPU time, s": cpu, "its file, MB": file.stat().st_size / 1e6, "peak memory, MB": memory / 1e6}


def backup_turn(nodes: ServingNodes) -> Figures:
    nodes.start()
    nodes.settle()
    figures = measure_backup(nodes, nodes.client("backup"))
    for member in nodes.members:
        nodes.ask(member, "POST", "probe")
    nodes.rest(0.2)
    for member in nodes.members:
        nodes.ask(member, "GET", "stats")  # its first write has opened a session
    run(nodes, nodes.client("backup", str(nodes.folder / "backup")))
    longest = max(nodes.ask(member, "GET", "stats")["longest_ms"] for member in nodes.members)
    memory = max(map(peak_memory, nodes.members))
    nodes.end()
    return {**figures, "longest write, ms": longest, "peak memory, MB": memory / 1e6}


def print_backups(name: str, rounds: list[Figures]) -> None:
    def cell(column: str, form: str) -> str:
        found = [it[column] for it in rounds if column in it]
        return f"{statistics.median(found):{form}} ({min(found):{form}} to {max(found):{form}})" if found else ""

    print(f"| {name} | {' | '.join(cell(*it) for it in BACKUP_COLUMNS.items())} |", flush=True)


def compare_backups(options: argparse.Namespace, builds: Builds, kind: str, folder: Path) -> None:
    sides = {name: ServingNodes(node, folder / f"{kind}-{at}", kind, options.megabytes) for at, (name, node) in enumerate(builds.items())}
    first, *others = sides.values()
    first.fill(others)
    found: dict[str, list[Figures]] = {name: [] for name in sides}
    for number in range(options.rounds):
        for name in sorted(sides, reverse=number % 2 == 1):
            found[name].append(backup_turn(sides[name]))
    for name, rounds in found.items():
        print_backups(name + KINDS[kind], rounds)
        shutil.rmtree(sides[name].folder)


def compare(options: argparse.Namespace, folder: Path) -> None:
    node = options.node or build("typed_node", *TARGETS)
    grpc = options.grpc or build("etcd-grpc", "--locked", "--target-dir", ROOT / "target/etcd", folder=ROOT / "benches/etcd/grpc")
    etcdctl = options.etcdctl or find_etcd(folder / "etcdctl-package", "etcdctl", "etcd-client")
    etcds = Etcds(options.etcd or find_etcd(folder / "etcd-package"), folder / "etcds")
    nodes = ServingNodes(node, folder / "nodes", "plain", options.megabytes)
    version = subprocess.run([etcds.program, "--version"], capture_output=True, text=True, check=True).stdout.splitlines()[0]
    print(f"{os.cpu_count()} cores, load {load_average()}; {disk(folder):,.0f} synced writes of 4 KiB per second; {version}")
    etcds.start()
    if options.watchers:
        print("\n| median (range) of the rounds | streamraft | etcd | ratio |\n|---|---|---|---|")
        nodes.start()
        for count in options.watchers:
            compare_watchers(nodes, etcds, grpc, count, options.rounds)
        nodes.end()
    if nodes.users:
        print(f"\n| median (range) of the rounds | {' | '.join(BACKUP_COLUMNS)} |\n|---|{'---|' * len(BACKUP_COLUMNS)}")
        if not options.typed_backups_only:
            Users(nodes.users, "etcd", etcds, grpc, "etcd", "http://").run("--users", "--requests=1", "--connections=256")  # writes each key once
            save = [etcdctl, f"--endpoints={client_addresses(etcds)[1]}", "snapshot", "save"]
            print_backups("etcd", [measure_backup(etcds, save) for _ in range(options.rounds)])
        etcds.end()
        for kind in options.kinds:
            compare_backups(options, ({BASELINE: options.baseline} if options.baseline else {}) | {"": node}, kind, folder)


def main() -> None:
    parser = argparse.ArgumentParser(description="Compares backups and remote watchers with those of etcd.")
    parser.add_argument("--rounds", type=int, default=3, help="how often each row is measured")
    parser.add_argument("--megabytes", type=float, default=100, help="the size of the backup, or 0 for none")
    parser.add_argument("--watchers", type=int, nargs="*", default=[1, 1_000], help="the numbers of watchers")
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=["plain"], help="which maps hold the state of a backup")
    parser.add_argument("--baseline", type=os.path.abspath, help="another build of typed_node, to compare its backups with")
    parser.add_argument("--typed-backups-only", action="store_true", help="skip etcd's backup, whose records take minutes to write")
    parser.add_argument("--folder", type=os.path.abspath, help="a directory on the disk to measure")
    parser.add_argument("--node", type=os.path.abspath, help="the example typed_node, built already")
    parser.add_argument("--grpc", type=os.path.abspath, help="benches/etcd/grpc, built already")
    parser.add_argument("--etcd", type=os.path.abspath, help="an etcd server, 3.4 or newer")
    parser.add_argument("--etcdctl", type=os.path.abspath, help="the client of that server")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that `finally` runs
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)  # for the watchers
    folder = Path(tempfile.mkdtemp(prefix="streamraft-operate-", dir=options.folder))
    try:
        compare(options, folder)
    finally:
        for cluster in Cluster.all:
            cluster.end()
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main()
