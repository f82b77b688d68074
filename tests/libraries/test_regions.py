"""The libraries in a group of two regions."""

import os
import subprocess
import unittest
from functools import cache

import redis
from larder_cache import Cache, CacheError, Change, WriteBehind
from larder_cache.django import LarderCache
from stage import LIBRARIES, ROOT, Server, Worker, each, until, worker

RENDER = """
const { Renders, handlerSettings } = require("./src/next/renders.js");
const client = new (require("ioredis"))(Number(process.argv[1]));
const renders = new Renders(client, handlerSettings("next", { requestTimeout: 60 }));
client.ping().then(() => renders.write({ name: "next:page", began: 0 }, "text", { tags: [] })).finally(() => client.quit());
"""
WRITE = """
const { Cache, WriteBehind } = require(".");
const client = new (require("ioredis"))(Number(process.argv[1]));
const cache = new Cache(client, "node-queue", { requestTimeout: 60 });
const write = (severalRegions) => new WriteBehind(cache, () => {}, { ttl: 600, severalRegions }).write("k", 1).then(() => "queued", String);
write(undefined).then(console.log).then(() => write(true)).then(console.log).finally(() => client.quit());
"""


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
            one.loads(key, 1, "t")
            other.tell(line)
            until(lambda key=key: one.ask(f"read {key}") == "missing")

    @each(LIBRARIES)
    def test_a_write_reaches_the_other_region_and_a_load_does_not(self, one: Worker) -> None:
        eu, us = regions()
        one.open(port=us.port)
        other = worker("threads", 1).open(one.name, eu.port)
        # Keys of one slot keep their order on the link.
        for key in ["{k}loaded", "{k}written"]:
            other.loads(key, 1)
        one.loads("{k}loaded", 2)
        one.tell("set {k}written 2")
        until(lambda: other.ask("read {k}written") == "missing")
        assert (other.ask("read {k}loaded"), one.ask("read {k}written")) == ("1", "2")

    def test_write_behind_invalidates_the_other_region_once_the_row_is_saved(self) -> None:
        rows, (eu, us) = {"k": 1}, (Cache(it.client, "behind") for it in regions())
        queue = WriteBehind(eu, lambda changes: rows.update({it.key: it.value for it in changes}), ttl=600, several_regions=True)
        assert us.get_or_load("k", rows.get, ttl=600) == 1
        queue.write("k", 2)
        until(lambda: us.get("k") is None)
        assert us.get_or_load("k", rows.get, ttl=600) == 1
        queue.flush()
        until(lambda: us.get_or_load("k", rows.get, ttl=600) == 2)

    def test_write_behind_is_refused_until_it_is_ready_for_several_regions(self) -> None:
        rows, (eu, us) = {"k": (0, "first")}, (Cache(it.client, "ordered") for it in regions())

        def save(changes: list[Change]) -> None:
            rows.update({it.key: (it.version, it.value) for it in changes if it.version > rows[it.key][0]})

        sole = WriteBehind(eu, save, ttl=600)
        self.assertRaisesRegex(CacheError, "several_regions", sole.write, "k", "refused")
        assert (sole.stats()["pending"], eu.get("k")) == (0, None)
        late, early = (WriteBehind(it, save, ttl=600, several_regions=True) for it in (us, eu))
        late.write("k", "older")
        early.write("k", "newer")
        early.flush()
        late.flush()
        until(lambda: [it.get_or_load("k", lambda key: rows[key][1], ttl=600) for it in (eu, us)] == ["newer"] * 2)
        command = ["node", "--eval", WRITE, str(regions()[0].port)]
        refused, accepted = subprocess.check_output(command, cwd=ROOT / "clients/node", text=True).splitlines()
        assert "severalRegions" in refused and accepted == "queued"

    def test_a_join_refuses_a_queue_whose_writes_would_begin_to_fail(self) -> None:
        eu, us = Server(), Server()
        members = [f"eu=127.0.0.1:{eu.port}", f"us=127.0.0.1:{us.port}"]
        command = [os.environ["LARDER"], "geo", "create", "--invalidate", "cart", *members, "--keep-elsewhere", "--yes"]
        WriteBehind(Cache(eu.client, "own"), print, ttl=600).write("k", 1)
        for is_ready in [False, True]:
            WriteBehind(Cache(eu.client, "cart"), print, ttl=600, several_regions=is_ready).write("k", 1)
            run = subprocess.run(command, capture_output=True, text=True, check=False)
            assert (run.returncode == 0, "several_regions" in run.stderr) == (is_ready, not is_ready), run
        # A cache without a prefix belongs to its region.
        WriteBehind(Cache(eu.client, "own"), print, ttl=600).write("k", 2)
        command = [os.environ["LARDER"], "geo", "change-prefixes", f"127.0.0.1:{eu.port}", "--invalidate", "own", "--yes"]
        assert "several_regions" in subprocess.run(command, capture_output=True, text=True, check=False).stderr

    def test_a_page_of_next_js_and_a_value_of_django_stay_in_their_region(self) -> None:
        eu, us = regions()
        us.client.mset({"next:page": 1, "shop:1:own": 1, "signal": 1})
        subprocess.run(["node", "--eval", RENDER, str(eu.port)], cwd=ROOT / "clients/node", check=True)
        backend(eu).set("own", 2)
        eu.client.delete("signal")
        until(lambda: not us.client.exists("signal"))
        assert [it.client.exists("next:page", "shop:1:own") for it in (eu, us)] == [2, 2]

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
