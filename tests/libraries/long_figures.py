"""Prints how long a crowd waits, and how often a hot key is loaded. The times are not asserted."""

import subprocess
import sys
import time
import unittest
from itertools import pairwise

from stage import LIBRARIES, names, server, worker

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
