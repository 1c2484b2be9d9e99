"""`quorate.redis.Redis` against processes of the `quorate` binary, which QUORATE names."""

import contextlib
import socket
import subprocess
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import redis
from binary import BINARY, needs_binary, processes
from local_cluster import free_ports

from quorate.redis import _TRANSACTION, _UNNAMED, IndeterminateCommandError, Redis

pytestmark = needs_binary


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    with processes(
        tmp_path_factory.mktemp("redis"), "--group", "other:raft:other:", "--group", "loose:eventual:loose:"
    ) as running:
        yield list(running)


class Lossy:
    """A proxy to one node. It closes the connection at each ONCE: after the node has answered it, or before it is sent."""

    def __init__(self, node: str, *, delivers: bool) -> None:
        self._target, self._delivers = ("127.0.0.1", int(node.rpartition(":")[2])), delivers
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.losses = 0
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(self._listener.accept()[0],), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection(self._target) as node:
            while request := client.recv(1 << 20):
                is_lost = b"ONCE" in request
                self.losses += is_lost
                if is_lost and not self._delivers:
                    return
                # The echo follows the last reply.
                node.sendall(request + b"ECHO end\r\n")
                replies, end = b"", b"$3\r\nend\r\n"
                while not replies.endswith(end) and (received := node.recv(1 << 20)):
                    replies += received
                if is_lost:
                    return
                client.sendall(replies.removesuffix(end))


def increment(client: Redis, key: str) -> Any:
    return client.incr(key)


def transaction(client: Redis, key: str) -> Any:
    return client.pipeline().incr(key).get(key).execute()[0]


def pipeline(client: Redis, key: str) -> Any:
    return client.pipeline(transaction=False).incr(key).get(key).execute()[0]


def watched(client: Redis, key: str) -> Any:
    def add_one(pipe: Any) -> int:
        value = int(pipe.get(key) or 0) + 1
        pipe.multi()
        pipe.set(key, value)
        return value

    return client.transaction(add_one, key, value_from_callable=True)  # type: ignore[arg-type]


def script(client: Redis, key: str) -> Any:
    pipe = client.pipeline()
    client.register_script(f"return redis.call('INCR', KEYS[1]) -- {key}")(keys=[key], client=pipe)
    return pipe.execute()[0]


def json_pipeline(client: Redis, key: str) -> Any:
    return client.json().pipeline().incr(key).execute()[0]


def search_pipeline(client: Redis, key: str) -> Any:
    return client.ft().pipeline(transaction=False).incr(key).exists(key).execute()[0]


def single_connection(client: Redis, key: str) -> Any:
    with client.client() as single:
        return single.incr(key)


WRITES = [increment, transaction, pipeline, watched, script, json_pipeline, search_pipeline, single_connection]


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("delivers", [True, False])
@pytest.mark.parametrize("protocol", [2, 3])
def test_a_write_whose_connection_breaks_runs_once(
    nodes: list[str], write: Callable[[Redis, str], Any], delivers: bool, protocol: int
) -> None:
    key = f"other:{write.__name__}:{delivers}:{protocol}"
    with (
        contextlib.closing(Lossy(nodes[0], delivers=delivers)) as proxy,
        Redis(nodes=[proxy.address, nodes[1]], protocol=protocol) as client,
    ):
        assert write(client, key) == 1
        assert (client.get(key), proxy.losses) == (b"1", 1)


def test_the_client_says_whether_a_failed_command_may_have_run(nodes: list[str]) -> None:
    with contextlib.closing(Lossy(nodes[0], delivers=True)) as proxy:
        with Redis(nodes=[proxy.address], retry_timeout=2) as client, pytest.raises(IndeterminateCommandError):
            client.incr("unknown")
        assert proxy.losses > 1
    assert Redis(nodes=nodes).get("unknown") == b"1"
    with pytest.raises(redis.ConnectionError):
        Redis(nodes=[f"127.0.0.1:{free_ports()}"], retry_timeout=0.1).incr("unknown")


def test_a_client_with_an_expired_id_takes_a_new_one(nodes: list[str]) -> None:
    with Redis(nodes=nodes) as client:
        client.set("expired", 1)
        client._identities[0].id = "1-forgotten"
        assert client.incr("expired") == 2


def test_a_client_takes_the_time_that_a_new_class_asks_for(tmp_path: Path) -> None:
    with processes(tmp_path) as running, Redis(nodes=list(running), retry_timeout=10) as client:
        client.set("level", 1)
        ahead = f"{int(time.time() * 1000) + 50_000}-ahead"
        with redis.Redis.from_url(f"redis://{next(iter(running))}") as plain:
            assert plain.execute_command("ONCE", ahead, 1, "INCR", "n") == 1
        create = ["ctl", "groups", "create", "--name", "new", "--protocol", "raft", "--prefix", "new:"]
        subprocess.run([BINARY, *create, "--config", next(tmp_path.rglob("node-1.toml"))], check=True)
        assert client.incr("new:n") == 1
        assert client._identities[-1].id > ahead


def test_replies_and_errors_are_those_of_redis_py(nodes: list[str]) -> None:
    with Redis.from_url(f"redis://{nodes[0]}?decode_responses=True") as client:
        assert isinstance(client, Redis)
        assert client.flushall() is True
        assert client.pipeline().hset("h", "f", "v").hgetall("h").mget([]).execute() == [1, {"f": "v"}, []]
        with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
            client.incr("h")
        with pytest.raises(redis.ResponseError, match="wrong number"):
            client.pipeline().set("a", 1).execute_command("INCR").execute()

        # These do not fit one transaction, and still run in order.
        pipe = client.pipeline(transaction=False).set("a", 1).set("other:a", 1).incr("h").incr("a")
        *done, error, last = pipe.execute(raise_on_error=False)
        assert (done, type(error), last) == ([True, True], redis.ResponseError, 2)
        assert client.pipeline(transaction=False).get("a").get("other:a").execute() == ["2", "1"]

        with client.pipeline() as pipe:
            pipe.watch("a")
            client.set("a", 5)
            pipe.multi()
            with pytest.raises(redis.WatchError):
                pipe.set("a", 6).execute()
        assert sorted(client.keys()) == ["a", "h", "other:a"]


def outcome(call: Callable[[], Any]) -> Any:
    try:
        return call()
    except redis.ResponseError as error:
        return type(error), str(error)


def scripts_in_pipelines(client: Any) -> Iterator[Any]:
    for is_transaction in (True, False):
        client.script_flush()
        pipe = client.pipeline(is_transaction).decr("from")
        client.register_script("return redis.call('INCR', KEYS[1])")(keys=["to"], client=pipe)
        yield pipe.execute()


def modules(client: Any) -> Iterator[Any]:
    for is_transaction in (True, False):
        yield client.json().pipeline(is_transaction).set("j", "$", {"a": [1]}).get("j").arrlen("j", "$.a").execute()
    yield client.pipeline().json().get("j").execute()
    client.execute_command("FT.CREATE i PREFIX 1 doc: SCHEMA t TEXT")
    pipe = client.ft("i").pipeline(transaction=False).hset("doc:1", "t", "tea")
    yield repr(pipe.search("tea").execute())


def raw_replies(client: Any) -> Iterator[Any]:
    pipe = client.pipeline(transaction=False).set("raw", b"\xff").set("plain", "a")
    for command in ("GET", "GET", "ECHO"):
        pipe.execute_command(command, "raw", NEVER_DECODE=True)
    yield pipe.get("plain").mget([]).execute()
    yield client.pipeline().info("server").execute()[0]["redis_version"]


def errors(client: Any) -> Iterator[Any]:
    yield outcome(client.pipeline().set("a", 1).execute_command("INCR").execute)
    yield outcome(client.pipeline().set("a", 1).set("other:a", 1).execute)
    yield outcome(client.pipeline(transaction=False).set("a", "x").incr("a").execute)
    yield outcome(lambda: client.fcall("f", 0))
    yield outcome(lambda: client.blpop("list", -1))
    yield outcome(lambda: client.eval("redis.call('INCR', 'runs') return redis.error_reply('EXPIRED token')", 0))
    yield client.get("runs")


def eventual_keys(client: Any) -> Iterator[Any]:
    yield client.incr("loose:n")
    for is_transaction in (True, False):
        yield client.pipeline(is_transaction).incr("loose:n").get("loose:n").execute()


def connections(client: Any) -> Iterator[Any]:
    with client.client() as single:
        single.client_setname("mine")
        # This takes the last connection of the pool.
        with client.pipeline() as pipe:
            pipe.watch("a")
            yield pipe.get("a"), single.client_getname()
            pipe.multi()
            yield pipe.incr("a").execute()


def receivers(client: Any) -> Iterator[Any]:
    with client.pubsub() as subscriber:
        subscriber.psubscribe(f"{uuid.uuid4()}:*")
        channel = next(subscriber.listen())["channel"]
        yield client.publish(channel, "a"), client.pipeline().publish(channel, "b").execute()


@pytest.mark.parametrize(
    "use", [scripts_in_pipelines, modules, raw_replies, errors, eventual_keys, connections, receivers]
)
@pytest.mark.parametrize("options", [{}, {"protocol": 2, "decode_responses": True}, {"protocol": 3}])
def test_a_program_gets_what_redis_py_gives_it(
    nodes: list[str], use: Callable[[Any], Iterator[Any]], options: dict[str, Any]
) -> None:
    def results(kind: type[redis.Redis]) -> list[Any]:
        with kind.from_url(f"redis://{nodes[0]}", max_connections=2, **options) as client:
            client.flushall()
            return list(use(client))

    assert results(Redis) == results(redis.Redis)


@pytest.mark.parametrize(
    ("take", "put"),
    [
        ("BLPOP none q 0", "RPUSH q item"),
        ("BLMOVE q done LEFT LEFT 60", "RPUSH q item"),
        ("BZMPOP 60 2 none q MIN", "ZADD q 1 item"),
        ("XREADGROUP GROUP block streams BLOCK 0 STREAMS s >", "XADD s * f item"),
    ],
)
@pytest.mark.parametrize("is_pipelined", [False, True])
def test_a_blocking_write_waits(nodes: list[str], take: str, put: str, is_pipelined: bool) -> None:
    with Redis(nodes=nodes) as client, ThreadPoolExecutor(1) as pool:
        client.delete("q", "s")
        client.xgroup_create("s", "block", mkstream=True)
        assert client.blpop(["q"], 0.01) is None
        pipe = client.pipeline(transaction=False).set("a", 1).execute_command(*take.split())
        taken = pool.submit(pipe.execute) if is_pipelined else pool.submit(client.execute_command, *take.split())
        time.sleep(0.2)
        client.execute_command(put)
        assert "item" in repr(taken.result())


def test_a_blocking_pop_whose_reply_is_lost_takes_one_element(nodes: list[str]) -> None:
    Redis(nodes=nodes).rpush("jobs", "a", "b")
    with contextlib.closing(Lossy(nodes[0], delivers=True)) as proxy, Redis(nodes=[proxy.address, nodes[1]]) as client:
        assert (client.blpop(["jobs"])[1], client.llen("jobs"), proxy.losses) == (b"a", 1, 1)


def test_a_blocking_read_outlasts_the_socket_timeout(nodes: list[str]) -> None:
    with Redis.from_url(f"redis://{nodes[0]}", socket_timeout=2, retry_timeout=0) as client:
        assert not client.xread({"quiet": "$"}, block=2200)


def test_a_watch_whose_connection_breaks_fails_its_transaction(nodes: list[str]) -> None:
    with Redis(nodes=nodes) as client, client.pipeline() as pipe:
        pipe.watch("unwatched")
        pipe.connection.disconnect()
        assert pipe.get("unwatched") is None
        pipe.multi()
        with pytest.raises(redis.WatchError):
            pipe.incr("unwatched").execute()
        assert client.get("unwatched") is None


def test_a_subscriber_skips_a_dead_node_and_subscribes_again(nodes: list[str]) -> None:
    with Redis(nodes=[f"127.0.0.1:{free_ports()}", *nodes]) as client, client.pubsub() as subscriber:
        subscriber.subscribe("news")
        messages = subscriber.listen()
        assert next(messages)["type"] == "subscribe"
        subscriber.connection._sock.shutdown(socket.SHUT_RDWR)
        assert next(messages)["type"] == "subscribe"
        client.publish("news", "again")
        assert next(messages)["data"] == b"again"


def test_exactly_the_writes_are_named(nodes: list[str]) -> None:
    commands: Any = Redis(nodes=nodes).command()
    writes = {name.upper() for name, command in commands.items() if "write" in command["flags"]} - {"ONCE"}
    # Redis does not flag these as writes, but a repetition would have an effect.
    writes |= {"EVAL", "EVALSHA", "PUBLISH", "SPUBLISH"}
    assert {name.upper() for name in commands} - _UNNAMED - _TRANSACTION == writes


def test_threads_count_exactly_while_the_leader_is_killed(tmp_path: Path) -> None:
    with processes(tmp_path) as running:
        roles: dict[str, Any] = {node: Redis(nodes=[node]).role() for node in running}
        addresses = sorted(running, key=lambda node: roles[node][0] != b"master")
        with Redis(nodes=addresses, retry_timeout=60) as client, ThreadPoolExecutor(8) as pool:

            def count(number: int) -> Any:
                if number == 150:
                    running[addresses[0]].kill()
                return WRITES[number % 3](client, "counter")

            assert sorted(pool.map(count, range(400))) == list(range(1, 401))
            assert client.get("counter") == b"400"
