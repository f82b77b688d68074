"""Different arguments never share a key, and a cache touches no key of another. node_arguments.js has the cases of Node."""

import random
import unittest
from collections import OrderedDict
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from http import HTTPStatus
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import redis
from django.utils.datastructures import MultiValueDict
from larder_cache import Cache
from larder_cache._arguments import digest
from larder_cache.testing import MemoryClient
from stage import names, server

LEAVES = [None, "None", True, 1, 1.0, "1", b"1", Decimal(1), "", ",", "','", HTTPStatus.OK, 200, UUID(int=1), str(UUID(int=1))]
LEAVES += [date(2020, 1, 2), "2020-01-02", datetime(2020, 1, 2, tzinfo=UTC), time(1), timedelta(1)]


@dataclass
class Filter:
    content: Any


class Query(pydantic.BaseModel):
    content: Any


def argument(draw: random.Random, depth: int) -> Any:
    if not depth:
        return draw.choice(LEAVES)
    items = [argument(draw, draw.randrange(depth)) for _ in range(draw.randrange(3))]
    pairs = dict(zip("ab", items))
    return draw.choice([items, tuple(items), pairs, OrderedDict(pairs), MultiValueDict({"a": items}), Filter(items), Query(content=items), {draw.choice(LEAVES)}])


class Arguments(unittest.TestCase):
    def setUp(self) -> None:
        self.cache = Cache(MemoryClient(), "c")

    def test_seeded_arguments_get_their_own_results_and_are_cached(self) -> None:
        read = self.cache.cached("{args}:{options}", ttl=600)(lambda *args, **options: repr((args, options)))
        draw, seen = random.Random(1), set()
        for _ in range(3000):
            args, options = [argument(draw, 2) for _ in range(draw.randrange(3))], draw.choice([{}, {"a": argument(draw, 1)}])
            seen.add(expected := repr((tuple(args), options)))
            assert read(*args, **options) == expected
        assert self.cache.stats()["loads"] == len(seen)

    def test_zones_with_the_same_offset_do_not_share_a_key(self) -> None:
        read = self.cache.cached("{it}", ttl=600)(lambda it: str(it.tzinfo))
        for zone in ["Europe/Berlin", "Africa/Lagos"]:
            assert read(datetime(2026, 1, 15, tzinfo=ZoneInfo(zone))) == zone

    def test_a_value_and_its_text_do_not_share_a_result(self) -> None:
        read = self.cache.cached("{it}", ttl=600)(lambda it: repr(it))
        values = [1, -2.5, True, UUID(int=1), date(2020, 1, 2)]
        with self.assertLogs("larder_cache"):
            for value in [*values, *map(str, values), "me", "me"]:
                assert read(value) == repr(value)
        assert self.cache.stats()["hits"] == 1

    def test_equal_sets_and_mappings_share_a_key(self) -> None:
        rows = [2, 1]
        read = self.cache.cached("{it}", ttl=600)(lambda it: rows.pop())
        assert read({"a": {1, 9}, "b": 2}) == read({"b": 2, "a": {9, 1}}) == 1
        read.invalidate({"b": 2, "a": {9, 1}})
        assert read({"a": {1, 9}, "b": 2}) == 2

    def test_the_keys_of_plain_arguments_are_their_text(self) -> None:
        self.cache.cached("{a}:{b}:{c:%Y}:{d}", ttl=600)(lambda a, b, c, d: 1)("x", -7, date(2020, 1, 2), None)
        assert self.cache.get("x:-7:2020:None") == 1

    def test_what_cannot_be_told_apart_is_refused_or_not_cached(self) -> None:
        class Page(list[int]):
            def __init__(self) -> None:
                self.number = 1

        read, circle = self.cache.cached("a:{it}", ttl=600)(lambda it: repr(it)), list[Any]()
        circle.append(circle)
        for it in [[object()], iter([]), {"a": print}, Page(), circle]:
            self.assertRaisesRegex(TypeError, "a key cannot contain", read, it)
        self.assertRaisesRegex(TypeError, r"as in \{args\}\.", self.cache.cached("b:{args[0]}", ttl=600), lambda *args: 1)
        self.assertRaisesRegex(TypeError, "a tag cannot", self.cache.cached("c:{it}", ttl=600, tags=["{it}"])(lambda it: 1), [1])
        version = self.cache.cached("d:{major}.{minor}", ttl=600)(lambda major, minor: major)
        with self.assertLogs("larder_cache"):
            assert [read([1]), read(digest([1]))] == ["[1]", repr(digest([1]))]
            assert [version(1, 5.2), version(1.5, 2)] == [1, 1.5]


class NestedCaches(unittest.TestCase):
    def test_a_key_under_another_cache_of_the_same_database_is_refused(self) -> None:
        name, port = next(names), server().port
        outer, elsewhere = Cache(redis.Redis(port=port), name), Cache(redis.Redis(port=port, db=1), name)
        inner = Cache(redis.Redis("127.0.0.1", port), f"{name}:a:b")
        inner.set("k", "inner", ttl=600)
        for use in [outer.get, outer.invalidate, lambda key: outer.set(key, 1, ttl=600), lambda key: outer.get_many_or_load([key], dict, ttl=600)]:
            self.assertRaisesRegex(ValueError, f"falls under the cache '{name}:a:b'", use, "a:b:k")
        read = outer.cached("{path}", ttl=600)(lambda path: "outer")
        with self.assertLogs("larder_cache"):
            assert read("a:b:k") == "outer"
        read.invalidate("a:b:k")
        assert inner.get("k") == "inner" and outer.get("a:b") is outer.get("a:bk") is elsewhere.get("a:b:k") is None
