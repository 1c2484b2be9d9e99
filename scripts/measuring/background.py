"""The latency of writes while the nodes do their other work."""

from local_cluster import sandbox

from . import bench
from .clients import metrics
from .cluster import Cluster
from .model import MeasureError, Report, Setup

NO_SCRUBBING = "--set store.scrub_interval=0s"
NO_CHECKPOINTS = "--set raft.snapshot_threshold=1000000000 --set raft.snapshot_threshold_bytes=1TiB --set store.compare_interval=0s"
SCRUBBING = "--set store.scrub_interval=1s"


def _run(setup: Setup, flags: str, settings: str, ships: bool = False) -> Report:
    with sandbox(setup.data_dir) as box:
        cluster = Cluster(setup, box, f"--segment-bytes {'4MiB' if setup.is_smoke else bench.SEGMENT_SIZE}", settings)
        leader = cluster.leader()
        if ships:
            cluster.ctl("backup", "start", "--to", box.dir / "backup")
        report = bench.against(setup, box, leader.endpoint, [node.child for node in cluster.nodes], flags)
        snapshots = sum(metrics(node.admin_port)["quorate_shard_snapshots_total"] for node in cluster.nodes)
        if not setup.is_smoke and (snapshots == 0) != (NO_CHECKPOINTS in settings):
            raise MeasureError(f"the nodes took {snapshots:.0f} checkpoints with `{settings}`; change the duration")
        return report | {"snapshots": snapshots}


def without(setup: Setup, flags: str) -> Report:
    return _run(setup, flags, f"{NO_CHECKPOINTS} {NO_SCRUBBING}")


def checkpoints(setup: Setup, flags: str) -> Report:
    return _run(setup, flags, NO_SCRUBBING)


def scrubbing(setup: Setup, flags: str) -> Report:
    return _run(setup, flags, SCRUBBING)


def shipping(setup: Setup, flags: str) -> Report:
    return _run(setup, flags, SCRUBBING, ships=True)
