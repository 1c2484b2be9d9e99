"""`quorate import` exits with 0 only if it is safe to cut over, and a refusal changes nothing."""

import json
import os
import signal
import subprocess
from pathlib import Path
from typing import Any

import pytest
import redis
from conftest import BINARY, Cluster, connect
from local_cluster import Child, free_ports, sandbox, wait_for
from test_migration import contents, differences, fill, succeed, tool

QUICK = ("--repl-diskless-sync-delay", "0", "--repl-ping-replica-period", "1")


def info(port: int) -> Any:
    return redis.Redis(port=port, protocol=2).info()


def start_pair(start_redis: Any, *flags: str, server: str = "REDIS") -> tuple[int, int]:
    master = start_redis(*QUICK, *flags, server=server)
    replica = start_redis(*QUICK, "--replicaof", "127.0.0.1", master, "--dbfilename", "replica.rdb", server=server)
    wait_for("the replica", lambda: info(replica)["master_link_status"] == "up" or None)
    return master, replica


def follow(cluster: Cluster, port: int, *flags: str) -> Child:
    command = [BINARY, "import", "--from", f"127.0.0.1:{port}", "--config", cluster.config(1), "--follow", *flags]
    child: Child = cluster.box.spawn(f"import-{port}", command)
    child.expect("Following")
    return child


def cut_over(child: Child) -> tuple[int, str]:
    child.process.send_signal(signal.SIGINT)
    text = child.output(120) + child.log.read_text()
    return child.process.returncode, text


def problems(report: Any) -> list[str]:
    return sorted(name for problem in report["problems"] for name in problem["names"])


def test_a_source_that_may_lack_data_changes_nothing(cluster: Cluster, start_redis: Any, tmp_path: Path) -> None:
    connect(cluster.port)("MSET a old b old")
    before = contents(cluster.port)

    def refused(source: object, code: int, reason: str, *flags: str) -> None:
        found, report = tool(cluster, "import", "--from", source, *flags)
        assert (found, reason in report["error"], contents(cluster.port)) == (code, True, before), report

    master, replica = start_pair(start_redis, "--appendonly", "yes")
    refused(f"127.0.0.1:{master}", 2, "--allow-empty", "--prune")
    base = next(tmp_path.glob("appendonlydir/*.base.rdb"))
    succeed(cluster, "import", "--from", base)
    connect(master)("SET a new")
    refused(base, 7, "base of an append-only file")
    connect(master)("ACL SETUSER blind on >pw ~* +@all -exists")
    refused(f"redis://blind:pw@127.0.0.1:{master}", 4, "needs EXISTS", "--prune")
    refused(f"redis://blind:no@127.0.0.1:{master}", 4, "--from redis://USER:PASSWORD")
    refused(f"127.0.0.1:{master}", 4, "--user NAME", "--user", "nobody", "--password", "no")

    with sandbox(tmp_path) as box:
        port, server = free_ports(2), os.environ["QUORATE_REDIS_SERVER"]
        (box.dir / "sentinel.conf").write_text(
            f"bind 127.0.0.1\nport {port}\nsentinel monitor main 127.0.0.1 {master} 1\n"
        )
        box.spawn("sentinel", [server, box.dir / "sentinel.conf", "--sentinel"]).expect("+monitor")
        refused(f"127.0.0.1:{port}", 7, f"its master 127.0.0.1:{master}", "--prune", "--allow-empty")
        redis.Redis(port=master).mset({f"k{n}": n for n in range(20_000)})
        connect(master)("SAVE")
        slow = ["--key-load-delay", 10_000, "--loading-process-events-interval-bytes", 1024]
        box.spawn("loading", [server, "--bind", "127.0.0.1", "--port", port + 1, "--dir", tmp_path, *slow]).expect(
            "Loading RDB"
        )
        refused(f"127.0.0.1:{port + 1}", 7, "still loading", "--prune")

    connect(master)("CONFIG SET requirepass unknown")
    connect(master, password="unknown")("CLIENT KILL TYPE replica")
    wait_for("the link to break", lambda: info(replica)["master_link_status"] == "down" or None)
    refused(f"127.0.0.1:{replica}", 7, "not in sync", "--prune")
    succeed(cluster, "import", "--from", f"127.0.0.1:{start_redis('--dbfilename', 'none')}", "--prune", "--allow-empty")
    assert contents(cluster.port) == {}


@pytest.mark.parametrize("fault", ["", "no longer a replica", "received nothing"])
def test_a_replica_must_be_in_sync_at_the_cut_over(cluster: Cluster, start_redis: Any, fault: str) -> None:
    master, replica = start_pair(start_redis)
    connect(master)("SET old 1")
    connect(cluster.port)("SET extra 1")
    child = follow(cluster, replica, "--prune")
    if fault == "no longer a replica":
        connect(replica)("REPLICAOF NO ONE")
    connect(master)("SET new 1")
    if fault == "received nothing":
        wait_for("the write", lambda: connect(replica)("GET new"))
        os.kill(info(master)["process_id"], signal.SIGSTOP)
    code, text = cut_over(child)
    assert (code, fault in text, connect(cluster.port)("EXISTS extra")) == ((7, True, 1) if fault else (0, True, 0)), (
        text
    )
    assert fault or differences(master, cluster.port) == []


def test_a_write_during_the_import_is_reported(cluster: Cluster, start_redis: Any) -> None:
    port = start_redis()
    connect(port)("SET a 1")
    script = "redis.call('set', 'b', 1); redis.call('del', 'b'); return 'wrote'"
    cluster.box.spawn("writer", ["redis-cli", "-p", port, "-r", -1, "-i", 0.001, "EVAL", script, 0]).expect("wrote")
    # The election makes the import outlast many writes.
    cluster.kill_leader()
    code, report = tool(cluster, "import", "--from", f"127.0.0.1:{port}")
    assert (code, problems(report)) == (7, ["the source"]), report


@pytest.mark.parametrize("server", ["REDIS_6", "REDIS", "VALKEY"])
def test_follow_outlasts_flushes_under_any_name(cluster: Cluster, start_redis: Any, server: str) -> None:
    port = start_redis(
        *QUICK, "--rename-command", "FLUSHDB", "WIPE", "--rename-command", "MOVE", "SHIFT", server=server
    )
    source, child = connect(port, db=3), follow(cluster, port)
    connect(cluster.port)("SET own 1")
    for turn in range(7):
        source(f"SET page:{turn} x")
        wait_for("the page", lambda key=f"page:{turn}": connect(cluster.port, db=3)("GET", key))  # type: ignore[misc]
        source("WIPE")
        child.expect("Following")
    source("SET moved 1")
    source("SHIFT moved 4")
    code, text = cut_over(child)
    assert (code, "deleted it unnoticed (7)" in text, info(port)["sync_full"]) == (7, True, 1), text
    assert connect(cluster.port, db=4)("GET moved") == "1"


@pytest.mark.parametrize("server", ["REDIS_6", "REDIS", "VALKEY"])
def test_follow_does_not_count_for_min_replicas(cluster: Cluster, start_redis: Any, server: str) -> None:
    master, replica = start_pair(
        start_redis, "--min-replicas-to-write", "1", "--min-replicas-max-lag", "2", server=server
    )
    source, child = connect(master), follow(cluster, master)
    assert (info(master)["connected_slaves"], info(master)["min_slaves_good_slaves"]) == (2, 1)
    assert source("SET a 1") == "OK"
    connect(replica)("REPLICAOF NO ONE")
    wait_for("the replica to leave", lambda: info(master)["connected_slaves"] == 1 or None)
    assert "NOREPLICAS" in source("SET b 1")
    code, text = cut_over(child)
    assert (code, differences(master, cluster.port)) == (0, []), text
    code, report = tool(cluster, "import", "--from", f"127.0.0.1:{master}", "--follow")
    assert (code, "min-replicas-to-write" in report["error"]) == (4, True)


def test_the_nodes_of_a_redis_cluster(cluster: Cluster, start_redis: Any, tmp_path: Path) -> None:
    def node(name: str) -> tuple[int, int]:
        bus = free_ports(1)
        files = ["--cluster-config-file", f"{name}.conf", "--dbfilename", f"{name}.rdb"]
        return start_redis(*QUICK, "--cluster-enabled", "yes", "--cluster-port", bus, *files), bus

    (master, _), (replica, bus) = node("master"), node("replica")
    source = connect(master)
    source("CLUSTER ADDSLOTSRANGE 0 16383")
    source("CLUSTER MEET 127.0.0.1", replica, bus)
    wait_for("the replica", lambda: connect(replica)("CLUSTER REPLICATE", source("CLUSTER MYID")) == "OK" or None)
    wait_for("the slots", lambda: all("state:ok" in connect(it)("CLUSTER INFO") for it in (master, replica)) or None)
    source("SET b 1")
    wait_for("the key", lambda: connect(replica)("DBSIZE") or None)
    assert succeed(cluster, "import", "--from", f"127.0.0.1:{replica}", "--prune")["keys"] == 1
    source("CONFIG SET cluster-require-full-coverage no")
    source("CLUSTER DELSLOTSRANGE 0 99")
    assert tool(cluster, "import", "--from", f"127.0.0.1:{master}", "--prune")[0] == 2
    source("SAVE")
    for origin, text in [
        (f"127.0.0.1:{master}", "has 16284 of 16384 slots"),
        (tmp_path / "master.rdb", "other shards"),
    ]:
        code, report = tool(cluster, "import", "--from", origin)
        assert (code, [text in name for name in problems(report)]) == (7, [True]), report


def test_what_is_hidden_or_useless_is_named(cluster: Cluster, start_redis: Any) -> None:
    port = start_redis("--maxmemory-policy", "allkeys-lru")
    source, url = connect(port), f"redis://mover:pw@127.0.0.1:{port}"
    source("ACL SETUSER mover on >pw ~app:* +info +select +scan +dump +exists +pttl +time +client|no-touch")
    source("ZADD app:times 1800000000000000 micros")
    client = redis.Redis(port=port)
    client.restore("app:cold", 0, client.dump("app:times"), idletime=86_400)
    assert succeed(cluster, "import", "--from", url)["keys"] == 2
    assert source("OBJECT IDLETIME app:cold") >= 86_400
    for line in [
        "DEL app:times app:cold",
        "SET secret 1",
        "PFADD app:seen a",
        "GEOADD app:shops 13 52 a",
        "ZADD app:ranks 1 a",
    ]:
        source(line)
    source("FUNCTION LOAD", "#!lua name=lib\nredis.register_function('f', function() end)")
    code, report = tool(cluster, "import", "--from", url)
    names = [name.split()[0] for name in problems(report)]
    assert (code, names) == (7, ['"secret"', "libraries"]), report
    assert [connect(cluster.port)(line) for line in ("PFCOUNT app:seen", "GEOHASH app:shops a")] == [
        source(line) for line in ("PFCOUNT app:seen", "GEOHASH app:shops a")
    ]


def test_a_piped_file_comes_in_without_its_expired_fields(cluster: Cluster, start_redis: Any, tmp_path: Path) -> None:
    port = start_redis(*QUICK, "--enable-debug-command", "yes")
    source = connect(port)
    source("DEBUG SET-ACTIVE-EXPIRE 0")
    for key, value in [("small", "v"), ("large", "v" * 100)]:
        source(f"HSET {key} old {value} kept {value}")
        source(f"HPEXPIRE {key} 1 FIELDS 1 old")
    with (tmp_path / "piped.rdb").open("wb") as file:
        subprocess.run(["redis-cli", "-p", str(port), "--rdb", "-"], stdout=file, check=True)
    for origin in (tmp_path / "piped.rdb", f"127.0.0.1:{port}"):
        succeed(cluster, "import", "--from", origin)
        assert [connect(cluster.port)("HKEYS", key) for key in ("small", "large")] == [["kept"]] * 2


def test_an_export_names_the_stream_that_crashes_some_servers(cluster: Cluster, tmp_path: Path) -> None:
    for key, size in [("fine", 16_377), ("fatal", 16_378)]:
        connect(cluster.port)("XADD", key, "*", "f", "x" * size)
    [note] = succeed(cluster, "export", "--to", tmp_path / "out.rdb")["notes"]
    assert '"fatal"' in note


@pytest.mark.parametrize("cluster", ["--group small:raft:small:"], indirect=True)
def test_a_dry_run_predicts_memory_and_missing_commands(cluster: Cluster, start_redis: Any) -> None:
    port = start_redis()
    fill(port)
    source, words = connect(port), ["import", "--from", f"127.0.0.1:{port}"]
    connect(cluster.port)("SET extra 1")
    before = succeed(cluster, *words, "--dry-run", "--prune")
    assert (before["fits"], list(contents(cluster.port))) == (True, [(0, b"extra")])
    assert succeed(cluster, *words)["keys"] == before["keys"]
    used = info(cluster.port)["used_memory"]
    for report in (before, succeed(cluster, *words, "--dry-run")):
        assert sum(it["memory"] for it in report["classes"]) == pytest.approx(used, rel=0.03)
    succeed(cluster, "ctl", "groups", "set-quota", "--name", "small", "--maxmemory", "1MiB")
    source("SETBIT small:bits 16000000 1")
    source("LCS small:a small:b")
    source("SAVE")
    code, report = tool(cluster, *words, "--dry-run")
    assert (code, report["fits"], connect(cluster.port)("EXISTS small:bits")) == (7, False, 0)
    assert problems(report) == ["LCS (1)", "the class small needs about 1.91 MiB, and may hold 1.00 MiB"]
    assert "SAVE (1)" in json.dumps(report["notes"])


def test_the_formats_of_redis_8_10_come_in_by_file_and_by_restore(cluster: Cluster, tmp_path: Path) -> None:
    def with_checksum(data: bytes) -> bytes:
        crc = 0
        for byte in data:
            crc ^= byte
            for _ in range(8):
                crc = crc >> 1 ^ (0x95AC9329AC4BC9B5 if crc & 1 else 0)
        return data + crc.to_bytes(8, "little")

    cbor = b"\xa2\x61v\xd8\x55\x44\x9a\x99\x99\x3e\x61t\x62a\n"
    document = b"\x81\x45\xe2\x52\x38\xdf\x91\x2c\x04\x05" + bytes([len(cbor)]) + cbor + b"\0"
    file = b"REDIS0015\xf2\x07\x01\x01f\xfe\0\x20\x02h1\x07\x01v\x07\x02d1" + document + b"\xff"
    (tmp_path / "new.rdb").write_bytes(with_checksum(file))
    succeed(cluster, "import", "--from", tmp_path / "new.rdb")
    target = connect(cluster.port)
    for key, value in [("h2", b"\x1f\x01\x01\x01f\x01v"), ("d2", b"\x07" + document)]:
        assert target("RESTORE", key, 0, with_checksum(value + b"\x0f\0")) == "OK"
    for n in (1, 2):
        assert (target(f"HGETALL h{n}"), target(f"JSON.GET d{n}")) == (["f", "v"], '{"v":[0.3],"t":"a\\n"}')
