#!/usr/bin/env python3
"""Backups and remote watchers beside etcd: three processes each, on this machine, in one interleaved run.

    benches/etcd/operate.py [--rounds 3] [--megabytes 100] [--watchers 1 1000] [--folder DIR] [--etcd PATH] [--etcdctl PATH]

**Watchers.** One client writes a number to the leader 100 times, each after all watchers have received the one before. The watchers run
in the writer's process, have a connection each, and are spread evenly over the nodes, beginning with the leader. A delay counts from the
start of the write. streamraft's connections are encrypted, and etcd's are not.

**Backups.** Both clusters then get the user records of `typed.py`. The time is that of a whole process: one that calls `Admin::backup`,
as `streamraft backup` does, or `etcdctl snapshot save`. Both sync their file.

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
from typed import TARGETS, Figures, Nodes, Users

WATCH_FIGURES = {
    "write_ms": "the write's answer",
    "median_watcher_ms": "the median watcher",
    "last_watcher_ms": "the last watcher",
    "last_watcher_p90_ms": "the last watcher, 90th percentile",
}


class ServingNodes(Nodes):
    """Processes of `typed_node` that serve remote clients."""

    def __init__(self, program: str, folder: Path, megabytes: float) -> None:
        super().__init__(program, folder, "plain", megabytes)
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


def compare_backups(nodes: ServingNodes, etcds: Etcds, etcdctl: str, rounds: int) -> None:
    files = {cluster: cluster.folder / "backup" for cluster in (nodes, etcds)}
    times: dict[Cluster, list[float]] = defaultdict(list)
    for _ in range(rounds):
        nodes.settle()
        ours = nodes.client("backup", str(files[nodes]))
        theirs = [etcdctl, f"--endpoints={client_addresses(etcds)[1]}", "snapshot", "save", str(files[etcds])]
        for cluster, command in [(nodes, ours), (etcds, theirs)]:
            times[cluster].append(run(cluster, command)[1])
    print_row("backup, s", times[nodes], times[etcds])
    print_row("its file, MB", *([file.stat().st_size / 1e6] for file in files.values()))


def compare(options: argparse.Namespace, folder: Path) -> None:
    node = options.node or build("typed_node", *TARGETS)
    grpc = options.grpc or build("etcd-grpc", "--locked", "--target-dir", ROOT / "target/etcd", folder=ROOT / "benches/etcd/grpc")
    etcdctl = options.etcdctl or find_etcd(folder / "etcdctl-package", "etcdctl", "etcd-client")
    etcds = Etcds(options.etcd or find_etcd(folder / "etcd-package"), folder / "etcds")
    nodes = ServingNodes(node, folder / "nodes", options.megabytes)
    version = subprocess.run([etcds.program, "--version"], capture_output=True, text=True, check=True).stdout.splitlines()[0]
    print(f"{os.cpu_count()} cores, load {load_average()}; {disk(folder):,.0f} synced writes of 4 KiB per second; {version}")
    print("\n| median (range) of the rounds | streamraft | etcd | ratio |\n|---|---|---|---|")
    nodes.start()
    etcds.start()
    for count in options.watchers:
        compare_watchers(nodes, etcds, grpc, count, options.rounds)
    if nodes.users:
        Users(nodes.users, "etcd", etcds, grpc, "etcd", "http://").run("--users", "--requests=1", "--connections=256")  # writes each key once
        nodes.overwrite(nodes.users)
        compare_backups(nodes, etcds, etcdctl, options.rounds)


def main() -> None:
    parser = argparse.ArgumentParser(description="Compares backups and remote watchers with those of etcd.")
    parser.add_argument("--rounds", type=int, default=3, help="how often each row is measured")
    parser.add_argument("--megabytes", type=float, default=100, help="the size of the backup, or 0 for none")
    parser.add_argument("--watchers", type=int, nargs="*", default=[1, 1_000], help="the numbers of watchers")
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
