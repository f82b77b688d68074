"""What the Python and Node libraries do about slow loads, failures, other servers and each kind of client."""

import time
import unittest

from stage import (
    LIBRARIES,
    WITH_DOUBLES,
    Server,
    Worker,
    cluster,
    each,
    reserve_port,
    server,
    until,
    worker,
)


def exercise(one, has_tags=True):
    for key in "abc":
        one.loads(key, 1, "t" if has_tags else "")
        one.hits(key, 1)
    one.tell("invalidate a")
    for value, missing, results in [(2, "a none", "2 1 1"), (3, "a b c none" if has_tags else "a b c", "3 3 3")]:
        one.tell("many a b c none")
        one.expect(f"load {missing}")
        one.tell(f"answer {value} {'t' if has_tags else ''}")
        one.expect(f"got {results} none")
        one.tell("tag t" if has_tags and value == 2 else "match ?")
    one.loads("b", 4)


class Defaults(unittest.TestCase):
    @each([*WITH_DOUBLES, "node-redis-6"])
    def test_each_kind_of_client(self, one):
        prefix = {} if one.kind == "node-redis" else {"keyPrefix": "app[1]:", "enableAutoPipelining": True}
        for mode, port in [("", server().port), ("cluster", cluster().port), ("sentinel", cluster().sentinel)]:
            for options in [{}, {"python": {"decode_responses": True, "protocol": 2}, "node": prefix}]:
                exercise(one.open(port=port, mode=mode, **options))
                assert not one.warnings, one.warnings

    @each(["ioredis", "node-redis-6"])
    def test_a_key_prefix_is_part_of_names_and_tags(self, one):
        one.open(node={"keyPrefix": "app:"}, tag_scope="shop").loads("k", 1, "t")
        other = worker("threads").open(f"app:{one.name}", tag_scope="app:shop")
        other.hits("k", 1)
        other.tell("tag t")
        one.loads("k", 2)
        server().client.set("app:shop\0tag:t", "stamp")
        one.tell("tag t")
        assert not server().client.exists("app:shop\0tag:t")

    @each(WITH_DOUBLES)
    def test_more_keys_than_connections(self, one):
        one.open().tell("get k# 40")
        assert one.answer_all(1) == (40, ["1"] * 40)
        one.tell("get k# 40")
        one.expect("got" + " 1" * 40)
        assert server().client.info("stats")["cache_waits"] == 0

    @each(WITH_DOUBLES)
    def test_a_failed_load_is_shared(self, one):
        one.open().tell("get k 20")
        time.sleep(0.2)
        loads, results = one.answer_all("fail")
        # A thread that starts after the failure loads again.
        assert results == ["fail"] * 20 and loads <= (10 if one.kind.startswith("threads") else 1), loads
        one.loads("k", 1)

    @each(WITH_DOUBLES)
    def test_a_stale_value_is_served_until_an_invalidation(self, one):
        one.open(ttl=0.001, refresh_pause=0).loads("k", 1)
        time.sleep(0.01)
        one.loads("k", "fail", gets=1)
        one.begin("k")
        one.hits("k", 1)
        one.tell("invalidate k")
        one.tell("answer 2")
        one.expect("got 2")
        one.loads("k", "fail")

    def test_a_slow_load_keeps_its_lease_but_not_past_an_invalidation(self):
        workers = [worker(kind).open(lease=12) for kind in LIBRARIES]
        ends = {}
        for one in workers:
            for key in "ab":
                one.begin(key)
                ends[f"{one.name}:{key}"] = server().client.pexpiretime(f"{one.name}:{key}")
            one.tell("tag late")
        until(lambda: all(server().client.pexpiretime(key) > end for key, end in ends.items()))
        for one in workers:
            for tag in ["other", "late"]:
                one.tell(f"answer 1 {tag}")
                one.expect("got 1")
            one.hits("a", 1)
            one.loads("b", 2)

    @each(LIBRARIES)
    def test_waiting_has_a_deadline(self, one):
        def times_out():
            one.open(timeout=0.2)
            server().ask("CACHE.GET", f"{one.name}:k", "LEASE", 600_000)
            one.tell("get k 3")
            # On a busy machine the request itself may time out, which leads to the loader.
            return one.answer_all(1) == (0, ["CacheTimeout"] * 3)

        until(times_out)

    @each(WITH_DOUBLES)
    def test_overlapping_batches_load_each_key_once(self, one):
        one.open().tell("many a b")
        one.expect("load a b")
        one.tell("many c b a")
        one.expect("load c")
        for value, results in [(1, "1 1"), (2, "2 1 1")]:
            one.tell(f"answer {value}")
            one.expect(f"got {results}")

    @each(LIBRARIES)
    def test_an_outage_bounds_loads_and_fails_invalidations(self, one):
        for port in [reserve_port(), reserve_port(listens=True)]:
            one.open(port=port, mode="down", request_timeout=0.05, max_fallback_loads=2).tell("get k# 6")
            one.expect("load")
            one.expect("load")
            time.sleep(0.05)
            assert one.events.empty()
            one.tell("answer 1")
            one.tell("answer 1")
            assert one.answer_all(1) == (4, ["1"] * 6)
            one.open(port=port, mode="down", request_timeout=0.05, timeout=0.05)
            for line in ["invalidate k", "tag t", "match *"]:
                one.tell(line, "CacheError")

    @each(LIBRARIES)
    def test_an_outage_does_not_limit_loads_by_default(self, one: Worker) -> None:
        one.open(port=reserve_port(), mode="down", request_timeout=0.05).tell("get k# 20")
        for _ in range(20):
            one.expect("load")
        for _ in range(20):
            one.tell("answer 1")
        one.expect("got" + " 1" * 20)

    @each(LIBRARIES)
    def test_a_full_server_does_not_limit_loads(self, one):
        full = Server()
        full.ask("CONFIG", "SET", "maxmemory", 1)
        one.open(port=full.port, max_fallback_loads=1).tell("get k# 2")
        one.expect("load")
        one.expect("load")
        one.tell("answer 1")
        one.tell("answer 1")
        one.expect("got 1 1")

    @each(WITH_DOUBLES)
    def test_the_local_cache_follows_its_own_invalidations(self, one):
        exercise(one.open(local_ttl=600))
        one.begin("k")
        one.tell("invalidate k")
        one.tell("answer 2")
        one.expect("got 2")
        one.loads("k", 3)

    @each(LIBRARIES)
    def test_valkey_works_without_tags(self, one):
        for mode, port in [("", server("valkey").port), ("cluster", cluster("valkey").port)]:
            exercise(one.open(port=port, mode=mode), has_tags=False)
            one.hits("k", "TagsUnsupported", "t")
            one.loads("k", "1 t", gets="TagsUnsupported")
            one.tell("tag t", "TagsUnsupported")
            assert len(one.warnings) == 1, one.warnings
            one.open(port=port, mode=mode).tell("many b c")
            one.expect("load b c")
            one.tell("answer 1")
            one.expect("got 1 1")
            one.hits("c", 1)

    @each(LIBRARIES)
    def test_a_value_of_another_format_is_replaced(self, one):
        for source, target in [(server(), server("valkey")), (server("valkey"), server())]:
            one.open(port=source.port).loads("k", 1)
            target.client.set(f"{one.name}:k", source.client.get(f"{one.name}:k"))
            one.open(one.name, target.port, python={"decode_responses": True}).loads("k", 2)
            one.hits("k", 2)
        server().ask("CACHE.SET", f"{one.name}:k", "not JSON", "TTL", 600_000)
        one.loads("k", 3)
        server().client.rpush(f"{one.name}:list", "kept")
        one.hits("list", "CacheError")
