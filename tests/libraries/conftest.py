"""A cluster of three nodes for each test. QUORATE names the binary, and QUORATE_INIT has further flags for `quorate init`."""

import contextlib
import functools
import json
import os
import urllib.request

import pytest
import redis
from local_cluster import LocalCluster, free_ports, sandbox, wait_for

# No library may report to its maker or fetch anything.
os.environ.update(
    DO_NOT_TRACK="1",
    FEAST_USAGE="False",
    LANGSMITH_TRACING="false",
    LITELLM_LOCAL_MODEL_COST_MAP="True",
    MEM0_TELEMETRY="False",
    OPENAI_AGENTS_DISABLE_TRACING="1",
)

BINARY = os.environ.get("QUORATE", "quorate")
FLAGS = os.environ.get("QUORATE_INIT", "")
SIZE = 4 if "pbft" in FLAGS or "honeybadger" in FLAGS else 3


def runs_scripts(node):
    with contextlib.suppress(redis.RedisError), redis.Redis("127.0.0.1", node.port) as client:
        return client.dbsize() == 0 and client.eval("return 1", 0)


class Cluster(LocalCluster):
    """`url` names a follower, which survives `kill_leader`."""

    def __init__(self, box, flags):
        super().__init__(BINARY, box, SIZE, f"{FLAGS} {flags} --segment-bytes 4MiB")
        for node in self.nodes:
            wait_for(f"node {node.id} to run scripts", functools.partial(runs_scripts, node))
        self.follower = next(node for node in self.nodes if node.id != self.leader_id(node))
        self.port, self.url = self.follower.port, f"redis://{self.follower.endpoint}"

    def leader_id(self, observer):
        with urllib.request.urlopen(f"http://127.0.0.1:{observer.admin_port}/statusz") as status:
            return json.load(status)["leader"]

    def kill_leader(self):
        """Does not wait for an election: the library's next command meets a cluster without a leader."""
        others = {node.id: node for node in self.nodes if node is not self.follower}
        # If none of them leads, any will do.
        others.get(self.leader_id(self.follower), others[min(others)]).child.process.kill()


@pytest.fixture
def cluster(tmp_path, request):
    with sandbox(tmp_path) as box:
        yield Cluster(box, getattr(request, "param", ""))


def connect(port, kind=redis.Connection, **options):
    """A function that runs a line and further words on one connection, and returns the plain reply."""
    connection = kind(host="127.0.0.1", port=port, protocol=2, decode_responses=True, socket_timeout=60, **options)

    def call(line, *words):
        connection.send_command(*line.split(), *words)
        try:
            return connection.read_response()
        except redis.ResponseError as error:
            return f"error: {error}"

    return call


@pytest.fixture
def start_redis(tmp_path):
    """Starts a real server in `tmp_path`, and returns its port."""

    def start(*flags, server="REDIS"):
        variable, port = f"QUORATE_{server}_SERVER", free_ports(1)
        program = os.environ.get(variable) or pytest.skip(f"{variable} names no server")
        box.spawn(
            "redis", [program, "--bind", "127.0.0.1", "--port", port, "--dir", tmp_path, "--save", "", *flags]
        ).expect("eady to accept")
        return port

    with sandbox(tmp_path) as box:
        yield start
