"""The Python side of long_writes.py. Its arguments are a role, the ports of the cache and the database, the cache's name, and a lease."""

import logging
import random
import sys
import time

import psycopg
import redis
from larder_cache import Cache, WriteBehind

role, port, database_port, name, lease = sys.argv[1:]
logging.disable()
database = psycopg.connect(host="127.0.0.1", port=database_port, user="test", dbname="postgres", autocommit=True)
cache = Cache(redis.Redis(port=int(port)), name, lease=float(lease))


def write(key):
    time.sleep(random.random() / 300)
    [count] = database.execute("UPDATE counters SET count = count + 1 WHERE id = %s RETURNING count", [key]).fetchone()
    time.sleep(random.random() / 300)
    return count


def save(changes):
    with database.transaction():
        for change in changes:
            database.execute("INSERT INTO saves (key, value) VALUES (%s, %s)", [change.key, change.value])
        time.sleep(random.random() / 20)


if role == "behind":
    WriteBehind(cache, save, ttl=600, refused=psycopg.IntegrityError, batch_size=20).run()
for line in sys.stdin:
    key, kind = line.split()
    print(cache.write_through(int(key), write, ttl=600, version=int if kind == "versioned" else None), flush=True)
