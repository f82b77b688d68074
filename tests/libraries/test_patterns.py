"""`get`, `set`, compression and local copies in Python and Node."""

import os
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

import redis
import valkey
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

    def test_a_compressed_value_travels_compressed(self) -> None:
        own, text = Server(), "row," * 50_000

        def sent_for(one: Worker, line: str) -> int:
            before = own.client.info("stats")["total_net_output_bytes"]
            one.tell(line, text)
            return int(own.client.info("stats")["total_net_output_bytes"] - before)

        for kind, other in zip(LIBRARIES, LIBRARIES[::-1]):
            writer = worker(kind).open(port=own.port, compress_above=100)
            writer.tell(f'set k "{text}" t')
            # A reader without the option may ask for compressed values only once it has seen a large one.
            reader = worker(other).open(writer.name, own.port)
            assert sent_for(writer, "read k") < len(text) / 10
            reader.tell("read k", text)
            assert sent_for(reader, "read k") < len(text) / 10
            assert own.ask("CACHE.GET", f"{writer.name}:k")[1] == f'"{text}"'.encode()
            own.client.setrange(f"{writer.name}:k", own.client.strlen(f"{writer.name}:k"), "damage")
            writer.loads("k", 1)

    def test_the_replies_to_details(self) -> None:
        key, ask = next(names), server().ask
        assert ask("CACHE.GET", key, "LEASE", 0, "DETAILS", "LZ4") == [b"miss", None, None]
        with ThreadPoolExecutor() as pool:
            ask("CACHE.GET", key, "LEASE", 600_000)
            waits = server().client.info("stats")["cache_waits"]
            waiter = pool.submit(ask, "CACHE.GET", key, "WAIT", 600_000, "DETAILS", "lz4")
            until(lambda: server().client.info("stats")["cache_waits"] > waits)
            ask("CACHE.SET", key, "v", "TTL", 600_000)
            state, [fresh_ms, *rest], token = waiter.result()
        assert (state, rest, token) == (b"hit", [b"plain", b"v"], None) and 0 < fresh_ms <= 600_000
        for extra, state, value in [([], b"stale", b"v"), (["ABSENT"], b"absent", None)]:
            ask("CACHE.SET", key, "v", "TTL", 1, "STALE", 600_000, *extra)
            time.sleep(0.01)
            replies = [ask("CACHE.GET", key, "SHARE", 0, "DETAILS", "PLAIN") for _ in range(2)]
            assert [(it[:2], len(it)) for it in replies] == [([state, [0, b"plain", value]], length) for length in (3, 5)]
        Cache(server().client, key, compress_above=0).set("k", "v" * 1000, ttl=600)
        assert [ask("CACHE.GET", f"{key}:k", "DETAILS", it)[1][1] for it in ["PLAIN", "LZ4"]] == [b"plain", b"lz4"]


class LocalCopies(unittest.TestCase):
    @each(["threads", "ioredis"])
    def test_a_copy_ends_with_the_ttl_of_its_value(self, one: Worker) -> None:
        one.open(local_ttl=NEVER).tell("set listening 1")
        keep(one, "listening", 1, server())
        server().ask("CACHE.SET", f"{one.name}:k", 1, "TTL", 300, "STALE", 600_000)
        until(lambda: one.ask("read k") == "missing")

    def test_the_cluster_client_of_valkey_py_keeps_copies(self) -> None:
        with Cache(valkey.ValkeyCluster("127.0.0.1", cluster().port, socket_timeout=PATIENCE), next(names), local_ttl=NEVER) as cache:
            until(lambda: cache.get_or_load("k", str, ttl=NEVER) and cache._engine.local.entries)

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
