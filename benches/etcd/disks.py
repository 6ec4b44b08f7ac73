#!/usr/bin/env python3
"""Large values into three processes of the example `kv` and into three etcd servers, beside a client with small writes.

    benches/etcd/disks.py                                  an import of 90 MB, on disks of 10 MB/s
    benches/etcd/disks.py --seconds 600                    the import again and again, so that snapshots are needed
    benches/etcd/disks.py --speed 0 --clients 8 --documents 1250 --seconds 90 --rate 40000000 kv      1 GB of state, on the disk as it is

Each client writes its documents one after the other, and repeats a write that fails or takes 10 s. One more client writes 100 bytes every 20 ms. A pause
is a time in which no document is acknowledged. Meanwhile, another process syncs 4 KiB every 20 ms without a limit, which shows the pauses of the disk itself.

The kernel limits the writes of each server by itself, which needs root and the controller `blkio` of cgroup v1. The servers have the settings of kv.py.
"""

import argparse
import base64
import contextlib
import http.client
import itertools
import json
import multiprocessing
import os
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from multiprocessing.connection import Connection
from pathlib import Path
from urllib.parse import urlsplit

from clusters import ROOT, Cluster, Etcds, build_example, enter, find_etcd, give_up, now
from kv import Kvs

BLKIO = Path("/sys/fs/cgroup/blkio")
AROUND = 3  # seconds in which a snapshot is encoded, and the old one removed
GAP, TIMEOUT, LONGEST_IMPORT = 0.02, 10, 180
COLUMNS = ["stored", "MB/s", "changes of the leader", "longest pause", "around a snapshot of kv", "slowest small write", "slowest sync of the disk", "bytes written per byte", "largest folder"]


@contextlib.contextmanager
def limited(cluster: Cluster, speed: int) -> Iterator[list[Path]]:
    """Gives each server a cgroup with this many bytes per second. With 0, the cgroups only count."""
    device = cluster.folder.stat().st_dev
    groups = [BLKIO / f"streamraft-{member.process.pid}" for member in cluster.members]
    try:
        for group, member in zip(groups, cluster.members):
            group.mkdir()
            (group / "blkio.throttle.write_bps_device").write_text(f"{os.major(device)}:{os.minor(device)} {speed or 1 << 50}")
            (group / "cgroup.procs").write_text(str(member.process.pid))
        yield groups
    finally:
        cluster.end()
        for group in filter(Path.exists, groups):
            group.rmdir()


def written(group: Path) -> int:
    lines = (group / "blkio.throttle.io_service_bytes").read_text().splitlines()
    return sum(int(line.split()[2]) for line in lines if " Write " in line)


def size_of(folder: Path) -> int:
    size = 0
    for file in folder.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            size += 512 * file.stat().st_blocks
    return size


class Writer:
    """A connection to the leader, for the calling thread."""

    def __init__(self, cluster: Cluster, size: int) -> None:
        enter(cluster.network.fd)
        self.cluster, self.value = cluster, os.urandom(size)
        self.connect()

    def connect(self, port: int | None = None) -> None:
        cluster = self.cluster
        leader, _ = cluster.won[max(cluster.won)]
        port = port or cluster.ports[len(cluster.members) + cluster.members.index(leader)]
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)

    def request(self, key: str) -> tuple[str, str, bytes | str]:
        if isinstance(self.cluster, Kvs):
            return "PUT", f"/kv/{key}", self.value
        fields = {"key": key.encode(), "value": self.value}
        return "POST", "/v3/kv/put", json.dumps({name: base64.b64encode(it).decode() for name, it in fields.items()})

    def put(self, key: str, stop: threading.Event) -> bool:
        while not stop.is_set():
            port = None
            with contextlib.suppress(OSError, http.client.HTTPException):
                self.connection.request(*self.request(key))
                answer = self.connection.getresponse()
                answer.read()
                if answer.status == 200:
                    return True
                port = urlsplit(answer.getheader("Location", "")).port
            self.connection.close()
            time.sleep(0 if port else 0.1)
            self.connect(port)
        return False


def probe(path: Path, parent: Connection) -> None:
    """Syncs until the parent asks for the longest time that this took."""
    slowest = 0.0
    with open(path, "wb", buffering=0) as file:
        while not parent.poll(GAP):
            began = now()
            file.write(b"x" * 4096)
            os.fdatasync(file.fileno())
            slowest = max(slowest, now() - began)
    parent.send(slowest)


def measure(cluster: Cluster, groups: list[Path], options: argparse.Namespace) -> list[str]:
    stored: list[float] = []
    small: list[float] = []
    snapshots: list[float] = []
    stop = threading.Event()

    def write_documents(number: int) -> None:
        writer = Writer(cluster, options.bytes)
        for count in itertools.count() if options.seconds else range(options.documents):
            if not writer.put(f"{number}-{count % options.documents}", stop):
                return
            stored.append(now())
            if options.rate:
                stop.wait(began + count * options.clients * options.bytes / options.rate - now())

    def write_small() -> None:
        writer = Writer(cluster, 100)
        while not stop.wait(GAP):
            asked = now()
            writer.put("small", stop)
            small.append(now() - asked)

    disk, other_end = multiprocessing.Pipe()
    multiprocessing.Process(target=probe, args=(cluster.folder / "probe", other_end), daemon=True).start()
    terms, began, largest = len(cluster.won), now(), 0
    clients = [threading.Thread(target=write_documents, args=(it,), daemon=True) for it in range(options.clients)]
    threads = [threading.Thread(target=write_small, daemon=True), *clients]
    for thread in threads:
        thread.start()
    while any(it.is_alive() for it in clients) and now() < began + (options.seconds or LONGEST_IMPORT):
        Cluster.rest(0.05)
        if any(cluster.folder.glob("*/snapshot.part")):
            snapshots.append(now())
        largest = max(largest, *map(size_of, filter(Path.is_dir, cluster.folder.iterdir())))
    times = [began, *sorted(stored), now()]
    size, took, on_disk = len(stored) * options.bytes, now() - began, max(map(written, groups))
    stop.set()
    for thread in threads:
        thread.join()
    disk.send(None)
    pauses = sorted(((b - a, a) for a, b in itertools.pairwise(times)), reverse=True)
    around = next((pause for pause, at in pauses if any(abs(at - it) < AROUND for it in snapshots)), 0)
    longest = [pauses[0][0], around, max(small), disk.recv()]
    return [
        f"{size / 1e6:,.0f} MB in {took:.1f} s", f"{size / 1e6 / took:.1f}", str(len(cluster.won) - terms),
        *(f"{it:.2f} s" for it in longest), f"{on_disk / max(size, 1):.1f}", f"{largest / 1e6:,.0f} MB",
    ]


def run(options: argparse.Namespace, folder: Path) -> None:
    print(f"| | {' | '.join(COLUMNS)} |\n|---|{'---|' * len(COLUMNS)}")
    for side in options.sides:
        if side == "kv":
            cluster = Kvs(options.kv or build_example("kv"), folder / side)
        else:
            cluster = Etcds(options.etcd or find_etcd(folder / "etcd-package"), folder / side)
        cluster.start()
        cluster.wait("a whole cluster", cluster.whole)
        with limited(cluster, options.speed) as groups:
            print(f"| {side} | {' | '.join(measure(cluster, groups, options))} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--speed", type=int, default=10_000_000, help="bytes per second of each disk; 0: no limit")
    parser.add_argument("--clients", type=int, default=300)
    parser.add_argument("--documents", type=int, default=3, help="per client")
    parser.add_argument("--bytes", type=int, default=100_000, help="per document")
    parser.add_argument("--seconds", type=float, help="overwrite the documents for this long")
    parser.add_argument("--rate", type=int, help="the most bytes per second of all clients together")
    parser.add_argument("--kv", type=os.path.abspath, help="the example kv, built already")
    parser.add_argument("--etcd", type=os.path.abspath, help="an etcd server, 3.4 or newer")
    parser.add_argument("sides", nargs="*", default=["kv", "etcd"], help="kv, etcd, or both")
    options = parser.parse_args()
    if unknown := set(options.sides) - {"kv", "etcd"}:
        give_up(f"{unknown.pop()}: write kv or etcd")
    if not os.access(BLKIO, os.W_OK):
        give_up(f"cannot write to {BLKIO}: run this as root, on Linux with cgroup v1")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # by way of `finally`
    # etcd keeps all old versions, and refuses writes from 2 GB on.
    os.environ["ETCD_QUOTA_BACKEND_BYTES"] = str(8 << 30)
    (ROOT / "target").mkdir(exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix="disks-", dir=ROOT / "target"))
    try:
        run(options, folder)
    finally:
        for cluster in Cluster.all:
            cluster.end()
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main()
