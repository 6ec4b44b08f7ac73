#!/usr/bin/env python3
"""Deployments of the example `service`, as in a cluster of containers.

    benches/service/run.py [--rounds 3] [--service PATH]

Every replica is a process in a network namespace of its own. It finds the others by names, gets another address at every start, and
does a job whose rounds take 2 s, one after the other. Measured: how often the leader changes, for how long nobody works, and whether
a round was cut off or done twice; then memory and CPU at rest.

Needs Linux, root, `ip`, curl and cargo (unless --service). Namespaces, processes and files are removed at the end.
"""

import argparse
import ctypes
import json
import os
import re
import selectors
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PATIENCE = 300.0
NEW_MOUNTS, NEW_NETWORK = 0x20000, 0x40000000  # CLONE_NEWNS, CLONE_NEWNET
BIND, PRIVATE, RECURSIVE = 0x1000, 0x40000, 0x4000  # MS_BIND, MS_PRIVATE, MS_REC
DIE_WITH_PARENT = 1  # PR_SET_PDEATHSIG
libc = ctypes.CDLL(None, use_errno=True)
now = time.monotonic


def check(result):
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def ip(*words):
    subprocess.run(["ip", *words], check=True)


class Replica:
    def __init__(self, service, number):
        self.service, self.name = service, f"orders-{number}"
        self.process = self.space = None

    def start(self):
        """Starts the process at a new address, as a container is started again."""
        self.stop_using_address()
        service = self.service
        service.addresses += 1
        number = service.addresses
        self.space = f"{service.tag}-{number}"
        address = f"10.77.{number // 250}.{number % 250 + 1}"
        ip("netns", "add", self.space)
        ip("link", "add", f"{service.tag}v{number}", "type", "veth", "peer", "name", "eth0", "netns", self.space)
        ip("link", "set", f"{service.tag}v{number}", "master", service.tag, "up")
        ip("-n", self.space, "addr", "add", f"{address}/16", "dev", "eth0")
        ip("-n", self.space, "link", "set", "eth0", "up")
        ip("-n", self.space, "link", "set", "lo", "up")
        service.hosts[self.name] = address
        service.write_hosts()

        def enter():
            libc.prctl(DIE_WITH_PARENT, signal.SIGKILL)
            with open(f"/run/netns/{self.space}") as space:
                check(libc.setns(space.fileno(), NEW_NETWORK))
            check(libc.unshare(NEW_MOUNTS))
            check(libc.mount(None, b"/", None, PRIVATE | RECURSIVE, None))
            check(libc.mount(bytes(service.hosts_file), b"/etc/hosts", None, BIND, None))

        peers = ",".join(f"orders-{number}.orders:7000" for number in range(service.size))
        settings = {"ORDERS_PEERS": peers, "ORDERS_DATA_DIR": str(service.folder), "POD_NAME": self.name, "ORDERS_PEERS_SECRET": "none"}
        with open(service.folder / f"{self.name}.log", "a") as log:
            self.process = subprocess.Popen(
                [service.program], env={**os.environ, **settings}, stdout=subprocess.PIPE, stderr=log, preexec_fn=enter
            )
        service.selector.register(self.process.stdout, selectors.EVENT_READ, self)

    def end(self, how=signal.SIGTERM):
        """Ends the process and waits for it, while the others go on."""
        self.process.send_signal(how)
        self.service.until(f"the end of {self.name}", lambda: self.process.poll() is not None)
        self.service.selector.unregister(self.process.stdout)
        self.service.read(self)
        self.process.stdout.close()
        self.process = None
        self.stop_using_address()

    def is_calm(self) -> bool:
        """Whether the next leader would wait for only half a second. After a busy moment, it is more for a while."""
        ask = ["ip", "netns", "exec", self.space, "curl", "-s", "--noproxy", "*", "http://127.0.0.1:8080/metrics"]
        return b'streamraft_promise_seconds{service="orders"} 0.5\n' in subprocess.run(ask, capture_output=True).stdout

    def stop_using_address(self):
        if self.space:
            subprocess.run(["ip", "netns", "del", self.space], stderr=subprocess.DEVNULL)
            self.space = None


class Service:
    """The replicas, and each line that they have printed: when, who, token, round, and whether the round begins or ends."""

    def __init__(self, program, folder):
        self.program, self.folder = program, folder
        self.tag = f"sr{os.getpid() % 10000}"
        self.hosts_file, self.hosts, self.addresses = folder / "hosts", {}, 0
        self.hosts_file.write_text("")
        self.replicas, self.size, self.lines = [], 0, []
        self.selector = selectors.DefaultSelector()
        ip("link", "add", self.tag, "type", "bridge")
        ip("link", "set", self.tag, "up")

    def write_hosts(self):
        text = "127.0.0.1 localhost\n" + "".join(f"{at} {name}.orders\n" for name, at in self.hosts.items())
        with open(self.hosts_file, "r+") as file:  # the same file, since it is mounted
            file.write(text)
            file.truncate()

    def read(self, replica):
        os.set_blocking(replica.process.stdout.fileno(), False)
        for line in replica.process.stdout.readlines() or []:
            if found := re.match(rb"token (\d+) round (\d+) (begins|ends)", line):
                self.lines.append((now(), replica.name, int(found[1]), int(found[2]), found[3] == b"begins"))

    def until(self, what, found):
        end = now() + PATIENCE
        while not found():
            for key, _ in self.selector.select(0.02):
                self.read(key.data)
            if now() > end:
                sys.exit(f"{what}: not within {PATIENCE:.0f} s; see the logs:\n" + self.logs())

    def logs(self):
        return "".join(path.read_text()[-2000:] for path in sorted(self.folder.glob("*.log")))

    def rest(self, seconds):
        end = now() + seconds
        self.until("", lambda: now() > end)

    def grow(self, size):
        """Changes the list, starts the new replicas, and restarts the others one after the other."""
        before, self.size = self.size, size
        for number in range(before, size):
            self.replicas.append(Replica(self, number))
            self.replicas[-1].start()
        if before:
            self.roll(before)

    def shrink(self, size):
        """Changes the list, restarts those that stay, and then ends the others."""
        self.size = size
        self.roll(size)
        self.rest(3)
        for replica in self.replicas[size:]:
            replica.end()
        del self.replicas[size:]

    def roll(self, count):
        """Restarts the first replicas, the last of them first, as a StatefulSet does."""
        for replica in reversed(self.replicas[:count]):
            replica.end()
            replica.start()
            self.rest(3)  # until it is ready

    def works(self):
        """Waits for a whole round."""
        count = len(self.lines)
        self.until("a round", lambda: any(not begins for *_, begins in self.lines[count:]))

    def leader(self):
        name = self.lines[-1][1]
        return next(it for it in self.replicas if it.name == name)

    def report(self, what, since, killed_at=None):
        """Prints what has happened to the job since then. Every round that has begun must end, unless its replica was killed."""
        self.works()
        lines = [line for line in self.lines if line[0] >= since]
        tokens = [token for _, _, token, _, _ in lines]
        changes = sum(a != b for a, b in zip(tokens, tokens[1:]))
        ends = [line for line in lines if not line[4]]
        gaps = [
            after[0] - (killed_at or before[0])
            for before, after in zip(lines, lines[1:])
            if after[4] and after[2] != before[2]
        ]
        begun = {line[2:4] for line in lines if line[4]}
        ended = [line[2:4] for line in ends]
        cut = len(begun - set(ended)) - lines[-1][4]
        overlaps = sum(a[4] and b[4] for a, b in zip(lines, lines[1:])) - (cut if killed_at else 0)
        twice = len(ended) - len(set(ended)) + (tokens != sorted(tokens)) + max(overlaps, 0)
        longest = f"{1000 * max(gaps):,.0f} ms" if gaps else "-"
        print(f"{what:<44}{changes:>16}{longest:>20}{cut:>16}{twice:>12}", flush=True)

    def end(self):
        for replica in self.replicas:
            if replica.process:
                replica.process.kill()
                replica.process.wait()
            replica.stop_using_address()
        self.replicas = []
        subprocess.run(["ip", "link", "del", self.tag], stderr=subprocess.DEVNULL)


def at_rest(program, folder, peers):
    """CPU and memory of one replica that leads and of one that follows, among so many others on the loopback."""
    folder.mkdir()
    ports = [20000 + number for number in range(peers + 1)]
    listed = ",".join(f"n{number}=127.0.0.1:{port}" for number, port in enumerate(ports))
    processes = []
    space = f"sr{os.getpid() % 10000}-rest{peers}"
    ip("netns", "add", space)
    ip("-n", space, "link", "set", "lo", "up")
    try:
        for number in range(peers + 1):
            settings = {"ORDERS_PEERS": listed, "ORDERS_DATA_DIR": str(folder), "ORDERS_ID": f"n{number}", "HTTP": "127.0.0.1:0"}
            command = ["ip", "netns", "exec", space, program]
            out = open(folder / f"{number}.out", "w")
            processes.append(subprocess.Popen(command, env={**os.environ, **settings}, stdout=out, stderr=subprocess.DEVNULL))
        end = now() + PATIENCE
        while not (leader := next((it for it in folder.glob("*.out") if it.stat().st_size), None)):
            if now() > end:
                sys.exit(f"nobody leads {peers + 1} replicas")
            time.sleep(0.1)
        time.sleep(5)

        def spent(process):
            fields = Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split()
            return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

        before, began = [spent(it) for it in processes], now()
        time.sleep(20)
        shares = [100 * (spent(it) - first) / (now() - began) for it, first in zip(processes, before)]
        memory = [int(re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{it.pid}/status").read_text())[1]) / 1024 for it in processes]
        lead = int(leader.stem)
        rest = [number for number in range(peers + 1) if number != lead]
        return shares[lead], statistics.mean(shares[it] for it in rest), memory[lead], statistics.median(memory[it] for it in rest)
    finally:
        for process in processes:
            process.kill()
            process.wait()
        ip("netns", "del", space)


def build():
    command = ["cargo", "build", "--release", "--example", "service", "--message-format=json-render-diagnostics"]
    built = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True)
    messages = [json.loads(line) for line in built.stdout.splitlines()]
    return next(it["executable"] for it in messages if it.get("executable"))


def run(options, folder):
    program = options.service or build()
    print(f"{'':<44}{'leader changes':>16}{'nobody works':>20}{'rounds cut off':>16}{'done twice':>12}")
    service = Service(program, folder)
    try:
        for size in (3, 5):
            since = now()
            service.grow(size)
            service.works()
            if size == 5:
                service.report("from 3 to 5 replicas", since)
            for _ in range(options.rounds):
                since = now()
                service.roll(size)
                service.report(f"rolling update of {size}", since)
        since = now()
        service.shrink(3)
        service.report("from 5 to 3 replicas", since)
        for how, what in [(signal.SIGTERM, "SIGTERM"), (signal.SIGKILL, "kill -9")]:
            for _ in range(options.rounds):
                service.until("a calm machine", lambda: service.leader().is_calm())
                service.works()
                service.until("a round", lambda: service.lines[-1][4])
                since = service.lines[-1][0]
                service.rest(0.5)
                leader, killed_at = service.leader(), now() if how == signal.SIGKILL else None
                leader.end(how)
                service.report(f"{what} of the leader during a round", since, killed_at)
                leader.start()
                service.rest(3)
    finally:
        service.end()
    print(f"\n{'at rest':<44}{'leader':>24}{'follower':>24}")
    for peers in (2, 50):
        leads, follows, most, least = at_rest(program, folder / f"rest-{peers}", peers)
        cells = [f"{leads:.2f} %, {most:.1f} MB", f"{follows:.2f} %, {least:.1f} MB"]
        print(f"{f'CPU of a core, memory, with {peers} peers':<44}{cells[0]:>24}{cells[1]:>24}", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3, help="how often each thing is done")
    parser.add_argument("--service", type=os.path.abspath, help="the example service, built already")
    options = parser.parse_args()
    if os.geteuid() != 0 or not shutil.which("ip"):
        sys.exit("this needs root and `ip`, for network namespaces")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # by way of `finally`
    folder = Path(tempfile.mkdtemp(prefix="streamraft-service-"))
    try:
        run(options, folder)
    finally:
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main()
