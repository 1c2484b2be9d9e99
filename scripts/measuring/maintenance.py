"""What snapshots, witnesses and spares cost."""

import random
import time
from collections.abc import Iterable
from contextlib import closing

from local_cluster import Node, sandbox, wait_for

from . import bench
from .clients import Resp, metrics
from .cluster import Cluster
from .model import Report, Setup

KEYS = 100_000
# Nodes publish their metrics once a second.
PUBLISH_SECONDS = 1.5


def fill(client: Resp, numbers: Iterable[int], value_bytes: int) -> None:
    """The values are random, so that compression does not shrink them."""
    writes = [("SET", f"key:{number}", random.randbytes(value_bytes)) for number in numbers]
    for first in range(0, len(writes), 1000):
        batch = writes[first : first + 1000]
        client.call_encoded(Resp.encode(batch), len(batch))


def _next_snapshot_bytes(node: Node, client: Resp) -> float:
    """Rewrites one key until the log is long enough for a snapshot."""
    time.sleep(PUBLISH_SECONDS)
    before = metrics(node.admin_port)

    def written() -> float | None:
        fill(client, [0] * 1000, 4096)
        time.sleep(PUBLISH_SECONDS)
        now = metrics(node.admin_port)
        count = now["quorate_shard_snapshots_total"] - before["quorate_shard_snapshots_total"]
        size = now["quorate_shard_snapshot_written_bytes_total"] - before["quorate_shard_snapshot_written_bytes_total"]
        return size if count else None

    return wait_for("a snapshot", written)


def snapshots(setup: Setup, _flags: str) -> Report:
    with sandbox(setup.data_dir) as box:
        (node,) = Cluster(setup, box, start_flags="--set raft.snapshot_threshold_bytes=16MiB", size=1).nodes
        with closing(Resp(node.port)) as client:
            fill(client, range(KEYS), 100)
            full = _next_snapshot_bytes(node, client)
            fill(client, random.sample(range(KEYS), KEYS // 100), 100)
            return {"full_bytes": full, "delta_bytes": _next_snapshot_bytes(node, client)}


def witness(setup: Setup, _flags: str) -> Report:
    with sandbox(setup.data_dir) as box:
        cluster = Cluster(setup, box, size=2)
        added, leader = cluster.add("witness"), cluster.leader()
        (follower,) = (node for node in cluster.nodes if node not in (leader, added))
        bench.against(setup, box, leader.endpoint, [leader.child], "--warm-up 0 -t 3s")
        time.sleep(PUBLISH_SECONDS)
        nodes = {"follower_bytes": follower, "witness_bytes": added}
        return {name: metrics(node.admin_port)["quorate_peer_received_bytes_total"] for name, node in nodes.items()}


def spare(setup: Setup, _flags: str) -> Report:
    with sandbox(setup.data_dir) as box:
        cluster = Cluster(setup, box, size=3)
        leader = cluster.leader()
        with closing(Resp(leader.port)) as client:
            fill(client, range(KEYS), 1000)
        added = cluster.add("spare")
        lost = next(node for node in cluster.nodes if node not in (leader, added))
        lost.child.stop()
        began = time.monotonic()
        wait_for("the spare to become a voter", lambda: added.id in cluster.voters() or None, 120)
        return {"seconds": time.monotonic() - began}
