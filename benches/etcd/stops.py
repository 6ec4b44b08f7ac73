#!/usr/bin/env python3
"""What the checks of a replicated state's history cost: stops, starts and writes, in a cluster of three and on a single node.

    benches/etcd/stops.py [--sizes 1 10 100] [--nodes 3 1] [--kinds plain] [--rounds 3] [--seconds 12] [--baseline PATH] [--folder DIR]

In each round, 64 callers in the leader's process write single records of `typed.py` into a `HashMap`, or another kind of
state. Their longest write depends on whether a snapshot or a comparison falls into the round, so those are counted. Then the leader gets
SIGTERM, while a caller on another node writes every 10 ms.
The handover lasts until another node leads, the stop until the process has exited, and the start until its first linearizable read.
The start's CPU time is counted until that read, and again until the node is idle. Memory is the peak of any node during the writes.
With `--baseline`, another build of `typed_node` takes its turns in the same run, and both begin with the files that it has written. The figures are the medians of the rounds.

It ends only the processes that it has started.
"""

import argparse
import os
import shutil
import signal
import statistics
import sys
import tempfile
from itertools import product
from pathlib import Path

from clusters import Cluster, now
from kv import load_average
from typed import BASELINE, KINDS, Figures, Nodes, build_node, cpu_seconds, with_cpu

COLUMNS = {
    "writes per second": ",.0f",
    "CPU per write, µs": ".1f",
    "longest write, ms": ",.0f",
    "snapshots and comparisons per node": ".1f",
    "handover, ms": ",.0f",
    "longest write during the stop, ms": ",.0f",
    "stop, s": ".2f",
    "start, s": ".2f",
    "CPU of the start, s": ".2f",
    "CPU until idle, s": ".2f",
    "peak memory, MB": ",.0f",
}


def measure(nodes: Nodes, seconds: float) -> Figures:
    nodes.start()
    nodes.settle()
    captures = nodes.captures()
    load = with_cpu(nodes, lambda: nodes.burst(0, seconds))
    captures = nodes.captures() - captures
    # A digest or snapshot that happens to be current would leave the stop nothing to do.
    nodes.ask(nodes.member(), "POST", f"import/{nodes.users}/1")
    leader, other, term = nodes.member(), nodes.member(1), nodes.whole()
    if other is not leader:
        nodes.ask(other, "POST", "probe")
        nodes.rest(0.1)
        nodes.ask(other, "GET", "stats")  # its first write has opened a session
    began = nodes.lose(leader, signal.SIGTERM)
    while leader.process.poll() is None:
        nodes.rest(0.002)
    stop, handover, delay = now() - began, 0.0, 0.0
    nodes.reap(leader)
    if other is not leader:
        _, won_at = nodes.won[nodes.wait("a successor", lambda: nodes.agreed(term))]
        handover, delay = won_at - began, nodes.ask(other, "GET", "stats")["longest_ms"]
    began = now()
    nodes.spawn(leader)
    nodes.await_read(leader)
    start = [now() - began, cpu_seconds([leader])]
    nodes.settle()
    start.append(cpu_seconds([leader]))
    nodes.end()
    writes = [load["per_second"], 1e6 * load["cpu"] / load["count"], load["max_ms"], captures]
    return dict(zip(COLUMNS, [*writes, 1e3 * handover, delay, stop, *start, load["memory"] / 1e6], strict=True))


def main() -> None:
    parser = argparse.ArgumentParser(description="Measures stops, starts and writes of a replicated state.")
    parser.add_argument("--sizes", type=float, nargs="+", default=[1, 10, 100], metavar="MB", help="the sizes of the state")
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 1], help="the sizes of the cluster")
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=["plain"], help="which maps hold the state")
    parser.add_argument("--rounds", type=int, default=3, help="how often each row is measured")
    parser.add_argument("--seconds", type=float, default=12, help="how long the callers write in each round")
    parser.add_argument("--baseline", type=os.path.abspath, help="another build of typed_node, to compare with")
    parser.add_argument("--node", type=os.path.abspath, help="the example typed_node, built already")
    parser.add_argument("--folder", type=os.path.abspath, help="a directory on the disk to measure")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that `finally` runs
    builds = ({BASELINE: options.baseline} if options.baseline else {}) | {"": options.node or build_node("system")}
    folder = Path(tempfile.mkdtemp(prefix="streamraft-stops-", dir=options.folder))
    print(f"{os.cpu_count()} cores, load {load_average()}\n\n| state | nodes | {' | '.join(COLUMNS)} |\n|---|---|{'---|' * len(COLUMNS)}")
    try:
        for kind, count, size in product(options.kinds, options.nodes, options.sizes):
            sides = {name: Nodes(node, folder / str(at), kind, size, count) for at, (name, node) in enumerate(builds.items())}
            rounds: dict[str, list[Figures]] = {name: [] for name in sides}
            first, *others = sides.values()
            first.fill(others)
            for number in range(options.rounds):
                for name in sorted(sides, reverse=number % 2 == 1):
                    rounds[name].append(measure(sides[name], options.seconds))
            for name, found in rounds.items():
                cells = (format(statistics.median(it[column] for it in found), form) for column, form in COLUMNS.items())
                print(f"| {name}{size:g} MB, {kind} | {count} | {' | '.join(cells)} |", flush=True)
                print("rates:", *(f"{it['writes per second']:,.0f}" for it in found), file=sys.stderr)
                shutil.rmtree(sides[name].folder)
    finally:
        for cluster in Cluster.all:
            cluster.end()
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main()
