"""`get`, `set`, compression and local copies in Python and Node."""

import os
import time
import unittest

import redis
from larder_cache import Cache
from stage import (
    LIBRARIES,
    PATIENCE,
    Server,
    Worker,
    cluster,
    each,
    names,
    reserve_port,
    server,
    until,
    worker,
)

NEVER = 600


def keep(one: Worker, key: str, value: object, at: Server) -> None:
    """Returns when the worker reads the key without asking that server."""

    def reads() -> int:
        return int(at.client.info("commandstats").get("cmdstat_cache.get", {}).get("calls", 0))

    until(lambda: (reads(), one.ask(f"read {key}")) == (reads(), str(value)))


def owner(key: str) -> Server:
    return cluster().primaries[cluster().ask("CLUSTER", "KEYSLOT", key) // 8192]


def hears_invalidations(one: Worker, mode: str, port: int) -> None:
    one.open(port=port, mode=mode, local_ttl=NEVER)
    other = worker("threads", 1).open(one.name, port, mode=mode)
    # A Sentinel client reaches the first node's forwarding port, and these keys lie on both nodes.
    keys = {owner(f"{one.name}:{it}"): it for it in "abcdefghijklmnop"}.values()
    for key, (line, result) in zip([*keys] * 2, [("invalidate #", "missing"), ("tag t", "missing"), ("match *", "missing"), ("set # 2", "2")]):
        other.tell(f"set {key} 1 t")
        keep(one, key, 1, owner(f"{one.name}:{key}") if mode else server())
        other.tell(line.replace("#", key))
        until(lambda key=key, result=result: one.ask(f"read {key}") == result)


class GetAndSet(unittest.TestCase):
    @each(LIBRARIES)
    def test_get_neither_loads_nor_takes_a_lease(self, one: Worker) -> None:
        one.open().tell("read k", "missing")
        assert not server().client.exists(f"{one.name}:k")
        one.begin("k")
        one.tell("read k", "missing")
        one.tell("answer none")
        one.expect("got none")
        one.tell("read k", "none")
        one.open(ttl=0.001).tell("set k 1")
        until(lambda: one.ask("read k") == "missing")
        assert server().client.exists(f"{one.name}:k")

    @each(LIBRARIES)
    def test_set_voids_a_load_and_is_read_by_rust(self, one: Worker) -> None:
        one.open().begin("k")
        one.tell("set k 2 t")
        one.tell("answer 1")
        one.expect("got 1")
        other = worker("rust").open(one.name)
        other.hits("k", 2)
        other.tell("tag t")
        one.tell("read k", "missing")
        server().client.set(f"{one.name}:k", "another format")
        one.tell("read k", "missing")
        one.tell("set k 3")
        one.hits("k", 3)

    def test_a_failed_set_leaves_no_old_value(self) -> None:
        full = Server()
        for one in map(worker, LIBRARIES):
            full.ask("CONFIG", "SET", "maxmemory", 0)
            one.open(port=full.port).tell("set k 1")
            full.ask("CONFIG", "SET", "maxmemory", 1)
            one.tell("set k 2")
            one.tell("read k", "missing")
            one.open(port=server("valkey").port).tell("set k 1")
            one.tell("read k", "1")
            one.tell("set k 2 t", "TagsUnsupported")
            one.tell("read k", "missing")
            one.open(port=reserve_port(), mode="down", request_timeout=0.05, timeout=0.2).tell("set k 1", "CacheError")
            one.tell("read k", "missing")

    def test_a_compressed_value_keeps_its_tags_and_is_read_by_python(self) -> None:
        one, text = worker("ioredis"), "row," * 5000
        for port, mode in [(server().port, ""), (cluster().port, "cluster")]:
            one.open(port=port, mode=mode, compress_above=100).tell(f'set k "{text}" t')
            key, other = f"{one.name}:k", worker("threads").open(one.name, port, mode=mode)
            assert (owner(key) if mode else server()).client.strlen(key) < 1000
            other.tell("read k", text)
            other.tell("tag t")
            one.tell("read k", "missing")


class LocalCopies(unittest.TestCase):
    @each(LIBRARIES)
    def test_invalidations_by_other_processes_arrive(self, one: Worker) -> None:
        hears_invalidations(one, "", server().port)

    @each(["threads", "ioredis"])
    def test_copies_are_bounded_and_a_loader_bypasses_them(self, one: Worker) -> None:
        def asks_server(line: str) -> bool:
            before = server().client.info("stats")["cache_loads_saved"]
            one.ask(line)
            return server().client.info("stats")["cache_loads_saved"] > before

        one.open(local_ttl=NEVER, local_size=1)
        for key in "ab":
            one.tell(f"set {key} 1")
            keep(one, key, 1, server())
        assert asks_server("read a")
        keep(one, "a", 1, server())
        one.tell("call outer k")
        one.expect("load outer")
        before = server().client.info("stats")["cache_loads_saved"]
        one.tell("finish outer @a")
        one.expect("got outer 1")
        assert server().client.info("stats")["cache_loads_saved"] > before
        one.open(one.name, local_ttl=0.2)
        keep(one, "a", 1, server())
        time.sleep(0.2)
        assert asks_server("read a")

    def test_parent_and_child_listen_after_a_fork(self) -> None:
        name = next(names)
        cache = Cache(redis.Redis(port=server().port, socket_timeout=PATIENCE), name, local_ttl=NEVER)

        def hears(value: int) -> None:
            until(lambda: cache.get("k") == value - 1 and cache._engine.local.entries)
            server().ask("CACHE.SET", f"{name}:k", value, "TTL", 600_000)
            until(lambda: cache.get("k") == value)

        cache.set("k", 0, ttl=NEVER)
        hears(1)
        if not (child := os.fork()):
            status = 1
            try:
                hears(2)
                status = 0
            finally:
                os._exit(status)
        assert os.waitpid(child, 0)[1] == 0
        hears(3)
