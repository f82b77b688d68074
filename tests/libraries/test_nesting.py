"""An invalidation reaches every value that was built from its key or tag, in every cache, and also if its commit comes late."""

import os
import random
import subprocess
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import redis
from larder_cache import Cache, CacheError, WriteBehind
from larder_cache.testing import MemoryClient
from shards import Shards
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session
from stage import (
    DEFAULT_HOLDOFF,
    LANGUAGES,
    WITH_DOUBLES,
    Server,
    User,
    each,
    names,
    server,
    until,
    worker,
)

# With three shards, the keys with these hash tags lie on the first, the second and the third.
FIRST, SECOND, THIRD = "{b}", "{c}", "{a}"
ROWS = 8


def three_shards(test: unittest.TestCase, *features: str) -> Shards:
    test.addCleanup((shards := Shards(3, features)).close)
    return shards


class WithoutFlag(redis.Redis):
    """Reads parts without telling the server that they are parts."""

    def execute_command(self, *words: Any, **options: Any) -> Any:
        return super().execute_command(*("WITHTAGS" if it == "PART" else it for it in words), **options)


class Shop:
    """Three levels of values in three caches. The dictionary `rows` is the database, and so the oracle."""

    def __init__(self, client: Any, holdoff: float) -> None:
        self.rows = dict.fromkeys(range(ROWS), 0)
        self.prices, self.offers, self.pages = (Cache(client, next(names), ttl=600, holdoff=holdoff) for _ in range(3))

    def price(self, row: int) -> int:
        return self.prices.get_or_load(row, self.rows.get, tags=[f"row:{row}"])

    def offer(self, row: int) -> list[int]:
        return self.offers.get_or_load(row, lambda _: [self.price(row), self.price((row + 1) % ROWS)])

    def page(self, row: int) -> list[int]:
        return self.pages.get_or_load(row, self.offer)

    def is_current(self, row: int) -> bool:
        return self.page(row) == self.offer(row) == [self.rows[row], self.rows[(row + 1) % ROWS]]

    def play(self, seed: int) -> int:
        """Changes random rows, and returns the number of outdated reads."""
        draw, outdated = random.Random(seed), 0
        for step in range(1, 30):
            row = draw.randrange(ROWS)
            self.rows[row] = step
            draw.choice([
                lambda row: self.prices.invalidate(row),
                lambda row: self.prices.set(row, self.rows[row], tags=[f"row:{row}"]),
                lambda row: self.prices.write_through(row, self.rows.get, tags=[f"row:{row}"]),
                lambda row: self.pages.invalidate_tags(f"row:{row}"),
            ])(row)
            outdated += sum(not self.is_current(it) for it in draw.sample(range(ROWS), 3))
        return outdated


class Oracle(unittest.TestCase):
    def test_no_read_is_outdated(self) -> None:
        shards = three_shards(self)
        for client in [MemoryClient(), server().client, shards.client, redis.RedisCluster("127.0.0.1", shards.nodes[0].port)]:
            assert Shop(client, holdoff=600).play(seed=1) == 0

    def test_it_catches_a_variant_without_the_flag(self) -> None:
        assert Shop(WithoutFlag("127.0.0.1", three_shards(self).port), holdoff=600).play(seed=1) > 0

    def test_a_late_commit_is_served_after_the_holdoff(self) -> None:
        for client in [server().client, three_shards(self).client]:
            shop = Shop(client, holdoff=3)
            assert all(map(shop.is_current, range(ROWS)))
            for invalidate in [shop.prices.invalidate, lambda row, shop=shop: shop.offers.invalidate_tags(f"row:{row}")]:
                invalidate(0)
                shop.page(0)
                shop.rows[0] += 1
                until(lambda shop=shop: shop.is_current(0))


class Languages(unittest.TestCase):
    @each(WITH_DOUBLES)
    def test_an_outer_value_goes_with_the_key_of_its_part(self, one) -> None:
        for end in ["invalidate part", "set part 5"]:
            one.open()
            one.tell("call 1 outer")
            one.expect("load 1")
            one.tell("finish 1 @part")
            one.expect("got 1 0")
            one.tell("read outer", "0")
            one.tell(end)
            one.tell("read outer", "missing")

    @each(LANGUAGES)
    def test_each_language_reaches_the_outer_values_and_the_other_caches_of_python(self, one) -> None:
        parts, outer = Cache(server().client, one.open().name, ttl=600), Cache(server().client, next(names), ttl=600)
        outer.get_or_load("nested", lambda _: parts.get_or_load("k", len))
        outer.set("tagged", 1, tags=[one.name])
        one.tell("invalidate k")
        assert (outer.get("nested"), outer.get("tagged")) == (None, 1)
        one.tell(f"tag {one.name}")
        assert outer.get("tagged") is None

    @each(LANGUAGES)
    def test_a_load_just_after_an_invalidation_ends_early(self, one) -> None:
        one.open(ttl=600, holdoff=DEFAULT_HOLDOFF).tell("invalidate k")
        began = time.monotonic()
        one.loads("k", 1)
        is_in_time = time.monotonic() < began + 4
        one.loads("other", 1)
        until(lambda: server().client.ttl(f"{one.name}:other") > 5)
        assert server().client.ttl(f"{one.name}:k") <= 5 or not is_in_time


class Rules(unittest.TestCase):
    def setUp(self) -> None:
        self.parts, self.outer = (Cache(server().client, next(names), ttl=600) for _ in range(2))

    def test_each_way_to_read_and_to_change_a_part_counts(self) -> None:
        reads = [self.parts.get, lambda key: self.parts.get_many_or_load([key, "other"], lambda keys: dict.fromkeys(keys, 1))]
        changes = [self.parts.invalidate, lambda key: self.parts.set_many({key: 2}), lambda key: WriteBehind(self.parts, list).write(key, 2)]
        for key in ["k", "k" * 300, "é" * 300, "ké" * 300]:
            for read, change in [(read, change) for read in reads for change in changes]:
                outer = Cache(server().client, next(names), ttl=600, holdoff=0)
                assert outer.get_or_load("k", lambda _, read=read, key=key: [read(key)]) == outer.get("k")
                change(key)
                assert outer.get("k") is None

    def test_a_call_that_is_not_cached_is_a_part_too(self) -> None:
        rows = {7: 10}
        price = self.parts.cached("{number}")(lambda number: rows[int(number)])
        with self.assertLogs("larder_cache"):
            assert price(7) == self.outer.get_or_load("k", lambda _: price("7")) == self.outer.get("k")
        price.invalidate(7)
        assert self.outer.get("k") is None

    def test_a_value_with_too_many_parts_goes_with_any_of_their_family(self) -> None:
        self.outer.get_or_load("k", lambda _: len(self.parts.get_many_or_load(range(1100), lambda keys: dict.fromkeys(keys, 1))))
        assert self.outer.get("k") == 1100
        self.parts.invalidate(1099)
        assert self.outer.get("k") is None

    def test_a_written_value_stays_although_its_key_is_one_of_its_tags(self) -> None:
        for client in [server().client, three_shards(self).client]:
            cache = Cache(client, next(names), ttl=600)
            cache.get_or_load("outer", lambda _, cache=cache: cache.get("k"))
            cache.set("k", 1, tags=["k"])
            assert cache.get("k") == 1

    def test_a_name_or_an_option_narrows_the_scope(self) -> None:
        shop, tag = next(names), next(names)
        caches = [Cache(server().client, it) for it in [f"{shop}:user", f"{shop}:order", f"{next(names)}:user", next(names)]]
        caches.append(Cache(server().client, next(names), tag_scope=next(names)))
        for cache in caches:
            cache.set("k", 1, ttl=600, tags=[tag])
        caches[0].invalidate_tags(tag)
        assert [it.get("k") for it in caches] == [None, None, 1, 1, 1]
        self.outer.invalidate_tags(tag)
        assert [it.get("k") for it in caches] == [None, None, 1, None, 1]

    def test_a_transaction_stores_nothing_that_was_invalidated_since_it_began(self) -> None:
        until(lambda: server().client.info("server")["uptime_in_seconds"] > 1)
        with Session(create_engine("sqlite://")) as session, ThreadPoolExecutor() as other:
            session.execute(text("SELECT 1"))
            other.submit(self.parts.invalidate, "changed").result()
            time.sleep(0.01)
            assert [self.parts.get_or_load(it, str) for it in ["changed", "kept"]] == ["changed", "kept"]
            assert [self.parts.get(it) for it in ["changed", "kept"]] == [None, "kept"]

    def test_an_outer_value_is_not_served_while_the_invalidation_of_its_part_is_queued(self) -> None:
        user, rows = User(), {"k": 1}
        cache = Cache(redis.Redis("127.0.0.1", server().port, **user.login), next(names), ttl=600)
        assert cache.get_or_load("outer", lambda _: cache.get_or_load("k", rows.get)) == 1
        user.forbid()
        rows["k"] = 2
        with self.assertLogs("larder_cache"):
            self.assertRaises(CacheError, cache.invalidate, "k")
            assert cache.get_or_load("outer", lambda _: cache.get_or_load("k", rows.get)) == 2
        user.allow()
        until(lambda: not cache.stats()["queued_invalidations"])


class Broadcasts(unittest.TestCase):
    def setUp(self) -> None:
        self.shards = three_shards(self)

    def nest(self) -> None:
        self.shards.ask("CACHE.GET", f"{SECOND}part", "LEASE", 0, "PART")
        self.shards.ask("CACHE.SET", f"{THIRD}outer", 1, "TTL", 600_000, "TAGS", 1, f"{SECOND}part")

    def test_a_program_that_nests_nothing_needs_only_the_shard_of_the_key(self) -> None:
        for tag in [FIRST, SECOND, THIRD]:
            self.shards.ask("CACHE.SET", tag, 1, "TTL", 600_000, "TAGS", 1, "t")
        assert [self.shards.ask("CACHE.CHANGED", it) for it in [FIRST, SECOND, FIRST]] == [1, 1, 0]
        assert self.shards.broadcasts() == 0

    def test_every_way_to_the_owner_reaches_the_outer_value(self) -> None:
        for port in [*self.shards.forward_ports, self.shards.nodes[1].port]:
            self.nest()
            self.shards.ask("SET", f"{SECOND}part", 1)
            assert redis.Redis("127.0.0.1", port).execute_command("CACHE.CHANGED", f"{SECOND}part") == 1
            assert not self.shards.client.exists(f"{THIRD}outer")

    def test_a_restarted_node_broadcasts_until_no_shard_has_tags(self) -> None:
        self.nest()
        self.shards.nodes[1].shut_down()
        self.shards.nodes[1].start()
        self.shards.stage.heal()
        self.shards.ask("CACHE.CHANGED", f"{SECOND}part")
        assert not self.shards.client.exists(f"{THIRD}outer")
        before = self.shards.broadcasts()
        self.shards.ask("CACHE.CHANGED", f"{SECOND}part")
        assert self.shards.broadcasts() == before

    def test_a_node_that_gains_the_slot_of_a_part_broadcasts(self) -> None:
        # Keepers move a slot only with its keys.
        self.shards = three_shards(self, "votes")
        self.nest()
        slot, first = (self.shards.nodes[0].ask("CLUSTER", *it) for it in [["KEYSLOT", SECOND], ["MYID"]])
        for node in self.shards.nodes:
            node.ask("CLUSTER", "SETSLOT", slot, "NODE", first)
        # The first change finds the outer value of another key, and so must leave the node in doubt.
        for key in [f"{SECOND}other", f"{SECOND}part"]:
            self.shards.ask("CACHE.CHANGED", key)
        assert not self.shards.client.exists(f"{THIRD}outer")

    def test_a_change_from_before_the_first_part_holds_the_outer_value_off(self) -> None:
        for kind, is_cached in [("threads", False), ("ioredis", False), ("ioredis", True)]:
            shards = self.shards if kind == "threads" else three_shards(self)
            one = worker(kind).open(port=shards.port, ttl=600, holdoff=DEFAULT_HOLDOFF)
            began = time.monotonic()
            one.tell(f"invalidate {SECOND}")
            if is_cached:
                one.loads(SECOND, 0)
            one.tell(f"call 1 {THIRD}")
            one.expect("load 1")
            is_in_time = time.monotonic() < began + 4
            one.tell(f"finish 1 @{SECOND}")
            one.expect("got 1 0")
            assert shards.client.exists(f"{one.name}:{THIRD}") or time.monotonic() > began + 4
            assert shards.client.ttl(f"{one.name}:{THIRD}") <= 5 or not is_in_time
            shards.close()

    def test_a_restore_tells_the_owners_of_the_parts(self) -> None:
        source = Server()
        source.ask("CACHE.SET", f"{THIRD}outer", 1, "TTL", 600_000, "TAGS", 1, f"{SECOND}part")
        source.ask("SAVE")
        restore = [os.environ["LARDER"], "cluster", "restore", f"127.0.0.1:{self.shards.nodes[0].port}", source.folder / "dump.rdb", "--yes", "--allow-crossslot"]
        subprocess.run(restore, check=True, stdout=subprocess.DEVNULL)
        assert self.shards.client.exists(f"{THIRD}outer")
        self.shards.ask("CACHE.CHANGED", f"{SECOND}part")
        assert not self.shards.client.exists(f"{THIRD}outer")

    def test_a_batch_keeps_the_tokens_of_the_shards_that_answer(self) -> None:
        self.shards.nodes[2].kill()
        self.shards.nodes[0].client.config_set("forward-timeout", 500)
        first, third = self.shards.ask("CACHE.MGET", 2, FIRST, THIRD)
        assert first[0] == b"miss" and first[2] and isinstance(third, Exception)
