#!/usr/bin/env python3
"""The typed API beside etcd, with user records of ten fields: three processes each, on this machine, in one interleaved run.

    benches/etcd/typed.py [--rounds 3] [--seconds 6] [--megabytes 10] [--folder DIR] [--etcd PATH]
    benches/etcd/typed.py --sizes [1 10 100] [--busy PROCESSES] [--folder DIR]

The typed API runs twice: with a `HashMap`, and with an `imbl::HashMap` and `StateMachine::cheap_copy`. `--kinds plain` or
`--kinds copy` selects one of them, and `--kinds nested` a state of nested `BTreeMap`s with lists of numbers and enums.
Each runs with the system's allocator and with jemalloc, unless `--allocators` selects one.
With `--baseline PATH`, another build of `typed_node` takes its turns in the same run.

**Beside etcd.** All rows have 64 callers, each of which waits for its answer. Over HTTP and gRPC, they are spread evenly over all
three nodes, and send the same keys and the same JSON. The typed nodes parse it, and etcd stores it as it is. Over gRPC, the callers
have a connection each, or share eight. All sides sync before they acknowledge. A typed cluster runs only during its own turn, because
its snapshots and comparisons would take CPU time from etcd. Rates and latencies are the medians of the rounds. CPU time
is that of all three servers in all rounds, including the snapshots that a load has begun. Memory is the peak of any server. `--writes-only` measures only the typed
API's writes over HTTP, and etcd's over gRPC with a connection for each caller.

**Sizes.** For each size, one caller overwrites the whole state in commands of 100 kB, until every node has taken two snapshots. The pause is the longest
write of a second caller in that time. Memory is the peak of any node, disk is the largest data directory afterwards, and a restart
lasts from the start of a killed follower to its first linearizable read, about halfway between two of its snapshots.

**A busy host.** With `--busy`, that many processes spin beside the nodes, while four callers overwrite the state in commands of 100 kB
until every node has taken three snapshots. Disk and memory are the peaks of any node. The time is the longest that a background thread
has spent on one snapshot or comparison.

It has the needs of `kv.py`, and jemalloc needs `make`. It ends only the processes that it has started.
"""

import argparse
import contextlib
import json
import os
import random
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import urllib.request
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import islice, product
from pathlib import Path

from clusters import ROOT, Cluster, Etcds, Member, build, find_etcd, now
from kv import SHARED, Kvs, Side, disk, load_average

CALLERS = 64
USERS_PER_MEGABYTE = 4_500  # as MessagePack, with their keys
KINDS = {"plain": "typed", "copy": "typed with `cheap_copy`", "nested": "typed with nested maps"}
ALLOCATORS = {"system": "", "jemalloc": "jemalloc: "}  # with the prefixes of their rows
BASELINE = "baseline: "
TARGETS = ["--package=streamraft-benches", "--package=example-kv", "--features=example-kv/heavy", "--example=typed_node", "--example=kv_bench"]
RATIOS = [*(("HTTP, writes", f"etcd, {api}, writes") for api in ("gRPC", "gRPC, shared", "HTTP")), ("HTTP, reads", "etcd, gRPC, reads")]

Figures = dict[str, float]
Rows = Iterator[tuple[str, Figures]]
Builds = dict[str, str]  # the program, by the prefix of its rows


def encoding_threads(member: Member) -> list[Path]:
    threads = []
    for name in Path(f"/proc/{member.process.pid}/task").glob("*/comm"):
        with contextlib.suppress(OSError):  # the thread may have ended
            if name.read_text().startswith("state-encode"):
                threads.append(name.parent)
    return threads


def peak_memory(member: Member) -> int:
    status = Path(f"/proc/{member.process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) * 1024


class Nodes(Kvs):
    """Processes of `typed_node`."""

    def __init__(self, program: str, folder: Path, kind: str, megabytes: float, size: int = 3) -> None:
        super().__init__("env", folder, size)
        self.node, self.kind, self.users = program, kind, int(megabytes * USERS_PER_MEGABYTE)

    def arguments(self, number: int) -> list[str]:
        size = len(self.members)
        peers = ",".join(f"n{other}=127.0.0.1:{port}" for other, port in enumerate(self.ports[:size]))
        settings = [f"NODE_ID=n{number}", f"NODE_PEERS={peers}", f"NODE_DATA_DIR={self.folder}", "NODE_NEW_CLUSTER=always"]
        return [*settings, self.node, self.kind, str(self.ports[size + number])]

    def is_healthy(self) -> bool:
        return True

    def ask(self, member: Member, method: str, path: str) -> Figures:
        port = self.ports[len(self.members) + self.members.index(member)]
        request = urllib.request.Request(f"http://127.0.0.1:{port}/{path}", method=method)

        def ask() -> Figures:
            with urllib.request.urlopen(request, timeout=600) as answer:
                return json.loads(answer.read() or "{}")

        return self.network.inside(ask)

    def member(self, after_leader: int = 0) -> Member:
        leader, _ = self.won[self.wait("a whole cluster", self.whole)]
        return self.members[(self.members.index(leader) + after_leader) % len(self.members)]

    def await_read(self, member: Member) -> None:
        def read() -> bool:
            with contextlib.suppress(OSError):
                return bool(self.ask(member, "GET", "kv/bench-0"))
            return False

        end = now() + 600
        while not read():
            if now() > end or member not in self.alive():
                sys.exit(f"{member.name} serves no read")
            self.rest(0.01)

    def settle(self) -> None:
        """Waits until all nodes have applied everything, and none encodes its state or is busy with other work in the background."""
        while True:
            for member in self.members:
                self.await_read(member)
            before = cpu_seconds(self.members)
            self.rest(0.2)
            if cpu_seconds(self.members) - before < 0.08 and not any(map(encoding_threads, self.members)):
                return

    def overwrite(self, count: int) -> None:
        self.ask(self.member(), "POST", f"import/{self.users}/{count}")
        self.settle()

    def fill(self, others: list["Nodes"]) -> None:
        """Writes the state once, and gives the other clusters a copy of the files, so that all have the same snapshots and logs."""
        self.start()
        self.overwrite(self.users)
        self.end()
        for other in others:
            shutil.copytree(self.folder, other.folder, dirs_exist_ok=True)

    def stored(self, member: Member) -> int:
        size = 0
        for file in (self.folder / f"{member.name}.node").iterdir():
            with contextlib.suppress(FileNotFoundError):  # a snapshot may have been replaced
                size += file.stat().st_blocks * 512
        return size

    def snapshot(self, member: Member) -> int:
        """The index of the newest snapshot, whose file is `snapshot-TERM-INDEX-CHECKSUM`."""
        return max((int(it.name.split("-")[2]) for it in (self.folder / f"{member.name}.node").glob("snapshot-*")), default=0)

    def captures(self) -> float:
        """The number of snapshots and comparisons so far, per node."""
        return statistics.mean(self.ask(member, "GET", "stats")["captures"] for member in self.members)

    def burst(self, after_leader: int, seconds: float) -> Figures:
        return self.ask(self.member(after_leader), "POST", f"burst/{self.users}/{CALLERS}/{int(seconds * 1000)}")


class Users(Side):
    """A load of user records."""

    def __init__(self, users: int, *side: object) -> None:
        super().__init__(*side)
        self.keys = users

    def measure(self, reads: int, seconds: float) -> Figures:
        load = [f"--connections={CALLERS}", f"--reads={reads}", f"--duration={int(seconds * 1000)}ms", "--timeout=60s"]
        said = self.run(*load, "--users", "--spread", "--filled")
        if said["unanswered"]:
            print(f"\n{self.name}: unanswered: {said['unanswered']}", file=sys.stderr)
        return said["gets" if reads else "puts"]


def cpu_seconds(members: list[Member]) -> float:
    fields = (Path(f"/proc/{it.process.pid}/stat").read_text().rpartition(")")[2].split() for it in members)
    return sum(int(it[11]) + int(it[12]) for it in fields) / os.sysconf("SC_CLK_TCK")


def with_cpu(cluster: Cluster, load: Callable[[], Figures]) -> Figures:
    """Adds the number of requests, the CPU time that they have cost the servers, and the peak memory of any server."""
    before, began = cpu_seconds(cluster.members), now()
    figures = load()
    count = figures.get("count", figures["per_second"] * (now() - began))
    if isinstance(cluster, Nodes):
        cluster.settle()
    return {**figures, "count": count, "cpu": cpu_seconds(cluster.members) - before, "memory": max(map(peak_memory, cluster.members))}


def typed_turn(name: str, nodes: Nodes, bench: str, seconds: float, rows: int | None) -> Rows:
    nodes.start()
    nodes.settle()
    http = Users(nodes.users, f"{name}, HTTP", nodes, bench, "at")
    loads = {
        "HTTP, writes": partial(http.measure, 0, seconds),
        "HTTP, reads": partial(http.measure, 100, seconds / 8),
        "in the leader's process, writes": partial(nodes.burst, 0, seconds / 8),
        "in a follower's process, writes": partial(nodes.burst, 1, seconds / 8),
    }
    for row, load in islice(loads.items(), rows):
        before, figures = nodes.captures(), with_cpu(nodes, load)
        yield f"{name}, {row}", {**figures, "captures": nodes.captures() - before}
    nodes.end()


def etcd_turn(sides: list[Users], seconds: float, rows: int | None) -> Rows:
    grpc, shared, http = sides
    for side, reads, share in [(grpc, 0, 1), (shared, 0, 1), (http, 0, 0.5), (grpc, 100, 0.125)][:rows]:
        yield f"{side.name}, {'reads' if reads else 'writes'}", with_cpu(side.cluster, partial(side.measure, reads, seconds * share))


def compare(options: argparse.Namespace, builds: Builds, folder: Path) -> None:
    bench = options.bench or build("kv_bench", *TARGETS)
    grpc = options.grpc or build("etcd-grpc", "--locked", "--target-dir", ROOT / "target/etcd", folder=ROOT / "benches/etcd/grpc")
    etcds = Etcds(options.etcd or find_etcd(folder / "etcd-package"), folder / "etcds")
    users = int(options.megabytes * USERS_PER_MEGABYTE)
    print(f"{os.cpu_count()} cores, load {load_average()}; {disk(folder):,.0f} synced writes of 4 KiB per second; {users:,} users")
    sides = [
        Users(users, "etcd, gRPC", etcds, grpc, "etcd", "http://"),
        Users(users, "etcd, gRPC, shared", etcds, grpc, "etcd", "http://", [f"--channels={SHARED}"]),
        Users(users, "etcd, HTTP", etcds, bench, "etcd"),
    ]
    turns, rows = [], 1 if options.writes_only else None
    for (prefix, node), kind in product(builds.items(), options.kinds):
        nodes = Nodes(node, folder / f"typed-{len(turns)}", kind, options.megabytes)
        nodes.fill([])
        turns.append(partial(typed_turn, prefix + KINDS[kind], nodes, bench, options.seconds, rows))
    etcds.start()
    sides[0].run("--users", "--requests=1")  # writes each key once
    turns.append(partial(etcd_turn, sides, options.seconds, rows))

    found: dict[str, list[Figures]] = defaultdict(list)
    rng = random.Random(1)
    for _ in range(options.rounds):
        for turn in rng.sample(turns, len(turns)):
            for name, figures in turn():
                found[name].append(figures)
    print_comparison(found)


def print_comparison(found: dict[str, list[Figures]]) -> None:
    print(f"\n| {CALLERS} callers | per second | 99th percentile, ms | longest (by round), ms | CPU per request, µs | peak memory, MB | snapshots and comparisons per node |")
    print("|---|---|---|---|---|---|---|")
    for name, rounds in sorted(found.items()):
        rate, p99, longest = (statistics.median(it[key] for it in rounds) for key in ("per_second", "p99_ms", "max_ms"))
        each = ", ".join(f"{it['max_ms']:.0f}" for it in rounds)
        captures = f"{sum(it['captures'] for it in rounds):.0f}" if "captures" in rounds[0] else ""
        cpu = 1e6 * sum(it["cpu"] for it in rounds) / sum(it["count"] for it in rounds)
        memory = max(it["memory"] for it in rounds) / 1e6
        print(f"| {name} | {rate:,.0f} | {p99:,.1f} | {longest:,.0f} ({each}) | {cpu:,.0f} | {memory:,.0f} | {captures} |")
    print("\n| row | relative to | rate: median (range) | longest: ratio of the medians | rounds with a shorter longest |\n|---|---|---|---|---|")
    pairs = [(name, other) for name in sorted(found) for row, other in RATIOS if name.endswith(row) and not name.startswith("etcd")]
    pairs += [pair for name in sorted(found) for pair in [(ALLOCATORS["jemalloc"] + name, name), (name, BASELINE + name)]]
    for name, other in pairs:
        if name in found and other in found:
            rounds = list(zip(found[name], found[other]))
            ratios = [ours["per_second"] / theirs["per_second"] for ours, theirs in rounds]
            rate = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
            longest, other_longest = (statistics.median(it["max_ms"] for it in found[row]) for row in (name, other))
            wins = sum(ours["max_ms"] < theirs["max_ms"] for ours, theirs in rounds)
            print(f"| {name} | {other} | {rate} | {longest / other_longest:.2f} | {wins} of {len(rounds)} |")


def measure_size(nodes: Nodes) -> list[str]:
    def write_until_snapshot(members: list[Member], step: int) -> None:
        """A snapshot is due after a random amount of log, of up to five times the state."""
        before, end = list(map(nodes.snapshot, members)), now() + 1800
        while any(nodes.snapshot(member) == old for member, old in zip(members, before)):
            if now() > end:
                sys.exit("a node takes no snapshot")
            nodes.overwrite(step)

    nodes.start()
    nodes.overwrite(nodes.users)
    leader = nodes.member()
    nodes.ask(leader, "POST", "probe")
    # The first new snapshot may have begun before the probe, or before the state had its full size.
    for _ in range(2):
        write_until_snapshot(nodes.members, nodes.users)
    pause = nodes.ask(leader, "GET", "stats")["longest_ms"]
    memory, on_disk = max(map(peak_memory, nodes.members)), max(map(nodes.stored, nodes.members))
    follower = nodes.member(1)
    # A restart replays the log since the last snapshot, so a fixed amount makes runs comparable: half of the mean interval.
    write_until_snapshot([follower], nodes.users // 8)
    nodes.overwrite(min(4 * nodes.users, nodes.users + 29 * USERS_PER_MEGABYTE) // 2)
    nodes.reap(follower)
    began = now()
    nodes.spawn(follower)
    nodes.await_read(follower)
    restart, cpu = now() - began, cpu_seconds([follower])
    nodes.end()
    return [f"{pause:,.0f} ms", f"{memory / 1e6:,.0f} MB", f"{on_disk / 1e6:,.0f} MB", f"{restart:.1f} s", f"{cpu:.1f} s"]


def measure_busy_host(nodes: Nodes, processes: int) -> list[str]:
    nodes.start()
    nodes.overwrite(nodes.users)
    leader, began = nodes.member(), now()
    snapshots = {member.name: {nodes.snapshot(member)} for member in nodes.members}
    threads: dict[Path, float] = {}  # when each was first seen
    on_disk, longest = 0, 0.0

    def write() -> int:
        written = 0
        while min(map(len, snapshots.values())) <= 3:
            if now() > began + 900:
                sys.exit("a node takes no snapshot")
            nodes.ask(leader, "POST", f"import/{nodes.users}/{nodes.users}")
            written += nodes.users
        return written

    with contextlib.ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor())
        stack.callback(nodes.end)
        for _ in range(processes):
            stack.callback(stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"])).kill)
        callers = [pool.submit(write) for _ in range(4)]
        while not all(it.done() for it in callers):
            nodes.rest(0.1)
            for member in nodes.members:
                snapshots[member.name].add(nodes.snapshot(member))
                on_disk = max(on_disk, nodes.stored(member))
                for thread in encoding_threads(member):
                    longest = max(longest, now() - threads.setdefault(thread, now()))
        rate = sum(it.result() for it in callers) / USERS_PER_MEGABYTE / (now() - began)
        memory = max(map(peak_memory, nodes.members))
    return [f"{rate:.1f} MB/s", f"{memory / 1e6:,.0f} MB", f"{on_disk / 1e6:,.0f} MB", f"{longest:.1f} s"]


def print_sizes(sizes: list[float], kinds: list[str], busy: int, builds: Builds, folder: Path) -> None:
    print(f"{os.cpu_count()} cores, load {load_average()}; {disk(folder):,.0f} synced writes of 4 KiB per second")
    columns = ["writes", "memory", "disk", "snapshot"] if busy else ["pause", "memory", "disk", "restart", "its CPU time"]
    print(f"\n| encoded state | kind | {' | '.join(columns)} |\n|---|---|{'---|' * len(columns)}")
    for size, kind, (prefix, node) in product(sizes, kinds, builds.items()):
        nodes = Nodes(node, folder / kind, kind, size)
        figures = measure_busy_host(nodes, busy) if busy else measure_size(nodes)
        print(f"| {prefix}{size:g} MB | {KINDS[kind]} | {' | '.join(figures)} |", flush=True)
        shutil.rmtree(nodes.folder)


def build_node(allocator: str) -> str:
    """Returns a copy of the program, because cargo writes the builds for both allocators to the same path."""
    features = ["--features=streamraft-benches/jemalloc"] if allocator == "jemalloc" else []
    program = build("typed_node", *TARGETS, *features)
    return shutil.copy(program, f"{program}.{allocator}")


def main() -> None:
    parser = argparse.ArgumentParser(description="Compares the typed API with etcd, or measures the cost of large states.")
    parser.add_argument("--rounds", type=int, default=3, help="how often each row is measured")
    parser.add_argument("--seconds", type=float, default=6, help="how long one measurement of the main rows takes")
    parser.add_argument("--megabytes", type=float, default=10, help="the size of the state")
    parser.add_argument("--sizes", type=float, nargs="*", metavar="MB", help="measure these sizes instead, by default 1, 10 and 100")
    parser.add_argument("--busy", type=int, default=0, metavar="PROCESSES", help="with --sizes, measure peaks beside busy processes")
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=["plain", "copy"], help="which maps hold the state")
    parser.add_argument("--allocators", nargs="+", choices=ALLOCATORS, default=list(ALLOCATORS), help="which allocators the nodes use")
    parser.add_argument("--writes-only", action="store_true", help="measure only writes over HTTP, and etcd's over gRPC")
    parser.add_argument("--baseline", type=os.path.abspath, help="another build of typed_node, to compare with")
    parser.add_argument("--folder", type=os.path.abspath, help="a directory on the disk to measure")
    parser.add_argument("--node", type=os.path.abspath, help="the example typed_node, built already")
    parser.add_argument("--jemalloc-node", type=os.path.abspath, help="typed_node with the feature jemalloc, built already")
    parser.add_argument("--bench", type=os.path.abspath, help="the example kv_bench, built already")
    parser.add_argument("--grpc", type=os.path.abspath, help="benches/etcd/grpc, built already")
    parser.add_argument("--etcd", type=os.path.abspath, help="an etcd server, 3.4 or newer")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that `finally` runs
    builds = {BASELINE: options.baseline} if options.baseline else {}
    built = {"system": options.node, "jemalloc": options.jemalloc_node}
    builds |= {ALLOCATORS[it]: built[it] or build_node(it) for it in options.allocators}
    folder = Path(tempfile.mkdtemp(prefix="streamraft-typed-", dir=options.folder))
    try:
        if options.sizes is None:
            compare(options, builds, folder)
        else:
            print_sizes(options.sizes or [1, 10, 100], options.kinds, options.busy, builds, folder)
    finally:
        for cluster in Cluster.all:
            cluster.end()
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main()
