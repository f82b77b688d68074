"""The libraries in a group of two regions."""

import os
import subprocess
import unittest
from functools import cache

import redis
from larder_cache import Cache, CacheError
from larder_cache.django import LarderCache
from stage import LIBRARIES, Server, Worker, each, until, worker


@cache
def regions() -> tuple[Server, Server]:
    eu, us = Server(), Server()
    members = [f"eu=127.0.0.1:{eu.port}", f"us=127.0.0.1:{us.port}"]
    command = [os.environ["LARDER"], "geo", "create", "--invalidate", "", "--shared", "shared", "--shared", "shop:1:session", *members, "--yes"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return eu, us


def backend(region: Server, **options: str) -> LarderCache:
    return LarderCache(f"redis://127.0.0.1:{region.port}", {"KEY_PREFIX": "shop", "OPTIONS": options})


class Regions(unittest.TestCase):
    @each(LIBRARIES)
    def test_each_invalidation_reaches_a_key_that_only_the_other_region_holds(self, one: Worker) -> None:
        eu, us = regions()
        one.open(port=us.port)
        other = worker("threads", 1).open(one.name, eu.port)
        for key, line in [("a", "invalidate a"), ("b", "match b*"), ("c", "tag t")]:
            one.tell(f"set {key} 1 t")
            other.tell(line)
            until(lambda key=key: one.ask(f"read {key}") == "missing")

    @each(LIBRARIES)
    def test_a_shared_key_is_an_error_and_no_outage(self, one: Worker) -> None:
        one.open("shared", regions()[0].port)
        assert "CacheError" in one.ask("set k 1")
        assert not [text for text in one.warnings if "unavailable" in text]

    def test_the_error_names_the_cure(self) -> None:
        with self.assertRaisesRegex(CacheError, "needs an invalidate prefix"):
            Cache(regions()[0].client, "shared").get_or_load("k", str, ttl=60)

    def test_django_deletes_a_pattern_everywhere_or_raises(self) -> None:
        eu, us = regions()
        us.ask("SET", "shop:1:price", "old")
        backend(eu).delete_pattern("*")
        until(lambda: not us.client.exists("shop:1:price"))
        eu.ask("ACL", "SETUSER", "limited", "on", ">secret", "~*", "+@all", "-cache.invalidate")
        with self.assertRaises(redis.exceptions.NoPermissionError):
            backend(eu, username="limited", password="secret").delete_pattern("price*")
        eu.ask("ACL", "SETUSER", "limited", "+@all")

    def test_clear_reaches_the_other_region_and_spares_shared_keys(self) -> None:
        eu, us = map(backend, regions())
        eu.set_many({"session": 1, "menu": 1})
        us.set("title", 1)
        until(lambda: us.get("session"))
        eu.clear()
        until(lambda: not us.get("title"))
        assert (eu.get("menu"), eu.get("session"), us.get("session")) == (None, 1, 1)
