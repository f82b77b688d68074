"""Prints how long a crowd waits, and the client's CPU for a hit. The times are not asserted."""

import asyncio
import json
import statistics
import subprocess
import sys
import time
import unittest
from itertools import pairwise

import redis.asyncio
from larder_cache import AsyncCache, Cache
from stage import HERE, LIBRARIES, names, server, worker

VALUE = {f"field{number}": f"the value of field {number}" for number in range(10)}
HOT = """
import sys, time, redis, larder_cache
client = redis.Redis(port=int(sys.argv[1]))
cache = larder_cache.Cache(client, sys.argv[2])
client.incr(sys.argv[2] + "-ready")
while client.get(sys.argv[2] + "-ready") != b"3":
    time.sleep(0.01)
for _ in range(667):
    cache.get_or_load("k", lambda _: time.sleep(0.05) or client.rpush(sys.argv[2] + "-loads", time.time()), ttl=2)
    time.sleep(0.02)
"""


async def compare(kind, plain, cached):
    async def cpu(read):
        began = time.process_time()
        for _ in range(200):
            assert await read() == VALUE
        return time.process_time() - began

    ratio = statistics.median([await cpu(cached) / await cpu(plain) for _ in range(21)])
    print(f"{kind}: a hit takes {ratio:.2f} times the CPU of GET")


async def compare_python(port):
    client, async_client = redis.Redis(port=port), redis.asyncio.Redis(port=port)
    cache, async_cache = Cache(client, "cost"), AsyncCache(async_client, "cost")

    async def plain():
        return json.loads(client.get("plain"))

    async def cached():
        return cache.get_or_load("k", str, ttl=600)

    async def async_plain():
        return json.loads(await async_client.get("plain"))

    await compare("threads", plain, cached)
    await compare("asyncio", async_plain, lambda: async_cache.get_or_load("k", str, ttl=600))
    await async_client.aclose()


class Figures(unittest.TestCase):
    def test_a_crowd_behind_a_load_that_outlasts_its_lease(self):
        for kind in LIBRARIES:
            name = next(names)
            crowd = [worker(kind, number).open(name, lease=10, request_timeout=1) for number in range(4)]
            for member in crowd:
                member.tell("get k 50")
            time.sleep(11)
            [loader] = [member for member in crowd if not member.events.empty()]
            loader.expect("load")
            began = time.monotonic()
            loader.tell("answer 1")
            for member in crowd:
                member.expect("got" + " 1" * 50)
            print(f"{kind}: 200 callers had the value {(time.monotonic() - began) * 1000:.0f} ms after one load")

    def test_a_hot_key_is_loaded_once_for_each_expiry(self):
        name = next(names)
        readers = [subprocess.Popen([sys.executable, "-c", HOT, str(server().port), name]) for _ in range(3)]
        assert [it.wait() for it in readers] == [0] * 3
        loads = list(map(float, server().client.lrange(f"{name}-loads", 0, -1)))
        print(f"2,001 reads in three processes with a TTL of 2 s: {len(loads)} loads in {loads[-1] - loads[0]:.1f} s")
        # Jitter may take a tenth of the TTL, and an early refresh a quarter of the rest.
        assert min(later - earlier for earlier, later in pairwise(loads)) >= 2 * 0.9 * 0.75

    def test_the_cost_of_a_hit(self):
        server().client.set("plain", json.dumps(VALUE))
        server().ask("CACHE.SET", "cost:k", json.dumps(VALUE), "TTL", 3_600_000)
        asyncio.run(compare_python(server().port))
        subprocess.run(["node", HERE / "cost.mjs", str(server().port)], check=True)
