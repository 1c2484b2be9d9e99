"""Writers whose acknowledged writes can all be checked later.

Each write sets a byte or adds a member of its own, which nothing overwrites. So no later write can hide a lost one, and an hour of them
takes too little memory to look like a leak.
"""

import copy
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

from .clients import NOT_RUN, TRANSIENT, Command, ErrorReply, Resp
from .model import Report, progress

PAGE_WRITES = 1024
BATCH = 2
SESSION_SECONDS = 2
EXPIRY_MS = 3000
EXPIRING = "expiring:"
MARK = b"x"
UNKNOWN, ACKNOWLEDGED, REFUSED = range(3)


class Ledger:
    """For a class with consensus."""

    def __init__(self, name: str, prefix: str = "", pause_seconds: float = 0.3) -> None:
        self.name, self.prefix, self.pause_seconds = name, prefix, pause_seconds
        # One for each write that was sent.
        self.outcomes = bytearray()
        self.problems: Counter[str] = Counter()
        self.sessions = 0
        self._gap_seconds_max = 0.0
        self._acknowledged_at = time.monotonic()

    def _key(self, page: int) -> str:
        return f"{self.prefix}ledger:{self.name}:{page}"

    def _write(self, page: int, offset: int) -> list[Command]:
        return [("SETRANGE", self._key(page), offset, MARK)]

    def _read(self, page: int) -> Command:
        return ("MGET", self._key(page))

    def _offsets(self, copies: list[bytes | None]) -> set[int]:
        """The writes that the reply to `_read` shows."""
        if len(set(copies)) > 1:
            self._complain("a read saw part of a transaction")
        return {offset for offset, byte in enumerate(copies[0] or b"") if byte == MARK[0]}

    def _complain(self, problem: str) -> None:
        if problem not in self.problems:
            progress(f"soak: {time.strftime('%T')} ledger {self.name}: {problem}")
        self.problems[problem] += 1

    def _outcome(self, reply: Any) -> int:
        if isinstance(reply, list):
            return ACKNOWLEDGED if all(self._outcome(part) == ACKNOWLEDGED for part in reply) else UNKNOWN
        if not isinstance(reply, ErrorReply):
            return ACKNOWLEDGED
        # EXECABORT names its cause, unless a queued command has got that error.
        if not any(word in reply.text for word in (*TRANSIENT, "previous errors")):
            self._complain(f"unexpected reply -{reply.text}")
        return REFUSED if reply.text.startswith((*NOT_RUN, "EXECABORT")) else UNKNOWN

    def _read_back(self, client: Resp) -> None:
        if (newest := self.outcomes.rfind(ACKNOWLEDGED)) >= 0:
            page, offset = divmod(newest, PAGE_WRITES)
            client.send([self._read(page)])
            if self._outcome(reply := client.receive()) == ACKNOWLEDGED and offset not in self._offsets(reply):
                self._complain("a read missed an acknowledged write")

    def _end_gap(self) -> None:
        now = time.monotonic()
        self._gap_seconds_max, self._acknowledged_at = max(self._gap_seconds_max, now - self._acknowledged_at), now

    def write_batch(self, client: Resp) -> None:
        """Reads the newest acknowledged write back, makes the next ones, and writes a key that expires."""
        self._read_back(client)
        first = len(self.outcomes)
        self.outcomes.extend([UNKNOWN] * BATCH)
        writes = [self._write(*divmod(number, PAGE_WRITES)) for number in range(first, first + BATCH)]
        expiring: Command = ("SET", f"{self.prefix}{EXPIRING}{self.name}:{first}", bytes(1024), "PX", EXPIRY_MS)
        client.send([*(command for write in writes for command in write), expiring])
        for number, write in enumerate(writes, first):
            replies = [client.receive() for _ in write]
            if replies[-1] is None:
                self._complain("a write returned nil")
                continue
            self.outcomes[number] = [self._outcome(reply) for reply in replies][-1]
            if self.outcomes[number] == ACKNOWLEDGED:
                self._end_gap()
        self._outcome(client.receive())

    def write_until(self, stop: threading.Event, connect: Callable[[], Resp]) -> None:
        """Keeps connecting anew, so that reads check other nodes than the one that took the write."""
        self._acknowledged_at = time.monotonic()
        while not stop.wait(0.05):
            # The node may be down or paused. Writes without a reply keep an unknown outcome.
            with suppress(OSError), closing(connect()) as client:
                end = time.monotonic() + SESSION_SECONDS
                while time.monotonic() < end and not stop.wait(self.pause_seconds):
                    self.write_batch(client)
            self.sessions += 1
        self._end_gap()

    def so_far(self) -> Ledger:
        """A copy that later writes do not change. It reports its problems to this ledger."""
        earlier = copy.copy(self)
        earlier.outcomes = self.outcomes.copy()
        return earlier

    def acknowledged(self) -> int:
        return self.outcomes.count(ACKNOWLEDGED)

    def lost(self, client: Resp) -> int:
        """The number of acknowledged writes that this server lacks."""
        count = 0
        for first in range(0, len(self.outcomes), PAGE_WRITES):
            present = self._offsets(client.call(*self._read(first // PAGE_WRITES)))
            for offset, outcome in enumerate(self.outcomes[first : first + PAGE_WRITES]):
                count += outcome == ACKNOWLEDGED and offset not in present
                if outcome == REFUSED and offset in present:
                    self._complain("a refused write has run")
        return count

    def report(self) -> Report:
        counts = {"sent": len(self.outcomes), "acknowledged": self.acknowledged()}
        return counts | {"gap_seconds_max": self._gap_seconds_max, "problems": dict(self.problems)}


class TransactionLedger(Ledger):
    """Sets each byte in three copies of its page at once."""

    def _keys(self, page: int) -> list[str]:
        # These tags have the slots 15495, 3300 and 7365, so they span partitions however many there are.
        return [f"{self._key(page)}{{{tag}}}" for tag in "abc"]

    def _write(self, page: int, offset: int) -> list[Command]:
        return [("MULTI",), *(("SETRANGE", key, offset, MARK) for key in self._keys(page)), ("EXEC",)]

    def _read(self, page: int) -> Command:
        return ("MGET", *self._keys(page))


class EventualLedger(Ledger):
    """Uses sets, because an eventual class has no rule to merge SETRANGE."""

    def _write(self, page: int, offset: int) -> list[Command]:
        return [("SADD", self._key(page), offset)]

    def _read(self, page: int) -> Command:
        return ("SMEMBERS", self._key(page))

    def _offsets(self, members: list[bytes | None]) -> set[int]:
        return {int(member) for member in members if member}

    def _read_back(self, client: Resp) -> None:
        """A read of such a class may be stale."""
