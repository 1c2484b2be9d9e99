"""The application of test_sentinel.py, with redis-py. Arguments: NAME SERVICE PORTS [CA USER PASSWORD]"""

import sys
import time
from typing import Any

import redis

name, service, ports, *login = sys.argv[1:]
secure: dict[str, Any] = dict(zip(("ssl_ca_certs", "username", "password"), login, strict=False))
if login:
    secure["ssl"] = True
sentinel = redis.Sentinel([("127.0.0.1", int(port)) for port in ports.split(",")], sentinel_kwargs=secure, **secure)
client = sentinel.master_for(service)
subscriber = client.pubsub()
subscriber.subscribe("app:news")
subscriber.psubscribe("app:alerts:*")
print("subscribed", flush=True)
while True:
    # In Sentinel mode redis-py retries nothing by default: it raises, and reconnects at the next call.
    try:
        message = subscriber.get_message(ignore_subscribe_messages=True, timeout=1)
    except (redis.ConnectionError, redis.TimeoutError) as error:
        print(error, file=sys.stderr)
        time.sleep(0.1)
        continue
    try:
        if message:
            client.set(f"{message['channel'].decode()}:{name}", message["data"])
    except redis.RedisError as error:
        print(error, file=sys.stderr)
