"""Stock clients in Sentinel mode, with default options, lose their node in several ways.

Each runs the same application, from the folder of its name. It subscribes to a channel and a pattern, and stores every
message under the key CHANNEL:NAME. A stored message shows that both of its connections work.
QUORATE_CLIENTS lists the installed clients, and QUORATE_CLIENTS_DIR is where scripts/check-libraries has put them.
"""

import contextlib
import os
import signal
import sys
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis
from local_cluster import (
    Child,
    LaunchError,
    LocalCluster,
    Node,
    Sandbox,
    sandbox,
    wait_for,
)
from redis.backoff import NoBackoff
from redis.retry import Retry

BINARY = os.environ.get("QUORATE", "quorate")
INSTALLED = Path(os.environ.get("QUORATE_CLIENTS_DIR", ""))
CLIENTS = os.environ.get("QUORATE_CLIENTS", "redis-py").split()
PROGRAMS: dict[str, list[object]] = {
    "redis-py": [sys.executable, Path(__file__).parent / "redis-py/client.py"],
    "ioredis-5": ["node", INSTALLED / "ioredis/client.js"],
    "ioredis-6": ["node", INSTALLED / "ioredis/client.js"],
    "node-redis": ["node", INSTALLED / "node-redis/client.js"],
    "go-redis": [INSTALLED / "go-redis/client"],
    "lettuce": ["java", "-cp", f"{INSTALLED}/lettuce:{INSTALLED}/lettuce/lib/*", "Client"],
}
CHANNELS = ("app:news", "app:alerts:disk")
USER = ("app", "secret")


class Cluster(LocalCluster):
    """With `--tls` among its flags, clients must also log in."""

    def __init__(self, box: Sandbox, size: int, flags: str, service: str) -> None:
        super().__init__(BINARY, box, size, f"{flags} --segment-bytes 4MiB", "--set client.sentinel_names=mymaster")
        self.service, self.ca = service, self.dir / "ca.crt" if "--tls" in flags else None
        self.options: dict[str, Any] = {"ssl": True, "ssl_ca_certs": self.ca} if self.ca else {}
        self.applications: dict[str, Child] = {}
        self.is_byzantine = "pbft" in flags or "honeybadger" in flags
        if self.ca:
            self.ask(
                f"ACL SETUSER {USER[0]} on >{USER[1]} ~app:* &app:news &app:alerts:* +@read +@write +@pubsub +info"
            )
            self.ask("ACL SETUSER admin on >admin ~* &* +@all")
            self.options.update(username="admin", password="admin")
            self.ask("ACL SETUSER default off")
        self.ask("SET app:ready 1")

    def connect(self, node: Node) -> redis.Redis:
        return redis.Redis("127.0.0.1", node.port, decode_responses=True, retry=Retry(NoBackoff(), 0), **self.options)

    def ask(self, command: str) -> Any:
        """The first reply of a running node that is no error."""

        def attempt() -> Any:
            for node in self.nodes:
                with contextlib.suppress(redis.RedisError), self.connect(node) as client:
                    return client.execute_command(*command.split())
            return None

        return wait_for(command, attempt)

    def master(self) -> Node:
        port = int(self.ask(f"SENTINEL get-master-addr-by-name {self.service}")[1])
        return next(node for node in self.nodes if node.port == port)

    def ctl(self, *words: object) -> None:
        self.box.run(self.program, "ctl", *words, "--config", self.config(1))

    def start_applications(self, names: list[str], service: str, nodes: list[Node]) -> None:
        ports, login = ",".join(str(node.port) for node in nodes), [self.ca, *USER] if self.ca else []
        for name in names:
            self.applications[name] = self.box.spawn(name, [*PROGRAMS[name], name, service, ports, *login])
        for application in self.applications.values():
            application.expect("subscribed")

    def check_applications(self, when: str) -> None:
        message, begun = uuid.uuid4().hex, time.monotonic()
        missing = [f"{channel}:{name}" for channel in CHANNELS for name in self.applications]

        def have_stored() -> bool | None:
            for application in self.applications.values():
                application.check_alive()
            for channel in CHANNELS:
                self.ask(f"PUBLISH {channel} {message}")
            time.sleep(0.2)
            values = self.ask("MGET " + " ".join(missing))
            missing[:] = [key for key, value in zip(missing, values, strict=True) if value != message]
            return not missing or None

        try:
            wait_for("the messages to be stored", have_stored)
        except LaunchError as error:
            logs = {name: child.log.read_text()[-600:] for name, child in self.applications.items()}
            pytest.fail(f"{when}: {error}; missing: {missing}; logs: {logs}")
        print(f"{when}: all clients work after {time.monotonic() - begun:.1f} s")

    def replace(self, old: Node) -> None:
        """A node of a Byzantine-tolerant cluster needs the certificate of its membership to start."""
        new = self._init("--join", self.config(old.id), "--id", len(self.nodes) + 1)
        if not self.is_byzantine:
            self.nodes.append(self._start(new))
            self.nodes[-1].child.expect("ready")
        self.ctl("members", "replace", "--id", old.id, "--member", self.config(new["id"]))
        if self.is_byzantine:
            self.nodes.append(self._start(new))


@pytest.fixture
def box(tmp_path: Path) -> Iterator[Sandbox]:
    with sandbox(tmp_path) as box:
        yield box


@pytest.mark.parametrize(
    ("size", "flags", "service"),
    [
        pytest.param(3, "--partitions 4 --shards 2", "mymaster", id="raft"),
        pytest.param(4, "--protocol pbft --tls", "default", id="pbft-tls-users"),
        pytest.param(3, "--group app:raft:app: --tls", "app", id="raft-class-tls-users", marks=pytest.mark.full),
        pytest.param(3, "--protocol paxos", "default", id="paxos", marks=pytest.mark.full),
        pytest.param(3, "--protocol multi-paxos", "default", id="multi-paxos", marks=pytest.mark.full),
        pytest.param(4, "--protocol honeybadger", "default", id="honeybadger", marks=pytest.mark.full),
        pytest.param(3, "--group app:eventual:app:", "app", id="eventual", marks=pytest.mark.full),
    ],
)
def test_clients_go_on_after_a_kill_a_drain_and_a_replacement(
    box: Sandbox, size: int, flags: str, service: str
) -> None:
    cluster = Cluster(box, size, flags, service)
    cluster.start_applications(CLIENTS, service, cluster.nodes)
    cluster.check_applications("at first")

    killed = cluster.master()
    killed.child.stop()
    cluster.check_applications("after kill -9")
    cluster.restart(killed)
    cluster.check_applications("after the restart")

    drained = cluster.master()
    cluster.ctl("drain", "--id", drained.id)
    wait_for("another master", lambda: cluster.master() is not drained or None)
    drained.child.stop(grace_seconds=30)
    cluster.check_applications("after a drain")
    cluster.restart(drained)
    cluster.check_applications("after the second restart")

    cluster.replace(cluster.master())
    cluster.check_applications("after a replacement")


def test_every_node_announces_a_new_master(box: Sandbox) -> None:
    cluster = Cluster(box, 3, "--shards 2", "mymaster")
    old = cluster.master()
    listeners: list[Any] = [cluster.connect(node).pubsub() for node in cluster.nodes if node is not old]
    for listener in listeners:
        listener.subscribe("+switch-master")
        assert listener.get_message(timeout=60)["type"] == "subscribe"
    # A node announces only the end of a master that it has seen.
    time.sleep(1)
    old.child.stop()
    for listener in listeners:
        messages = (message["data"].split() for message in listener.listen())
        ports = next(words[2::2] for words in messages if words[0] == "mymaster" and words[2] == str(old.port))
        assert int(ports[1]) in {node.port for node in cluster.nodes if node is not old}


def test_node_redis_leaves_a_master_that_hangs(box: Sandbox) -> None:
    if "node-redis" not in CLIENTS:
        pytest.skip("node-redis is not installed")
    cluster = Cluster(box, 3, "--tls", "default")
    hung = cluster.master()
    cluster.nodes.remove(hung)
    cluster.start_applications(["node-redis"], "default", cluster.nodes)
    cluster.check_applications("at first")
    hung.child.process.send_signal(signal.SIGSTOP)
    try:
        cluster.check_applications("while the master hangs")
    finally:
        hung.child.process.send_signal(signal.SIGCONT)


def test_an_outage_and_a_restart_end_no_subscriber_of_a_single_node(box: Sandbox) -> None:
    names = [name for name in CLIENTS if name.startswith("ioredis")]
    if not names:
        pytest.skip("ioredis is not installed")
    cluster = Cluster(box, 3, "--tls", "default")
    own, *others = cluster.nodes
    cluster.start_applications(names, "-", [own])
    cluster.check_applications("at first")
    for node in others:
        node.child.process.send_signal(signal.SIGSTOP)
    wait_for("the outage", lambda: "closed the subscriber's connection" in own.child.log.read_text() or None)
    # The subscribers return to a node in an outage, and then to one that cannot confirm its users.
    time.sleep(2)
    own.child.stop(grace_seconds=30)
    cluster.restart(own)
    time.sleep(8)
    for node in others:
        node.child.process.send_signal(signal.SIGCONT)
    cluster.check_applications("after the outage")
