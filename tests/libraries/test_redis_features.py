"""Databases, caches, Lua's libraries and the statistics, compared with Redis where it has them."""

import contextlib
import pathlib
import random
import re
import shutil
import subprocess

import pytest
import redis
from conftest import BINARY, FLAGS, connect
from local_cluster import wait_for


def test_the_manual_lists_every_command_of_redis(start_redis):
    listed = re.findall("`(.*?)`", (pathlib.Path(__file__).parents[2] / "docs/reference/redis-commands.md").read_text())
    assert {name.split("|")[0].upper() for name in connect(start_redis())("COMMAND LIST")} - set(listed) == set()


def test_random_commands_in_several_databases_get_the_replies_of_redis(cluster, start_redis):
    forms = """SELECT #; SELECT #; SELECT 16; SET @ 1; SET @ 2 EX 9999; GET @; INCR @; DEL @ @; MGET @ @; MSET @ 3 @ 4; TYPE @; PERSIST @;
        MOVE @ #; COPY @ @ DB #; COPY @ @ REPLACE; RENAME @ @; RPUSH @ x y; LMOVE @ @ LEFT RIGHT; LMPOP 2 @ @ LEFT; BLPOP @ @ 0.001;
        ZADD @ 1 m; ZMPOP 1 @ MIN; ZUNIONSTORE @ 2 @ @; XADD @ 1-* f v; XREAD STREAMS @ 0; XGROUP DESTROY @ g; XPENDING @ g;
        DBSIZE; KEYS *; KEYS [ab]; FLUSHDB; EVAL return{KEYS[1],redis.call('exists',KEYS[1],KEYS[2])} 2 @ @;
        WATCH @|MULTI|SET @ 5|EXISTS @|EXEC; WATCH a|DEL @|MULTI|EXEC"""
    ours, theirs, choose, history = connect(cluster.port), connect(start_redis()), random.Random(1).choice, []
    for _ in range(1200):
        lines = re.sub(
            "[@#]",
            lambda it: choose(["a", "b", "c", "{a}d"] if it[0] == "@" else ["0", "1", "15"]),
            choose(forms.split(";")),
        )
        for line in lines.strip().split("|"):
            history.append(line)
            normal = sorted if line.startswith("KEYS") else str
            assert normal(ours(line)) == normal(theirs(line)), history[-15:]


@pytest.mark.parametrize("cluster", ["--group ev:eventual:ev:"], indirect=True)
def test_a_database_has_its_own_events_waiters_and_listings_and_follows_acl_rules(cluster):
    zero, one, waiter = connect(cluster.port), connect(cluster.port, db=1), redis.Connection(port=cluster.port, db=1)
    zero("ACL SETUSER app on >pw ~exact +@all")
    zero("CONFIG SET notify-keyspace-events El")
    events = redis.Redis(port=cluster.port).pubsub()
    events.subscribe("__keyevent@1__:rpush")
    events.get_message(timeout=60)
    waiter.send_command("BLPOP", "queue", 0)
    assert [zero("RPUSH queue zero"), one("RPUSH queue one")] == [1, 1]
    assert (waiter.read_response(), events.get_message(timeout=60)["data"]) == ([b"queue", b"one"], b"queue")
    app = connect(cluster.port, db=1, username="app", password="pw")
    assert [app("SET exact 1"), app("EVAL return(redis.call('get',KEYS[1])) 1 exact")] == ["OK", "1"]
    assert "permissions" in app("GET other")
    assert [zero("SET ev:k 0"), one("SET ev:k 1"), one("SET large", "v" * (2 << 20)), len(one("GET large"))] == [
        "OK"
    ] * 3 + [2 << 20]
    client = redis.Redis(port=cluster.port, db=1, decode_responses=True)
    assert sorted(client.scan_iter()) == ["ev:k", "exact", "large"]
    assert one("RANDOMKEY") in one("KEYS *")
    wait_for("INFO to count both", lambda: [it["keys"] for it in client.info("keyspace").values()] == [2, 3] or None)
    assert [one("FLUSHDB"), one("DBSIZE"), zero("GET ev:k"), zero("DBSIZE")] == ["OK", 0, "0", 2]


def test_lua_libraries_give_the_results_of_redis(cluster, start_redis):
    expressions = r"""bit.tobit(2^40 + 5), bit.band(0xff, -2, 77), bit.bor(1, '6'), bit.bxor(5, 3), bit.bnot(0), bit.bswap(0x01020304)
        bit.lshift(1, 31), bit.rshift(-1, 33), bit.arshift(-256, 4), bit.rol(-2, 1), bit.ror(1, 1), bit.tohex(-1), bit.tohex(171, -3)
        cmsgpack.pack(0, -33, 255, 65536, 2^40, -2^40, 1.5, 0.1, 1/0, true, nil, '', string.rep('x', 40), {}, {1, {2}}, {a = 1}, {[2] = 1})
        cmsgpack.unpack(cmsgpack.pack(7, 'a', {1, {2, 3}}, -70000))
        cmsgpack.unpack(cmsgpack.pack({a = {b = 'c'}})).a.b
        cmsgpack.unpack_one('\1\2\3', 1)
        cmsgpack.unpack_limit('\1\2\3', 2, 1)
        (pcall(cmsgpack.unpack, '\221\255\255\255\255')), (pcall(cmsgpack.pack)), (pcall(bit.band, {})), (pcall(struct.unpack, 'i', 'a'))
        struct.pack('>bBhHi3Il<fdxsc2c0', -1, 200, -2, 3, -4, 5, -6, 1.5, 0.1, 'ab', 'cde', 'f'), struct.size('!4bi8bh')
        struct.unpack('>hBc0s<I2', '\255\254\2abcd\0\1\2rest')
        struct.unpack('!8bd', struct.pack('!8bd', 1, 2))"""
    ours, theirs = (redis.Redis(port=port) for port in (cluster.port, start_redis()))
    for line in expressions.splitlines():
        assert ours.eval(f"return {{{line}}}", 0) == theirs.eval(f"return {{{line}}}", 0), line


def test_statistics_are_those_of_redis(cluster, start_redis):
    def counters(port):
        info = redis.Redis(port=port).info("all")
        plain = [info[name] for name in ("keyspace_hits", "keyspace_misses", "expired_keys", "evicted_keys")]
        return plain, info["cmdstat_get"]["calls"], info["errorstat_WRONGTYPE"], info["db0"]["keys"]

    port = start_redis()
    for call in (connect(port), connect(cluster.port)):
        for line in ["SET a 1", "SET brief 1 PX 1", "GET a", "GET b", "MGET a {a}b", "HGET c f", "LPUSH a 1"]:
            call(line)
    expected = ([2, 3, 1, 0], 2, {"count": 1}, 1)
    for it in (port, cluster.port):
        wait_for(f"the counters {expected}, not {counters(it)}", lambda it=it: counters(it) == expected or None)
    info = redis.Redis(port=cluster.port).info()
    assert info["used_memory_rss"] == pytest.approx(cluster.follower.child.resident_bytes(), rel=0.5)
    assert 0 < info["used_cpu_user"] + info["used_cpu_sys"] < cluster.follower.child.cpu_seconds() + 0.1


def test_redis_cli_finds_the_largest_key(cluster):
    program = shutil.which("redis-cli") or pytest.skip("redis-cli is not installed")
    connect(cluster.port, db=3)("MSET {k}small 1 {k}large", "v" * 50_000)
    output = subprocess.check_output([program, "-p", str(cluster.port), "-n", "3", "--memkeys"], text=True)
    assert re.search(r"Biggest string found .*large.* has 50\d\d\d bytes", output), output


def test_clients_of_all_shards_are_listed_and_killed(cluster):
    admin = redis.Redis(port=cluster.port)
    admin.execute_command("ACL", "SETUSER", "app", "on", ">pw", "+@all")
    others = [connect(cluster.port, username="app", password="pw") for _ in range(12)]
    ids = {str(call("CLIENT ID")) for call in others}
    assert {it["id"] for it in admin.client_list() if it["user"] == "app"} == ids
    assert [admin.client_kill_filter(_id=ids.pop()), admin.client_kill_filter(user="app")] == [1, 11]
    for call in others:
        with pytest.raises(redis.ConnectionError):
            call("PING")


@pytest.mark.parametrize("cluster", ["--group kept:raft:kept:"], indirect=True)
@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu", "volatile-ttl"])
def test_a_cache_evicts_the_same_keys_on_every_node(cluster, policy):
    def ctl(words):
        cluster.box.run(BINARY, "ctl", "--config", cluster.config(1), "groups", *words.split())

    def write(numbers):
        for start in numbers[::20]:
            pipe = client.pipeline(transaction=False)
            for n in range(start, start + 20):
                pipe.set(f"cold:{n}", "v" * 4000, ex=10_000 + n)
            pipe.incr("hot").execute()

    def local_keys(node):
        call = connect(node.port, db=1)
        call("CLIENT READMODE LOCAL")
        with contextlib.suppress(redis.BusyLoadingError):
            return sorted(call("KEYS *"))

    ctl(f"set-quota --name default --maxmemory 4MiB --maxmemory-policy {policy}")
    client = redis.Redis(port=cluster.port, db=1)
    client.set("kept:1", 1)
    write(range(1500))
    cluster.kill_leader()
    write(range(1500, 3000))
    assert (client.get("hot"), client.get("kept:1")) == (b"150", b"1")
    assert 700 < client.dbsize() < 1050
    wait_for("the count of evictions", lambda: client.info()["evicted_keys"] + client.dbsize() == 3002 or None)
    cluster.restart(next(node for node in cluster.nodes if node.child.process.poll() is not None))
    wait_for(
        "equal replicas",
        lambda: all(local_keys(node) == local_keys(cluster.follower) for node in cluster.nodes) or None,
    )
    if policy == "allkeys-lru" and "pbft" not in FLAGS:
        ctl("resize --name default --partitions 2")
        write(range(3000, 4000))
        assert 700 < client.dbsize() < 1050
    ctl("set-quota --name default --maxmemory 4MiB --maxmemory-policy noeviction")
    with pytest.raises(redis.OutOfMemoryError):
        write(range(4000, 5000))
