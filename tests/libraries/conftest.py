"""A cluster of three nodes for each test. QUORATE names the binary, and QUORATE_PROTOCOL another protocol than Raft."""

import json
import os
import random
import socket
import subprocess
import time
import urllib.request

import pytest
import redis

# No library may report to its maker or fetch anything.
os.environ.update(
    DO_NOT_TRACK="1",
    FEAST_USAGE="False",
    LANGSMITH_TRACING="false",
    LITELLM_LOCAL_MODEL_COST_MAP="True",
    OPENAI_AGENTS_DISABLE_TRACING="1",
)

BINARY = os.environ.get("QUORATE", "quorate")
PROTOCOL = os.environ.get("QUORATE_PROTOCOL", "raft")
NODES = range(1, 5 if PROTOCOL in ("pbft", "honeybadger") else 4)


def wait_for(attempt):
    """The first true result of `attempt`."""
    deadline = time.monotonic() + 60
    while True:
        try:
            if result := attempt():
                return result
            error = None
        except (OSError, redis.RedisError) as failure:
            error = failure
        if deadline < time.monotonic():
            raise TimeoutError(attempt) from error
        time.sleep(0.02)


def is_free(port):
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True


class Cluster:
    """`url` names a follower, which survives `kill_leader`."""

    def __init__(self, directory):
        bases = random.sample(range(10_000, 20_000, 300), 30)
        self.base = next(b for b in bases if all(is_free(b + at + node) for at in (0, 100, 200) for node in NODES))
        flags = ["--nodes", str(len(NODES)), "--protocol", PROTOCOL, "--base-port", str(self.base)]
        subprocess.run([BINARY, "init", *flags, "--segment-bytes", "4MiB", "--dir", directory], check=True)
        self.nodes = {
            node: subprocess.Popen([BINARY, "start", "--config", directory / f"node-{node}.toml"]) for node in NODES
        }

    def connect(self):
        for node in NODES:
            with redis.Redis("127.0.0.1", self.base + node) as client:
                wait_for(lambda: client.eval("return 1", 0))
        self.node = next(node for node in NODES if node != self.leader(1))
        self.port = self.base + self.node
        self.url = f"redis://127.0.0.1:{self.port}"

    def leader(self, observer):
        """Without a leader, any other node will do."""
        with urllib.request.urlopen(f"http://127.0.0.1:{self.base + 200 + observer}/statusz") as status:
            return json.load(status)["leader"] or observer % len(NODES) + 1

    def kill_leader(self):
        """Does not wait for an election: the library's next command meets a cluster without a leader."""
        leader = self.leader(self.node)
        self.nodes[leader if leader != self.node else self.node % len(NODES) + 1].kill()


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path)
    try:
        cluster.connect()
        yield cluster
    finally:
        for process in cluster.nodes.values():
            process.kill()
            process.wait()
