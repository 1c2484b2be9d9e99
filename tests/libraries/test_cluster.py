"""Stock Cluster clients, with default options, follow the leaders and see each key once.

Each runs the same application, from the folder of its name. For each line of input, which has a value and keys, it
writes and reads the keys, and asks all masters for `SCAN`, `KEYS` and `DBSIZE`.
"""

import sys
import uuid
from pathlib import Path

import pytest
from local_cluster import CLUSTER_PORT_OFFSET, LaunchError, Sandbox, wait_for
from test_sentinel import CLIENTS, INSTALLED, USER, Cluster, box

__all__ = ["box"]

PROGRAMS: dict[str, list[object]] = {
    "redis-py": [sys.executable, Path(__file__).parent / "redis-py/cluster.py"],
    "ioredis-5": ["node", INSTALLED / "ioredis/cluster.js"],
    "ioredis-6": ["node", INSTALLED / "ioredis/cluster.js"],
    "go-redis": [INSTALLED / "go-redis/client", "cluster"],
}
KEYS = ["app:ready", *(f"app:{prefix}{number}" for prefix in ("a", "b", "other:") for number in range(30))]


def leaders(cluster: Cluster) -> list[list[int]]:
    """For each running node, the ports of the masters that it shows."""
    running = [node for node in cluster.nodes if node.child.process.poll() is None]
    return [[row[2][1] for row in cluster.connect(node).execute_command("CLUSTER", "SLOTS")] for node in running]


def check(cluster: Cluster, when: str) -> None:
    results: dict[str, list[str]] = {}

    def are_right() -> bool | None:
        for name, application in cluster.applications.items():
            application.tell(" ".join([uuid.uuid4().hex, *KEYS]))
            results[name] = application.expect("result").split()
        first, *others = leaders(cluster)
        is_agreed = all(other == first for other in others)
        return (is_agreed and all(result == [str(len(KEYS))] * 5 for result in results.values())) or None

    try:
        wait_for("all clients to see each key once", are_right)
    except LaunchError as error:
        pytest.fail(f"{when}: {error}; {results}; {leaders(cluster)}")


@pytest.mark.parametrize(
    ("size", "flags"),
    [
        pytest.param(4, "--replicas 3 --partitions 4 --shards 2 --group other:eventual:app:other: --tls", id="raft"),
        pytest.param(4, "--protocol pbft --partitions 4", id="pbft", marks=pytest.mark.full),
    ],
)
def test_clients_go_on_after_a_kill_a_resize_and_an_added_node(box: Sandbox, size: int, flags: str) -> None:
    cluster = Cluster(box, size, flags, "default")
    login = [cluster.ca, *USER] if cluster.ca else []
    if login:
        cluster.ask(f"ACL SETUSER {USER[0]} +@connection +cluster +@keyspace ~*")
    for name in PROGRAMS.keys() & CLIENTS:
        cluster.applications[name] = box.spawn(name, [*PROGRAMS[name], name, cluster.nodes[0].port, *login])
    for application in cluster.applications.values():
        application.expect("connected")
    wait_for("the leaders to spread", lambda: len(set(leaders(cluster)[0])) >= size - 1 or None)
    check(cluster, "at first")

    killed = cluster.nodes[0]
    killed.child.stop()
    check(cluster, "after kill -9")
    cluster.restart(killed)
    cluster.ctl("groups", "resize", "--name", "default", "--partitions", 10)
    check(cluster, "after a resize")

    if not cluster.is_byzantine:
        added = cluster.join()
        cluster.ctl("members", "add", "--member", cluster.config(added.id))
        cluster.ctl("groups", "rebalance")
        wait_for("the new node to lead", lambda: added.port + CLUSTER_PORT_OFFSET in leaders(cluster)[0] or None)
        check(cluster, "after an added node")
