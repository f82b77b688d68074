"""Write-through, write-behind, refreshes, replicas, the limit on loads and riding out an outage in Python. node_writes.js has them for Node."""

import asyncio
import itertools
import json
import subprocess
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock
from uuid import uuid4

import redis.asyncio
from larder_cache import (
    AsyncCache,
    AsyncWriteBehind,
    Cache,
    CacheError,
    CacheTimeout,
    WriteBehind,
    _write_queue,
)
from larder_cache.testing import AsyncMemoryClient, MemoryClient
from stage import PATIENCE, ROOT, Server, cluster, names, server, until


def never(_):
    raise AssertionError("the loader was called")


class Quiet(unittest.TestCase):
    def setUp(self):
        self.log = self.enterContext(mock.patch("larder_cache._store.log"))


class Switchable:
    """A client of the shared server whose connection can be cut."""

    def __init__(self):
        self.is_down, self.commands = False, []

    def execute_command(self, *words, **options):
        self.commands.append(words[0])
        if self.is_down:
            raise redis.ConnectionError("the connection is cut")
        return server().ask(*words, **options)

    def pipeline(self, **options):
        self.execute_command("PING")
        return server().client.pipeline(**options)


class WriteThrough(Quiet):
    def test_the_older_of_two_overlapping_writes_never_stays(self):
        clients = [server().client, MemoryClient(), server("valkey").client]
        for client, (inner, outer), version in itertools.product(clients, [(1, 2), (2, 1)], [None, int]):
            cache = Cache(client, next(names))

            def write(key, cache=cache, inner=inner, outer=outer, version=version):
                cache.write_through(key, lambda _: inner, ttl=600, version=version)
                return outer

            assert cache.write_through("k", write, ttl=600, version=version) == outer
            has_leases = client is not clients[2]
            assert cache.get("k") == (2 if version and inner == 2 and has_leases else None)
            cache.write_through("k", lambda _: 3, ttl=600, version=version)
            assert cache.get("k") == (3 if has_leases else None)

    def test_a_write_without_a_value_invalidates(self):
        cache = Cache(server().client, next(names))
        for write, options, error in [({}.__getitem__, {}, KeyError), (lambda _: object(), {}, TypeError), (str, {"version": str}, TypeError)]:
            cache.set("k", 1, ttl=600)
            self.assertRaises(error, cache.write_through, "k", write, ttl=600, **options)
            assert not server().client.exists(f"{cache._engine.prefix}k")
        cache.write_through("k", lambda _: None, ttl=600)
        assert cache.get("k", "missing") == "missing"

    def test_a_refresh_replaces_a_fresh_value_that_is_served_meanwhile(self):
        for client in [server().client, MemoryClient(), server("valkey").client, redis.RedisCluster("127.0.0.1", cluster().port)]:
            cache = Cache(client, next(names))
            cache.set_many({"a": 1, "b": None}, ttl=600)
            assert cache.refresh("a", lambda key, cache=cache: cache.get(key) + 1, ttl=600) == 2
            self.assertRaises(KeyError, cache.refresh, "a", {}.__getitem__, ttl=600)
            assert cache.get_many_or_load(["a", "b"], never, ttl=600) == {"a": 2, "b": None}


class WritesBehind(Quiet):
    def test_reads_see_pending_writes_and_bad_rows_stop_no_others(self):
        server().ask("ACL", "SETUSER", name := next(names), "on", "nopass", f"~{name}:*", "+@all", "-@dangerous")
        restricted = redis.Redis(port=server().port, username=name, password="any")
        for client in [restricted, MemoryClient(), server("valkey").client, redis.RedisCluster("127.0.0.1", cluster().port)]:
            database, errors, key = {}, {3: ValueError, 5: OSError}, uuid4()

            def save(changes, database=database, errors=errors):
                if error := next((errors[it.key] for it in changes if it.key in errors), None):
                    raise error("no")
                database.update({it.key: it.value for it in changes})

            cache = Cache(client, name)
            queue = WriteBehind(cache, save, ttl=600, refused=ValueError, batch_size=4, interval=0.01, max_pending=10)
            self.assertRaisesRegex(TypeError, "WriteBehind", cache.write_through, 0, never, ttl=600)
            rows = {**{number: number * 10 for number in range(8)}, key: "text", "gone": None}
            for number, value in [(0, -1), *rows.items()]:
                queue.write(number, value)
            self.assertRaisesRegex(CacheError, "max_pending", queue.write, "more", 1)
            cache.invalidate_matching("*")
            assert cache.get_or_load(0, never, ttl=600) == 0 and cache.get_many_or_load(rows, never, ttl=600) == rows
            worker = threading.Thread(target=queue.run)
            worker.start()
            until(lambda queue=queue: queue.stats() == {"pending": 1, "dead_letters": 1})
            assert database == {number: value for number, value in rows.items() if number not in errors}
            assert (cache.get_or_load(3, database.get, ttl=600), cache.get_or_load(5, never, ttl=600)) == (None, 50)
            self.assertRaises(CacheTimeout, queue.flush, 0.01)
            queue.stop()
            worker.join()
            del errors[5]
            queue.flush(PATIENCE)
            [letter] = queue.dead_letters()
            assert (database[5], letter.key, letter.value, letter.error) == (50, 3, 30, "ValueError: no")
            queue.discard(letter)
            assert queue.stats() == {"pending": 0, "dead_letters": 0}

    def test_the_worker_outlasts_patterns_a_flush_and_a_full_cache(self):
        own, saved = Server("--maxmemory-policy", "volatile-adaptive"), []
        queue = WriteBehind(Cache(own.client, "shop:score"), saved.extend, ttl=600, interval=0.01)
        queue.write("k", 1)
        Cache(own.client, "shop").invalidate_matching("*")
        own.ask("CONFIG", "SET", "maxmemory", 1)
        self.assertRaises(CacheError, queue.write, "k", 0)
        threading.Thread(target=queue.run, daemon=True).start()
        until(lambda: not queue.stats()["pending"])
        own.ask("CONFIG", "SET", "maxmemory", 0)
        own.client.flushall()
        queue.write("k", 2)
        until(lambda: len(saved) == 2)
        queue.stop()
        assert [it.value for it in saved] == [1, 2] and saved[0].version < saved[1].version

    def test_a_save_that_only_returns_a_coroutine_loses_no_write(self):
        async def save(changes):
            pass

        cache, made = Cache(server().client, next(names)), []
        self.assertRaisesRegex(TypeError, "AsyncWriteBehind", WriteBehind, cache, save, ttl=600)
        queue = WriteBehind(cache, lambda changes: made.append(save(changes)) or made[-1], ttl=600)
        queue.write("k", 1)
        self.assertRaisesRegex(TypeError, "coroutine", queue.flush, PATIENCE)
        made[0].close()
        assert queue.stats() == {"pending": 1, "dead_letters": 0}

    def test_a_write_during_a_save_is_saved_afterwards(self):
        async def scene(client):
            async def save(changes):
                saved.extend(it.value for it in changes)
                if saved == [1]:
                    await queue.write("k", 2)

            async with client, AsyncCache(client, next(names)) as cache:
                saved, queue = [], AsyncWriteBehind(cache, save, ttl=600, interval=0.01)
                await queue.write("k", 1)
                await queue.flush(PATIENCE)
                assert saved == [1, 2]

        for client in [redis.asyncio.Redis(port=server().port), AsyncMemoryClient()]:
            asyncio.run(scene(client))

    def test_both_libraries_have_the_same_scripts(self):
        show = "console.log(JSON.stringify(require('./clients/node/src/write-queue.js').SCRIPTS))"
        scripts = json.loads(subprocess.check_output(["node", "-e", show], cwd=ROOT))
        assert len(scripts) == 6 and scripts == {name: getattr(_write_queue, name.upper()) for name in scripts}


class Reads(Quiet):
    def test_a_replica_serves_fresh_values_but_not_those_that_the_process_has_changed(self):
        for kind in ["larder", "valkey"]:
            # The second server stands for a replica that lags.
            primary, replica, name = server(kind), Server(kind=kind), next(names)
            Cache(replica.client, name).set_many({"a": "old", "b": "old"}, ttl=600)
            replica.ask("REPLICAOF", "127.0.0.1", 1)
            cache = Cache(primary.client, name, read_client=replica.client)
            with mock.patch("larder_cache._replicas.LAG", 0):
                assert cache.get_or_load("c", lambda _, cache=cache: cache.get("a", "primary"), ttl=600) == "primary"
                assert cache.get_many_or_load(["a", "c"], never, ttl=600) == {"a": "old", "c": "primary"} and cache.get("b") == "old"
            with mock.patch("larder_cache._replicas.LAG", PATIENCE):
                cache.invalidate("a")
                assert cache.get("a") is None
        self.assertRaisesRegex(ValueError, "local_ttl", Cache, primary.client, name, read_client=replica.client, local_ttl=1)

    def test_one_limit_covers_a_cold_cache(self):
        cache, running, gate = Cache(server().client, next(names), max_loads=2, max_wait=600), [], threading.Event()

        def load(key):
            running.append(key)
            gate.wait()
            return cache.get_or_load(f"part{key}", lambda _: key, ttl=600)

        cache.set("stale", "old", ttl=0.001, stale=600)
        with ThreadPoolExecutor(6) as pool:
            values = pool.map(lambda key: cache.get_or_load(key, load, ttl=600), range(6))
            until(lambda: cache.stats()["misses"] == 6 and len(running) >= 2 and cache.get("stale") is None)
            served, count = cache.get_or_load("stale", never, ttl=600, stale=600), len(running)
            gate.set()
            assert (served, count, list(values), cache.stats()["stale_hits"]) == ("old", 2, [*range(6)], 1)

    def test_values_in_memory_follow_a_frozen_clock(self):
        cache = Cache(MemoryClient(), "c")
        with mock.patch("time.time", return_value=1e9) as clock:
            cache.set("k", 1, ttl=60)
            assert cache.get("k") == 1
            clock.return_value += 60
            assert cache.get("k") is None


class Outages(Quiet):
    def test_a_process_serves_its_last_values_but_not_what_it_has_invalidated(self):
        client, name = Switchable(), next(names)
        cache, other = (Cache(client, name, outage_ttl=600, request_timeout=0.01) for _ in range(2))
        cache.set("read", 1, ttl=600)
        cache.get("read")
        for key in ["loaded", "deleted", "tagged"]:
            cache.get_or_load(key, lambda _: 1, ttl=600, tags=[key])
        cache.get_or_load("expired", lambda _: 1, ttl=0.001)
        time.sleep(0.002)
        client.is_down = True
        other.invalidate("deleted")
        cache.invalidate_tags("tagged")
        assert (cache.stats()["queued_invalidations"], cache.stats()["failed_invalidations"]) == (2, 1)
        assert cache.get_or_load("expired", {}.__getitem__, ttl=600, stale=600) == 1
        keys, before = ["read", "loaded", "deleted", "tagged", "expired", "new"], client.commands.count("CACHE.GET")
        assert [cache.get_or_load(key, lambda _: 2, ttl=600) for key in keys] == [1, 1, 2, 2, 2, 2]
        assert list(cache.get_many_or_load(keys, never, ttl=600).values()) == [1, 1, 2, 2, 2, 2]
        assert client.commands.count("CACHE.GET") == before
        with mock.patch.object(cache._engine.outage, "ttl", 0):
            assert cache.get("read") is None
        server().ask("DEL", f"{name}:read")
        client.is_down = False
        until(lambda: not cache.stats()["queued_invalidations"] and not cache._engine.store.is_out)
        assert [cache.get(key) for key in keys] == [None, 1, None, None, None, None]

    def test_an_invalidation_in_a_known_outage_raises_without_a_request(self):
        client = Switchable()
        cache, client.is_down = Cache(client, next(names), request_timeout=0.01), True
        with mock.patch.object(cache._engine.store.backlog, "attend"), mock.patch("larder_cache._breaker.PAUSE", PATIENCE):
            self.assertRaises(CacheError, cache.invalidate, "a")
            client.commands.clear()
            for key in "bc":
                self.assertRaises(CacheError, cache.invalidate, key)
            self.assertRaises(CacheError, cache.write_through, "d", client.commands.append, ttl=600)
        assert client.commands == ["d"] and cache.stats()["queued_invalidations"] == 4
        client.is_down = False
        cache.close()


class Keys(unittest.TestCase):
    def test_closures_with_other_objects_are_refused(self):
        cache, first = Cache(MemoryClient(), "c"), {1: "a"}

        def reader(rows):
            return cache.cached("{number}", ttl=600)(lambda number: rows[number])

        assert reader(first)(1) == reader(first)(1) == "a"
        self.assertRaisesRegex(ValueError, "captured", reader, {1: "b"})

    def test_subclasses_do_not_share_a_key(self):
        cache = Cache(MemoryClient(), "c")

        class Person:
            id = 7

            @cache.cached("role:{self.id}", ttl=600)
            def role(self):
                return type(self).__name__

            @cache.cached("kind:{self.__class__.__name__}:{self.id}", ttl=600)
            def kind(self):
                return type(self).__name__

        people = [Person(), type("Admin", (Person,), {})()] * 2
        with self.assertLogs("larder_cache"):
            assert [it.role() for it in people] == [it.kind() for it in people] == ["Person", "Admin"] * 2
        assert cache.stats()["hits"] == 3
