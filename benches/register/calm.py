"""How often the job begins, and for how long nobody works: on a busy machine, and over a slow network. `run busy` and `run far` start it.

busy  Three replicas with the CPU weight of a pod without a request, beside two and four busy programs. Needs root.
      The rows `shares` are for six shares on Postgres, and show the worst share.
far   A proxy before each replica delays all bytes. At the end, the leader is frozen: on one machine, a killed one is replaced at once.
"""

import argparse
import asyncio
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import pairwise
from pathlib import Path

PATIENCE = 60  # nothing takes that long
KINDS = ["postgres", "list"]


def free_ports() -> Iterator[int]:
    """Ports below those that the system hands out, so that no connection takes one before its replica starts."""
    for port in range(random.randrange(10_000, 25_000), 32_000):
        with socket.socket() as probe:
            is_free = probe.connect_ex(("127.0.0.1", port)) != 0
        if is_free:
            yield port


PORTS = free_ports()


@contextmanager
def running(command: list[str], **options: object) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def lowest_weight(name: str) -> Iterator[Path]:
    """A control group of either version. Yields the file that lists its processes."""
    root = Path("/sys/fs/cgroup")
    group, setting, weight = (root / "cpu" / name, "cpu.shares", "2") if (root / "cpu").is_dir() else (root / name, "cpu.weight", "1")
    group.mkdir()
    try:
        (group / setting).write_text(weight)
        yield group / "cgroup.procs"
    finally:
        group.rmdir()


class Crew:
    """Three replicas. They listen at the ports `inside`, and dial each other at the ports `outside`."""

    def __init__(self, options: argparse.Namespace, stack: ExitStack, kind: str, inside: list[int], outside: list[int]) -> None:
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.kind, self.processes = kind, []
        if kind != "list":
            # The first replica in a new database leads at once.
            subprocess.run(["createdb", "-h", options.socket, "-U", "bench", self.folder.name], check=True)
        for name, own, published in zip("abc", inside, outside):
            variables = {"ID": name, "LISTEN": f"127.0.0.1:{own}"}
            if kind == "list":
                variables |= {"PEERS": ",".join(f"{it}=127.0.0.1:{port}" for it, port in zip("abc", outside)), "DATA_DIR": str(self.folder)}
            else:
                variables |= {"REGISTER": f"postgres://bench@/{self.folder.name}?host={options.socket}", "ADDRESS": f"127.0.0.1:{published}"}
            variables = {f"ORDERS_{key}": value for key, value in variables.items()}
            output = stack.enter_context((self.folder / f"{name}.out").open("w"))
            log = stack.enter_context(((options.logs or self.folder) / f"{kind}-{inside[0]}-{name}.log").open("w"))
            command = [options.program, "shares" if kind == "shares" else "job"]
            self.processes.append(stack.enter_context(running(command, env=variables, stdout=output, stderr=log)))

    def rounds(self, since: float = 0) -> list[tuple[float, int, int, str]]:
        """The time, the replica, the token and the job or share of each round."""
        texts = enumerate((self.folder / f"{name}.out").read_text() for name in "abc")
        lines = ((index, line.split()) for index, text in texts for line in text.split("\n")[:-1])
        return sorted((int(at) / 1000, index, int(token), job) for index, (job, at, token) in lines if int(at) / 1000 > since)

    def report(self, since: float, seconds: float) -> str:
        """The run that was under way at the beginning counts, too."""
        all_rounds, runs, pause = self.rounds(), 0, 0.0
        for job in {it[3] for it in all_rounds}:
            rounds = [it for it in all_rounds if it[3] == job and since - 0.2 < it[0] < since + seconds]
            if any(one[2] > two[2] for one, two in pairwise(rounds)):
                print("a round was printed after one with a newer token", file=sys.stderr)
            times = [since, *(it[0] for it in rounds), since + seconds]
            runs, pause = max(runs, len({it[2] for it in rounds})), max(pause, *(b - a for a, b in pairwise(times)))
        return f"{self.kind} | {runs} | {pause:.1f}"


async def until(holds: Callable[[], object]) -> None:
    end = time.time() + PATIENCE
    while not holds():
        if time.time() > end:
            raise TimeoutError("nobody works: keep the logs with --logs FOLDER")
        await asyncio.sleep(0.25)


async def busy(options: argparse.Namespace, programs: int) -> None:
    with ExitStack() as stack:
        groups = [stack.enter_context(lowest_weight(f"busy-{os.getpid()}-{kind}")) for kind in options.kinds]
        ports = [[next(PORTS) for _ in "abc"] for _ in options.kinds]
        crews = [Crew(options, stack, kind, own, own) for kind, own in zip(options.kinds, ports)]
        await until(lambda: all(crew.rounds() for crew in crews))
        await asyncio.sleep(5)
        since = time.time()
        for group, crew in zip(groups, crews):
            for process in crew.processes:
                group.write_text(str(process.pid))
        spin = [sys.executable, "-c", f"import time\nwhile time.time() < {since + options.seconds}: pass"]
        for _ in range(programs):
            # With Linux's autogroups, the programs of one session would share the weight of one.
            stack.enter_context(running(spin, start_new_session=True))
        await asyncio.sleep(options.seconds)
        for crew in crews:
            print(f"| {programs} | {crew.report(since, options.seconds)} |", flush=True)


async def carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay: float) -> None:
    """Each piece arrives after the delay and up to 50 ms more, and never before an earlier one."""
    loop, last = asyncio.get_running_loop(), 0.0
    with suppress(OSError):
        while data := await reader.read(65536):
            last = max(last + 1e-6, loop.time() + delay + random.uniform(0, 0.05))
            loop.call_at(last, lambda data=data: writer.is_closing() or writer.write(data))
    loop.call_at(max(last + 1e-6, loop.time() + delay), writer.close)


async def proxy(port: int, target: int, delay: float) -> asyncio.Server:
    async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await asyncio.sleep(2 * delay)  # TCP's own handshake
            there, back = await asyncio.open_connection("127.0.0.1", target)
            await asyncio.gather(carry(reader, back, delay), carry(there, writer, delay))
        except (OSError, asyncio.CancelledError):
            writer.close()

    return await asyncio.start_server(connected, "127.0.0.1", port)


async def far(options: argparse.Namespace, kind: str, delay: int) -> str:
    with ExitStack() as stack, suppress(TimeoutError):
        inside, outside = [[next(PORTS) for _ in "abc"] for _ in range(2)]
        for port, target in zip(outside, inside):
            stack.callback((await proxy(port, target, delay / 1000)).close)
        crew = Crew(options, stack, kind, inside, outside)
        await until(crew.rounds)
        since = time.time()
        await asyncio.sleep(options.seconds)
        leader, frozen = crew.rounds()[-1][1], time.time()
        crew.processes[leader].send_signal(signal.SIGSTOP)
        await until(lambda: crew.rounds()[-1][1] != leader)
        failover = next(at for at, index, *_ in crew.rounds(frozen) if index != leader) - frozen
        return f"| {delay} | {crew.report(since, options.seconds)} | {failover:.2f} |"
    return f"| {delay} | {kind} | nobody works for {PATIENCE} s | | |"


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("case", choices=["busy", "far"])
    parser.add_argument("--program", required=True)
    parser.add_argument("--socket", required=True, help="the folder with the socket of Postgres")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--kinds", nargs="+", choices=[*KINDS, "shares"], default=[*KINDS, "shares"], help="the rows of `busy`")
    parser.add_argument("--logs", type=Path, help="a folder that keeps the logs of the replicas")
    options = parser.parse_args()
    columns = "replicas with | runs of the job | most seconds without work"
    print(f"| busy programs | {columns} |" if options.case == "busy" else f"| ms each way | {columns} | seconds for a failover |")
    for _ in range(options.runs):
        if options.case == "busy":
            for programs in (2, 4):
                await busy(options, programs)
        else:
            rows = [far(options, kind, delay) for kind in KINDS for delay in (50, 100, 250, 500, 1000)]
            print(*await asyncio.gather(*rows), sep="\n", flush=True)


asyncio.run(main())
