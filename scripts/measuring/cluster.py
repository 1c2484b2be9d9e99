"""A local cluster, for the cases that need more control than `quorate bench` gives."""

import ssl
from contextlib import closing, suppress
from typing import Any

from local_cluster import LocalCluster, Node, Sandbox, wait_for

from .clients import ErrorReply, Resp
from .model import Setup

NODES = 5


class Cluster(LocalCluster):
    def __init__(self, setup: Setup, box: Sandbox, init_flags: str = "", start_flags: str = "", size: int = NODES) -> None:
        super().__init__(setup.quorate, box, size, init_flags, f"--set placement.pin=false {start_flags}")
        self._tls = ssl.create_default_context(cafile=self.layout["ca_file"]) if self.layout["ca_file"] else None
        for node in self.nodes:
            self.await_caught_up(node)

    def ctl(self, *words: object) -> Any:
        return self.box.run(self.program, "ctl", *words, "--config", self.config(1))

    def add(self, role: str) -> Node:
        node = self.join()
        self.ctl("members", "add", "--member", self.config(node.id), "--role", role)
        return node

    def voters(self) -> list[int]:
        return [member["id"] for member in self.ctl("members")["members"] if member["role"] == "voter"]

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
