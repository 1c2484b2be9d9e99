"""The soak's cluster: a class of every kind, two shards of several threads, more data than cache, TLS and users."""

import hashlib
import random
from contextlib import ExitStack, closing
from typing import Any

from local_cluster import Node, Sandbox

from .clients import TRANSIENT, AdminTls, ErrorReply, Resp, metrics
from .cluster import Cluster
from .ledger import EXPIRING
from .model import MeasureError, Setup

# PBFT and HoneyBadger need four nodes, and a hierarchical class four regions.
REGIONS = 4
# Each has its protocol as its name and prefix. `init` adds `default`, which runs Raft, and `global`, which is hierarchical.
CLASSES = ("multi-paxos", "paxos", "pbft", "honeybadger", "eventual")
# Under a light load, a log with the default sizes would still be filling when the soak ends.
SMALL_SEGMENTS = "--segment-bytes 4MiB"
SMALL_LOG = "--set raft.snapshot_threshold=500 --set raft.snapshot_keep=50 --set raft.snapshot_threshold_bytes=1MiB --set raft.tail_bytes=1MiB"
SMALL_CACHE = "--set store.cache_bytes=1MiB --set store.scrub_interval=3s"
THREADS_MAX = 4
PASSWORD = "only-for-the-soak"
USERS = {
    "admin": "~* &* +@all",
    "ledger": f"~*ledger:* ~*{EXPIRING}* +@all -@dangerous",
    "app": "~* &* +@all -acl -flushall -flushdb",
}
# For each type, the command that reads a whole value, and what follows its key.
READERS = {
    b"string": "GET",
    b"hash": "HGETALL",
    b"set": "SMEMBERS",
    b"list": "LRANGE 0 -1",
    b"zset": "ZRANGE 0 -1 WITHSCORES",
    b"stream": "XRANGE - +",
    b"ReJSON-RL": "JSON.GET",
}


class SoakCluster(Cluster):
    # It reads every group.
    PROBE = ("DBSIZE",)

    def __init__(self, setup: Setup, box: Sandbox, backup: list[object] | None = None) -> None:
        """`backup` has the flags with which `restore` finds one."""
        self._backup, self._has_users = backup, backup is not None
        super().__init__(setup, box, start_flags=f"{SMALL_LOG} {SMALL_CACHE}", size=REGIONS)
        # A restart frees leaked memory, so one node is never killed or replaced.
        self.spared = self.nodes[-1]
        # Only the first node is replaced, so clients with fixed addresses use the others.
        self.lasting = self.nodes[1:]
        self.serving = list(self.nodes)
        if not backup:
            # The class of a region with one node survives no fault.
            for region in self.layout["regions"]:
                self.ctl("groups", "drop", "--name", region["name"])
            self._create_users()

    def create(self, *_flags: object) -> Any:
        flags = ["--tls", *SMALL_SEGMENTS.split()]
        if self._backup:
            place = ["--dir", self.dir, "--base-port", self._base_port]
            return self.box.run(self.program, "restore", *self._backup, *place, *flags)
        flags += [f"--group={name}:{name}:{name}:" for name in CLASSES]
        return super().create("--regions", REGIONS, "--nodes", 1, "--shards", 2, "--partitions", 2, *flags)

    def flags_of(self, node_id: int) -> list[str]:
        return [*super().flags_of(node_id), "--set", f"placement.cores={1 + node_id % THREADS_MAX}"]

    def _create_users(self) -> None:
        with closing(self.connect(self.spared)) as client:
            for user, rules in USERS.items():
                client.call("ACL", "SETUSER", user, "on", f">{PASSWORD}", *rules.split())
            client.call("ACL", "SETUSER", "default", "off")
        self._has_users = True

    def ctl(self, *words: object) -> Any:
        return self.box.run(self.program, "ctl", *words, "--config", self.config(self.spared.id))

    def connect(self, node: Node, timeout_seconds: float = 15, user: str = "admin") -> Resp:
        with ExitStack() as on_failure:
            client = on_failure.enter_context(closing(super().connect(node, timeout_seconds)))
            if self._has_users:
                client.send([("AUTH", user, PASSWORD)])
                if isinstance(reply := client.receive(), ErrorReply):
                    kind = ConnectionError if reply.text.startswith(TRANSIENT) else MeasureError
                    raise kind(f"node {node.id} refuses the user {user}: {reply.text}")
            on_failure.pop_all()
        return client

    def connect_writer(self) -> Resp:
        return self.connect(random.choice(self.serving), 3, "ledger")

    def enforces_users(self, node: Node) -> bool:
        with closing(super().connect(node)) as anonymous, closing(self.connect(node, user="ledger")) as restricted:
            for client in (anonymous, restricted):
                client.send([("GET", "probe")])
            return "NOAUTH" in str(anonymous.receive()) and "NOPERM" in str(restricted.receive())

    def leader(self) -> Node:
        """The leader of a random group."""
        leaders = [group["leader"] for group in self.ctl("groups", "list")["groups"]]
        # Groups name their members by position, which is also the offset of the port.
        nodes = [node for leader in leaders for node in self.nodes if node.port - self._base_port == leader]
        if not nodes:
            raise MeasureError("no group has a leader")
        return random.choice(nodes)

    def metrics(self, node: Node) -> dict[str, float]:
        assert self._tls
        return metrics(node.admin_port, AdminTls(self._tls, (self.dir / "read.token").read_text().strip()))


def state_of(client: Resp) -> tuple[str, int]:
    """A digest of the keys without an expiry and their values, and the number of keys that should have expired."""
    keys: set[bytes] = set()
    cursor = b"0"
    while True:
        cursor, found = client.call("SCAN", cursor, "COUNT", 1000)
        keys.update(key for key in found if EXPIRING.encode() not in key)
        if cursor == b"0":
            break
    digest = hashlib.sha256()
    for key in sorted(keys):
        if client.call("PTTL", key) == -1:
            command, *rest = READERS[kind := client.call("TYPE", key)].split()
            value = client.call(command, key, *rest)
            if kind == b"hash":
                value = zip(value[::2], value[1::2], strict=True)
            digest.update(repr((key, sorted(value) if kind in (b"hash", b"set") else value)).encode())
    # A library's key can expire after the scan.
    return digest.hexdigest(), max(0, client.call("DBSIZE") - len(keys))
