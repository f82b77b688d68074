"""An outage is what the server does. A closed connection, a stalled event loop, a full pool or one dead shard is none."""

import asyncio
import signal
import socket
import threading
import time
import unittest
from contextlib import suppress
from typing import Any
from unittest import mock

import redis.asyncio
from larder_cache import AsyncCache, Cache, CacheError
from larder_cache._breaker import ONLY_SHARD, Breaker
from larder_cache.django import LarderCache
from stage import (
    LIBRARIES,
    PATIENCE,
    Server,
    User,
    Worker,
    cleanup,
    cluster,
    each,
    names,
    reserve_port,
    server,
    until,
    worker,
)

NO_RETRIES = {"python": {"retry": None}, "node": {"autoResendUnfulfilledCommands": False, "maxRetriesPerRequest": 0}}


def closing_proxy(closes: dict[bytes, int]) -> int:
    """Returns a port of the server that closes the connection instead of passing a word on, as often as `closes` says."""
    listener = cleanup.enter_context(socket.create_server(("127.0.0.1", 0)))

    def copy(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                if word := next((it for it, count in closes.items() if count and it in data), None):
                    closes[word] -= 1
                    break
                target.sendall(data)
        for end in (source, target):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
        source.close()

    def accept() -> None:
        with suppress(OSError):
            while True:
                ends = listener.accept()[0], socket.create_connection(("127.0.0.1", server().port))
                for pair in [ends, ends[::-1]]:
                    threading.Thread(target=copy, args=pair, daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return int(listener.getsockname()[1])


class Connections(unittest.TestCase):
    @each(LIBRARIES)
    def test_a_read_and_each_invalidation_outlast_closed_connections(self, one: Worker) -> None:
        closes: dict[bytes, int] = {}
        one.open(port=closing_proxy(closes), **NO_RETRIES)
        for line, word in [("invalidate k", b"CACHE.CHANGED"), ("tag t", b"CACHE.INVALIDATE"), ("match k*", b"CACHE.INVALIDATE")]:
            one.loads("k", 1, "t")
            closes |= {b"CACHE.GET": 1, word: 2}
            one.hits("k", 1, "t")
            one.tell(line)
            assert not any(closes.values()) and not server().client.exists(f"{one.name}:k")

    def test_a_deletion_of_django_outlasts_closed_connections_and_failed_reads(self) -> None:
        closes: dict[bytes, int] = {}
        location = f"redis://127.0.0.1:{closing_proxy(closes)}"
        for options in [{}, {"IGNORE_EXCEPTIONS": True}]:
            cache = LarderCache(location, {"KEY_PREFIX": next(names), "OPTIONS": options})
            cache.set("k", 1)
            closes |= {b"GET": 100, b"CACHE.CHANGED": 2}
            with self.assertLogs("larder_cache"):
                assert [cache.get_or_set(f"other{it}", 2) for it in range(5)] == [2] * 5
            assert cache.delete("k") and not server().client.exists(cache.make_key("k"))
            closes.clear()

    def test_only_the_first_invalidation_of_an_outage_keeps_trying(self) -> None:
        cache = Cache(redis.Redis(port=reserve_port(), retry=None), "c", request_timeout=0.1)
        with mock.patch.object(cache._engine.store.backlog, "attend"), mock.patch("larder_cache._breaker.PAUSE", PATIENCE):
            began = time.monotonic()
            self.assertRaisesRegex(CacheError, "refused", cache.invalidate, "a")
            assert time.monotonic() - began >= 0.25
            self.assertRaisesRegex(CacheError, "has not answered the last requests", cache.invalidate, "b")
        cache._engine.store.backlog.groups.clear()

    def test_djangos_plain_reads_have_the_breaker(self) -> None:
        cache = LarderCache(f"redis://127.0.0.1:{reserve_port()}", {"LARDER": {"request_timeout": 0.01}})

        def error_of(read: Any) -> str:
            with self.assertRaises(redis.ConnectionError) as caught:
                read("k")
            return str(caught.exception)

        for read in [cache.get, cache.get_many, cache.has_key]:
            until(lambda read=read: "has not answered the last requests" in error_of(read))


class EventLoop(unittest.IsolatedAsyncioTestCase):
    async def test_a_stall_that_outlasts_all_timeouts_causes_no_load(self) -> None:
        own = Server()
        async with redis.asyncio.Redis(port=own.port, socket_timeout=1, retry=None) as client:
            cache = AsyncCache(client, "c", request_timeout=1)
            await cache.set("k", 1, ttl=600)
            own.process.send_signal(signal.SIGSTOP)
            read = asyncio.create_task(cache.get("k"))
            await asyncio.sleep(0.02)
            own.process.send_signal(signal.SIGCONT)
            time.sleep(1.1)  # noqa: ASYNC251 - this is the stall
            assert await read == 1

    async def test_tasks_queue_for_a_full_pool(self) -> None:
        for pool in [redis.asyncio.ConnectionPool, redis.asyncio.BlockingConnectionPool]:
            async with redis.asyncio.Redis.from_pool(pool(port=server().port, max_connections=2)) as client:
                cache = AsyncCache(client, next(names))
                await cache.set_many({key: key for key in range(200)}, ttl=600)
                with mock.patch.object(client, "execute_command", wraps=client.execute_command) as requests:
                    assert await asyncio.gather(*map(cache.get, range(200))) == list(range(200))
                assert requests.call_count == 200

    async def test_a_read_outwaits_a_blocking_pool_that_the_application_has_filled(self) -> None:
        pool = redis.asyncio.BlockingConnectionPool(port=server().port, max_connections=1)
        async with redis.asyncio.Redis.from_pool(pool) as client:
            cache = AsyncCache(client, next(names))
            await cache.set("k", 1, ttl=600)
            held = await pool.get_connection()
            read = asyncio.create_task(cache.get("k"))
            # That is longer than `request_timeout`.
            await asyncio.sleep(2.5)
            await pool.release(held)
            assert await read == 1

    async def test_a_blocking_pool_that_stays_full_trips_the_breaker(self) -> None:
        pool = redis.asyncio.BlockingConnectionPool(port=server().port, max_connections=1)
        async with redis.asyncio.Redis.from_pool(pool) as client:
            cache = AsyncCache(client, next(names), request_timeout=0.05)
            await pool.get_connection()
            with mock.patch.object(client, "execute_command", wraps=client.execute_command) as requests:
                for _ in range(3):
                    assert await cache.get("k") is None
                requests.reset_mock()
                assert await cache.get("k") is None
            requests.assert_not_called()


class Shards(unittest.TestCase):
    @each(LIBRARIES)
    def test_a_queued_tag_bypasses_only_its_entries(self, one: Worker) -> None:
        user = User()
        one.open(python=user.login, node=user.login).loads("other", 1, "u")
        one.begin("running", "t")
        user.forbid()
        one.tell("tag t", "CacheError")
        one.hits("other", 1, "u")
        one.tell("answer 1")
        one.expect("got 1")
        assert not server().client.exists(f"{one.name}:running")
        user.allow()
        one.tell("close")

    def test_a_frozen_shard_pauses_only_its_own_keys(self) -> None:
        frozen = cluster().primaries[1]
        # The hash tag `b` is on the first shard, and `a` on the second.
        workers = [worker(kind).open(port=cluster().port, mode="cluster", request_timeout=0.5, outage_ttl=600) for kind in LIBRARIES]
        for one in workers:
            until(lambda one=one: one.ask("set {a} 1") == one.ask("set {b} 1") == "ok" and one.ask("read {a}") == one.ask("read {b}") == "1")
        frozen.pause()
        try:
            for one in workers:
                one.tell("get {a}# 3")
            for one in workers:
                for _ in range(3):
                    one.expect("load")
                cluster().ask("CACHE.SET", f"{one.name}:{{b}}", 3, "TTL", 600_000)
                one.tell("read {b}", "3")
                one.tell("read {a}", "1")
                one.tell("invalidate {b}")
                for _ in range(3):
                    one.tell("answer 2")
                one.expect("got 2 2 2")
        finally:
            frozen.resume()

    def test_failures_between_answers_do_not_pause_the_shards_behind_a_proxy(self) -> None:
        breaker = Breaker()
        for outcome in "FAFFFFFAFFF":
            (breaker.note_answer if outcome == "A" else breaker.note_failure)(ONLY_SHARD, time.monotonic())
            assert not breaker.is_paused(ONLY_SHARD)
        for _ in range(12):
            breaker.note_failure(ONLY_SHARD, time.monotonic())
        assert breaker.streaks[ONLY_SHARD].failures_left <= 0
