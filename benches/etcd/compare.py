#!/usr/bin/env python3
"""Three processes of the example `node` beside three etcd servers, on this machine, in one interleaved run.

    benches/etcd/compare.py [--trials 30] [--degrading 15] [--frozen 10] [--seed 1] [--node PATH] [--etcd PATH]

Measured: the loss of a leader to the next one; CPU, memory and traffic at rest; the memory of a `node` with 2 and with 100
peers. Both sides have pre-vote, heartbeats of 100 ms, an election timeout of 1,000 ms, and a folder in the same place for
their data. Two more clusters of `node` have faster settings.

**A leader is lost** in four ways: killed (SIGKILL), silent (SIGSTOP), told to stop (SIGTERM), and by a panic.

**When a leader counts.** Both print a line when they become leader: `node` on standard output (`.. leader term=3 ..`),
etcd on standard error (`.. became leader at term 3`). One loop reads all pipes and takes the time of each line. The clock starts
right before the signal is sent.

**A host degrades.** In new clusters of both kinds, the first leaders are stopped and continued together (SIGSTOP, SIGCONT) for 106 s. The stalls
grow from 0.26 s to 5 s, and are 2 s apart. A cluster works while the winner of its newest term runs and says that it leads, which for
`node` needs a lease. `--trials 0 --frozen 0` measures only this.

**A kill after two freezes.** In a new cluster of each kind, whoever leads is stopped for 1 s, twice and 3 s apart. Then the leader is killed.

**Interleaved.** Each trial loses a leader in every way and in every cluster, in an order that changes, at a random phase of the
heartbeat, after the cluster has been whole for a while. Noise of the machine hits all alike.

Needs Linux, Python 3.9, cargo (unless --node), and etcd: from PATH, or else its Debian package is downloaded and
unpacked, not installed. With root each cluster has a network namespace of its own, whose counters give the traffic;
without, traffic is not measured. Everything but cargo's target folder is in one temporary folder that is removed at
the end. Only processes started here are ended.
"""

import argparse
import glob
import os
import platform
import random
import re
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from clusters import ELECTION, HEARTBEAT, Cluster, Etcds, Member, build_example, find_etcd, give_up, millis, now, spread

SETTLE = 1.5  # whole for that long before the next loss
PANIC = b"panic\n"  # `node` takes this on its standard input
EPISODE = 106  # seconds for which a host degrades
FIRST_STALL, LONGEST_STALL, STALL_GROWTH, STALL_GAP = 0.26, 5.0, 1.3, 2.0


class Nodes(Cluster):
    PIPE = "stdout"
    heartbeat = HEARTBEAT
    options = []

    def arguments(self, number):
        peers = [
            f"--peer={member.name}=127.0.0.1:{self.ports[other]}"
            for other, member in enumerate(self.members)
            if other != number
        ]
        times = ["--election-timeout", f"{int(ELECTION * 1000)}ms", "--heartbeat-interval", f"{int(self.heartbeat * 1000)}ms"]
        listen = f"127.0.0.1:{self.ports[number]}"
        data = ["--data", str(self.folder)]
        return ["--id", self.members[number].name, "--listen", listen, *peers, *times, *data, *self.options]

    def hear(self, member, line, at):
        _, role, *fields = line.split(" ")
        note = dict(field.split("=", 1) for field in fields)
        term = int(note["term"])
        member.note = {"role": role, **note}
        member.follows = None if note["leader"] == "-" else (note["leader"], term)
        if role == "leader":
            self.win(member, term, at)

    def is_healthy(self):
        leader = next((it for it in self.members if it.note.get("role") == "leader"), None)
        others = len(self.members) - 1
        return leader and len(leader.note["followers"].split(",")) == others and leader.note["followers"] != "-"

    def works(self, member: Member, term: int) -> bool:
        return super().works(member, term) and member.note["lease"] != "-"


class FastNodes(Nodes):
    heartbeat = 0.05
    options = ["--lease-duration", "300ms"]


class DirectNodes(Nodes):
    options = ["--no-proxies"]


def failover(cluster, how, phase):
    """Ends the leader. Gives the time until the next one."""
    cluster.wait("a whole cluster", cluster.whole)
    cluster.rest(max(cluster.changed + SETTLE - now(), 0) + phase)
    old = cluster.wait("a whole cluster", cluster.whole)
    leader, _ = cluster.won[old]
    lost = cluster.lose(leader, how)
    term = cluster.wait("the next leader", lambda: max((it for it in cluster.won if it > old), default=None))
    cluster.wait("the survivors", lambda: cluster.agreed(old))
    cluster.reap(leader)
    cluster.spawn(leader)
    cluster.changed = now()
    return cluster.won[term][1] - lost


def failover_after_freezes(cluster: Cluster, phase: float) -> float:
    """Starts a cluster, since earlier freezes would count too. Gives the time from the kill until the next leader."""
    cluster.start()
    for _ in range(2):
        cluster.wait("a whole cluster", cluster.whole)
        Cluster.rest(SETTLE)
        leader, _ = cluster.won[cluster.wait("a whole cluster", cluster.whole)]
        leader.process.send_signal(signal.SIGSTOP)
        Cluster.rest(1)
        leader.process.send_signal(signal.SIGCONT)
        cluster.changed = now()
        Cluster.rest(SETTLE)
    seconds = failover(cluster, signal.SIGKILL, phase)
    cluster.end()
    return seconds


def degrade(clusters: list[Cluster]) -> list[tuple[float, int]]:
    """Stalls the first leaders again and again. For each cluster: the seconds without work, and the number of new terms with a leader."""
    for cluster in clusters:
        cluster.start()
        cluster.wait("a whole cluster", cluster.whole)
    Cluster.rest(SETTLE)
    firsts = [cluster.wait("a whole cluster", cluster.whole) for cluster in clusters]
    victims = [cluster.won[term][0] for cluster, term in zip(clusters, firsts)]
    idle, end, stall = [0.0 for _ in clusters], now() + EPISODE, FIRST_STALL
    while now() < end:
        for how, seconds in [(signal.SIGSTOP, stall), (signal.SIGCONT, STALL_GAP)]:
            for victim in victims:
                victim.lost = how == signal.SIGSTOP
                victim.process.send_signal(how)
            until = min(now() + seconds, end)
            while (since := now()) < until:
                # Nothing changes before the next line, at which `pump` returns.
                works = [cluster.works(cluster.won[max(cluster.won)][0], max(cluster.won)) for cluster in clusters]
                Cluster.pump(until - since)
                idle = [total + (0 if it else now() - since) for total, it in zip(idle, works)]
        stall = min(stall * STALL_GROWTH, LONGEST_STALL)
    for cluster in clusters:
        cluster.end()
    return [(seconds, sum(term > first for term in cluster.won)) for cluster, first, seconds in zip(clusters, firsts, idle)]


def print_degrading(ours: list[tuple[float, int]], theirs: list[tuple[float, int]]) -> None:
    title = f"a host degrades, median / min / max of {len(ours)}"
    print(f"\n{title:<48}{'node':>24}{'etcd':>24}")
    for part, name in enumerate([f"seconds of {EPISODE} without work", "new terms"]):
        sides = ([it[part] for it in side] for side in (ours, theirs))
        cells = [" / ".join(f"{figure(side):.1f}" for figure in (statistics.median, min, max)) for side in sides]
        print(f"{name:<48}{cells[0]:>24}{cells[1]:>24}")


def cpu(pid):
    """Seconds on a core, of all threads."""
    spent = 0
    for path in glob.glob(f"/proc/{pid}/task/*/schedstat"):
        spent += int(Path(path).read_text().split()[0])
    return spent / 1e9


def memory(pid):
    """Resident memory in MB, and the part of it that is no file."""
    text = Path(f"/proc/{pid}/status").read_text()
    return [int(re.search(rf"{key}:\s+(\d+) kB", text)[1]) / 1024 for key in ["VmRSS", "RssAnon"]]


def at_rest(clusters, seconds):
    """For each cluster: CPU of leader and followers in percent, memory, traffic a second."""
    for cluster in clusters:
        cluster.wait("a whole cluster", cluster.whole)
    Cluster.rest(SETTLE)
    apart = all(cluster.network.apart for cluster in clusters) and shutil.which("ss")

    def look():
        return [
            ([cpu(it.process.pid) for it in cluster.members], cluster.network.traffic() if apart else [], now())
            for cluster in clusters
        ]

    before = look()
    Cluster.rest(seconds)
    after = look()
    found = []
    for cluster, (cpu_a, net_a, at_a), (cpu_b, net_b, at_b) in zip(clusters, before, after):
        leader = cluster.won[cluster.agreed()][0]
        share = [100 * (b - a) / (at_b - at_a) for a, b in zip(cpu_a, cpu_b)]
        number = cluster.members.index(leader)
        sizes = [memory(it.process.pid) for it in cluster.members]
        found.append({
            "cpu of the leader, % of a core": share[number],
            "cpu of a follower, % of a core": statistics.mean(share[:number] + share[number + 1:]),
            "resident memory of a process, MB": statistics.median(it[0] for it in sizes),
            "  of it not from files, MB": statistics.median(it[1] for it in sizes),
            **dict(zip(
                ["bytes a second, with headers", "bytes of payload a second", "segments with payload a second"],
                [(b - a) / (at_b - at_a) for a, b in zip(net_a, net_b)],
            )),
        })
    return found


def memory_by_peers(program, folder, peers):
    cluster = Nodes(program, folder, size=peers + 1)
    cluster.start()
    cluster.wait("a whole cluster", cluster.whole)
    Cluster.rest(3)
    leader = cluster.won[cluster.wait("a whole cluster", cluster.whole)][0]
    sizes = {member.name: memory(member.process.pid) for member in cluster.members}
    cluster.end()
    lead = sizes.pop(leader.name)
    follow = [statistics.median(it[part] for it in sizes.values()) for part in (0, 1)]
    return lead, follow


def print_times(rows):
    print(f"\n{'ms, median / 9th tenth / max':<48}{'node':>24}{'etcd':>24}  median: node / etcd")
    for name, ours, theirs in rows:
        cells = [" / ".join(map(millis, spread(times))) if times else "-" for times in (ours, theirs)]
        ratio = f"{statistics.median(ours) / statistics.median(theirs):.2f}" if theirs else ""
        print(f"{name + f' ({len(ours)} trials)':<48}{cells[0]:>24}{cells[1]:>24}  {ratio}")


def print_rest(ours, theirs):
    print(f"\n{'at rest':<48}{'node':>24}{'etcd':>24}  node / etcd")
    for name in ours:
        ratio = f"{ours[name] / theirs[name]:.3f}" if theirs[name] else ""
        print(f"{name:<48}{ours[name]:>24,.2f}{theirs[name]:>24,.2f}  {ratio}")
    if len(ours) < 7:
        print("traffic was not measured: that takes root, for network namespaces, and `ss`")


def run(options, folder):
    node = options.node or build_example("node")
    etcd = options.etcd or find_etcd(folder / "etcd-package")
    version = subprocess.run([etcd, "--version"], capture_output=True, text=True, check=True).stdout.splitlines()[0]
    load = ", ".join(f"{it:.1f}" for it in os.getloadavg())
    print(f"{version}; {platform.system()} {platform.release()}, {os.cpu_count()} cores, load {load}; ", end="")
    print(f"heartbeat {HEARTBEAT * 1000:.0f} ms, election timeout {ELECTION * 1000:.0f} ms, pre-vote on")
    rng, sides = random.Random(options.seed), [(Nodes, node), (Etcds, etcd)]
    if count := options.degrading:
        found = degrade([kind(program, folder / f"{kind.__name__}-{it}") for kind, program in sides for it in range(count)])
        print_degrading(found[:count], found[count:])
    if count := options.frozen:
        clusters = (kind(program, folder / f"frozen-{kind.__name__}-{it}") for it in range(count) for kind, program in sides)
        found = [failover_after_freezes(cluster, rng.uniform(0, HEARTBEAT)) for cluster in clusters]
        print_times([("killed after two freezes", found[::2], found[1::2])])
    if not options.trials:
        return

    nodes, etcds = Nodes(node, folder / "nodes"), Etcds(etcd, folder / "etcds")
    fast, direct = FastNodes(node, folder / "fast"), DirectNodes(node, folder / "direct")
    for cluster in (nodes, etcds):
        cluster.start()
        cluster.wait("a whole cluster", cluster.whole)
    rest = at_rest([nodes, etcds], options.rest)
    for cluster in (fast, direct):
        cluster.start()
    for cluster in (nodes, etcds, fast, direct):
        cluster.wait("a whole cluster", cluster.whole)
        cluster.changed = now()
    losses = [
        ("killed", nodes, signal.SIGKILL),
        ("killed, lease 300 ms, heartbeat 50 ms", fast, signal.SIGKILL),
        ("killed, with --no-proxies", direct, signal.SIGKILL),
        ("panic", nodes, PANIC),
        ("SIGTERM", nodes, signal.SIGTERM),
        ("silent", nodes, signal.SIGSTOP),
        *((f"etcd: {name}", etcds, how) for name, how in [
            ("killed", signal.SIGKILL), ("SIGTERM", signal.SIGTERM), ("silent", signal.SIGSTOP),
        ]),
    ]
    times = {name: [] for name, *_ in losses}
    for trial in range(options.trials):
        for name, cluster, how in rng.sample(losses, len(losses)):
            times[name].append(failover(cluster, how, rng.uniform(0, HEARTBEAT)))
        print(f"\rtrial {trial + 1} of {options.trials}", end="", file=sys.stderr)
    print(file=sys.stderr)
    for cluster in (nodes, etcds, fast, direct):
        cluster.end()

    print_times([(name, times[name], times.get(f"etcd: {name}", [])) for name, cluster, _ in losses if cluster is not etcds])
    print_rest(*rest)
    print(f"\n{'memory of a node, MB, resident / not from files':<48}{'leader':>24}{'follower':>24}")
    for peers in (2, 100):
        cells = ["{:.1f} / {:.1f}".format(*it) for it in memory_by_peers(node, folder / f"peers-{peers}", peers)]
        print(f"{f'with {peers} peers':<48}{cells[0]:>24}{cells[1]:>24}")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--trials", type=int, default=30, help="how often a leader is lost in each way")
    parser.add_argument("--degrading", type=int, default=15, help="in how many clusters of each kind a host degrades")
    parser.add_argument("--frozen", type=int, default=10, help="in how many clusters of each kind a leader is killed after two freezes")
    parser.add_argument("--rest", type=float, default=20, help="for how many seconds it is watched at rest")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--node", type=os.path.abspath, help="the example node, built already")
    parser.add_argument("--etcd", type=os.path.abspath, help="an etcd server, 3.4 or newer")
    options = parser.parse_args()
    if platform.system() != "Linux":
        give_up("needs Linux: /proc and network namespaces")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # by way of `finally`
    folder = Path(tempfile.mkdtemp(prefix="streamraft-etcd-"))
    try:
        run(options, folder)
    finally:
        for cluster in Cluster.all:
            cluster.end()
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main()
