"""A redis-py client that names each write with `ONCE`, and can therefore retry it through any node."""

import collections
import contextlib
import functools
import itertools
import os
import re
import secrets
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import redis
from redis import exceptions
from redis.backoff import NoBackoff
from redis.client import EMPTY_RESPONSE, NEVER_DECODE
from redis.commands import json, search
from redis.retry import Retry

from ._blocking import Wait, text, wait_of
from .errors import IndeterminateError

__all__ = ["IndeterminateCommandError", "Pipeline", "Redis"]

type _Command = tuple[tuple[Any, ...], dict[str, Any]]
# redis-py has no annotations for most methods of a connection.
type _Connection = Any
type _Connect = Callable[[redis.ConnectionPool], contextlib.AbstractContextManager[_Attempt]]

# Reads, and commands that a node answers itself. They are safe to repeat. Any other command is named.
_UNNAMED = frozenset(
    """
    ACL AUTH BITCOUNT BITFIELD_RO BITPOS CLIENT CLUSTER COMMAND CONFIG CONFLICT.LIST DBSIZE DUMP ECHO EVALSHA_RO
    EVAL_RO EXISTS EXPIRETIME FT.AGGREGATE FT.ALIASLIST FT.CURSOR FT.EXPLAIN FT.HYBRID FT.INFO FT.PROFILE FT.SEARCH
    FT._LIST GEODIST GEOHASH GEOPOS GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH GET GETBIT GETRANGE HELLO HEXISTS
    HEXPIRETIME HGET HGETALL HKEYS HLEN HMGET HPEXPIRETIME HPTTL HRANDFIELD HSCAN HSTRLEN HTTL HVALS INFO
    JSON.ARRINDEX JSON.ARRLEN JSON.GET JSON.MGET JSON.OBJKEYS JSON.OBJLEN JSON.STRLEN JSON.TYPE KEYS KEYVERSION
    LATENCY LINDEX LLEN LPOS LRANGE MEMORY MGET MODEL.AGGREGATE MODEL.INFO MODEL.PARAMS MODULE ONCE PEXPIRETIME
    PFCOUNT PING PSUBSCRIBE PTTL PUBSUB PUNSUBSCRIBE QUIT RANDOMKEY READONLY READWRITE RECEIPT RESET ROLE SCAN SCARD
    SCRIPT SDIFF SELECT SENTINEL SINTER SINTERCARD SISMEMBER SLOWLOG SMEMBERS SMISMEMBER SORT_RO SRANDMEMBER SSCAN
    SSUBSCRIBE STRLEN SUBSCRIBE SUNION SUNSUBSCRIBE TIME TOUCH TTL TYPE UNSUBSCRIBE UNWATCH VERSION.COMPARE
    VERSION.GET VERSION.HEADS VERSION.LIST WAIT XINFO XLEN XPENDING XRANGE XREAD XREVRANGE ZCARD ZCOUNT ZDIFF ZINTER
    ZINTERCARD ZLEXCOUNT ZMSCORE ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANK ZREVRANGE ZREVRANGEBYLEX
    ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE ZUNION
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
_TIMEOUTS = {"socket_timeout": 5.0, "socket_connect_timeout": 2.0}
_POLL_SECONDS_MAX = 0.05
# A blocked write is attempted this often even if its keys look the same: its consumer group may have changed.
_ATTEMPT_SECONDS = 1.0


class IndeterminateCommandError(IndeterminateError, exceptions.RedisError):
    """The client has given up on a command that has run once or not at all."""


def _code(error: Exception) -> str:
    for kind, code in _CODES.items():
        if isinstance(error, kind):
            return code
    message = str(error)
    if "this node is a witness" in message:
        return "WITNESS"
    if isinstance(error, exceptions.ExecAbortError):
        cause = message.partition("because of: ")[2].partition(" ")[0]
        return cause if cause in _TRANSIENT else "EXECABORT"
    code = message.partition(" ")[0]
    # A script may have an error EXPIRED of its own, and must not run again under a new id.
    return "ERR" if code == "EXPIRED" and "an earlier attempt may have run" not in message else code


def _cannot_be_named(error: Exception) -> bool:
    """Whether the node refused the name, and may take the command without it."""
    message = str(error)
    return message.startswith("ONCE needs consensus") or message.endswith(("send it without ONCE", "' after ONCE"))


def _is_final(error: BaseException) -> bool:
    """Whether it leaves the connection usable, and would be the same at another node."""
    if isinstance(error, exceptions.DataError):
        return True
    return isinstance(error, exceptions.ResponseError) and _code(error) not in _TRANSIENT | _UNKNOWN


def _words(args: Sequence[Any]) -> list[Any]:
    """redis-py splits the first argument at spaces."""
    name, *rest = args[0].split() or [""]
    return [text(name).upper(), *rest, *args[1:]]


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

    def wait(self, seconds: float) -> None:
        """Waits for a reply, before the socket's timeout begins to count."""
        end = time.monotonic() + seconds
        while (left := end - time.monotonic()) > 0:
            if self.connection.can_read(timeout=min(left, 3600)):
                return


class _Received:
    """Stands in for a connection, so that redis-py converts a reply that has been read already."""

    def __init__(self, connection: _Connection, reply: Any) -> None:
        self._connection, self._reply = connection, reply

    def __getattr__(self, name: str) -> Any:
        return getattr(self._connection, name)

    def read_response(self, **_: object) -> Any:
        return self._reply


class _Modules:
    """redis-py's namespaces for JSON and search would make pipelines of their own, which are neither named nor retried."""

    def json(self, *args: Any, **options: Any) -> _Json:
        make: Callable[..., _Json] = _Json
        return make(self, **dict(zip(("encoder", "decoder"), args, strict=False)), **options)

    def ft(self, index_name: str = "idx") -> _Search:
        make: Callable[..., _Search] = _Search
        return make(self, index_name)


class Redis(_Modules, redis.Redis):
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
        # The connection is made by the first command, which can turn to another node.
        self._is_single = options.pop("single_connection_client", False)
        self._addresses, self._arguments = addresses, (args, options)
        options = {**_TIMEOUTS, **options, "retry": Retry(NoBackoff(), 0)}
        first = {**options, **addresses[0]} if addresses else options
        super().__init__(*args, **first)
        self._others = [redis.Redis(**options, **address) for address in addresses[1:]]
        self._pools = [client.connection_pool for client in (self, *self._others)]
        self._current = 0
        self._identities: collections.deque[_Identity] = collections.deque()
        self._single: _Attempt | None = None
        self._single_lock = threading.RLock()
        self.retry_timeout = retry_timeout

    @classmethod
    def from_url(cls, url: str, **options: Any) -> Redis:
        own = {
            name: options.pop(name) for name in options.keys() & {"nodes", "retry_timeout", "single_connection_client"}
        }
        client = cls(connection_pool=redis.ConnectionPool.from_url(url, **{**_TIMEOUTS, **options}), **own)
        client.auto_close_connection_pool = True
        client._arguments = (), {"url": url, **options}
        return client

    def close(self) -> None:
        if single := getattr(self, "_single", None):
            self._single = None
            single.pool.release(single.connection)
        for client in getattr(self, "_others", ()):
            client.close()
        super().close()

    def client(self) -> Redis:
        client = type(self)(connection_pool=self.connection_pool, single_connection_client=True)
        client._pools, client._current, client.retry_timeout = self._pools, self._current, self.retry_timeout
        client._addresses, client._arguments = self._addresses, self._arguments
        return client

    def pipeline(self, transaction: bool = True, shard_hint: object = None) -> Pipeline:
        return Pipeline(self, transaction)

    def pubsub(self, **options: Any) -> Any:
        return self._subscriber.pubsub(**options)

    @functools.cached_property
    def _subscriber(self) -> Any:
        """A plain client: a subscriber needs redis-py's own timeouts and retries, by which it subscribes again."""
        args, options = self._arguments
        client = redis.Redis.from_url(**options) if "url" in options else redis.Redis(*args, **options)
        if self._addresses:
            pool = client.connection_pool
            pool.connection_class = _roaming(pool.connection_class, self._addresses)
        self._others.append(client)
        return client

    def execute_command(self, *args: Any, **options: Any) -> Any:
        return self._run((args, options), self, self._connect_single if self._is_single else _connect)

    def _run(self, command: _Command, parser: redis.Redis, connect: _Connect) -> Any:
        """Runs one command, and converts its reply with the callbacks of `parser`."""
        words = _words(command[0])
        if words[0] in _TRANSACTION:
            raise exceptions.DataError(f"{words[0]} needs one connection; use pipeline() or transaction()")
        wait = wait_of(words)
        if wait and words[0] not in _UNNAMED:
            return _parse(parser, self._block(command, wait, connect), command)

        def run(attempt: _Attempt) -> Any:
            attempt.send([(*attempt.name, *words)])
            if wait:
                attempt.wait(wait.seconds)
            return _parse(parser, attempt.connection, command)

        return self._retry(run, connect, named=False) if words[0] in _UNNAMED else self._write(run, connect)

    def _block(self, command: _Command, wait: Wait, connect: _Connect) -> _Received:
        """A named command never waits at the node. So this polls its keys with reads, and attempts it again."""
        words, end = _words(command[0]), time.monotonic() + wait.seconds
        is_pop = words[0] != "XREADGROUP"

        def take(attempt: _Attempt) -> _Received:
            attempt.send([(*attempt.name, *words)])
            reply = attempt.connection.read_response(disable_decoding=NEVER_DECODE in command[1])
            return _Received(attempt.connection, reply)

        def look(attempt: _Attempt) -> list[Any]:
            attempt.send(("EXISTS", key) if is_pop else ("XREVRANGE", key, "+", "-", "COUNT", 1) for key in wait.keys)
            replies = [_read(attempt.connection, disable_decoding=True) for _ in wait.keys]
            # The user may lack the right to these reads. The next attempt reports any other error.
            return [0 if isinstance(reply, Exception) else reply for reply in replies]

        seen: list[Any] = []
        while (received := self._retry(take, connect, named=True)).read_response() is None and time.monotonic() < end:
            before = [0] * len(wait.keys) if is_pop else seen
            pause, due = 0.001, min(end, time.monotonic() + _ATTEMPT_SECONDS)
            while (left := due - time.monotonic()) > 0:
                time.sleep(min(pause, left))
                pause = min(2 * pause, _POLL_SECONDS_MAX)
                if (seen := self._retry(look, connect, named=False)) != before:
                    break
        return received

    def _write[T](self, run: Callable[[_Attempt], T], connect: _Connect) -> T:
        try:
            return self._retry(run, connect, named=True)
        except exceptions.ResponseError as error:
            if not _cannot_be_named(error):
                raise
        return self._retry(run, connect, named=False, repeatable=False)

    def _retry[T](self, run: Callable[[_Attempt], T], connect: _Connect, *, named: bool, repeatable: bool = True) -> T:
        deadline, pause = 0.0, 0.005
        identity: _Identity | None = None
        may_have_run, earliest_ms = False, 0
        while True:
            node, is_sent = self._current, False
            try:
                with connect(self._pools[node]) as attempt:
                    if named:
                        identity = identity or self._next_name(attempt, earliest_ms)
                        attempt.name = ("ONCE", identity.id, identity.sequence)
                    is_sent = True
                    result = run(attempt)
            except (exceptions.ConnectionError, exceptions.TimeoutError, exceptions.ResponseError) as error:
                code, deadline = _code(error), deadline or time.monotonic() + self.retry_timeout
                may_have_run |= is_sent and code in _UNKNOWN and (named or not repeatable)
                is_transient = code in _UNKNOWN or code in _TRANSIENT
                if code == "EXPIRED" and named and not may_have_run:
                    identity, is_transient = None, True
                    if named_time := re.search(r"with the time (\d+) or later", str(error)):
                        earliest_ms = int(named_time[1])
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
    def _connect_single(self, pool: Any) -> Iterator[_Attempt]:
        with self._single_lock:
            single = self._single or _Attempt(pool, pool.get_connection())
            try:
                self._single = single
                yield _Attempt(single.pool, single.connection)
            except BaseException as error:
                if not _is_final(error):
                    self._single = None
                    single.connection.disconnect()
                    single.pool.release(single.connection)
                raise

    def _next_name(self, attempt: _Attempt, earliest_ms: int) -> _Identity:
        with contextlib.suppress(IndexError):
            while not earliest_ms:
                identity = self._identities.pop()
                if identity.process == os.getpid() and time.monotonic() < identity.expires:
                    identity.sequence += 1
                    return identity
        attempt.send([("TIME",)])
        seconds, microseconds = attempt.connection.read_response()
        client_id = f"{max(earliest_ms, int(seconds) * 1000 + int(microseconds) // 1000)}-{secrets.token_hex(12)}"
        return _Identity(client_id, os.getpid(), time.monotonic() + _ID_SECONDS)

    def _release(self, identity: _Identity | None) -> None:
        if identity is not None:
            self._identities.append(identity)


@contextlib.contextmanager
def _connect(pool: Any) -> Iterator[_Attempt]:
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


def _roaming(base: Any, addresses: list[dict[str, Any]]) -> Any:
    """A class of connections that take the nodes in turn, and skip those that are down."""
    turns = itertools.count()

    def connect(connection: _Connection) -> Any:
        start = next(turns) % len(addresses)
        for address in addresses[start:] + addresses[:start]:
            connection.host, connection.port = address["host"], address["port"]
            try:
                return base._connect(connection)
            except OSError as error:
                failure = error
        raise failure

    return type(base.__name__, (base,), {"_connect": connect})


def _address(node: str) -> dict[str, Any]:
    host, _, port = node.rpartition(":")
    if not host or not port.isdigit():
        raise ValueError(f"the node {node!r} is not of the form host:port")
    return {"host": host.strip("[]"), "port": int(port)}


class Pipeline(_Modules, redis.client.Pipeline):
    """The pipeline of `Redis`. A transaction runs at most once; a watched one raises `WatchError` if it did not run."""

    def __init__(self, client: Redis, transaction: bool) -> None:
        super().__init__(client.connection_pool, client.response_callbacks, transaction, None)
        self._client, self._is_transaction = client, transaction

    def pipeline(self, transaction: bool = True, shard_hint: object = None) -> Pipeline:
        return Pipeline(self._client, transaction)

    def immediate_execute_command(self, *args: Any, **options: Any) -> Any:
        name = _words(args)[0]
        if name not in ("WATCH", "UNWATCH"):
            return self._client._run((args, options), self, self._connect)
        if self.connection is not None:
            execute: Callable[..., Any] = super().immediate_execute_command
            return execute(*args, **options)
        if self.watching and name == "WATCH":
            self.reset()
            raise exceptions.WatchError("The connection broke while watching one or more keys")

        def watch(attempt: _Attempt) -> Any:
            attempt.keeps_connection = True
            attempt.send([args])
            reply = _parse(self, attempt.connection, (args, options))
            self.connection_pool, self.connection = attempt.pool, attempt.connection
            return reply

        return self._client._retry(watch, _connect, named=False)

    @contextlib.contextmanager
    def _connect(self, pool: Any) -> Iterator[_Attempt]:
        """The connection that sent WATCH, until it fails. Reads are linearizable, so any other may serve them then."""
        watcher: _Connection = self.connection
        if watcher is None:
            with _connect(pool) as attempt:
                yield attempt
            return
        try:
            if watcher._sock is None:
                raise exceptions.ConnectionError("the connection that sent WATCH is closed")
            yield _Attempt(self.connection_pool, watcher)
        except BaseException as error:
            if not _is_final(error):
                self.connection = None
                watcher.disconnect()
                self.connection_pool.release(watcher)
            raise

    def execute(self, raise_on_error: bool = True) -> list[Any]:
        commands = list(self.command_stack)
        try:
            for args, _ in commands:
                if _words(args)[0] in _TRANSACTION:
                    raise exceptions.DataError(f"{args[0]} cannot be queued; use the pipeline's watch() and multi()")
            if self.scripts:
                load_scripts: Callable[[], None] = self.load_scripts
                load_scripts()
            if self._is_transaction or self.explicit_transaction:
                results = self._transact(commands) if commands or self.watching else []
            else:
                results = [result for chunk in _chunks(commands) for result in self._run_in_order(chunk)]
        except _NotQueuedError as refusal:
            annotate: Callable[..., None] = self.annotate_exception
            annotate(refusal.error, refusal.index + 1, commands[refusal.index][0])
            raise refusal.error from None
        finally:
            self.reset()
        if raise_on_error:
            raise_first_error: Callable[..., None] = self.raise_first_error
            raise_first_error(commands, results)
        return results

    def _run_in_order(self, commands: list[_Command]) -> list[Any]:
        if len(commands) > 1:
            if all(_words(args)[0] in _UNNAMED for args, _ in commands):
                return self._client._retry(
                    lambda attempt: self._read_all(attempt, commands), self._connect, named=False
                )
            # Retrying single commands of a pipeline could reorder them. Retrying one transaction cannot.
            try:
                return self._transact(commands)
            except exceptions.ResponseError as error:
                # Otherwise the commands do not fit one transaction, and none has run.
                if _code(error) not in _REFUSED:
                    raise
        return [_result(self._client._run, command, self, self._connect) for command in commands]

    def _read_all(self, attempt: _Attempt, commands: list[_Command]) -> list[Any]:
        attempt.send(args for args, _ in commands)
        results = [_result(_parse, self, attempt.connection, command) for command in commands]
        for result in results:
            if isinstance(result, Exception) and not _is_final(result):
                raise result
        return results

    def _transact(self, commands: list[_Command]) -> list[Any]:
        queued = {index: args for index, (args, options) in enumerate(commands) if EMPTY_RESPONSE not in options}
        is_watched = self.watching

        def run(attempt: _Attempt) -> list[Any] | None:
            # Only the connection that sent WATCH may run the transaction. On any other, DISCARD asks for its outcome.
            is_lost = is_watched and not (self.watching and self.connection is not None)
            attempt.send([("MULTI",), *queued.values(), (*attempt.name, "DISCARD" if is_lost else "EXEC")])
            self.watching = False
            begun, *replies, outcome = [_read(attempt.connection) for _ in range(len(queued) + 2)]
            if isinstance(begun, Exception):
                raise begun
            if not isinstance(outcome, Exception):
                return None if outcome is None else self._convert(attempt.connection, commands, iter(outcome))
            for index, reply in zip(queued, replies, strict=True):
                if isinstance(reply, Exception):
                    raise _NotQueuedError(index, reply) if _is_final(reply) else reply
            raise outcome

        results = self._client._write(run, self._connect)
        if results is None:
            raise exceptions.WatchError("Watched variable changed.")
        return results

    def _convert(self, connection: _Connection, commands: list[_Command], replies: Iterator[Any]) -> list[Any]:
        def convert(command: _Command) -> Any:
            if EMPTY_RESPONSE in command[1]:
                return command[1][EMPTY_RESPONSE]
            reply = next(replies)
            options = {name: value for name, value in command[1].items() if name != NEVER_DECODE}
            return (
                reply
                if isinstance(reply, Exception)
                else _parse(self, _Received(connection, reply), (command[0], options))
            )

        return [convert(command) for command in commands]


class _NotQueuedError(exceptions.ExecAbortError):
    """A transaction has not run, because the node refused its command at `index`."""

    def __init__(self, index: int, error: Exception) -> None:
        super().__init__(f"Transaction discarded because of: {error}")
        self.index, self.error = index, error


class _Json(json.JSON):
    def pipeline(self, transaction: bool = True, shard_hint: object = None) -> Any:
        return _adopt(self.client, super().pipeline, transaction)


class _Search(search.Search):
    def pipeline(self, transaction: bool = True, shard_hint: object = None) -> Any:
        return _adopt(self.client, super().pipeline, transaction)


def _adopt(owner: Redis | Pipeline, make: Callable[..., Any], transaction: bool) -> Any:
    """A `Pipeline` with the commands, callbacks and settings of the one that `make` returns."""
    pipe = make(transaction)
    pipe.__class__ = _pipeline_with(pipe.__class__)
    pipe._client, pipe._is_transaction = owner._client if isinstance(owner, Pipeline) else owner, transaction
    return pipe


@functools.cache
def _pipeline_with(base: type) -> type:
    return type("Pipeline", (Pipeline, base), {})


def _chunks(commands: list[_Command]) -> Iterator[list[_Command]]:
    """Within a transaction no command waits, and all replies are decoded alike. So such commands are sent apart."""

    def kind(command: _Command) -> tuple[bool, bool]:
        return wait_of(_words(command[0])) is not None, NEVER_DECODE in command[1]

    for (waits, is_raw), group in itertools.groupby(commands, kind):
        run = list(group)
        is_alone = waits or (is_raw and any(_words(args)[0] not in _UNNAMED for args, _ in run))
        size = 1 if is_alone else _CHUNK_COMMANDS
        yield from (run[at : at + size] for at in range(0, len(run), size))


def _parse(parser: Any, connection: _Connection, command: _Command) -> Any:
    return parser.parse_response(connection, command[0][0], **command[1])


def _result(call: Callable[..., Any], *args: Any, **options: Any) -> Any:
    """What the call returns, or the node's error."""
    try:
        return call(*args, **options)
    except exceptions.ResponseError as error:
        return error


def _read(connection: _Connection, **options: Any) -> Any:
    return _result(connection.read_response, **options)
