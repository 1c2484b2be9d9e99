"""`quorate import` and `export`, DUMP and RESTORE, against real servers."""

import json
import random
import shlex
import signal
import subprocess

import pytest
import redis
from conftest import BINARY, Cluster, connect
from local_cluster import LocalCluster, sandbox, wait_for

FAR = 4_000_000_000_000


def fill(port):
    """Every type in its small and its large encoding, in three databases."""
    noise = random.Random(1).randbytes
    for database, size in [(0, 3000), (1, 3), (15, 200)]:
        pipe = redis.Redis(port=port, db=database, protocol=2).pipeline(transaction=False)
        pipe.mset({f"string:{n}": n * n * -99 for n in range(size)} | {b"\xff\r\n": b"", "": "empty name"})
        pipe.set("large", noise(size * 500)).set("packed", "ab" * size).pexpireat("packed", FAR)
        pipe.rpush("list", *range(size), noise(size * 400)).pexpireat("list", FAR + 5000)
        pipe.sadd("numbers", *range(size)).sadd("set", *(f"m{n}" for n in range(size)))
        pipe.zadd("scores", {f"m{n}": n / 3 for n in range(size)} | {"top": float("inf")})
        pipe.hset("hash", mapping={f"f{n}": noise(n % 50) for n in range(size)})
        for n in range(size):
            pipe.xadd("stream", {f"f{n % 3}": n}, f"{n + 1}-{n % 2}")
            # An export writes these in several parts.
            pipe.xadd("spacious stream", {"f": noise(900)}, f"{n + 1}-0").hset("spacious hash", n, noise(900))
        pipe.xgroup_create("stream", "g", 0).xreadgroup("g", "first", {"stream": ">"}, size // 2 + 1)
        pipe.xclaim("stream", "g", "second", 0, ["1-0"]).xdel("stream", "2-1").xgroup_createconsumer(
            "stream", "g", "idle"
        )
        pipe.xgroup_create("no entries", "g", "7-7", mkstream=True).execute()


def stream(client, key):
    def group(info):
        pending = client.xpending_range(key, info["name"], "-", "+", 10_000)
        owned = [(it["message_id"], it["consumer"], it["times_delivered"]) for it in pending]
        return info["name"], info["consumers"], info["last-delivered-id"], owned

    return client.xrange(key), [group(info) for info in client.xinfo_groups(key)]


READERS = {
    b"hash": redis.Redis.hgetall,
    b"set": redis.Redis.smembers,
    b"list": lambda client, key: client.lrange(key, 0, -1),
    b"zset": lambda client, key: client.zrange(key, 0, -1, withscores=True),
    b"stream": stream,
}


def contents(port):
    found = {}
    for database in range(16):
        client = redis.Redis(port=port, db=database, protocol=2)
        keys, pipe = client.keys(), client.pipeline(transaction=False)
        for key in keys:
            pipe.get(key).pttl(key)
        replies = pipe.execute(raise_on_error=False)
        for key, value, ttl in zip(keys, replies[::2], replies[1::2], strict=True):
            found[database, key] = (
                value if isinstance(value, bytes) else READERS[client.type(key)](client, key),
                ttl > 0,
            )
    return found


def differences(*ports):
    first, second = map(contents, ports)
    assert first
    return [key for key in first | second if first.get(key) != second.get(key)]


def tool(cluster, *words):
    command = [BINARY, *map(str, words), "--config", cluster.config(1), "-o", "json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return done.returncode, json.loads(done.stdout or "{}") | {"error": done.stderr}


def succeed(cluster, *words):
    code, report = tool(cluster, *words)
    assert code == 0, report
    return report


@pytest.mark.parametrize("server", ["REDIS_6", "REDIS", "VALKEY"])
def test_a_file_and_a_server_come_in_whole(cluster, start_redis, tmp_path, server):
    port = start_redis(server=server)
    fill(port)
    source = connect(port)
    source("SAVE")
    keys = succeed(cluster, "import", "--from", tmp_path / "dump.rdb")["keys"]
    assert (differences(port, cluster.port), keys) == ([], len(contents(port)))
    assert connect(cluster.port)("PEXPIRETIME list") == FAR + 5000
    cluster.kill_leader()
    for change in ["DEL set", "SET hash 1", "LPOP list", "PERSIST list"]:
        source(change)
    assert (
        "Only in the cluster: 1 key"
        in succeed(cluster, "import", "--from", f"redis://127.0.0.1:{port}", "--prune")["notes"][0]
    )
    assert differences(port, cluster.port) == []


def test_payloads_and_exports_go_both_ways(cluster, start_redis, tmp_path):
    port = start_redis()
    fill(port)
    before = contents(port)
    for database in (0, 1, 15):
        theirs, ours = (redis.Redis(port=it, db=database) for it in (port, cluster.port))
        for key in [*theirs.keys("[^s]*"), "string:2", "set", "scores", "stream"]:
            deadline = max(0, theirs.pexpiretime(key))
            ours.restore(key, deadline, theirs.dump(key), absttl=True)
            theirs.restore(key, deadline, ours.dump(key), absttl=True, replace=True)
    assert contents(port) == before
    cluster.kill_leader()
    cluster_keys = len(contents(cluster.port))
    assert succeed(cluster, "export", "--to", tmp_path / "out.rdb")["keys"] == cluster_keys
    assert tool(cluster, "export", "--to", tmp_path / "out.rdb")[0] == 2
    for server in ("REDIS", "VALKEY"):
        assert differences(cluster.port, start_redis("--dbfilename", "out.rdb", server=server)) == []


def field_deadlines(port: int) -> dict[tuple[bytes, bytes], tuple[bytes, int]]:
    client = redis.Redis(port=port, protocol=2)
    found = {}
    for key in client.scan_iter():
        fields = client.hgetall(key)
        deadlines = client.execute_command("HPEXPIRETIME", key, "FIELDS", len(fields), *fields)
        found |= {(key, name): (value, at) for (name, value), at in zip(fields.items(), deadlines, strict=True)}
    return found


@pytest.mark.parametrize("server", ["REDIS", "VALKEY"])
def test_the_deadlines_of_fields_go_both_ways(cluster, start_redis, tmp_path, server):
    port = start_redis("--repl-diskless-sync-delay", "0", server=server)
    source = connect(port)
    source(f"HSETEX small PXAT {FAR} FIELDS 2 a 1 b 2")
    source("HSET small lasting 3")
    source(f"HSETEX large PXAT {FAR + 1} FIELDS 1 value", "v" * 1_200_000)
    for n in range(20):
        source(f"HSETEX large PXAT {FAR + 5000 * n} FIELDS 50", *(f"{n}.{word // 2}" for word in range(100)))
    source("SAVE")
    succeed(cluster, "import", "--from", tmp_path / "dump.rdb")
    assert field_deadlines(cluster.port) == field_deadlines(port)

    command = [BINARY, "import", "--from", f"127.0.0.1:{port}", "--config", cluster.config(1), "--follow"]
    child = cluster.box.spawn("import", command)
    child.expect("Following")
    source("HPERSIST small FIELDS 1 a")
    source(f"HPEXPIREAT small {FAR + 7} FIELDS 1 lasting")
    source("HSETEX large PX 1 FIELDS 1 brief 1")
    wait_for("the expiry", lambda: source("HLEN large") == 1001 or None)
    child.process.send_signal(signal.SIGINT)
    output = child.output(120)
    assert child.process.returncode == 0, output + child.log.read_text()
    expected = field_deadlines(port)
    assert field_deadlines(cluster.port) == expected

    assert "Redis 7.4" in succeed(cluster, "export", "--to", tmp_path / "out.rdb")["notes"][0]
    other = start_redis("--dbfilename", "out.rdb")
    assert field_deadlines(other) == expected
    for first, second in [(cluster.port, other), (port, cluster.port)]:
        connect(second)("FLUSHALL")
        for key in ("small", "large"):
            redis.Redis(port=second, protocol=2).restore(key, 0, redis.Redis(port=first, protocol=2).dump(key))
        assert field_deadlines(second) == expected


def test_what_cannot_come_is_named_and_a_damaged_file_changes_nothing(cluster, start_redis, tmp_path):
    port = start_redis("--databases", "20")
    source = connect(port)
    source("FUNCTION LOAD", "#!lua name=lib\nredis.register_function('f', function() end)")
    for line in ["SET fine 1", "SELECT 17", "SET high 1", "SAVE"]:
        source(line)
    whole = (tmp_path / "dump.rdb").read_bytes()
    for damaged in (whole[:-20], whole.replace(b"fine", b"fane"), whole + b"*1\r\n"):
        (tmp_path / "bad.rdb").write_bytes(damaged)
        code, report = tool(cluster, "import", "--from", tmp_path / "bad.rdb")
        assert (code, "at offset" in report["error"], contents(cluster.port)) == (7, True, {})
    for origin in (tmp_path / "dump.rdb", f"127.0.0.1:{port}"):
        code, report = tool(cluster, "import", "--from", origin)
        functions, *keys = (name for problem in report["problems"] for name in problem["names"])
        assert (code, "functions" in functions, keys) == (7, True, ['"high" in database 17'])
    assert connect(cluster.port)("GET fine") == "1"


@pytest.mark.parametrize("server", ["REDIS_6", "REDIS", "VALKEY"])
def test_follow_keeps_up_through_a_failover_and_a_lost_stream(cluster, start_redis, server):
    port = start_redis("--repl-diskless-sync-delay", "0", server=server)
    source, target = connect(port), connect(cluster.port)
    source("MSET old 1 moved 2 renamed 3")
    command = [BINARY, "import", "--from", f"127.0.0.1:{port}", "--config", cluster.config(1), "--follow"]
    child = cluster.box.spawn("import", command)
    child.expect("Following")
    source("CLIENT KILL TYPE replica")
    source("SET unseen 1")
    child.expect("Following")
    source("DEL old")
    wait_for("the deletion", lambda: target("EXISTS old") == 0 or None)
    fill(port)
    cluster.kill_leader()
    for line in [
        "MOVE moved 4",
        "RENAME renamed new",
        "COPY new copy DB 5",
        "SETBIT bits 9 1",
        "SORT numbers STORE sorted",
    ]:
        source(line)
    source("EVAL", "redis.call('xgroup', 'create', 'by script', 'g', '0', 'mkstream')", 0)
    child.process.send_signal(signal.SIGINT)
    output = child.output(120)
    assert (child.process.returncode, differences(port, cluster.port)) == (0, []), output + child.log.read_text()


def test_the_comparison_finds_every_kind_of_difference(cluster, start_redis):
    port = start_redis("--repl-diskless-sync-delay", "0")
    fill(port)
    command = [BINARY, "import", "--from", f"127.0.0.1:{port}/1", "--to", cluster.url, "--follow", "-o", "json"]
    child, target = cluster.box.spawn("import", command), connect(cluster.port)
    child.expect("following")
    changes = "DEL large,SET string:1 x,PERSIST packed,LSET list 1 x,SADD set x,ZADD scores 9 m1,HSET hash f1 x,XACK stream g 1-0"
    assert [target("DBSIZE"), target("SELECT 1")] == [0, "OK"]
    for change in changes.split(","):
        target(change)
    child.process.send_signal(signal.SIGINT)
    [problem] = json.loads(child.output(120))["problems"]
    assert child.process.returncode == 7
    assert sorted(problem["names"]) == sorted(f'"{change.split()[1]}" in database 1' for change in changes.split(","))


def test_the_comparison_finds_every_difference_in_the_deadlines_of_fields(cluster, start_redis):
    port = start_redis("--repl-diskless-sync-delay", "0")
    changes = [
        "HPERSIST persisted FIELDS 1 a",
        f"HPEXPIREAT delayed {FAR + 60_000} FIELDS 1 a",
        f"HPEXPIREAT expiring {FAR} FIELDS 1 b",
        "HSETEX changed KEEPTTL FIELDS 1 a 2",
        "HSETEX extended EX 9999 FIELDS 1 c 1",
    ]
    keys = [change.split()[1] for change in changes]
    source = connect(port)
    for key in [*keys, "equal"]:
        source(f"HSETEX {key} PXAT {FAR} FIELDS 1 a 1")
        source(f"HSET {key} b 1")
    command = [BINARY, "import", "--from", f"127.0.0.1:{port}", "--to", cluster.url, "--follow", "-o", "json"]
    child, target = cluster.box.spawn("import", command), connect(cluster.port)
    child.expect("following")
    for change in changes:
        target(change)
    child.process.send_signal(signal.SIGINT)
    [problem] = json.loads(child.output(120))["problems"]
    assert sorted(problem["names"]) == sorted(f'"{key}" in database 0' for key in keys)


def test_json_and_indexes_come_and_go(cluster, tmp_path):
    """The source is another cluster, because the packaged servers have no modules."""
    with sandbox(tmp_path) as box:
        other = Cluster(box, "")
        source, target = connect(other.port), connect(cluster.port)
        source('JSON.SET doc:1 $ {"t":"cat","v":[1,0.5],"g":["a"]}')
        fields = "$.t AS t TEXT WEIGHT 2 SORTABLE $.g[*] AS g TAG $.v AS v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC IP INDEXMISSING"
        source(f"FT.CREATE docs ON JSON PREFIX 2 doc: d: STOPWORDS 1 the SCHEMA {fields}")
        source("FT.CREATE all SCHEMA n NUMERIC at GEO g TAG SEPARATOR |")
        source("FT.ALIASADD latest docs")
        questions = ["FT.INFO docs", "FT.INFO all", "FT.SEARCH latest cat", "FT.ALIASLIST docs"]
        expected = [source(line)[:10] for line in questions]
        for _ in range(2):
            assert succeed(cluster, "import", "--from", other.url)["indexes"] == 2
        assert [target(line)[:10] for line in questions] == expected
        source("FT.ALTER all SCHEMA ADD t TEXT")
        assert tool(cluster, "import", "--from", other.url)[1]["problems"][0]["names"] == ['index "all"']
    assert succeed(cluster, "export", "--to", tmp_path / "out.rdb")["indexes"] == 2
    target("FLUSHALL")
    succeed(cluster, "import", "--from", tmp_path / "out.rdb")
    for line in (tmp_path / "out.rdb.indexes").read_text().splitlines():
        assert target(*shlex.split(line)) == "OK"
    assert [target(line)[:10] for line in questions] == expected


def test_tls_a_user_and_every_kind_of_class(start_redis, tmp_path):
    port = start_redis()
    source = connect(port)
    for prefix in ("a:", "ev:", "bft:", "denied:"):
        for line in ["SET {}1 v EX 9999", "HSET {}2 f v", "SADD {}3 m", "RPUSH {}4 e"]:
            source(line.format(prefix))
    source("CONFIG SET requirepass p@ss")
    with sandbox(tmp_path) as box:
        cluster = LocalCluster(
            BINARY, box, 4, "--tls --group ev:eventual:ev: --group bft:pbft:bft: --segment-bytes 4MiB"
        )
        admin = connect(cluster.nodes[0].port, redis.SSLConnection, ssl_ca_certs=cluster.dir / "ca.crt")
        wait_for("a leader", lambda: admin("ACL SETUSER app on >pw ~a:* ~ev:* ~bft:* +@all") == "OK" or None)
        assert "NOAUTH" in tool(cluster, "import", "--from", f"127.0.0.1:{port}")[1]["error"]
        code, report = tool(
            cluster, "import", "--from", f"redis://:p%40ss@127.0.0.1:{port}", "--user", "app", "--password", "pw"
        )
        names = sorted(name.split('"')[1] for problem in report["problems"] for name in problem["names"])
        assert (code, names) == (7, ["denied:1", "denied:2", "denied:3", "denied:4", "ev:4"]), report
        assert succeed(cluster, "export", "--to", tmp_path / "out.rdb")["keys"] == 11
    source("CONFIG SET requirepass", "")
    assert sorted(key.decode() for _, key in differences(port, start_redis("--dbfilename", "out.rdb"))) == names
