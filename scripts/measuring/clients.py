"""Minimal RESP and HTTP clients, for single commands and checks. Sustained load comes from `quorate bench`."""

import http.client
import socket
import ssl
from collections.abc import Sequence
from contextlib import closing
from typing import Any, NamedTuple

from local_cluster import LOOPBACK

from .model import MeasureError

Command = Sequence[str | int | bytes]
# The errors that a fault may cause, and which promise that the command has not run.
NOT_RUN = ("CLUSTERDOWN", "LOADING", "OVERLOADED", "TRYAGAIN")
TRANSIENT = (*NOT_RUN, "INDETERMINATE")


class ErrorReply(NamedTuple):
    text: str


class Resp:
    def __init__(self, port: int, timeout_seconds: float = 10, tls: ssl.SSLContext | None = None) -> None:
        plain = socket.create_connection((LOOPBACK, port), timeout_seconds)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket = tls.wrap_socket(plain, server_hostname=LOOPBACK) if tls else plain
        self._input = self._socket.makefile("rb")

    def close(self) -> None:
        self._input.close()
        self._socket.close()

    def fileno(self) -> int:
        return self._socket.fileno()

    @staticmethod
    def encode(commands: Sequence[Command]) -> bytes:
        parts = []
        for command in commands:
            words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
            parts += [b"*%d\r\n" % len(words), *(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)]
        return b"".join(parts)

    def send(self, commands: Sequence[Command]) -> None:
        self._socket.sendall(self.encode(commands))

    def receive(self) -> Any:
        line = self._input.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the server closed the connection")
        kind, rest = line[:1], line[1:-2]
        if kind == b"+":
            return rest
        if kind == b"-":
            return ErrorReply(rest.decode(errors="replace"))
        number = int(rest)
        if kind == b":":
            return number
        if number < 0:
            return None
        if kind == b"*":
            return [self.receive() for _ in range(number)]
        data = self._input.read(number + 2)
        if len(data) < number + 2:
            raise ConnectionError("the server closed the connection")
        return data[:-2]

    def call(self, *command: str | int | bytes) -> Any:
        self.send([command])
        reply = self.receive()
        if isinstance(reply, ErrorReply):
            raise MeasureError(f"{command[0]!s} was refused: {reply.text}")
        return reply

    def call_encoded(self, request: bytes, count: int) -> None:
        """Sends a pipeline of `count` commands, all of which must succeed."""
        self._socket.sendall(request)
        for _ in range(count):
            if isinstance(reply := self.receive(), ErrorReply):
                raise MeasureError(f"a command was refused: {reply.text}")


class AdminTls(NamedTuple):
    context: ssl.SSLContext
    read_token: str


def request(port: int, path: str, token: str | None = None, tls: AdminTls | None = None) -> str:
    """A GET, or with the admin token a POST."""
    secure = tls and http.client.HTTPSConnection(LOOPBACK, port, timeout=10, context=tls.context)
    bearer = token or (tls and tls.read_token)
    with closing(secure or http.client.HTTPConnection(LOOPBACK, port, timeout=10)) as connection:
        try:
            connection.request("POST" if token else "GET", path, headers={"Authorization": f"Bearer {bearer}"} if bearer else {})
            text = (response := connection.getresponse()).read().decode()
        except http.client.HTTPException as error:
            raise ConnectionError(f"no answer to {path} on port {port}: {error!r}") from error
    if response.status != http.HTTPStatus.OK:
        raise ConnectionError(f"{path} on port {port} is refused: {text}")
    return text


def metrics(port: int, tls: AdminTls | None = None) -> dict[str, float]:
    """A server's Prometheus metrics, each summed over its labels."""
    sums: dict[str, float] = {}
    for line in request(port, "/metrics", tls=tls).splitlines():
        if line and not line.startswith("#"):
            series, _, value = line.rpartition(" ")
            name = series.partition("{")[0]
            sums[name] = sums.get(name, 0) + float(value)
    return sums
