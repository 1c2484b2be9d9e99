"""A writer whose acknowledged writes can all be checked later.

Each write sets a byte of its own, which nothing overwrites. So no later write can hide a lost one, and an hour of them takes too little
memory to look like a leak.
"""

import random
import threading
from collections.abc import Callable
from contextlib import closing

from .clients import Command, ErrorReply, Resp

PAGE_BYTES = 1024
BATCH = 8
PAUSE_SECONDS = 0.02
EXPIRY_MS = 3000
EXPIRING_PREFIX = "expiring:"
MARK = b"x"


class Ledger:
    def __init__(self, name: str) -> None:
        self.name = name
        # For each write that was sent: 1 if it was acknowledged.
        self.acknowledged = bytearray()
        self.stale_reads = 0

    def _place(self, number: int) -> tuple[str, int]:
        return f"ledger:{self.name}:{number // PAGE_BYTES}", number % PAGE_BYTES

    def write_batch(self, client: Resp) -> None:
        """Reads the newest acknowledged byte back, sets the next ones, and writes as many keys that expire."""
        if (newest := self.acknowledged.rfind(1)) >= 0:
            key, offset = self._place(newest)
            client.send([("GETRANGE", key, offset, offset)])
            reply = client.receive()
            self.stale_reads += reply != MARK and not isinstance(reply, ErrorReply)
        numbers = range(len(self.acknowledged), len(self.acknowledged) + BATCH)
        self.acknowledged.extend(bytes(BATCH))
        marks: list[Command] = [("SETRANGE", *self._place(number), MARK) for number in numbers]
        expiring: list[Command] = [("SET", f"{EXPIRING_PREFIX}{self.name}:{number}", bytes(256), "PX", EXPIRY_MS) for number in numbers]
        client.send(marks + expiring)
        for number in numbers:
            self.acknowledged[number] = isinstance(client.receive(), int)
        for _ in expiring:
            client.receive()

    def write_until(self, stop: threading.Event, connectors: list[Callable[[], Resp]]) -> None:
        """Changes the node about once a second, so that reads check other nodes than the one that took the write."""
        while not stop.wait(PAUSE_SECONDS):
            try:
                with closing(random.choice(connectors)()) as client:
                    for _ in range(50):
                        self.write_batch(client)
                        if stop.wait(PAUSE_SECONDS):
                            return
            except OSError:
                continue  # The node is down or paused. Writes without a reply stay unacknowledged.

    def lost(self, client: Resp) -> int:
        """The number of acknowledged writes that this server lacks."""
        count = 0
        for first in range(0, len(self.acknowledged), PAGE_BYTES):
            page = client.call("GET", self._place(first)[0]) or b""
            written = self.acknowledged[first : first + PAGE_BYTES]
            count += sum(page[offset : offset + 1] != MARK for offset, is_acknowledged in enumerate(written) if is_acknowledged)
        return count
