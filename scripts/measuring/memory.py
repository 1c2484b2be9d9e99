"""Resident memory per small key, in Quorate and in Redis."""

import statistics
import time
from contextlib import closing

from local_cluster import LOOPBACK, Child, Sandbox, sandbox

from . import bench
from .clients import Resp
from .cluster import Cluster
from .model import MeasureError, Report, Setup
from .peers import Redis

VALUE_BYTES = 16
FEW_KEYS = 1000


def _growth(setup: Setup, box: Sandbox, port: int, servers: list[Child]) -> Report:
    keys, warm_up_seconds, rest_seconds = (20_000, 1, 1) if setup.is_smoke else (1_000_000, 8, 5)

    def resident_after(flags: str) -> float:
        bench.against(setup, box, f"{LOOPBACK}:{port}", servers, f"{flags} -d {VALUE_BYTES} --preload always --warm-up 0")
        time.sleep(rest_seconds)
        return statistics.median(server.resident_bytes() for server in servers)

    # Writes to a few keys first fill the buffers and the log's cache, whose size does not depend on the number of keys.
    before = resident_after(f"--keys {FEW_KEYS} -t {warm_up_seconds}s")
    after = resident_after(f"--keys {keys} -t 1s")
    with closing(Resp(port)) as client:
        if (stored := client.call("DBSIZE")) != keys:
            raise MeasureError(f"the server holds {stored:,} keys after {keys:,} were written")
    return {"keys": keys, "before_bytes": before, "after_bytes": after, "bytes_per_key": (after - before) / (keys - FEW_KEYS)}


def quorate(setup: Setup, _flags: str) -> Report:
    with sandbox(setup.data_dir) as box:
        cluster = Cluster(setup, box)
        return _growth(setup, box, cluster.leader().port, [node.child for node in cluster.nodes])


def redis(setup: Setup, _flags: str) -> Report:
    with sandbox(setup.data_dir) as box:
        server = Redis(setup, box)
        return _growth(setup, box, server.port, [server.child]) | {"version": server.version}
