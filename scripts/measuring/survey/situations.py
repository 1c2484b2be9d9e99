"""The families that are no pipelines of commands: subscribers, blocked clients, bulk removals, connections and tools."""

import resource
import select
import ssl
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial

from local_cluster import Sandbox, free_ports, sandbox, wait_for

from ..clients import ErrorReply, Resp, request
from ..cluster import Cluster
from ..model import MeasureError
from ..peers import Redis
from .method import (
    TIMEOUT_SECONDS,
    Line,
    Process,
    Server,
    Survey,
    batches,
    cpu_seconds,
    words,
)


def _reply(client: Resp) -> object:
    if isinstance(reply := client.receive(), ErrorReply):
        raise MeasureError(f"a command was refused: {reply.text}")
    return reply


def _crowd_size(survey: Survey) -> int:
    return max(survey.size // 100, 2)


def _beside_subscriptions(survey: Survey, server: Server, command: str, kind: str) -> None:
    names = [f"room:{at}:*" for at in range(_crowd_size(survey))]
    with server.crowd(1, lambda _: (command, *names)) as (listener,), server.crowd(1, lambda _: "PING") as (other,):
        for client in [listener] * len(names) + [other]:
            _reply(client)
        alone = Survey(survey.setup, [server], survey.size, survey.is_large, survey.costs)
        alone.items(f"PUBLISH beside many {kind}: PUBLISH other text\nPUBSUB NUMSUB beside many {kind}: PUBSUB NUMSUB other")
        steps = (command, command.replace("SUB", "UNSUB")) * 20
        survey.time(f"{command} and leave", server, lambda: [other.call(step, "new") for step in steps], 20)


def _publish(server: Server, listeners: list[Resp]) -> None:
    server.client.call("PUBLISH", "all", "text")
    for listener in listeners:
        _reply(listener)


def channels(survey: Survey) -> None:
    for server in survey.servers:
        _beside_subscriptions(survey, server, "PSUBSCRIBE", "patterns")
        _beside_subscriptions(survey, server, "SUBSCRIBE", "channels")
        with server.crowd(_crowd_size(survey), lambda _: "SUBSCRIBE all") as listeners:
            for listener in listeners:
                _reply(listener)
            survey.time("PUBLISH to many subscribers", server, partial(_publish, server, listeners), rounds=5)


# What the clients wait with, and what wakes one of them. {} is the number of a client.
WAITS = {
    "BLPOP on one key": ("BLPOP q 0", "RPUSH q job"),
    "BLPOP on a key each": ("BLPOP own{} 0", "RPUSH own1 job"),
    "BZPOPMIN on one key": ("BZPOPMIN z 0", "ZADD z 1 job"),
    "XREADGROUP in one group": ("XREADGROUP GROUP g c{} COUNT 1 BLOCK 0 NOACK STREAMS x >", "XADD x * a b"),
    "XREAD, all woken": ("XREAD BLOCK 0 STREAMS y $", "XADD y * a b"),
}


def _waiters(survey: Survey, server: Server, name: str) -> None:
    (wait, push), count = WAITS[name], _crowd_size(survey)
    jobs, woken = (1, count) if "all" in name else (10, 1)

    def await_blocked() -> None:
        wait_for("the clients to block", lambda: server.number("clients", "blocked_clients") >= count or None)
        server.await_calm()

    with server.crowd(count, wait.format) as clients, select.epoll() as poll:
        numbers = {client.fileno(): at for at, client in enumerate(clients)}
        for descriptor in numbers:
            poll.register(descriptor, select.EPOLLIN)

        def serve() -> None:
            """Whoever gets a job waits again."""
            for _ in range(jobs):
                server.client.call(*push.split())
                for _ in range(woken):
                    if not (ready := poll.poll(TIMEOUT_SECONDS, 1)):
                        raise MeasureError(f"{server.side} woke no client with `{push}`")
                    at = numbers[ready[0][0]]
                    _reply(clients[at])
                    clients[at].send([wait.format(at).split()])
            if woken > 1:
                await_blocked()

        await_blocked()
        survey.time(name, server, serve, jobs, rounds=2)
        if "each" in name and survey.is_large:
            survey.note("a second of waiting", server.side, server.rate(2))
    wait_for("the clients to leave", lambda: server.number("clients", "blocked_clients") == 0 or None)


def blocking(survey: Survey) -> None:
    survey.fill(["XGROUP CREATE x g $ MKSTREAM"])
    for server in survey.servers:
        for name in WAITS:
            _waiters(survey, server, name)


def _run_to_calm(server: Server, command: Line) -> None:
    server.fill([command])
    server.await_calm()


def removal(survey: Survey) -> None:
    """Removes most of a collection at once, and counts the CPU time until the server is calm again."""
    size = survey.size
    entries: list[Line] = [f"XADD k {at + 1}-0 a {at}" for at in range(size)]
    pending: list[Line] = ["XGROUP CREATE k g 0", *["XREADGROUP GROUP g c COUNT 1000 STREAMS k >"] * (size // 1000 + 1)]
    for command, content in (
        ("DEL k", batches("HSET k", size, lambda at: (at, f"m{at}"))),
        ("LTRIM k 0 9", batches("RPUSH k", size, lambda at: (at,))),
        (f"SPOP k {size // 2}", batches("SADD k", size, lambda at: (f"m{at}",))),
        ("ZREMRANGEBYSCORE k 10 +inf", batches("ZADD k", size, lambda at: (at, f"m{at}"))),
        ("XTRIM k MAXLEN 10", entries),
        ("XGROUP DELCONSUMER k g c", entries + pending),
    ):
        survey.fill(["FLUSHALL", *content])
        for server in survey.servers:
            survey.time(command.partition(" k")[0], server, partial(_run_to_calm, server, command), rounds=1)


def _expire(survey: Survey, server: Server, name: str, content: list[Line], deadline: str, size: str) -> None:
    """The reply to the command `size` falls as the content is freed."""
    server.fill(content)
    due = time.time() + 0.5 + 3e-5 * survey.size
    server.fill(deadline.format(at=at, due=int(due * 1000)) for at in range(survey.size))
    freed_below = server.client.call(*size.split()) / 2
    time.sleep(max(0, due - time.time() - 0.05))

    def await_freed() -> None:
        time.sleep(0.1)
        wait_for(f"{server.side} to free the {name}", lambda: server.client.call(*size.split()) <= freed_below or None)
        server.await_calm()

    survey.time(name, server, await_freed, survey.size, rounds=1)


def expiry(survey: Survey) -> None:
    """The CPU time for each key or field, from when all are due until their memory is free."""
    for server in survey.servers:
        _expire(survey, server, "keys", batches("MSET", survey.size, lambda at: (f"k:{at}", at)), "PEXPIREAT k:{at} {due}", "DBSIZE")
        fields: list[Line] = [*batches("HSET h", survey.size, lambda at: (at, at)), "HSET h stays 1"]
        _expire(survey, server, "fields", fields, "HPEXPIREAT h {due} FIELDS 1 {at}", "MEMORY USAGE h")


def _connect(port: int, count: int, command: str, tls: ssl.SSLContext | None = None) -> None:
    for _ in range(count):
        with closing(Resp(port, TIMEOUT_SECONDS, tls)) as client:
            client.call(*command.split())


def _beside_idle_connections(survey: Survey, server: Server) -> None:
    with server.crowd(survey.size // 20, lambda _: "PING") as clients:
        for client in clients:
            _reply(client)
        server.await_calm()
        survey.note("a second of many idle connections", server.side, server.rate(2))
        for command in ("GET k", "INFO clients", "CLIENT LIST"):
            survey.time(f"{command.removesuffix(' k')} beside them", server, partial(server.client.call, *words(command)), rounds=9)


def connections(survey: Survey) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    for server in survey.servers:
        survey.note("an idle second", server.side, server.idle_rate)
        survey.time("connect", server, partial(_connect, server.port, 100, "PING"), 100)
        server.client.call("ACL", "SETUSER", "ann", "on", ">secret", "~*", "+@all")
        survey.time("connect with AUTH", server, partial(_connect, server.port, 100, "AUTH ann secret"), 100)
        _beside_idle_connections(survey, server)
    with sandbox(survey.setup.data_dir) as box:
        cluster, port = Cluster(survey.setup, box, "--tls", size=1), free_ports(1)
        certificate, key = (next(cluster.dir.rglob(name)) for name in ("node-1.crt", "node-1.tls.key"))
        redis = Redis(survey.setup, box, "--tls-port", port, "--tls-cert-file", certificate, "--tls-key-file", key, "--tls-auth-clients", "no")
        context = ssl.create_default_context(cafile=cluster.layout["ca_file"])
        for process, its_port in ((Process("quorate", cluster.nodes[0].child), cluster.nodes[0].port), (Process("redis", redis.child), port)):
            process.await_calm()
            survey.time("connect with TLS", process, partial(_connect, its_port, 30, "PING", context), 30)


def _with_children(process: Process, work: Callable[[], object]) -> float:
    """The CPU seconds of `process` until it is calm again, and of the programs that `work` runs."""
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

    def work_to_calm() -> None:
        work()
        process.await_calm()

    return process.spend(work_to_calm) + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before


def tools(survey: Survey, box: Sandbox, cluster: Cluster) -> None:
    """The CPU time for each key. Redis loads or saves its RDB file."""
    (ours, theirs), size, config = survey.servers, survey.size, ("--config", cluster.config(1))
    kinds = ("HSET h:{0} a {0} b {0:080}", "ZADD z:{0} 1 a 2 b 3 c", *["SET k:{0} {1:x}"] * 8)
    theirs.fill(kinds[at % 10].format(at, 7 ** (140 + at % 97) * (at + 1) % 2**400) for at in range(size))
    saved = theirs.spend(lambda: theirs.client.call("SAVE"))
    with ExitStack() as stack:
        loader = Redis(survey.setup, box)
        stack.callback(loader.child.stop)
        loaded = cpu_seconds(loader.child)
    for name, reference, subcommand, *flags in (
        ("import", loaded, "import", "--from", box.dir / "dump.rdb", *config),
        ("export", saved, "export", "--to", box.dir / "out.rdb", *config),
        ("backup", saved, "ctl", "backup", "--to", box.dir / "backup", *config),
        ("verify a backup", loaded, "inspect", "backup", box.dir / "backup"),
        ("restore", loaded, "restore", "--from", box.dir / "backup", "--dir", box.dir / "restored", "--base-port", free_ports()),
    ):
        survey.note(name, "quorate", _with_children(ours, partial(box.run, survey.setup.quorate, subcommand, *flags)) / size)
        survey.note(name, "redis", reference / size)
    name = "`/metrics`, against INFO everything"
    survey.time(name, ours, partial(request, cluster.nodes[0].admin_port, "/metrics"), rounds=9)
    survey.time(name, theirs, partial(theirs.client.call, "INFO", "everything"), rounds=9)
