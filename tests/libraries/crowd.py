"""The Python counterpart of crates/client/examples/crowd.rs, with the same arguments."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

import redis
from larder_cache import Cache

port, ttl, stale, loads = map(int, sys.argv[1:])
client = redis.Redis(port=port, max_connections=10, socket_timeout=600)
cache = Cache(client, "crowd", timeout=600, max_wait=600, request_timeout=600)


def load(_):
    number = client.incr("loads")
    client.rpush("began", int(time.time() * 1000))
    time.sleep(0.01)
    return number


def call(_):
    while cache.get_or_load("key", load, ttl=ttl / 1000, stale=stale / 1000) < loads:
        time.sleep(0.05)


client.incr("ready")
while client.get("ready") != b"4":
    time.sleep(0.01)
with ThreadPoolExecutor(50) as pool:
    list(pool.map(call, range(50)))
