"""A redis-py client that names each write with `ONCE`, and can therefore retry it through any node."""

import collections
import contextlib
import os
import secrets
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias, TypeVar

import redis
from redis import exceptions
from redis.backoff import NoBackoff
from redis.client import EMPTY_RESPONSE
from redis.retry import Retry

from .errors import IndeterminateError

__all__ = ["IndeterminateCommandError", "Pipeline", "Redis"]

T = TypeVar("T")
_Command: TypeAlias = tuple[tuple[Any, ...], dict[str, Any]]
# redis-py has no annotations for most methods of a connection.
_Connection: TypeAlias = Any

# Reads, and commands that a node answers itself. They are safe to repeat. Any other command is named.
_UNNAMED = frozenset(
    """
    ACL AUTH CLIENT CLUSTER COMMAND CONFIG CONFLICT.LIST DBSIZE ECHO EVALSHA_RO EVAL_RO EXISTS EXPIRETIME
    FT.AGGREGATE FT.INFO FT.SEARCH FT._LIST GET GETRANGE HELLO HEXISTS HGET HGETALL HKEYS HLEN HMGET HRANDFIELD
    HSCAN HSTRLEN HVALS INFO JSON.ARRLEN JSON.GET JSON.MGET JSON.OBJKEYS JSON.TYPE KEYS KEYVERSION LATENCY LINDEX
    LLEN LPOS LRANGE MGET MODEL.AGGREGATE MODEL.INFO MODEL.PARAMS MODULE ONCE PEXPIRETIME PING PSUBSCRIBE PTTL
    PUBSUB PUNSUBSCRIBE QUIT RANDOMKEY READONLY READWRITE RECEIPT RESET ROLE SCAN SCARD SCRIPT SDIFF SELECT SINTER
    SINTERCARD SISMEMBER SLOWLOG SMEMBERS SMISMEMBER SRANDMEMBER SSCAN SSUBSCRIBE STRLEN SUBSCRIBE SUNION
    SUNSUBSCRIBE TIME TOUCH TTL TYPE UNSUBSCRIBE UNWATCH VERSION.COMPARE VERSION.GET VERSION.HEADS VERSION.LIST
    WAIT XINFO XLEN XPENDING XRANGE XREAD XREVRANGE ZCARD ZCOUNT ZDIFF ZINTER ZINTERCARD ZLEXCOUNT ZMSCORE
    ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANK ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN
    ZSCORE ZUNION
    """.split()  # noqa: SIM905
)
_TRANSACTION = frozenset({"MULTI", "EXEC", "DISCARD", "WATCH"})

_CODES: dict[type[Exception], str] = {
    exceptions.AuthenticationError: "NOAUTH",
    exceptions.BusyLoadingError: "LOADING",
    exceptions.ClusterCrossSlotError: "CROSSSLOT",
    exceptions.ClusterDownError: "CLUSTERDOWN",
    exceptions.OutOfMemoryError: "OOM",
    exceptions.TryAgainError: "TRYAGAIN",
    exceptions.ConnectionError: "DISCONNECTED",
    exceptions.TimeoutError: "DISCONNECTED",
}
_UNKNOWN = frozenset({"DISCONNECTED", "INDETERMINATE", "UNVERIFIED"})
_TRANSIENT = frozenset({"CLUSTERDOWN", "LOADING", "OVERLOADED", "TRYAGAIN", "WITNESS"})
# These say that one attempt did not run, and nothing about earlier attempts.
_REFUSED = frozenset({"CROSSSLOT", "EXECABORT", "EXPIRED", "NOAUTH", "OOM"})

# A group refuses the first command of an id that is older than ten minutes.
_ID_SECONDS = 300
# A pipeline without a transaction is sent in transactions of this many commands.
_CHUNK_COMMANDS = 256


class IndeterminateCommandError(IndeterminateError, exceptions.RedisError):
    """The client has given up on a command that has run once or not at all."""


def _code(error: Exception) -> str:
    for kind, code in _CODES.items():
        if isinstance(error, kind):
            return code
    text = str(error)
    if "this node is a witness" in text:
        return "WITNESS"
    if isinstance(error, exceptions.ExecAbortError):
        cause = text.partition("because of: ")[2].partition(" ")[0]
        return cause if cause in _TRANSIENT else "EXECABORT"
    return text.partition(" ")[0]


def _words(args: Sequence[Any]) -> list[Any]:
    """redis-py passes a command and its subcommand as one argument."""
    first = args[0].decode() if isinstance(args[0], bytes) else args[0]
    return [*first.upper().split(), *args[1:]]


@dataclass
class _Identity:
    """A client id. One call uses it at a time, so the record of its command cannot be displaced."""

    id: str
    process: int
    expires: float
    sequence: int = 0


@dataclass
class _Attempt:
    pool: redis.ConnectionPool
    connection: _Connection
    name: tuple[Any, ...] = ()
    keeps_connection: bool = False

    def send(self, commands: Iterable[Sequence[Any]]) -> None:
        # A health check could reconnect, and so drop a WATCH.
        self.connection.send_packed_command(self.connection.pack_commands(commands), check_health=False)


class _Received:
    """Stands in for a connection, so that redis-py converts a reply that has been read already."""

    def __init__(self, connection: _Connection, reply: Any) -> None:
        self._connection, self._reply = connection, reply

    def __getattr__(self, name: str) -> Any:
        return getattr(self._connection, name)

    def read_response(self, **_: object) -> Any:
        return self._reply


class Redis(redis.Redis):
    """`redis.Redis` for a Quorate cluster. It retries a command, also through other nodes, and never applies it twice.

    `nodes` are client addresses as `host:port`, and replace `host` and `port`. The client stays with one node until a
    command fails there. After `retry_timeout` seconds it raises the last error if the command has not run, and
    `IndeterminateCommandError` if that is unknown. All other arguments are those of `redis.Redis`.
    """

    def __init__(self, *args: Any, nodes: Iterable[str] = (), retry_timeout: float = 30.0, **options: Any) -> None:
        if isinstance(nodes, str):
            raise TypeError(f"nodes must be a list of addresses; pass [{nodes!r}]")
        addresses = [_address(node) for node in nodes]
        if addresses and (args or options.keys() & {"host", "port", "unix_socket_path", "connection_pool"}):
            raise ValueError(
                "nodes replaces host, port, unix_socket_path and connection_pool; list every node in nodes"
            )
        options = {"socket_timeout": 5.0, "socket_connect_timeout": 2.0, **options, "retry": Retry(NoBackoff(), 0)}
        first = {**options, **addresses[0]} if addresses else options
        super().__init__(*args, **first)
        self._others = [redis.Redis(**options, **address) for address in addresses[1:]]
        self._pools = [client.connection_pool for client in (self, *self._others)]
        self._current = 0
        self._identities: collections.deque[_Identity] = collections.deque()
        self.retry_timeout = retry_timeout

    def close(self) -> None:
        for client in getattr(self, "_others", ()):
            client.close()
        super().close()

    def pipeline(self, transaction: bool = True, shard_hint: object = None) -> "Pipeline":
        return Pipeline(self, transaction)

    def execute_command(self, *args: Any, **options: Any) -> Any:
        words = _words(args)
        if words[0] in _TRANSACTION:
            raise exceptions.DataError(f"{words[0]} needs one connection; use pipeline() or transaction()")

        def run(attempt: _Attempt) -> Any:
            attempt.send([(*attempt.name, *words)])
            return self._parse(attempt.connection, (args, options))

        try:
            return self._retry(run, named=words[0] not in _UNNAMED)
        except exceptions.ClusterCrossSlotError:
            if words[0] not in ("FLUSHALL", "FLUSHDB"):
                raise
        # A command that spans groups cannot be named.
        return self._retry(run, named=False, repeatable=False)

    def _parse(self, connection: _Connection, command: _Command) -> Any:
        parse: Callable[..., Any] = self.parse_response
        return parse(connection, command[0][0], **command[1])

    def _retry(self, run: Callable[[_Attempt], T], *, named: bool, repeatable: bool = True) -> T:
        deadline, pause = time.monotonic() + self.retry_timeout, 0.005
        identity: _Identity | None = None
        may_have_run = False
        while True:
            node, is_sent = self._current, False
            try:
                with self._connect(self._pools[node]) as attempt:
                    if named:
                        identity = identity or self._next_name(attempt)
                        attempt.name = ("ONCE", identity.id, identity.sequence)
                    is_sent = True
                    result = run(attempt)
            except (exceptions.ConnectionError, exceptions.TimeoutError, exceptions.ResponseError) as error:
                code = _code(error)
                may_have_run |= is_sent and code in _UNKNOWN and (named or not repeatable)
                is_transient = code in _UNKNOWN or code in _TRANSIENT
                if code == "EXPIRED" and named and not may_have_run:
                    identity, is_transient = None, True
                if code == "WITNESS" and len(self._pools) == 1:
                    is_transient = False
                if is_transient and time.monotonic() + pause < deadline and (repeatable or not may_have_run):
                    self._current = (node + 1) % len(self._pools)
                    time.sleep(pause)
                    pause = min(2 * pause, 0.25)
                    continue
                self._release(identity)
                if may_have_run and (is_transient or code in _REFUSED or "feature level" in str(error)):
                    message = f"the command has run once or not at all; read before you send it again. Cause: {error}"
                    raise IndeterminateCommandError(message) from error
                raise
            self._release(identity)
            return result

    @contextlib.contextmanager
    def _connect(self, pool: Any) -> Iterator[_Attempt]:
        attempt = _Attempt(pool, pool.get_connection())
        try:
            yield attempt
        except BaseException as error:
            # Replies may be unread, or a WATCH may be left.
            if attempt.keeps_connection or not isinstance(error, exceptions.ResponseError):
                attempt.connection.disconnect()
            attempt.keeps_connection = False
            raise
        finally:
            if not attempt.keeps_connection:
                pool.release(attempt.connection)

    def _next_name(self, attempt: _Attempt) -> _Identity:
        with contextlib.suppress(IndexError):
            while True:
                identity = self._identities.pop()
                if identity.process == os.getpid() and time.monotonic() < identity.expires:
                    identity.sequence += 1
                    return identity
        attempt.send([("TIME",)])
        seconds, microseconds = attempt.connection.read_response()
        client_id = f"{int(seconds) * 1000 + int(microseconds) // 1000}-{secrets.token_hex(12)}"
        return _Identity(client_id, os.getpid(), time.monotonic() + _ID_SECONDS)

    def _release(self, identity: _Identity | None) -> None:
        if identity is not None:
            self._identities.append(identity)


def _address(node: str) -> dict[str, Any]:
    host, _, port = node.rpartition(":")
    if not host or not port.isdigit():
        raise ValueError(f"the node {node!r} is not of the form host:port")
    return {"host": host.strip("[]"), "port": int(port)}


class Pipeline(redis.client.Pipeline):
    """The pipeline of `Redis`. A transaction runs at most once; a watched one raises `WatchError` if it did not run."""

    def __init__(self, client: Redis, transaction: bool) -> None:
        super().__init__(client.connection_pool, client.response_callbacks, transaction, None)
        self._client, self._is_transaction = client, transaction

    def immediate_execute_command(self, *args: Any, **options: Any) -> Any:
        name = _words(args)[0]
        if name not in ("WATCH", "UNWATCH"):
            # Reads are linearizable, so any connection may serve them after the WATCH.
            return self._client.execute_command(*args, **options)
        if self.connection is not None:
            execute: Callable[..., Any] = super().immediate_execute_command
            return execute(*args, **options)

        def watch(attempt: _Attempt) -> Any:
            attempt.keeps_connection = True
            attempt.send([args])
            reply = self._client._parse(attempt.connection, (args, options))
            self.connection_pool, self.connection, self.watching = attempt.pool, attempt.connection, True
            return reply

        return self._client._retry(watch, named=False)

    def execute(self, raise_on_error: bool = True) -> list[Any]:
        commands = list(self.command_stack)
        try:
            for args, _ in commands:
                if _words(args)[0] in _TRANSACTION:
                    raise exceptions.DataError(f"{args[0]} cannot be queued; use the pipeline's watch() and multi()")
            if self._is_transaction or self.explicit_transaction:
                results = self._transact(commands) if commands or self.watching else []
            else:
                chunks = (commands[at : at + _CHUNK_COMMANDS] for at in range(0, len(commands), _CHUNK_COMMANDS))
                results = [result for chunk in chunks for result in self._run_in_order(chunk)]
        finally:
            self.reset()
        if raise_on_error:
            raise_first_error: Callable[..., None] = self.raise_first_error
            raise_first_error(commands, results)
        return results

    def _run_in_order(self, commands: list[_Command]) -> list[Any]:
        if all(_words(args)[0] in _UNNAMED for args, _ in commands):
            return self._client._retry(lambda attempt: self._read_all(attempt, commands), named=False)
        # Retrying single commands of a pipeline could reorder them. Retrying one transaction cannot.
        try:
            return self._transact(commands)
        except exceptions.ResponseError as error:
            if _code(error) not in _REFUSED:
                raise
        # The commands do not fit one transaction, and none has run.
        results: list[Any] = []
        for args, options in commands:
            try:
                results.append(self._client.execute_command(*args, **options))
            except exceptions.ResponseError as error:
                results.append(error)
        return results

    def _read_all(self, attempt: _Attempt, commands: list[_Command]) -> list[Any]:
        queued = [args for args, options in commands if EMPTY_RESPONSE not in options]
        attempt.send(queued)
        replies = [_read(attempt.connection) for _ in queued]
        for reply in replies:
            if isinstance(reply, Exception) and _code(reply) in _TRANSIENT | _UNKNOWN:
                raise reply
        return self._convert(attempt.connection, commands, iter(replies))

    def _transact(self, commands: list[_Command]) -> list[Any]:
        queued = [args for args, options in commands if EMPTY_RESPONSE not in options]
        is_watched = self.watching

        def run(attempt: _Attempt) -> list[Any] | None:
            watcher: _Connection = self.connection
            end = "DISCARD" if is_watched else "EXEC"
            # Only the connection that sent WATCH may run the transaction. On any other, DISCARD asks for its outcome.
            if self.watching and watcher._sock is not None:
                attempt, end = _Attempt(attempt.pool, watcher, attempt.name), "EXEC"
            self.watching = False
            try:
                attempt.send([("MULTI",), *queued, (*attempt.name, end)])
                replies = [_read(attempt.connection) for _ in range(len(queued) + 2)]
            except BaseException:
                attempt.connection.disconnect()
                raise
            if isinstance(replies[-1], Exception):
                raise _cause(replies)
            return None if replies[-1] is None else self._convert(attempt.connection, commands, iter(replies[-1]))

        results = self._client._retry(run, named=True)
        if results is None:
            raise exceptions.WatchError("Watched variable changed.")
        return results

    def _convert(self, connection: _Connection, commands: list[_Command], replies: Iterator[Any]) -> list[Any]:
        def convert(command: _Command) -> Any:
            if EMPTY_RESPONSE in command[1]:
                return command[1][EMPTY_RESPONSE]
            reply = next(replies)
            return reply if isinstance(reply, Exception) else self._client._parse(_Received(connection, reply), command)

        return [convert(command) for command in commands]


def _read(connection: _Connection) -> Any:
    try:
        return connection.read_response()
    except exceptions.ResponseError as error:
        return error


def _cause(replies: list[Any]) -> Exception:
    """The error of a failed transaction, which names the command that could not be queued."""
    first: Exception = next(reply for reply in replies if isinstance(reply, Exception))
    if first is replies[-1] or _code(first) in _TRANSIENT or _code(first) in _REFUSED:
        return first
    return exceptions.ExecAbortError(f"Transaction discarded because of: {first}")
