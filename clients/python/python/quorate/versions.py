"""`Versions`: the `VERSION.*` commands."""

from collections.abc import Iterable
from typing import Any

from ._store import Cluster, as_dict, connect, execute


class Versions:
    """A history of named versions, ordered by version vectors, on a cluster or an engine."""

    def __init__(self, cluster: Cluster, key: str) -> None:
        self._client, self.key = connect(cluster), key

    def publish(self, name: str, writer: str, parents: Iterable[str] = (), data: bytes = b"") -> dict[str, int]:
        """Adds a version, and returns its vector. Repeating the call is harmless."""
        names = [parents] if isinstance(parents, str) else list(parents)
        return as_dict(self._ask("PUBLISH", name, writer, "PARENTS", len(names), *names, "DATA", bytes(data)))

    def merge(self, name: str, writer: str, data: bytes = b"") -> dict[str, int]:
        """Like `publish`, with all current heads as the parents."""
        return as_dict(self._ask("MERGE", name, writer, "DATA", bytes(data)))

    def compare(self, first: str, second: str) -> str:
        """One of "before", "after", "equal" and "concurrent"."""
        return str(self._ask("COMPARE", first, second).decode())

    def heads(self) -> list[str]:
        """The versions without children, oldest first."""
        return _texts(self._ask("HEADS"))

    def names(self, after: str | None = None) -> list[str]:
        """The next 1,000 names at most, in the order of publication."""
        return _texts(self._ask("LIST", *(() if after is None else ("AFTER", after))))

    def get(self, name: str) -> dict[str, Any] | None:
        """A version's writer, time, parents, vector and data."""
        if (reply := self._ask("GET", name)) is None:
            return None
        it = as_dict(reply)
        return it | {"writer": it["writer"].decode(), "parents": _texts(it["parents"]), "vector": as_dict(it["vector"])}

    def delete(self) -> None:
        """Removes the whole history."""
        execute(self._client, "DEL", self.key)

    def _ask(self, command: str, *words: object) -> Any:
        return execute(self._client, f"VERSION.{command}", self.key, *words)


def _texts(names: list[bytes]) -> list[str]:
    return [name.decode() for name in names]
