"""How work spreads over threads, nodes and shards, and what a resize costs."""

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import pairwise
from pathlib import Path

from local_cluster import Node, sandbox

from . import bench
from .cluster import Cluster
from .maintenance import fill
from .model import MeasureError, Report, Setup

PARTITIONS = 12
# Long pipelines keep the batches of each partition large, so that the work per command shows.
LOAD = "--spread --relaxed-order -c 12 -P 1024 --pipeline 1024 --warm-up 0"


def _thread_us(node: Node) -> dict[str, float]:
    found = {}
    for task in Path(f"/proc/{node.child.process.pid}/task").iterdir():
        # Helper threads end at any time.
        with suppress(FileNotFoundError, ProcessLookupError):
            found[task.name] = int((task / "schedstat").read_text().split()[0]) / 1e3
    return found


def busiest(setup: Setup, flags: str) -> Report:
    """`flags` begins with `--nodes N --shards S`. Each shard is one thread."""
    _, nodes, _, shards, *_ = flags.split()
    seconds = 1 if setup.is_smoke else 5
    with sandbox(setup.data_dir) as box:
        layout = f"--replicas 3 --partitions {PARTITIONS} --shards {shards}"
        cluster = Cluster(setup, box, layout, "--set placement.cores=1", int(nodes))
        endpoints, children = ",".join(node.endpoint for node in cluster.nodes), [node.child for node in cluster.nodes]
        bench.against(setup, box, endpoints, children, f"{LOAD} -t {seconds}s")
        before = [_thread_us(node) for node in cluster.nodes]
        report = bench.against(setup, box, endpoints, children, f"{LOAD} -t {seconds}s")
        commands = report["achieved_per_s"] * seconds
        spent = [
            [(now - began.get(thread, 0)) / commands for thread, now in _thread_us(node).items()]
            for node, began in zip(cluster.nodes, before, strict=True)
        ]
        return report | {"node_us": max(map(sum, spent)), "shard_us": max(map(max, spent))}


def leader_threads(setup: Setup, flags: str) -> Report:
    """Adds the CPU per command of the leader's data-plane threads."""
    report = bench.local(setup, flags)
    threads: list[Report] = next((node["threads"] for node in report["by_node"] if node["role"] == "leader"), [])
    if not threads or not report["achieved_per_s"]:
        raise MeasureError("no leader has reported its threads under load")
    top = max(threads, key=lambda thread: thread["cpu_us_per_op"])
    total = sum(thread["cpu_us_per_op"] for thread in threads)
    return report | {"thread_us": top["cpu_us_per_op"], "threads_us": total, "roles": top["roles"] if len(threads) > 1 else "all"}


def usual_roles(reports: list[Report], _base: list[Report]) -> str:
    """The roles of the thread that was the busiest in most runs."""
    counts = Counter(str(report["roles"]) for report in reports if "roles" in report)
    return counts.most_common(1)[0][0] if counts else ""


def resize(setup: Setup, _flags: str) -> Report:
    with sandbox(setup.data_dir) as box, ThreadPoolExecutor(1) as pool:
        cluster = Cluster(setup, box, start_flags="--set store.maxmemory=0", size=3)
        with closing(cluster.connect(cluster.leader())) as client:
            for first in range(0, 1 if setup.is_smoke else 1_000_000, 10_000):
                fill(client, range(first, first + 10_000), 1000)
            times = [time.monotonic()]
            command = pool.submit(cluster.ctl, "groups", "resize", "--name", "default", "--partitions", 4)
            while not command.done():
                fill(client, range(len(times), len(times) + 10), 1000)
                times.append(time.monotonic())
            command.result()
        return {"seconds": times[-1] - times[0], "wait_ms": 1e3 * max(end - start for start, end in pairwise(times))}
