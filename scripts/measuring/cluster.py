"""A local cluster, for the cases that need more control than `quorate bench` gives."""

import itertools
import json
import socket
import ssl
from contextlib import closing, suppress
from typing import Any

from local_cluster import LOOPBACK, LocalCluster, Node, Sandbox, wait_for

from .clients import Command, ErrorReply, Resp
from .model import MeasureError, Setup

NODES = 5


class Cluster(LocalCluster):
    PROBE: Command = ("GET", "probe")

    def __init__(self, setup: Setup, box: Sandbox, init_flags: str = "", start_flags: str = "", size: int = NODES) -> None:
        super().__init__(setup.quorate, box, size, init_flags, f"--set placement.pin=false {start_flags}")
        self._tls = ssl.create_default_context(cafile=self.layout["ca_file"]) if self.layout["ca_file"] else None
        self.await_ready(self.nodes)

    def start_proxy(self, links: dict[str, str]) -> None:
        """For `before_start`. Of each pair the node with the higher id dials, so its configuration gets the proxy's address for the other."""
        peers = {node["id"]: node["peer"] for node in self.layout["nodes"]}
        flags = [f"--detour={b},{a}={LOOPBACK}:0,{peers[a]}" for a, b in itertools.combinations(peers, 2)]
        flags += [f"--shape={link} {shape}" for link, shape in links.items()]
        proxy = self.box.spawn("proxy", [self.program, "proxy", "run", "--stop-with-stdin", "-o", "json", f"--control={LOOPBACK}:0", *flags])
        ready = json.loads("{" + proxy.expect("{"))
        self.control = ready["control"]
        for detour in ready["detours"]:
            config = self.config(int(detour["from"]))
            config.write_text(config.read_text().replace(f'"{peers[int(detour["to"])]}"', f'"{detour["listen"]}"'))

    def shape(self, links: str, shape: str) -> None:
        with socket.create_connection((LOOPBACK, int(self.control.rpartition(":")[2])), 10) as connection, connection.makefile() as replies:
            connection.sendall(f"set {links} {shape}\n".encode())
            if "error" in (reply := json.loads(replies.readline())):
                raise MeasureError(f"the proxy refuses `{links} {shape}`: {reply['error']}")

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
                client.send([self.PROBE])
                return None if isinstance(client.receive(), ErrorReply) else True

        wait_for(f"node {node.id} to catch up", read, 120)

    def await_ready(self, nodes: list[Node]) -> None:
        for node in nodes:
            self.await_caught_up(node)

    def leader(self) -> Node:
        def ask() -> Node | None:
            for node in self.nodes:
                with suppress(OSError), closing(self.connect(node, 2)) as client:
                    if b"role:master" in client.call("INFO", "replication"):
                        return node
            return None

        return wait_for("a leader", ask)
