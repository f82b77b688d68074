"""Times and tags are declared once, on the cache or on a function, and every way to store gets them."""

import unittest
from collections.abc import Callable
from typing import Any

from larder_cache import Cache, WriteBehind, add_tags
from larder_cache.django import LarderCache
from stage import names, server

STORES: list[Callable[[Cache, int], Any]] = [
    lambda cache, key: cache.get_or_load(key, str),
    lambda cache, key: cache.get_many_or_load([key, key + 100], lambda keys: dict.fromkeys(keys, 1)),
    lambda cache, key: cache.warm([key, key + 100], lambda keys: dict.fromkeys(keys, 1)),
    lambda cache, key: cache.refresh(key, str),
    lambda cache, key: cache.set(key, 1),
    lambda cache, key: cache.set_many({key: 1, key + 100: 1}),
    lambda cache, key: cache.write_through(key, str),
    lambda cache, key: WriteBehind(cache, list).write(key, 1),
]


class Kinds(unittest.TestCase):
    def setUp(self) -> None:
        self.name = next(names)

    def assert_each_store_gets_them(self, cache: Cache) -> None:
        for key, store in enumerate(STORES, 1):
            store(cache, key)
            assert 600 < server().client.ttl(f"{self.name}:{key}") <= 6600
            has_neighbour = cache.get(key + 100)
            cache.invalidate_tags(f"row:{key}")
            assert cache.get(key) is None and cache.get(key + 100) == has_neighbour, key

    def test_the_cache_declares_them(self) -> None:
        for tags in [["row:{key}"], lambda key: [f"row:{key:d}"]]:
            self.name = next(names)
            self.assert_each_store_gets_them(Cache(server().client, self.name, ttl=600, stale=6000, tags=tags))

    def test_a_function_declares_them(self) -> None:
        cache = Cache(server().client, self.name)
        cache.cached("{number}", ttl=600, stale=6000, tags=["row:{number}"])(lambda number: 1)
        cache.cached("other:{number}", ttl=60, tags=["other"])(lambda number: 2)
        self.assert_each_store_gets_them(cache)
        self.assertRaisesRegex(TypeError, "needs a ttl", cache.set_many, {1: 1, "other:1": 1})

    def test_a_value_is_not_stored_without_the_tags_that_its_key_does_not_tell(self) -> None:
        cache = Cache(server().client, self.name, ttl=600)
        read = cache.cached("{number}", tags=["shop:{shop}"], ignore=["shop"])(lambda number, shop: "loaded")
        assert read(1, "a") == cache.get(1)
        with self.assertLogs("larder_cache"):
            cache.set(1, "set")
        assert cache.get(1) is None and cache.get_or_load(1, str) != cache.get(1)
        cache.set(1, "set", tags=["shop:a"])
        assert read(1, "a") == "set"

    def test_the_caches_function_gets_the_number_that_is_a_functions_whole_key(self) -> None:
        cache = Cache(server().client, self.name, ttl=600, tags=lambda key: [f"next:{key + 1}"])
        assert cache.cached("{number}")(lambda number: number)(7) == cache.get(7) == 7
        cache.invalidate_tags("next:8")
        assert cache.get(7) is None

    def test_a_write_through_takes_added_tags(self) -> None:
        cache = Cache(server().client, self.name, ttl=600)
        assert cache.write_through("k", lambda _: add_tags("t") or 1) == cache.get("k")
        cache.invalidate_tags("t")
        assert cache.get("k") is None

    def test_bad_declarations_are_refused(self) -> None:
        self.assertRaisesRegex(ValueError, r"only have the field \{key\}", Cache, server().client, "c", tags=["{number}"])
        self.assertRaisesRegex(ValueError, "ttl must be above 0", Cache, server().client, "c", ttl=0)
        self.assertRaisesRegex(TypeError, "needs a ttl", Cache(server().client, "c").get_or_load, "k", str)

    def test_get_or_set_of_django_takes_tags(self) -> None:
        cache = LarderCache(f"redis://127.0.0.1:{server().port}", {"KEY_PREFIX": self.name})
        assert [cache.get_or_set("k", it, tags=["t"]) for it in [1, 2]] == [1, 1]
        cache.invalidate_tags("t")
        assert cache.get_or_set("k", 3, tags=["t"]) == 3
