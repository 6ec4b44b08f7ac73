"""Follows the logs and processes of a namespace, and finds gaps and overlaps in their work. All times come from the machine's one clock."""

import os
import re
import select
import threading
import time
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path

CLUSTER = Path(os.environ["CLUSTER"])
ROUND = re.compile(r"(?:token (?P<token>\d+)|order (?P<order>\S+)) round \d+ (?P<event>begins|ends)")
LOST = re.compile(r"no longer leads|in place of this replica|Requested to terminate, exiting")


@dataclass
class Process:
    pod: str
    node: str
    pid: int
    lines: list[tuple[float, str]] = field(default_factory=list)
    halts: list[float] = field(default_factory=list)  # when the process ended or was frozen


@dataclass
class Round:
    """A piece of work. For client-go, one round lasts from taking the Lease until the process ends or logs that it is exiting."""

    process: Process
    order: str | None  # rounds of different orders may overlap
    token: str | None
    begin: float
    end: float
    state: str  # running, finished or cut


@dataclass
class Verdict:
    gap: float = 0  # the longest time without work
    changes: int = 0
    cut: int = 0
    violations: list[str] = field(default_factory=list)


def rounds_of(process: Process) -> list[Round]:
    lines, now = process.lines[:], time.time()
    stops = process.halts + [at for at, text in lines if LOST.search(text)]
    rounds: list[Round] = []
    last: dict[str | None, Round] = {}
    for at, text in lines:
        found = ROUND.match(text)
        order, token = (found["order"], found["token"]) if found else (None, None)
        if found and found["event"] == "ends":
            # This overrides a stop: work that goes on after a freeze or a lost leadership must show as an overlap.
            last[order].end, last[order].state = at, "finished"
        elif found or "successfully acquired lease" in text.lower():
            end = min((stop for stop in stops if stop > at), default=None)
            last[order] = Round(process, order, token, at, end or now, "cut" if end else "running")
            rounds.append(last[order])
    return rounds


def judge(rounds: list[Round], since: float) -> Verdict:
    """Compares each round that began after `since` with the earlier round that ended last."""
    verdict = Verdict()
    last: dict[str | None, Round] = {}
    for new in rounds:
        old = last.get(new.order)
        if old and new.begin > since:
            verdict.gap = max(verdict.gap, new.begin - old.end)
            verdict.changes += old.process is not new.process or old.token != new.token
            verdict.cut += old.state == "cut"
            where = f"{old.process.pod} and {new.process.pod} at {datetime.fromtimestamp(new.begin):%T.%f}"
            if old.end > new.begin:
                verdict.violations.append(f"an overlap of {old.end - new.begin:.3f} s: {where}")
            if old.token and new.token and (new.token < old.token or new.token == old.token and old.process is not new.process):
                verdict.violations.append(f"the token did not grow: {where}")
        if not old or new.end >= old.end:
            last[new.order] = new
    return verdict


class Logs:
    """Reads the files of the container runtime, because `kubectl logs` fails during most faults."""

    def __init__(self, namespace: str) -> None:
        self.namespace = namespace
        self.processes: list[Process] = []
        self.closed = threading.Event()
        (CLUSTER.parent / "logs").mkdir(exist_ok=True)
        threading.Thread(target=self.discover, daemon=True).start()

    def rounds(self) -> list[Round]:
        return sorted((it for process in self.processes for it in rounds_of(process)), key=lambda it: it.begin)

    def discover(self) -> None:
        seen = set()
        while not self.closed.wait(0.1):
            for node in "12":
                for link in CLUSTER.glob(f"n{node}/var/log/containers/*_{self.namespace}_*.log"):
                    if link not in seen:
                        seen.add(link)
                        threading.Thread(target=self.follow, args=(node, link), daemon=True).start()

    def follow(self, node: str, link: Path) -> None:
        process = Process(link.name.split("_")[0], node, 0)
        alive = []
        with suppress(OSError, IndexError, StopIteration):  # the process may have ended already
            groups = Path(f"/sys/fs/cgroup/pids/streamraft-n{node}").glob(f"**/{link.stem.split('-')[-1]}/cgroup.procs")
            process.pid = int(next(groups).read_text().split()[0])
            alive.append(os.pidfd_open(process.pid))
        self.processes.append(process)
        with (
            suppress(FileNotFoundError),  # a link of an earlier run
            open(f"{CLUSTER}/n{node}{link.readlink()}") as log,
            open(CLUSTER.parent / f"logs/{self.namespace}.log", "a", buffering=1) as copy,
        ):
            rest, reads_after_end = "", 20
            while reads_after_end:
                if select.select(alive, [], [], 0.1)[0]:
                    process.halts.append(time.time())
                    os.close(alive.pop())
                reads_after_end -= not alive
                *lines, rest = (rest + log.read()).split("\n")
                for line in lines:
                    at, _, _, text = line.split(" ", 3)
                    process.lines.append((datetime.fromisoformat(at).timestamp(), text))
                    copy.write(f"{at} n{node} {process.pod} {text}\n")
