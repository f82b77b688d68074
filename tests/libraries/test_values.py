"""Codecs, counters, valkey-py and lost replies in Python, and the tests of node_tests.js."""

import asyncio
import os
import random
import subprocess
import unittest
from collections import namedtuple
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from http import HTTPStatus
from typing import Any
from unittest import mock
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import redis.asyncio
import valkey.asyncio
from larder_cache import AsyncCache, Cache, CacheError, TypedJson
from stage import HERE, PATIENCE, Server, folder, names, reserve_port, server, until


@dataclass(frozen=True, slots=True)
class Row:
    content: Any


class Model(pydantic.BaseModel):
    content: Any = pydantic.Field(alias="Content")


LEAVES = [None, True, 2**70, 0.1, float("inf"), "$larder", b"\xff", Decimal("1.10"), UUID(int=7), date(2020, 2, 29), timedelta(-1, 2, 3), HTTPStatus.OK]
LEAVES += [datetime(2020, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")), frozenset([1])]


def value(draw: random.Random, depth: int) -> Any:
    if not depth:
        return draw.choice(LEAVES)
    items = [value(draw, draw.randrange(depth)) for _ in range(draw.randrange(4))]
    return draw.choice([items, tuple(items), {draw.choice(LEAVES): it for it in items}, Row(items), Model(Content=items)])


class Values(unittest.TestCase):
    def test_typed_values_come_back_unchanged(self) -> None:
        codec, draw = TypedJson(Row, Model, HTTPStatus), random.Random(1)
        for original in (value(draw, 4) for _ in range(300)):
            assert repr(codec.loads(codec.dumps(original))) == repr(original)
        self.assertRaisesRegex(TypeError, "Row", TypedJson().dumps, Row(1))

    def test_a_time_keeps_its_fold_and_the_name_of_its_offset(self) -> None:
        moment = datetime(2030, 10, 27, 2, 30)
        for it in (moment.replace(fold=1), moment.replace(tzinfo=timezone(timedelta(hours=1), "Central Time")), moment.replace(tzinfo=UTC)):
            self.assertEqual(repr(TypedJson().loads(TypedJson().dumps(it))), repr(it))

    def test_further_attributes_and_classes(self) -> None:
        order, pair = make_dataclass("Order", ["count"])(2), namedtuple("Pair", "a b")(1, 2)
        order.parts = [pair, pydantic.HttpUrl("http://localhost/a"), pydantic.SecretStr("s")]
        codec = TypedJson(type(order), *map(type, order.parts))
        copy = codec.loads(codec.dumps(order))
        assert vars(copy) == vars(order) and copy.parts[0].b == 2

    def test_plain_entries_are_read_and_those_of_other_classes_replaced(self) -> None:
        name = next(names)
        Cache(server().client, name).get_or_load("plain", lambda _: {"a": [1]}, ttl=600)
        for codec in [TypedJson(), TypedJson(make_dataclass("Row", ["other"]))]:
            key, cache = next(names), Cache(server().client, name, codec=codec)
            Cache(server().client, name, codec=TypedJson(Row)).get_or_load(key, Row, ttl=600)
            with self.assertLogs("larder_cache"):
                assert [cache.get_or_load(it, str, ttl=600) for it in ["plain", key]] == [{"a": [1]}, key]

    def test_a_value_that_would_change_is_refused_with_the_cure(self) -> None:
        cache = Cache(server().client, next(names))
        for changed in [{"a": HTTPStatus.OK}, [Row(1)]]:
            self.assertRaisesRegex(TypeError, r"codec=TypedJson\(", cache.get_or_load, "k", lambda _, changed=changed: changed, ttl=600)
        assert cache.get("k", "missing") == "missing"

    def test_counters(self) -> None:
        events: list[str] = []
        cache = Cache(server().client, next(names), on_event=events.append)
        for loader in [cache.invalidate, str, str]:
            cache.get_or_load("k", loader, ttl=600)
        assert events == ["misses", "loads", "refused_stores", "misses", "loads", "hits"]
        assert all(count == events.count(name) for name, count in cache.stats().items() if name != "load_seconds")
        assert cache.stats()["load_seconds"] > 0

    def test_valkey_py_in_an_outage(self) -> None:
        address = {"host": "127.0.0.1", "port": reserve_port()}
        cache, async_cache = Cache(valkey.Valkey(**address), "c", request_timeout=0.1), AsyncCache(valkey.asyncio.Valkey(**address), "c")
        with self.assertLogs("larder_cache"):
            assert cache.get_or_load("k", str, ttl=600) == "k" and cache.stats()["fallbacks"] == 1
            assert asyncio.run(async_cache.get_or_load("k", lambda key: asyncio.sleep(0, key), ttl=600)) == "k"
        self.assertRaises(CacheError, cache.invalidate_tags, "t")
        with mock.patch("larder_cache._backlog.LAST_TRY", 0):
            self.assertRaises(CacheError, cache.close)

    def test_a_lease_is_released_after_a_lost_connection_or_a_cancellation(self) -> None:
        class Flaky(redis.asyncio.Redis):
            async def execute_command(self, *words: Any, **options: Any) -> Any:
                error = self.errors.pop(words[0], None)
                reply = server().ask(*words, **options) if not error or words[0] == "CACHE.GET" else None
                if error:
                    raise error
                return reply

        async def scene(errors: dict[str, type[BaseException]]) -> None:
            client, name = Flaky(), next(names)
            client.errors = errors
            await asyncio.gather(AsyncCache(client, name, lease=600).get_or_load(0, asyncio.sleep, ttl=600), return_exceptions=True)
            await asyncio.to_thread(until, lambda: not errors and not server().client.exists(f"{name}:0"))

        with self.assertLogs("larder_cache"):
            for errors in [{"CACHE.GET": asyncio.CancelledError}, {"CACHE.SET": OSError, "CACHE.RELEASE": OSError}]:
                asyncio.run(scene(errors))

    def test_a_repeated_read_does_not_wait_for_the_lease_of_its_first_try(self) -> None:
        losses = [OSError()]

        class Lossy:
            def execute_command(self, *words: Any, **options: Any) -> Any:
                reply = server().ask(*words, **options)
                if losses:
                    raise losses.pop()
                return reply

        cache = Cache(Lossy(), next(names), lease=600, max_wait=600)
        assert cache.get_or_load("k", str, ttl=600) == cache.get("k") == "k"

    def test_node(self) -> None:
        env = {**os.environ, "PORT": str(server().port), "OWN_PORT": str(Server().port)}
        for file in ["node_tests.js", "node_writes.js", "node_arguments.js"]:
            run = subprocess.run(["node", HERE / file], cwd=folder(), env=env, capture_output=True, text=True, timeout=PATIENCE, check=False)
            assert run.returncode == 0, run.stdout + run.stderr
