#!/usr/bin/env python3
"""A program under `streamraft run`, beside the same program under `etcdctl lock`, on this machine, in one interleaved run.

    benches/etcd/lock.py [--trials 5]

Each trial starts three replicas with default settings, and loses the one whose program runs. It measures the seconds until the next program prints its
first line, and looks whether the old one still runs then. `streamraft` has a register in a file, and `etcdctl` three servers. Needs Linux, and what compare.py needs.
"""

import argparse
import contextlib
import math
import os
import queue
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

from clusters import PATIENCE, Cluster, Etcds, build, find_etcd, give_up, now

PROGRAM = ["sh", "-c", "echo $$; exec sleep 300"]
# The signal, and whether it goes to all processes of the replica.
FAULTS = {
    "kill -9": (signal.SIGKILL, False),
    "SIGTERM": (signal.SIGTERM, False),
    "the replica is frozen": (signal.SIGSTOP, False),
    "the machine is frozen": (signal.SIGSTOP, True),
}


def state_and_parent(process: int) -> tuple[str, int]:
    try:
        state, parent, *_ = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return "gone", 0
    return state, int(parent)


def lineage(program: int, replica: int) -> list[int]:
    """The replica, the program, and the processes between them."""
    return [replica] if program in (replica, 0) else [*lineage(state_and_parent(program)[1], replica), program]


def trial(cluster: Cluster, command: list[str], register: Path, how: signal.Signals, is_for_all: bool) -> tuple[float, bool]:
    begun: queue.Queue[tuple[int, int, float]] = queue.Queue()
    handles: list[int] = []  # unlike an id, a handle never stands for another process

    def listen(replica: subprocess.Popen[bytes]) -> None:
        for line in replica.stdout or []:
            at = now()
            with contextlib.suppress(ProcessLookupError):
                handles.append(os.pidfd_open(int(line)))
            begun.put((replica.pid, int(line), at))

    def start() -> subprocess.Popen[bytes]:
        variables = {**os.environ, "STREAMRAFT_REGISTER": str(register), "ETCDCTL_API": "3"}
        replica = subprocess.Popen([*command, *PROGRAM], env=variables, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        threading.Thread(target=listen, args=(replica,), daemon=True).start()
        return replica

    replicas = [cluster.network.inside(start) for _ in range(3)]
    try:
        replica, program, _ = begun.get(timeout=PATIENCE)
        Cluster.rest(3 + 4 * random.random())
        victims = lineage(program, replica) if is_for_all else [replica]
        handles.extend(map(os.pidfd_open, victims))
        lost = now()
        for victim in victims:
            os.kill(victim, how)
        at = math.inf
        with contextlib.suppress(queue.Empty):
            _, _, at = begun.get(timeout=PATIENCE)
        return at - lost, state_and_parent(program)[0] in "RSD"
    except queue.Empty:
        return give_up(f"{command[0]}: no program has begun")
    finally:
        for each in replicas:
            each.kill()
            each.wait()
        Cluster.rest(0.2)
        for handle in handles:
            with contextlib.suppress(ProcessLookupError):
                signal.pidfd_send_signal(handle, signal.SIGKILL)
            os.close(handle)


def run(options: argparse.Namespace, folder: Path) -> None:
    streamraft = options.streamraft or build("streamraft", "--package", "streamraft", "--bin", "streamraft", "--features", "cli")
    etcdctl = find_etcd(folder / "client", "etcdctl", "etcd-client")
    cluster = Etcds(options.etcd or find_etcd(folder / "server"), folder / "etcd")
    cluster.start()
    cluster.wait("a whole cluster", cluster.whole)
    servers = ",".join(f"127.0.0.1:{port}" for port in cluster.ports[len(cluster.members):])
    print("| | streamraft run | old program still ran | etcdctl lock | old program still ran |\n|---|---|---|---|---|")
    for number, (fault, how) in enumerate(FAULTS.items()):
        sides: list[list[tuple[float, bool]]] = [[], []]
        for count in range(options.trials):
            name = f"{number}-{count}"
            commands = [[streamraft, "run", "--name", name, "--"], [etcdctl, "--endpoints", servers, "lock", name, "--"]]
            for results, command in zip(sides, commands):
                results.append(trial(cluster, command, folder / name, *how))
        cells = []
        for results in sides:
            times, overlaps = zip(*results)
            spread = f"{statistics.median(times):.2f} ({min(times):.2f} to {max(times):.2f})"
            cells += [spread if min(times) < math.inf else f"none within {PATIENCE:.0f}", f"{sum(overlaps)} of {len(overlaps)}"]
        print(f"| {fault} | {' | '.join(cells)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--trials", type=int, default=5)
    parser.add_argument("--streamraft", type=os.path.abspath, help="the streamraft command, built already")
    parser.add_argument("--etcd", type=os.path.abspath, help="an etcd server, 3.4 or newer")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # by way of `finally`
    with tempfile.TemporaryDirectory() as folder:
        try:
            run(options, Path(folder))
        finally:
            for cluster in Cluster.all:
                cluster.end()


if __name__ == "__main__":
    main()
