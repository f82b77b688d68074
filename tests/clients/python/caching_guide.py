"""The Python of docs/caching.md, as printed. Arguments: the page, a port, and a mode.

`alone` and `cluster` try the guide's function. `crowd TTL STALE LOADS` is one of several processes that read one key.
"""

import os
import re
import runpy
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis

page, port, mode = sys.argv[1], int(sys.argv[2]), sys.argv[3]
function, usage = re.findall(r"```python\n(.*?)```", Path(page).read_text(), re.DOTALL)
folder = tempfile.TemporaryDirectory()
module = Path(folder.name, "caching.py")
module.write_text(function)
get_or_load = runpy.run_path(str(module))["get_or_load"]


def run_usage():
    script = usage.replace("redis.Redis()", f"redis.Redis(port={port})")
    printed = subprocess.check_output([sys.executable, "-c", script], cwd=folder.name, text=True)
    assert printed.splitlines() == re.findall(r"# [a-z ]+: (.*)", usage), printed


def fail():
    raise LookupError


def try_function(client):
    key = f"guide:{os.urandom(4).hex()}"
    try:
        get_or_load(client, key, fail)
        raise AssertionError("the loader's error is lost")
    except LookupError:
        assert not client.exists(key)
    assert get_or_load(client, key, lambda: None) is None
    assert get_or_load(client, key, fail) is None

    def load_during_update():
        client.delete(key)
        return "old"

    client.delete(key)
    assert get_or_load(client, key, load_during_update) == "old"
    assert get_or_load(client, key, lambda: "new", ttl=1) == "new"
    refreshed = threading.Event()
    while not refreshed.is_set():
        assert get_or_load(client, key, lambda: refreshed.set() or "new") == "new"


def try_limits():
    client = redis.Redis(connection_pool=redis.BlockingConnectionPool(port=port, max_connections=1))
    leases = []

    def load():
        time.sleep(0.1)
        leases.append(client.pttl("pooled"))
        return "value"

    def call(_):
        return get_or_load(client, "pooled", load, lease=600_000, wait=60_000)

    with ThreadPoolExecutor(10) as pool:
        assert set(pool.map(call, range(10))) == {"value"}
    assert len(leases) == 1 and leases[0] > 60_000, leases
    assert client.info("stats")["cache_waits"] == 0, "a waiter has held the only connection"
    client.execute_command("CACHE.GET", "stuck", "LEASE", 60_000)
    assert get_or_load(client, "stuck", lambda: "own", wait=50) == "own"
    assert client.execute_command("CACHE.GET", "stuck")[0] == b"busy", "the caller has waited for the whole lease"


def crowd(ttl, stale, loads):
    client = redis.Redis(port=port, max_connections=200)

    def load():
        number = client.incr("loads")
        client.rpush("began", int(time.time() * 1000))
        time.sleep(0.01)
        return number

    def call(_):
        while get_or_load(client, "crowd:key", load, ttl, stale, wait=600_000) < loads:
            time.sleep(0.05)

    client.incr("ready")
    while client.get("ready") != b"4":
        time.sleep(0.01)
    with ThreadPoolExecutor(50) as pool:
        list(pool.map(call, range(50)))


if mode == "alone":
    run_usage()
    try_limits()
    for options in ({}, {"decode_responses": True}, {"protocol": 2}):
        try_function(redis.Redis(port=port, **options))
elif mode == "cluster":
    for _ in range(10):
        try_function(redis.RedisCluster("127.0.0.1", port))
else:
    crowd(*map(int, sys.argv[4:]))
print("the guide's get_or_load works")
