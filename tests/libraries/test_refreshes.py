"""Refreshes in the background, the pause after a failed one, TTLs that a value chooses, and warming."""

import asyncio
import time
import unittest
from contextvars import ContextVar
from datetime import timedelta
from inspect import iscoroutinefunction
from uuid import UUID

from larder_cache import AsyncCache, Cache, CacheError
from larder_cache.testing import AsyncMemoryClient, MemoryClient
from stage import (
    LIBRARIES,
    WITH_DOUBLES,
    User,
    Worker,
    each,
    names,
    reserve_port,
    server,
    until,
)

NEVER = 600


def with_stale(one: Worker, keys: str, **options: object) -> None:
    """Opens a cache in which these keys are stale with the value 1. Any other value stays fresh, and 0 is not stored."""
    one.open(ttl={"1": 0.001, "0": 0}, **options)
    for key in keys:
        one.tell(f"set {key} 1")
    time.sleep(0.01)


def starts_refresh(one: Worker, line: str, load: str = "load", got: str = "got 1") -> None:
    one.tell(line)
    assert {one.next(), one.next()} == {load, got}


class Background(unittest.TestCase):
    @each(WITH_DOUBLES)
    def test_no_caller_waits_for_a_refresh(self, one: Worker) -> None:
        with_stale(one, "k", background_refresh=True)
        starts_refresh(one, "get k 20", got="got" + " 1" * 20)
        one.hits("k", 1)
        one.tell("answer 2")
        until(lambda: one.ask("read k") == "2")

    @each(WITH_DOUBLES)
    def test_a_batch_waits_only_for_its_missing_keys(self, one: Worker) -> None:
        with_stale(one, "ab", background_refresh=True)
        starts_refresh(one, "many a b", "load a b", "got 1 1")
        one.tell("answer 2")
        until(lambda: one.ask("read b") == "2")
        with_stale(one, "a", background_refresh=True)
        one.tell("many a c")
        loads = [one.next(), one.next()]
        assert sorted(loads) == ["load a", "load c"]
        for _ in loads:
            one.tell("answer 2")
        one.expect("got 1 2")

    @each(WITH_DOUBLES)
    def test_an_invalidation_voids_a_refresh(self, one: Worker) -> None:
        with_stale(one, "k", background_refresh=True, max_wait=NEVER)
        starts_refresh(one, "get k 1")
        one.tell("invalidate k")
        one.tell("answer 2")
        one.tell("close")
        one.open(one.name).loads("k", 3)

    @each(WITH_DOUBLES)
    def test_a_hung_refresh_is_replaced_in_the_background(self, one: Worker) -> None:
        with_stale(one, "k", background_refresh=True, max_wait=0.05)
        starts_refresh(one, "get k 1")
        time.sleep(0.1)
        starts_refresh(one, "get k 1")
        time.sleep(0.1)
        one.hits("k", 1)
        for answer in [2, 2]:
            one.tell(f"answer {answer}")
        until(lambda: one.ask("read k") == "2")

    @each(WITH_DOUBLES)
    def test_refreshes_are_bounded(self, one: Worker) -> None:
        with_stale(one, "ab", background_refresh=True, max_refreshes=1, refresh_pause=0)
        starts_refresh(one, "get a 1")
        one.hits("b", 1)
        assert len(one.warnings) == 1
        one.tell("answer 2")
        until(lambda: one.ask("read a") == "2")
        one.open(one.name).loads("b", 2)

    @each(["asyncio", "ioredis"])
    def test_close_releases_the_lease_of_a_hung_refresh(self, one: Worker) -> None:
        with_stale(one, "k", background_refresh=True, max_wait=0.05)
        starts_refresh(one, "get k 1")
        one.tell("close")
        assert server().ask("CACHE.GET", f"{one.name}:k")[2]
        one.tell("forget")


class Pause(unittest.TestCase):
    @each(WITH_DOUBLES)
    def test_a_failed_refresh_is_not_repeated_during_the_pause(self, one: Worker) -> None:
        with_stale(one, "k", refresh_pause=NEVER)
        one.loads("k", "fail", gets=1)
        leases = server().client.info("stats")["cache_loads"]
        one.hits("k", 1)
        one.tell("many k")
        one.expect("got 1")
        assert server().client.info("stats")["cache_loads"] == leases
        one.tell("invalidate k")
        one.loads("k", 2)
        one.hits("k", 2)

    @each(WITH_DOUBLES)
    def test_the_background_pauses_too(self, one: Worker) -> None:
        with_stale(one, "k", refresh_pause=NEVER, background_refresh=True)
        starts_refresh(one, "get k 1")
        one.tell("answer fail")
        until(lambda: one.warnings)
        for _ in range(3):
            one.hits("k", 1)
        one.tell("close")
        assert one.events.empty()

    @each(WITH_DOUBLES)
    def test_the_pause_ends(self, one: Worker) -> None:
        with_stale(one, "k", refresh_pause=0.05)
        one.loads("k", "fail", gets=1)
        time.sleep(0.06)
        one.loads("k", 2)


class Lifetimes(unittest.TestCase):
    @each(WITH_DOUBLES)
    def test_a_value_can_refuse_to_be_stored(self, one: Worker) -> None:
        with_stale(one, "kl")
        for _ in range(2):
            one.loads("k", "0")
        # The old value has gone, or else it would stand in for the failed load.
        one.loads("k", "fail")
        one.tell("set l 0")
        one.loads("l", "fail")

    @each(LIBRARIES)
    def test_each_value_of_a_batch_has_its_own_ttl(self, one: Worker) -> None:
        one.open(ttl={"none": 6000}, jitter=0).tell("many a none")
        one.expect("load a none")
        one.tell("answer 1")
        one.expect("got 1 none")
        assert 0 < server().client.ttl(f"{one.name}:a") <= 1200 < server().client.ttl(f"{one.name}:none")

    @each(WITH_DOUBLES)
    def test_warming_loads_what_is_missing_or_stale_in_batches(self, one: Worker) -> None:
        with_stale(one, "a", background_refresh=True)
        one.tell("set b 2")
        one.tell("warm a b c d e")
        for keys in ["a", "c d", "e"]:
            one.expect(f"load {keys}")
            one.tell("answer 3")
        one.expect("got 4")
        assert [one.ask(f"read {key}") for key in "abcde"] == list("32333")

    @each(LIBRARIES)
    def test_warming_fails_in_an_outage(self, one: Worker) -> None:
        one.open(port=reserve_port(), mode="down", request_timeout=0.05).tell("warm a")
        one.expect("got CacheError")

    @each(LIBRARIES)
    def test_warming_fails_if_its_values_are_not_stored(self, one: Worker) -> None:
        user = User()
        one.open(python=user.login, node=user.login).tell("warm a")
        one.expect("load a")
        user.forbid("cache.set")
        one.tell("answer 1")
        one.expect("got CacheError")

    @each(WITH_DOUBLES)
    def test_warming_reports_a_failed_refresh_and_does_not_pause(self, one: Worker) -> None:
        with_stale(one, "a", refresh_pause=600)
        for answer, result in [("fail", "fail"), ("3", "1")]:
            one.tell("warm a")
            one.expect("load a")
            one.tell(f"answer {answer}")
            one.expect(f"got {result}")
        one.tell("read a", "3")

    @each(WITH_DOUBLES)
    def test_warming_loads_a_refused_key_once_more_and_counts_what_is_stored(self, one: Worker) -> None:
        one.open().tell("warm a b c")
        for keys, invalidated in [("a b", "a"), ("a", "x"), ("c", "c"), ("c", "c")]:
            one.expect(f"load {keys}")
            one.tell(f"invalidate {invalidated}")
            one.tell("answer 3")
        one.expect("got 2")
        assert [one.ask(f"read {key}") for key in "abc"] == ["3", "3", "missing"]


class Python(unittest.TestCase):
    def test_timedelta_and_uuid(self) -> None:
        name, key, minute = next(names), UUID(int=7), timedelta(minutes=1)
        with Cache(server().client, name, jitter=0, max_wait=minute, lease=minute) as cache:
            assert cache.get_or_load(key, str, ttl=10 * minute, stale=100 * minute) == cache.get(str(key)) == str(key)
            assert 6000 < server().client.ttl(f"{name}:{key}") <= 6600
            cache.invalidate(key)
            assert cache.get_many_or_load([key], lambda _: {key: 1}, ttl=lambda _: minute) == {key: 1}
            self.assertRaisesRegex(TypeError, "ttl must be a number of seconds or a timedelta", cache.get_or_load, 1, str, ttl="60")
            self.assertRaisesRegex(TypeError, "the function 'ttl'", cache.get_or_load, 1, str, ttl=lambda _: None)
            assert not server().client.exists(f"{name}:1")
        self.assertRaisesRegex(CacheError, "closed", cache.get, key)

    def test_a_decorated_function_invalidates_its_result(self) -> None:
        cache, calls = Cache(MemoryClient(), "c"), []

        class Shop:
            @cache.cached("{number}:{language}", ttl=600, ignore=["self"])
            def title(self, number: int, language: str = "en") -> None:
                calls.append((number, language))

        shop = Shop()
        for invalidate in [lambda: shop.title.invalidate(number=7), lambda: Shop.title.invalidate(shop, 7), str]:
            shop.title(7)
            shop.title(7, "de")
            invalidate()
        assert calls == [(7, "en"), (7, "de"), (7, "en"), (7, "en")]
        self.assertRaisesRegex(TypeError, "number", shop.title.invalidate, 7)

    def test_an_async_function_does_too(self) -> None:
        async def scene() -> None:
            async with AsyncCache(AsyncMemoryClient(), "c", request_timeout=timedelta(minutes=1)) as cache:
                rows = [2, 1]
                read = cache.cached("{key}", ttl=600)(lambda key: asyncio.sleep(0, rows.pop()))
                assert iscoroutinefunction(read) and await read(7) == await read(7) == 1
                await read.invalidate(7)
                assert await read(7) == 2

        asyncio.run(scene())

    def test_a_refresh_keeps_the_callers_context_and_close_waits_for_it(self) -> None:
        client, tenant = MemoryClient(), ContextVar[str]("tenant")
        tenant.set("shop")
        with Cache(client, "c", background_refresh=True, max_wait=NEVER) as cache:
            cache.set("k", "old", ttl=60, stale=6000)
            client.advance(timedelta(minutes=2))
            assert cache.get_or_load("k", lambda _: time.sleep(0.05) or tenant.get(), ttl=600, stale=6000) == "old"
        assert Cache(client, "c").get("k") == "shop"
