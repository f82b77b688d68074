"""A failed invalidation is repeated, and its entries are not served meanwhile. A user without the rights to delete stands for the outage."""

import asyncio
import itertools
import multiprocessing
import os
import signal
import socket
import subprocess
import sys
import threading
import time
import unittest
from contextlib import suppress
from dataclasses import replace
from typing import Any
from unittest import mock

import redis.asyncio
from celery.signals import worker_process_shutdown
from larder_cache import AsyncCache, Cache, CacheError
from stage import (
    LIBRARIES,
    PATIENCE,
    User,
    Worker,
    cleanup,
    each,
    names,
    server,
    until,
    worker,
)
from test_patterns import keep

# It ends right after a failed invalidation. With time for a last try, it first gives its user the rights back.
ENDING = """
import asyncio, contextlib, os, signal, sys, redis.asyncio
from larder_cache import AsyncCache, Cache, CacheError, _backlog
kind, port, user, name, seconds, *is_terminated = sys.argv[1:]
_backlog.LAST_TRY, options = int(seconds), {"port": int(port), "username": user, "password": user}

async def main():
    with contextlib.suppress(CacheError):
        if kind == "threads":
            Cache(redis.Redis(**options), name).invalidate("k")
        else:
            await AsyncCache(redis.asyncio.Redis(**options), name).invalidate("k")
    if int(seconds):
        redis.Redis(port=int(port)).execute_command("ACL", "SETUSER", user, "+@all")
    if is_terminated:
        os.kill(os.getpid(), signal.SIGTERM)
        await asyncio.sleep(600)

asyncio.run(main())
"""


def slow_proxy(word: bytes, seconds: float) -> int:
    """Returns a port of the server at which a request with this word is delayed, and dropped if its client hangs up meanwhile."""
    listener = cleanup.enter_context(socket.create_server(("127.0.0.1", 0)))

    def copy(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError), source:
            while data := source.recv(65536):
                if word in data:
                    time.sleep(seconds)
                    with suppress(BlockingIOError):
                        if not source.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT):
                            break
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)

    def accept() -> None:
        with suppress(OSError):
            while True:
                ends = listener.accept()[0], socket.create_connection(("127.0.0.1", server().port))
                for pair in [ends, ends[::-1]]:
                    threading.Thread(target=copy, args=pair, daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return int(listener.getsockname()[1])


class Repetition(unittest.TestCase):
    @each(LIBRARIES)
    def test_each_kind_is_repeated_and_not_served_meanwhile(self, one: Worker) -> None:
        for line in ["invalidate k", "tag t", "match k*", "set k 5"]:
            user = User()
            one.open(python=user.login, node=user.login).loads("k", "1 t", gets=1)
            one.loads("other", 1)
            user.forbid("cache.set")
            one.tell(line, "CacheError")
            one.tell("read k", "missing")
            one.loads("k", 2)
            one.tell("many k")
            one.expect("load k")
            one.tell("answer 3")
            one.expect("got 3")
            assert server().client.exists(f"{one.name}:k")
            if line.startswith(("invalidate", "set")):
                one.hits("other", 1)
            user.allow()
            until(lambda: one.ask("read other") == "1" and not server().client.exists(f"{one.name}:k"))
            one.tell("close")
            one.open(one.name).loads("k", 4)
            one.hits("k", 4)

    @each(LIBRARIES)
    def test_close_tries_again_and_reports_a_loss(self, one: Worker) -> None:
        for is_back in [True, False]:
            user = User()
            one.open(python=user.login, node=user.login).tell("set k 1")
            user.forbid()
            one.tell("invalidate k", "CacheError")
            if is_back:
                user.allow()
            one.tell("close", "ok" if is_back else "CacheError")
            assert server().client.exists(f"{one.name}:k") != is_back
            one.tell("read k", "CacheError")

    @each(LIBRARIES)
    def test_close_ends_the_connections_of_local_copies(self, one: Worker) -> None:
        def connections() -> int:
            return sum(it["user"] == user.name for it in server().client.client_list())

        user = User()
        one.open(python=user.login, node=user.login, local_ttl=600).tell("set k 1")
        before = connections()
        keep(one, "k", 1, server())
        assert connections() > before
        one.tell("close")
        until(lambda: connections() == before)

    @each(LIBRARIES)
    def test_too_many_patterns_empty_the_cache(self, one: Worker) -> None:
        user = User()
        one.open(python=user.login, node=user.login).tell("set k 1")
        user.forbid()
        for number in range(100):
            one.tell(f"match {number}:*", "CacheError")
        one.tell("match k", "CacheError")
        user.allow()
        until(lambda: not server().client.exists(f"{one.name}:k"))
        assert any("Too many" in it for it in one.warnings)

    def test_a_pattern_that_outlasts_the_socket_timeout_succeeds_in_the_end(self) -> None:
        port, workers = slow_proxy(b"CACHE.INVALIDATE", 1), list(map(worker, LIBRARIES[:3]))
        for one in workers:
            node = {"socketTimeout": 300, "autoResendUnfulfilledCommands": False}
            one.open(port=port, python={"socket_timeout": 0.3, "retry": None}, node=node, timeout=0.5)
            server().ask("CACHE.SET", f"{one.name}:k", 1, "TTL", 600_000)
            # A worker that is stalled on a busy machine may find the reply before it notices the timeout.
            assert one.ask("match *") in ("CacheError", "ok")
        until(lambda: not server().client.exists(*(f"{one.name}:k" for one in workers)))


class Python(unittest.TestCase):
    def setUp(self) -> None:
        self.user, self.name = User(), next(names)
        self.client = redis.Redis(port=server().port, socket_timeout=PATIENCE, **self.user.login)
        self.enterContext(mock.patch("larder_cache._store.log"))

    def test_the_other_caches_of_a_client_do_not_serve_the_entry_or_its_copy(self) -> None:
        writer, reader = Cache(self.client, next(names), tag_scope=self.name), Cache(self.client, self.name, local_ttl=600)
        reader.set("k", 1, ttl=600, tags=["t"])
        until(lambda: reader.get("k") and reader._engine.local.entries)
        self.user.forbid()
        self.assertRaises(CacheError, writer.invalidate_tags, "t")
        self.assertRaises(CacheError, writer.close)
        assert reader.get("k") is None
        self.user.allow()
        until(lambda: not server().client.exists(f"{self.name}:k"))
        reader.close()

    def test_the_backlog_is_bounded(self) -> None:
        cache = Cache(self.client, self.name)
        for invalidate in [cache.invalidate, cache.invalidate_tags]:
            cache.set("last", 1, ttl=600, tags=["last"])
            self.user.forbid()
            with mock.patch("larder_cache._backlog.BYTES_MAX", 10_000):
                self.assertRaises(CacheError, invalidate, *map(str, range(1000)), "last")
            assert cache._engine.store.backlog.size < 11_000 and cache.get("last") is None
            self.user.allow()
            until(lambda: not cache._engine.store.backlog.size)
            assert not server().client.exists(f"{self.name}:last")

    def test_a_forked_child_goes_on_with_the_backlog(self) -> None:
        cache = Cache(self.client, self.name)
        cache.set("k", 1, ttl=600)
        self.user.forbid()
        self.assertRaises(CacheError, cache.invalidate, "k")
        if not (child := os.fork()):
            status = 1
            try:
                assert cache.get("k") is None
                self.user.allow()
                until(lambda: cache.get_or_load("k", lambda _: 2, ttl=600) == cache.get("k") == 2)
                status = 0
            finally:
                os._exit(status)
        assert os.waitpid(child, 0)[1] == 0

    def test_the_child_of_a_pool_sends_its_queued_invalidations_before_it_exits(self) -> None:
        def invalidate(ends_like_celery: bool) -> None:
            self.user.forbid()
            with suppress(CacheError):
                cache.invalidate("k")
            self.user.allow()
            if ends_like_celery:
                worker_process_shutdown.send(None)
                os._exit(0)

        cache = Cache(self.client, self.name)
        for ends_like_celery in [False, True]:
            cache.set("k", 1, ttl=600)
            child = multiprocessing.get_context("fork").Process(target=invalidate, args=[ends_like_celery])
            child.start()
            child.join()
            assert child.exitcode == 0 and not server().client.exists(f"{self.name}:k")

    def test_a_cancelled_invalidation_is_repeated(self) -> None:
        class Hanging(redis.asyncio.Redis):
            hangs = True

            async def execute_command(self, *words: Any, **options: Any) -> Any:
                await asyncio.sleep(PATIENCE if self.hangs else 0)
                return server().ask(*words, **options)

        async def scene() -> None:
            client = Hanging()
            with suppress(TimeoutError):
                await asyncio.wait_for(AsyncCache(client, self.name).invalidate("k"), 0.01)
            client.hangs = False
            await asyncio.to_thread(until, lambda: not server().client.exists(f"{self.name}:k"))

        server().ask("CACHE.SET", f"{self.name}:k", 1, "TTL", 600_000)
        asyncio.run(scene())

    def test_close_reports_only_the_caches_own_invalidations(self) -> None:
        one, two, idle, last = (Cache(self.client, self.name) for _ in range(4))
        self.user.forbid()
        for cache in [one, two]:
            self.assertRaises(CacheError, cache.invalidate, "k")
        idle.close()
        for cache in [one, two]:
            self.assertRaisesRegex(CacheError, "while another cache of its client is open", cache.close)
        with self.assertLogs("larder_cache", "ERROR"):
            last.close()

    def test_close_waits_for_an_invalidation_that_is_running(self) -> None:
        async def scene() -> None:
            async with redis.asyncio.Redis(port=server().port, **self.user.login) as client:
                cache = AsyncCache(client, self.name)
                outcomes = await asyncio.gather(cache.invalidate("k"), cache.close(), return_exceptions=True)
                assert [type(it) for it in outcomes] == [CacheError, CacheError]

        self.user.forbid()
        with self.assertLogs("larder_cache", "ERROR"):
            asyncio.run(scene())

    def test_a_process_that_ends_tries_again_or_logs_the_loss(self) -> None:
        for kind, is_back in itertools.product(["threads", "asyncio"], [True, False]):
            server().ask("SET", f"{self.name}:k", 1)
            self.user.forbid()
            command = [sys.executable, "-c", ENDING, kind, str(server().port), self.user.name, self.name, str(PATIENCE if is_back else 0)]
            errors = subprocess.run(command, capture_output=True, text=True, timeout=2 * PATIENCE, check=True).stderr
            assert server().client.exists(f"{self.name}:k") == (f"keys of the cache '{self.name}' (1)" in errors) != is_back, errors

    def test_sigterm_ends_a_process_after_its_queue_is_sent(self) -> None:
        for kind in ["threads", "asyncio"]:
            server().ask("SET", f"{self.name}:k", 1)
            self.user.forbid()
            command = [sys.executable, "-c", ENDING, kind, str(server().port), self.user.name, self.name, str(PATIENCE), "terminated"]
            status = subprocess.run(command, capture_output=True, timeout=2 * PATIENCE, check=False).returncode
            assert status == -signal.SIGTERM and not server().client.exists(f"{self.name}:k")

    def test_warming_does_not_wait_for_the_pause_after_an_outage(self) -> None:
        cache = Cache(self.client, self.name)
        cache._engine.store.settings = replace(cache._engine.settings, timeout=0.01)
        with mock.patch("larder_cache._breaker.PAUSE", 600), mock.patch.object(cache._engine.runtime, "send", side_effect=redis.ConnectionError):
            for _ in range(3):
                cache.get("k")
            self.assertRaises(CacheError, cache.invalidate, "k")
        cache._engine.store.settings = cache._engine.settings
        assert cache.warm(["k"], lambda _: {"k": 1}, ttl=600) == cache.get("k") == 1
        self.assertRaisesRegex(TypeError, "must return a dict", cache.warm, ["other"], list, ttl=600)
