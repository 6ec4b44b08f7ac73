"""Runs the cases that `run` was given. Fails after an overlap, or if a program of this crate exceeds the limit of a case. `bank.py` has its own checks."""

import os
import random
import statistics
import sys
import time
from contextlib import closing

import bank
from cases import CASES
from logs import Process, Verdict, judge
from programs import OURS, PROGRAMS, Deployment, wait_until

FAULTS = "update,twice,scale,delete,force,drain,drain_both,kill,killall,oom,freeze,unplug,power,etcd,newcert,api10"
ALL = [
    f"service:{FAULTS}:3",
    "service:idle,api60,neighbour:1",
    "panics:panic:3",
    *(f"{program}:update,delete,kill:3" for program in ("operator", "shares", "peer", "kube-scheduler")),
    "peer:idle:1",
    "kube-scheduler:idle:1",
    "kube-scheduler:move,update:5",
    "kube-controller-manager:move,update:5",
    "bank",
]


def disturb(it: Deployment, name: str, victim: Process) -> Verdict:
    since = time.time()
    CASES[name].fault(it, victim)
    time.sleep(3)  # until Kubernetes and the logs show the fault
    wait_until(it.is_steady)
    verdict = judge(it.logs.rounds(), since)
    print(f"{time.strftime('%T')} {it.program} {name}: gap {verdict.gap:.3f} s, {verdict.changes} changes, {verdict.cut} rounds cut", flush=True)
    return verdict


def measure(it: Deployment, names: list[str], times: int) -> list[str]:
    """Returns the limits that were exceeded."""
    verdicts: dict[str, list[Verdict]] = {name: [] for name in names}
    for name in names * times:
        it.refresh()
        # A fault can come at any point of a round, and between two renewals. The peer renews every 25 s.
        time.sleep(1 + random.uniform(0, 25 if it.program == "peer" else 2))
        wait_until(it.is_calm)
        verdicts[name].append(disturb(it, name, it.leader()))
    problems = []
    for name, found in verdicts.items():
        gaps = [verdict.gap for verdict in found]
        figures = f"{statistics.median(gaps):.2f} s ({min(gaps):.2f} to {max(gaps):.2f})"
        print(f"evidence | Kubernetes | {it.program} {name}, {times} times: no work for {figures}")
        # The shares of a dead replica rest for 2 s longer.
        if it.program in OURS and max(gaps) > CASES[name].limit + 2 * (it.program == "shares"):
            problems.append(f"{name} took {max(gaps):.2f} s")
        if it.program in OURS and CASES[name].is_planned and any(verdict.cut for verdict in found):
            problems.append(f"{name} cut off a round")
    return problems


def at_random(it: Deployment, seconds: int) -> None:
    """Hits followers too, and does not wait for calm. So no limit applies, but the work must resume after each fault."""
    seed = int(os.environ.get("STREAMRAFT_SEED", time.time()))
    print(f"STREAMRAFT_SEED={seed}")
    dice, deadline, gaps = random.Random(seed), time.monotonic() + seconds, []
    while time.monotonic() < deadline:
        it.refresh()
        victim = dice.choice([it.leader(), *it.processes()])
        gaps.append(disturb(it, dice.choice(FAULTS.split(",")), victim).gap)
    print(f"evidence | Kubernetes | {it.program}: {len(gaps)} random faults in {seconds} s, no work for up to {max(gaps):.2f} s")


def main(plans: list[str]) -> bool:
    has_failed = False
    for plan in plans:
        program, cases, number, *_ = *plan.split(":"), "", ""
        if program == "bank":
            has_failed |= bank.main(cases)
            continue
        if program not in PROGRAMS or not number.isdigit() or cases != "random" and set(cases.split(",")) - set(CASES):
            sys.exit(f"{plan}: write PROGRAM:CASE,CASE:TIMES, with one of {', '.join(PROGRAMS)}, and some of {', '.join(CASES)}")
        with closing(Deployment(program)) as it:
            problems = []
            if cases == "random":
                at_random(it, int(number))
            else:
                problems = measure(it, cases.split(","), int(number))
            whole = judge(it.logs.rounds(), 0)
        print(f"evidence | Kubernetes | {program}: {len(whole.violations)} overlaps or old tokens in {whole.changes} changes", flush=True)
        for problem in problems + whole.violations:
            print(f"FAILED: {program}: {problem}")
            has_failed = True
    return has_failed


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:] or ALL))
