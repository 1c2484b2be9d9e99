"""Child processes, their directories and their ports. Only children of this process are ever signalled."""

import os
import queue
import random
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TypeVar

from .model import MeasureError

LOOPBACK = "127.0.0.1"
T = TypeVar("T")


class Child:
    """A process whose standard output is read by lines, and whose standard error goes to `log`."""

    def __init__(self, command: Sequence[object], log: Path, env: dict[str, str]) -> None:
        self.name, self.log = log.stem, log
        # Variables such as QUORATE_RAFT__HEARTBEAT would change what is measured without a trace in the page.
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("QUORATE_", "ETCD_"))}
        with log.open("a") as errors:
            self.process = subprocess.Popen(
                [str(word) for word in command],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
                env=inherited | env,
            )
        self.lines: queue.Queue[str | None] = queue.Queue()
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        assert self.process.stdout
        with self.process.stdout as output:
            for line in output:
                self.lines.put(line)
        self.lines.put(None)

    def error(self, what: str) -> MeasureError:
        last = " / ".join(self.log.read_text(errors="replace").strip().splitlines()[-3:])
        return MeasureError(f"{self.name} {what}" + (f": {last}" if last else ""))

    def _next_line(self, deadline: float, awaited: str) -> str | None:
        try:
            return self.lines.get(timeout=max(0, deadline - time.monotonic()))
        except queue.Empty:
            raise self.error(f"timed out before {awaited}") from None

    def expect(self, word: str, seconds: float = 60) -> str:
        """Waits for a line that contains `word`, and returns what follows it."""
        deadline = time.monotonic() + seconds
        while (line := self._next_line(deadline, f"it printed `{word}`")) is not None:
            if word in line:
                return line.partition(word)[2]
        raise self.error(f"exited with code {self.process.wait()} before it printed `{word}`")

    def output(self, seconds: float) -> str:
        """Waits for the process to exit, and returns what it has printed."""
        deadline = time.monotonic() + seconds
        text = "".join(iter(lambda: self._next_line(deadline, "it exited"), None))
        self.process.wait()
        return text

    def tell(self, line: str) -> None:
        print(line, file=self.process.stdin, flush=True)

    def check_alive(self) -> None:
        if self.process.poll() is not None:
            raise self.error(f"exited with code {self.process.returncode}")

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def resident_bytes(self) -> int:
        return int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def stop(self, grace_seconds: float = 0) -> None:
        if grace_seconds:
            self.process.terminate()
            with suppress(subprocess.TimeoutExpired):
                self.process.wait(grace_seconds)
        self.process.kill()
        self.process.wait()
        assert self.process.stdin
        with suppress(BrokenPipeError):
            self.process.stdin.close()


class Sandbox:
    """A temporary directory, and the processes that end before it is removed."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.dir, self._stack = directory, stack

    def spawn(self, name: str, command: Sequence[object], env: dict[str, str] | None = None, grace_seconds: float = 0) -> Child:
        child = Child(command, self.dir / f"{name}.log", env or {})
        self._stack.callback(child.stop, grace_seconds)
        return child


@contextmanager
def sandbox(parent: Path) -> Iterator[Sandbox]:
    with tempfile.TemporaryDirectory(prefix="measure-", dir=parent) as directory, ExitStack() as stack:
        yield Sandbox(Path(directory), stack)
    # Freeing the blocks keeps the disk busy, which must not fall into the next run.
    descriptor = os.open(parent, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def free_ports(count: int) -> int:
    """The first of `count` ports that are free for TCP and UDP. They lie below those of `quorate bench` and the ephemeral range."""
    for _ in range(50):
        base = random.randrange(10_000, 19_000)
        with suppress(OSError):
            for port in range(base, base + count):
                for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                    with socket.socket(socket.AF_INET, kind) as probe:
                        probe.bind((LOOPBACK, port))
            return base
    raise MeasureError(f"found no {count} consecutive free ports from 10000 to 20000; stop the programs that use them")


def wait_for(what: str, attempt: Callable[[], T | None], seconds: float = 60) -> T:
    """Repeats `attempt` while it returns None or cannot connect."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with suppress(OSError):
            if (result := attempt()) is not None:
                return result
        time.sleep(0.1)
    raise MeasureError(f"waited {seconds:g} s in vain for {what}")


def directory_bytes(directory: Path) -> int:
    """Allocated bytes. A running node may delete a file at any time."""
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                total += Path(parent, name).stat().st_blocks * 512
    return total
