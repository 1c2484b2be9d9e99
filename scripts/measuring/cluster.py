"""A local cluster, for the cases that need more control than `quorate bench` gives."""

import json
import ssl
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

from .clients import ErrorReply, Resp
from .model import Report, Setup
from .processes import LOOPBACK, Child, Sandbox, free_ports, wait_for
from .tools import output_of

NODES = 5


@dataclass(eq=False)
class Node:
    id: int
    port: int
    admin_port: int
    dir: Path
    child: Child

    @property
    def endpoint(self) -> str:
        return f"{LOOPBACK}:{self.port}"


class Cluster:
    def __init__(self, setup: Setup, box: Sandbox, init_flags: str = "", start_flags: str = "", size: int = NODES) -> None:
        self.dir = box.dir / "cluster"
        self._quorate, self._box, self._start_flags = setup.quorate, box, start_flags.split()
        # One more than the nodes need, for `add`.
        self._base_port = free_ports(202 + size)
        flags = f"-o json --nodes {size} --base-port {self._base_port} {init_flags}"
        layout = json.loads(output_of(setup.quorate, "init", "--dir", self.dir, *flags.split()))
        self._tls = ssl.create_default_context(cafile=layout["ca_file"]) if layout["ca_file"] else None
        self.nodes = [self._start(node) for node in layout["nodes"]]
        for started in self.nodes:
            started.child.expect("ready")
        for started in self.nodes:
            self.await_caught_up(started)

    def _config(self, node_id: int) -> Path:
        return self.dir / f"node-{node_id}.toml"

    def _start(self, node: Report) -> Node:
        port, admin_port = (int(node[address].rpartition(":")[2]) for address in ("client", "admin"))
        return Node(node["id"], port, admin_port, self.dir / f"node-{node['id']}", self._spawn(node["id"]))

    def _spawn(self, node_id: int) -> Child:
        config = self._config(node_id)
        command = [self._quorate, "start", "--config", config, "--stop-with-stdin", "--set", "placement.pin=false", *self._start_flags]
        return self._box.spawn(f"node-{node_id}", command)

    def add(self, role: str) -> Node:
        flags = f"-o json --id {len(self.nodes) + 1} --base-port {self._base_port}"
        node = self._start(json.loads(output_of(self._quorate, "init", "--join", self._config(1), "--dir", self.dir, *flags.split())))
        node.child.expect("ready")
        output_of(self._quorate, "ctl", "members", "add", "--config", self._config(1), "--member", self._config(node.id), "--role", role)
        self.nodes.append(node)
        return node

    def voters(self) -> list[int]:
        members = json.loads(output_of(self._quorate, "ctl", "members", "--config", self._config(1), "-o", "json"))["members"]
        return [member["id"] for member in members if member["role"] == "voter"]

    def restart(self, node: Node) -> None:
        node.child = self._spawn(node.id)
        node.child.expect("ready")

    def connect(self, node: Node, timeout_seconds: float = 10) -> Resp:
        return Resp(node.port, timeout_seconds, self._tls)

    def await_caught_up(self, node: Node) -> None:
        """A linearizable read succeeds only once the node has applied every write that was acknowledged before."""

        def read() -> bool | None:
            node.child.check_alive()
            with closing(self.connect(node)) as client:
                client.send([("GET", "probe")])
                return None if isinstance(client.receive(), ErrorReply) else True

        wait_for(f"node {node.id} to catch up", read, 120)

    def leader(self) -> Node:
        def ask() -> Node | None:
            for node in self.nodes:
                with suppress(OSError), closing(self.connect(node, 2)) as client:
                    if b"role:master" in client.call("INFO", "replication"):
                        return node
            return None

        return wait_for("a leader", ask)
