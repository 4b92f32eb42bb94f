"""The commands of logins.mjs with redis-py and its default settings: `python3 logins.py HOST:PORT`."""

import json
import sys
import uuid

import redis

host, port = sys.argv[1].split(":")
client, key = redis.Redis(host=host, port=int(port)), f"sess:{uuid.uuid4()}"


def visit():
    visits = int(client.get(key) or 0) + 1
    client.pipeline().set(key, visits).expire(key, 3600).execute()  # a transaction
    return [visits]


def logout():
    client.delete(key)
    return [0]


def reconnect():
    client.connection_pool.disconnect()
    return []


for line in sys.stdin:
    try:
        result = {"visit": visit, "logout": logout, "reconnect": reconnect}[line.strip()]()
    except redis.RedisError as error:
        result = [str(error)]
    print(json.dumps(result), flush=True)
