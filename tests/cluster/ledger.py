"""Sends deposits to the example `bank`, and finds out from the balances how often each one was applied.

Each deposit adds its own power of 4 to an account. So each digit of a balance, in base 4, counts the effects of one deposit.
"""

import itertools
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from enum import Enum
from http.client import HTTPConnection, HTTPException

from programs import get

PORT = 8080
WRITERS = 4
PAUSE = 0.1  # seconds between two deposits of a writer
DIGITS = 30  # per account, whose balance has 64 bits


class Outcome(Enum):
    ACKNOWLEDGED = "acknowledged"
    REFUSED = "refused"  # a 503, or no connection: the deposit must have no effect
    UNKNOWN = "unknown"


@dataclass
class Write:
    account: int
    digit: int
    end: float
    outcome: Outcome
    reply: str
    count: int | None = None  # how often the last audit found it


def deposit(host: str, account: int, digit: int) -> tuple[Outcome, str]:
    """Uses a new connection, so that the Service chooses a pod for each request. Never retries."""
    with closing(HTTPConnection(host, PORT, timeout=2)) as connection:
        try:
            connection.connect()
        except OSError as error:
            return Outcome.REFUSED, f"no connection: {error}"
        connection.sock.settimeout(15)  # `bank` gives up after 10 s
        try:
            connection.request("POST", f"/deposit/{account}/{4**digit}")
            response = connection.getresponse()
            reply = f"{response.status} {response.read().decode().strip()}"
        except (OSError, HTTPException) as error:
            return Outcome.UNKNOWN, f"no response: {error}"
    return {200: Outcome.ACKNOWLEDGED, 503: Outcome.REFUSED}.get(response.status, Outcome.UNKNOWN), reply


def balance(host: str, account: int) -> int:
    return int(get(HTTPConnection(host, PORT, timeout=15), f"/balance/{account}"))


class Ledger:
    def __init__(self, host: str) -> None:
        self.writes: list[Write] = []
        self.closed = threading.Event()
        self.numbers = itertools.count()
        self.at_risk = (0.0, 0.0)  # Writes that ended in this period may have been stored only on a lost majority.
        for _ in range(WRITERS):
            threading.Thread(target=self.write, args=(host,), daemon=True).start()

    def write(self, host: str) -> None:
        while not self.closed.wait(PAUSE):
            account, digit = divmod(next(self.numbers), DIGITS)
            outcome, reply = deposit(host, account, digit)
            self.writes.append(Write(account, digit, time.time(), outcome, reply))

    def between(self, begin: float, end: float) -> list[Write]:
        return [it for it in self.writes if begin <= it.end < end]

    def longest_pause(self, begin: float, end: float) -> float:
        """The longest time in which no writer got an acknowledgement."""
        times = sorted(it.end for it in self.between(begin, end) if it.outcome is Outcome.ACKNOWLEDGED)
        return max(later - earlier for earlier, later in itertools.pairwise([begin, *times, end]))

    def audit(self, hosts: list[str]) -> tuple[Counter[str], int]:
        """Compares all writes so far with each pod. Returns the violations, and the number of writes that were lost with a majority."""
        writes = self.writes[:]
        accounts = list({it.account for it in writes})
        with ThreadPoolExecutor(8) as pool:
            balances = dict(zip(accounts, pool.map(lambda account: [balance(host, account) for host in hosts], accounts), strict=True))
        violations: Counter[str] = Counter()
        lost_with_majority = 0
        for write in writes:
            counts = [it // 4**write.digit % 4 for it in balances[write.account]]
            must_exist = write.outcome is Outcome.ACKNOWLEDGED if write.count is None else write.count > 0
            if max(counts) > 1:
                violations["applied twice"] += 1
            elif max(counts) and write.outcome is Outcome.REFUSED:
                violations["applied although refused"] += 1
            elif must_exist and not max(counts) and self.at_risk[0] <= write.end < self.at_risk[1]:
                lost_with_majority += 1
            elif must_exist and not min(counts):
                violations["lost"] += 1
            elif counts != sorted(counts):  # A write with an unknown outcome may take effect between two reads.
                violations["missing on some pods"] += 1
            write.count = counts[-1]
        return violations, lost_with_majority
