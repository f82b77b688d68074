"""What only the Python package has: threads, cancellation and the Django back end."""

import asyncio
import pickle
import threading
import time
import unittest
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import redis.asyncio
from larder_cache import AsyncCache, Cache
from larder_cache.django import LarderCache
from stage import PATIENCE, names, reserve_port, server, until


def backend(prefix, port=None):
    options = {"OPTIONS": {"socket_timeout": PATIENCE}, "LARDER": {"timeout": PATIENCE, "max_wait": PATIENCE, "lease": 600}}
    return LarderCache(f"redis://127.0.0.1:{port or server().port}", {"KEY_PREFIX": prefix, **options})


class Python(unittest.TestCase):
    def test_a_refresh_runs_on_the_callers_thread(self):
        cache = Cache(server().client, next(names), codec=pickle)
        cache.get_or_load(1, str, ttl=0.001, stale=600)
        time.sleep(0.01)
        assert cache.get_or_load(1, lambda _: {threading.get_ident()}, ttl=600, stale=600) == {threading.get_ident()}

    def test_a_hit_on_its_way_is_not_shared_after_an_invalidation(self):
        name, answered, resume = next(names), threading.Event(), threading.Event()

        class Delayed:
            def execute_command(self, *words, **options):
                reply = server().ask(*words, **options)
                answered.set()
                resume.wait(PATIENCE)
                return reply

        cache, other = Cache(Delayed(), name), Cache(server().client, name)
        other.get_or_load("k", lambda _: "old", ttl=600)
        with ThreadPoolExecutor() as pool:
            pool.submit(cache.get_or_load, "k", str, ttl=600)
            answered.wait(PATIENCE)
            other.invalidate("k")
            threading.Timer(0.1, resume.set).start()
            assert cache.get_or_load("k", lambda _: "new", ttl=600) == "new"

    def test_readers_do_not_wait_for_a_load_that_has_lost_its_lease(self):
        name, began, resume = next(names), threading.Event(), threading.Event()
        cache = Cache(server().client, name, lease=1, timeout=PATIENCE, max_wait=PATIENCE)
        with ThreadPoolExecutor() as pool:
            pool.submit(cache.get_or_load, "k", lambda _: began.set() or resume.wait(2 * PATIENCE), ttl=600)
            began.wait(PATIENCE)
            Cache(server().client, name).invalidate("k")
            assert cache.get_or_load("k", lambda _: "new", ttl=600) == "new"
            resume.set()

    def test_unusual_keys_and_loaders(self):
        cache = Cache(server().client, next(names))
        self.assertRaises(TypeError, cache.cached("{it}", ttl=600)(lambda it: 1), object())
        assert cache.get_many_or_load(["7"], lambda _: {7: "row"}, ttl=600) == {"7": "row"}
        assert cache.get_or_load("k", lambda key: cache.get_or_load(key, str, ttl=600), ttl=600) == "k"

    def test_a_request_ends_although_the_client_swallows_a_cancellation(self):
        class Stubborn(redis.asyncio.Redis):
            async def execute_command(self, *words, **options):
                try:
                    await asyncio.sleep(PATIENCE)
                except asyncio.CancelledError:
                    await asyncio.sleep(PATIENCE)

        cache = AsyncCache(Stubborn(), "stubborn", request_timeout=0.01)
        assert asyncio.run(cache.get_or_load("k", lambda key: asyncio.sleep(0, key), ttl=600)) == "k"

    def test_no_thread_starts_under_a_lock(self) -> None:
        """Under gevent that switches greenlets, and the next one may then block the process on the lock."""
        cache, locked = Cache(redis.Redis(port=reserve_port(), socket_timeout=1, retry=None), "down"), []

        def spawn(work: Coroutine[Any, Any, None]) -> None:
            locked.append(cache._engine.lock.locked() or cache._engine.store.orphans.lock.locked())
            work.close()

        with mock.patch.object(cache._engine.runtime, "spawn", spawn), self.assertLogs("larder_cache"):
            cache.get_or_load("k", str, ttl=600)
        assert locked == [False]


class Cancellation(unittest.IsolatedAsyncioTestCase):
    def open(self, **options: Any) -> None:
        client = redis.asyncio.Redis(host="127.0.0.1", port=server().port, socket_timeout=PATIENCE)
        self.addAsyncCleanup(client.aclose)
        self.name, self.loads = next(names), []
        self.cache = AsyncCache(client, self.name, request_timeout=PATIENCE, **{"lease": 600, "max_wait": PATIENCE, **options})

    async def load(self, _: str) -> object:
        self.loads.append(asyncio.get_running_loop().create_future())
        return await self.loads[-1]

    async def call(self, counter: str) -> asyncio.Task[object]:
        """Returns a new call once it has increased the counter."""
        before, task = self.cache.stats()[counter], asyncio.create_task(self.cache.get_or_load("k", self.load, ttl=600, stale=600))
        await asyncio.to_thread(until, lambda: self.cache.stats()[counter] > before)
        return task

    async def test_a_load_goes_on_for_other_callers(self) -> None:
        self.open()
        first, second = await self.call("loads"), await self.call("waits")
        first.cancel()
        await asyncio.sleep(0.02)
        self.loads[0].set_result(1)
        assert await second == 1

    async def test_a_load_ends_with_its_last_caller(self) -> None:
        self.open()
        for task in [await self.call("loads"), await self.call("waits")]:
            task.cancel()
        await asyncio.to_thread(until, lambda: self.loads[0].cancelled() and not server().client.exists(f"{self.name}:k"))

    async def test_a_call_obeys_a_cancellation_at_any_step(self) -> None:
        """On Python 3.11, redis-py can swallow one while it sends."""
        for steps in range(20):
            self.open()
            task = asyncio.create_task(self.cache.get_or_load("k", self.load, ttl=600, stale=600))
            for _ in range(steps):
                await asyncio.sleep(0)
            task.cancel()
            await asyncio.wait([task], timeout=PATIENCE)
            assert task.cancelled(), steps

    async def test_later_callers_do_not_keep_a_hung_load(self) -> None:
        self.open(max_wait=0.01, timeout=PATIENCE)
        first = await self.call("loads")
        await asyncio.sleep(0.02)
        with self.assertLogs("larder_cache"):
            later = await self.call("loads")
        first.cancel()
        await asyncio.to_thread(until, self.loads[0].cancelled)
        self.loads[1].set_result(2)
        assert await later == 2

    async def test_a_refresh_goes_on_for_max_load_time(self) -> None:
        for max_load_time in [600, 0.01]:
            self.open(max_load_time=max_load_time)
            server().ask("CACHE.SET", f"{self.name}:k", 1, "TTL", 1, "STALE", 600_000)
            await asyncio.sleep(0.01)
            (await self.call("loads")).cancel()
            await asyncio.sleep(0.02)
            if max_load_time == 600:
                self.loads[0].set_result(2)
                await asyncio.to_thread(until, lambda: server().ask("CACHE.GET", f"{self.name}:k", "LEASE", 0)[1] == b"2")
            else:
                await asyncio.to_thread(until, self.loads[0].cancelled)


class Django(unittest.TestCase):
    def test_threads_share_one_load(self):
        prefix, loads = next(names), []
        server()

        def load():
            loads.append(time.sleep(0.1))
            return 2**62

        with ThreadPoolExecutor(20) as pool:
            assert set(pool.map(lambda _: backend(prefix).get_or_set("k", load, None), range(20))) == {2**62}
        assert len(loads) == 1 and backend(prefix).incr("k") == 2**62 + 1

    def test_a_key_is_missing_during_its_load_and_writes_win(self):
        cache = backend(next(names))
        writes = [
            (lambda: cache.delete("k"), None),
            (lambda: cache.set("k", "new"), "new"),
            (lambda: cache.add("k", "new"), "new"),
            (lambda: self.assertFalse(cache.touch("k", None)), None),
            (lambda: self.assertRaises(ValueError, cache.incr, "k"), None),
        ]
        for write, left in writes:

            def load(write=write):
                assert cache.get("k") is None and "k" not in cache and not cache.get_many(["k"])
                write()
                return "old"

            assert cache.get_or_set("k", load) == (left or "old")
            assert cache.get("k") == left
            cache.delete("k")

    def test_valkey_and_an_outage(self):
        for port, second in [(server("valkey").port, None), (reserve_port(), 2)]:
            cache = backend(next(names), port)
            with self.assertLogs("larder_cache"):
                assert cache.get_or_set("k", None) is None
                assert cache.get_or_set("k", 2) == second
