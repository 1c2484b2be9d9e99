"""The application of test_cluster.py, with redis-py. Arguments: NAME PORT [CA USER PASSWORD]"""

import sys
from typing import Any

import redis

name, port, *login = sys.argv[1:]
secure: dict[str, Any] = dict(zip(("ssl_ca_certs", "username", "password"), login, strict=False))
if login:
    secure["ssl"] = True
client = redis.RedisCluster("127.0.0.1", int(port), decode_responses=True, **secure)
print("connected", flush=True)
for line in sys.stdin:
    value, *keys = line.split()
    try:
        pipeline = client.pipeline()
        for key in keys:
            pipeline.set(key, value)
        pipeline.execute()
        right = sum(client.get(key) == value for key in keys)
        scanned = list(client.scan_iter(count=7))
        listed, size = client.keys(target_nodes=client.PRIMARIES), client.dbsize(target_nodes=client.PRIMARIES)
        print("result", right, len(scanned), len(set(scanned)), len(listed), size, flush=True)
    except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
        print("result", repr(error), flush=True)
