"""Commands other than small `GET` and `SET`: collections, large values and models."""

import random
import time
from array import array
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

from local_cluster import LOOPBACK, Child, sandbox

from .clients import Command, Resp
from .cluster import Cluster
from .model import Report, Setup
from .peers import Redis
from .tools import output_of

TIMEOUT_SECONDS = 120
WORKERS, FAULTY = 20, 4
# The flags of `quorate init`, and the number of nodes.
CLUSTERS = {"single": ("", 1), "raft": ("", 3), "pbft": ("--protocol pbft", 4)}


def _scaled(setup: Setup, count: int) -> int:
    return count // 100 if setup.is_smoke else count


def _benchmarked(setup: Setup, port: int, server: Child, command: str) -> Report:
    count, before = _scaled(setup, 500_000), server.cpu_seconds()
    flags = f"-h {LOOPBACK} -p {port} -t {command} -n {count} -r 100000 -c 32 -P 16 -q"
    output_of(setup.tools["redis-benchmark"], *flags.split())
    return {"cpu_us_per_op": {"nodes": (server.cpu_seconds() - before) * 1e6 / count}}


def collection(setup: Setup, command: str) -> Report:
    with sandbox(setup.data_dir) as box:
        (node,) = Cluster(setup, box, start_flags="--set log.durability=none", size=1).nodes
        return _benchmarked(setup, node.port, node.child, command)


def collection_in_redis(setup: Setup, command: str) -> Report:
    with sandbox(setup.data_dir) as box:
        server = Redis(setup, box)
        return _benchmarked(setup, server.port, server.child, command) | {"version": server.version}


@contextmanager
def _two_clients(setup: Setup, kind: str) -> Iterator[tuple[Resp, Resp]]:
    init_flags, size = CLUSTERS[kind]
    with sandbox(setup.data_dir) as box:
        cluster = Cluster(setup, box, init_flags, size=size)
        leader = cluster.leader()
        with closing(cluster.connect(leader, TIMEOUT_SECONDS)) as first, closing(cluster.connect(leader, TIMEOUT_SECONDS)) as second:
            yield first, second


def _seconds(action: Callable[[], object]) -> float:
    began = time.monotonic()
    action()
    return time.monotonic() - began


def _timed(client: Resp, other: Resp, commands: Sequence[Command]) -> Report:
    """Times `commands`, while `other` makes one small write at a time."""
    # Encoding holds the interpreter lock, which would count as a wait of the other client.
    request = Resp.encode(commands)
    with ThreadPoolExecutor(1) as pool:
        task = pool.submit(_seconds, lambda: client.call_encoded(request, len(commands)))
        waits = []
        while not task.done():
            waits.append(_seconds(lambda: other.call("SET", "other", "value")))
            time.sleep(0.005)
    return {"seconds": task.result(), "other_seconds_max": max(waits, default=None)}


def large_value(setup: Setup, kind: str) -> Report:
    with _two_clients(setup, kind) as (client, other):
        return _timed(client, other, [("SET", "large", random.randbytes(1 << 20) * _scaled(setup, 256))])


def many_pairs(setup: Setup, kind: str) -> Report:
    pairs = [word for number in range(_scaled(setup, 100_000)) for word in (f"key:{number}", f"value:{number}")]
    with _two_clients(setup, kind) as (client, other):
        return _timed(client, other, [("MSET", *pairs)])


def _vectors(count: int, dimensions: int) -> list[bytes]:
    """Overlapping windows of one sequence of random numbers, because Python takes long to draw each value."""
    pool = array("f", (random.uniform(-1, 1) for _ in range(count + dimensions)))
    return [pool[first : first + dimensions].tobytes() for first in range(count)]


def model_round(setup: Setup, kind: str) -> Report:
    dimensions = _scaled(setup, 1_000_000)
    pushes: list[Command] = [("MODEL.PUSH", "model", 0, worker, vector) for worker, vector in enumerate(_vectors(WORKERS, dimensions))]
    with _two_clients(setup, kind) as (client, other):
        client.call("MODEL.CREATE", "model", "DIM", dimensions, "WORKERS", WORKERS, "FAULTY", FAULTY, "RULE", "trimmed-mean", "NNM")
        return _timed(client, other, [*pushes, ("MODEL.AGGREGATE", "model", 0, "BLOCK", 0)])


def model_bytes(setup: Setup, kind: str) -> Report:
    vectors = _vectors(WORKERS, _scaled(setup, 1_000_000))
    with _two_clients(setup, kind) as (client, other):
        return _timed(client, other, [("SET", f"vector:{worker}", vector) for worker, vector in enumerate(vectors)])
