"""What an application does with redis-py, asserted. Arguments: host and port of a node, and `groups` if the cluster is partitioned."""
import sys
import time

import redis

host, port = sys.argv[1], int(sys.argv[2])


def partitioned() -> None:
    """The default class has six partitions, and the keys that begin with `a:` have a group of their own."""
    plain = redis.Redis(host=host, port=port, decode_responses=True)
    keys = [f"{prefix}{i}" for prefix in ("k", "a:") for i in range(50)]
    pipe = plain.pipeline(transaction=False)
    pipe.execute_command("CLIENT", "ORDER", "RELAXED")
    for key in keys:
        pipe.set(key, key)
    assert all(pipe.execute())
    assert plain.mget(keys) == keys and sorted(plain.scan_iter()) == sorted(keys)
    try:
        plain.mset({"k0": "", "a:0": ""})
        raise SystemExit("MSET across groups must fail")
    except redis.ResponseError as error:
        assert "same group" in str(error), error
    if not hasattr(redis, "RedisCluster"):
        print(f"the cluster client is not tested: redis-py {redis.__version__} has none")
        return
    cluster = redis.RedisCluster(host=host, port=port, decode_responses=True)
    assert len({cluster.get_node_from_key(key).name for key in keys}) == 3, "keys go to their leaders"
    assert [cluster.get(key) for key in keys] == keys and cluster.mget_nonatomic(keys) == keys
    batch = cluster.pipeline()
    for key in keys:
        batch.append(key, "!")
    assert batch.execute() == [len(key) + 1 for key in keys]
    assert cluster.mset({"{t}1": "x", "{t}2": "y"}) and cluster.delete("{t}1", "{t}2") == 2
    assert set(cluster.scan_iter()) == set(keys) and sorted(cluster.keys(target_nodes=cluster.PRIMARIES)) == sorted(keys)
    assert cluster.flushall() and plain.dbsize() == 0


if sys.argv[3:] == ["groups"]:
    partitioned()
    print("all asserted")
    sys.exit()
for protocol in (2, 3):
    try:
        r = redis.Redis(host=host, port=port, protocol=protocol, decode_responses=True)
    except TypeError:
        # An older redis-py that knows RESP2 only.
        if protocol == 3:
            print(f"RESP3 is not tested: redis-py {redis.__version__} knows RESP2 only")
            continue
        r = redis.Redis(host=host, port=port, decode_responses=True)
    assert r.ping()
    r.flushall()
    assert r.set("a", "1") and r.get("a") == "1"
    assert r.set("a", "2", nx=True) is None
    assert r.incr("n", 5) == 5 and r.decr("n") == 4
    assert r.hset("h", mapping={"x": "1", "y": "2"}) == 2
    assert r.hgetall("h") == {"x": "1", "y": "2"}
    assert r.hincrby("h", "x", 9) == 10
    assert sorted(r.hkeys("h")) == ["x", "y"]
    assert r.mset({"k1": "v1", "k2": "v2"}) and r.mget("k1", "k2", "k3") == ["v1", "v2", None]
    assert r.type("h") == "hash" and r.exists("a", "h", "none") == 2
    assert r.set("gone", "soon", ex=1) and r.ttl("gone") in (0, 1)
    while r.get("gone") is not None:
        time.sleep(0.05)
    assert sorted(r.scan_iter(count=2)) == ["a", "h", "k1", "k2", "n"]
    assert r.dbsize() == 5
    try:
        r.incr("h")
        raise SystemExit("INCR of a hash must fail")
    except redis.ResponseError as error:
        assert "WRONGTYPE" in str(error)
    pipe = r.pipeline(transaction=False)
    for i in range(500):
        pipe.set(f"p{i}", i)
        pipe.get(f"p{i}")
    replies = pipe.execute()
    assert replies[1::2] == [str(i) for i in range(500)]
    assert r.delete(*[f"p{i}" for i in range(500)]) == 500
    pipe = r.pipeline()
    pipe.incr("t")
    pipe.incrbyfloat("f", 0.1)
    pipe.incrbyfloat("f", 0.2)
    assert pipe.execute() == [1, 0.1, 0.3]
    attempts: list[int] = []

    def double(pipe: redis.client.Pipeline, other: redis.Redis = r, seen: list[int] = attempts) -> None:
        seen.append(int(str(pipe.get("t"))))
        # Another connection changes the watched key once, and an unrelated key each time.
        other.incr("t" if len(seen) == 1 else "unrelated")
        pipe.multi()
        pipe.set("t", 2 * seen[-1])

    assert r.transaction(double, "t") == [True] and attempts == [1, 2] and r.get("t") == "4"
    pipe.set("t", 0)
    pipe.execute_command("MGET")
    try:
        pipe.execute()
        raise SystemExit("a command without its argument must discard the transaction")
    except redis.ResponseError:
        assert r.get("t") == "4"
    info = r.info()
    assert "redis_version" in info and "role" in info
    assert r.config_get("maxmemory") is not None
    assert r.client_setname("tester") and r.client_getname() == "tester"
print("all asserted")
