"""What a caller may rely on with default arguments. test_django.py and node_tests.js have the cases of one framework or language."""

import json
import random
import threading
import time
import unittest
from collections import OrderedDict
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import UTC, date, datetime, timedelta, tzinfo
from datetime import time as time_of_day
from decimal import Decimal
from ipaddress import ip_address
from unittest import mock
from uuid import UUID
from zoneinfo import ZoneInfo

import redis
import valkey
from larder_cache import Cache, CacheError, TypedJson, add_tags
from larder_cache._codecs import DefaultCodec
from larder_cache.testing import MemoryClient
from stage import (
    DEFAULT_REQUEST_TIMEOUT,
    LIBRARIES,
    PATIENCE,
    WITH_DOUBLES,
    Server,
    User,
    cluster,
    each,
    names,
    server,
    until,
    worker,
)

MOMENT = datetime(2026, 3, 1, 12, 30, 5, 250_000, tzinfo=UTC)
PLAIN = [None, True, -7, 2**53 - 1, 0.1, -2.5e-9, "", "é\U0001f375", "$larder", "12345678901234567890"]
# Node represents these too.
SHARED = [2**53 + 1, -(2**70), float("inf"), b"\0\xff", MOMENT]
PYTHONS_OWN = [
    Decimal("1.10"), UUID(int=7), date(2020, 2, 29), time_of_day(1, 2), timedelta(-1, 2, 3), ip_address("::1"), MOMENT.replace(tzinfo=None),
    MOMENT.replace(microsecond=1), datetime(2026, 3, 29, 2, 30, 0, 1, tzinfo=ZoneInfo("Europe/Berlin")),
]
# Entries of release 0.7: by the default codecs, and by the typed ones of Python and Node.
RELEASED = [
    (None, b'{"a":[1,null],"$larder":7}', {"a": [1, None], "$larder": 7}),
    (None, b"9007199254740993", 2**53 + 1),
    (TypedJson(), b'{"price":{"$larder":"Decimal","value":"1.10"}}', {"price": Decimal("1.10")}),
    (TypedJson(), b'{"$larder":"Map","value":[[7,{"$larder":"Date","value":0}]]}', {7: datetime.fromtimestamp(0, UTC)}),
]


def nested(draw, leaves, is_plain, depth):
    if not depth:
        return draw.choice(leaves)
    items = [nested(draw, leaves, is_plain, draw.randrange(depth)) for _ in range(1 + draw.randrange(3))]
    shapes = [items, {f"k{at}": it for at, it in enumerate(items)}]
    typed = [dict(enumerate(items)), {"$larder": "set", "value": items}, [items, {draw.choice(leaves)}]]
    return draw.choice(shapes if is_plain else shapes + typed)


def has_any(value, leaves):
    parts = [*value, *value.values()] if isinstance(value, dict) else value if isinstance(value, list | set) else None
    return any(value is it for it in leaves) if parts is None else any(has_any(it, leaves) for it in parts)


class Values(unittest.TestCase):
    def test_seeded_values_are_unchanged_or_a_miss_in_each_language(self):
        """Each worker stores what it has read under another key, so every language writes and reads each value that it can represent."""
        draw, cache = random.Random(1), Cache(server().client, name := next(names))
        node, rust = worker("ioredis").open(name), worker("rust").open(name)
        for leaves in [PLAIN, PLAIN + SHARED, PLAIN + SHARED + PYTHONS_OWN] * 40:
            value = [nested(draw, leaves, leaves is PLAIN, 3)]
            cache.set("python", value, ttl=600)
            assert repr(cache.get("python")) == repr(value)
            stored = server().ask("CACHE.GET", f"{name}:python")[1]
            is_plain = not stored.startswith(b"\0")
            assert leaves is not PLAIN or is_plain
            if is_plain:
                assert stored == json.dumps(value, separators=(",", ":")).encode()
            else:
                # A library of release 0.7 parses the bytes as JSON.
                self.assertRaises(ValueError, json.loads, stored.decode())
            can_read = {node: not has_any(value, PYTHONS_OWN), rust: is_plain}
            for first, second in [(node, rust), (rust, node)]:
                cache.invalidate("a", "b", "c")
                first.tell("copy python a", "ok" if can_read[first] else "missing")
                first.tell("copy a b", "ok" if can_read[first] else "missing")
                second.tell("copy b c", "ok" if can_read[first] and can_read[second] else "missing")
                assert [cache.get(key, value) for key in "abc"] == [value] * 3 and (cache.get("b") is not None) == can_read[first]

    def test_pythons_further_types_come_back(self):
        cache = Cache(MemoryClient(), "c")
        row = (1, bytearray(b"a"), frozenset([(1, 2)]), OrderedDict(a=float("nan")), {(1, 2): -0.0})
        for loader in [lambda _: row, str]:
            assert repr(cache.get_or_load("k", loader, ttl=600)) == repr(row)

    def test_a_zone_that_would_come_back_as_a_fixed_offset_is_refused(self):
        class Seasonal(tzinfo):
            def utcoffset(self, moment):
                return moment and timedelta(hours=1 + (3 < moment.month < 11))

        self.assertRaisesRegex(TypeError, "ZoneInfo", DefaultCodec().dumps, MOMENT.replace(tzinfo=Seasonal()))

    def test_what_a_reader_would_change_is_a_miss(self):
        cache = Cache(server().client, name := next(names))
        node = worker("ioredis").open(name)
        for data, in_python, in_node in [
            (b"[9007199254740993]", True, False),
            (b'\0typed{"$larder":"Map","value":[[1,1],[true,2]]}', False, True),
            (b'\0typed[{"$larder":"undefined","value":null}]', False, True),
            (b'{"$larder":"bigint","value":"1"}', False, False),
        ]:
            server().ask("CACHE.SET", f"{name}:k", data, "TTL", 600_000)
            with mock.patch("larder_cache._store.log"):
                assert (cache.get("k") is not None, node.ask("copy k other") == "ok") == (in_python, in_node), data

    def test_the_entries_of_release_0_7_are_read(self):
        for codec, data, value in RELEASED:
            server().ask("CACHE.SET", f"{(name := next(names))}:k", data, "TTL", 600_000)
            assert Cache(server().client, name, **({"codec": codec} if codec else {})).get("k") == value

    def test_a_damaged_value_is_a_value_or_an_error(self):
        draw, codec, errors = random.Random(2), DefaultCodec(), 0
        for _ in range(1000):
            data = bytearray(codec.dumps(nested(draw, SHARED + PYTHONS_OWN, False, 2)))
            data[draw.randrange(len(data))] = draw.choice(b'{}[]",:0a\xff')
            try:
                value = codec.loads(bytes(data))
            except (ValueError, TypeError, KeyError, ArithmeticError):
                errors += 1
            else:
                assert codec.loads(codec.dumps(value)) == value
        assert 500 < errors < 1000


class Lifetimes(unittest.TestCase):
    @each(WITH_DOUBLES)
    def test_nothing_is_served_after_its_ttl_unless_the_caller_gives_stale(self, one):
        for value in ["1", "none"]:
            one.open(ttl=0.001).loads("k", value)
            time.sleep(0.01)
            one.open(one.name, stale=None).tell("read k", "missing")
            one.loads("k", "fail")
            one.begin("k")
            one.tell("get k 2")
            until(lambda: int(one.ask("waits")) == 2)
            one.tell("answer 2")
            assert {one.next(), one.next()} == {"got 2", "got 2 2"}

    @each(LIBRARIES)
    def test_an_entry_has_no_stale_period_by_default(self, one):
        one.open(stale=None).loads("k", 1)
        assert server().client.ttl(f"{one.name}:k") <= 600

    @each(LIBRARIES)
    def test_a_timeout_does_not_turn_the_bounded_wait_off(self, one):
        server().ask("CACHE.GET", f"{one.open(timeout=3, max_wait=None).name}:k", "LEASE", 600_000)
        one.loads("k", 1)

    def test_an_early_refresh_that_fails_after_the_ttl_serves_nothing(self):
        class Early(MemoryClient):
            def execute_command(self, *words, **options):
                reply = super().execute_command(*words, **options)
                return [*reply[:2], b"0" * 32] if words == ("CACHE.GET", "c:k") else reply

        cache = Cache(client := Early(), "c", refresh_pause=0)
        cache.set("k", 1, ttl=600)
        with self.assertLogs("larder_cache"):
            assert cache.get_or_load("k", {}.__getitem__, ttl=600) == 1
        self.assertRaises(KeyError, cache.get_or_load, "k", lambda key: client.advance(600) or {}[key], ttl=600)


class Templates(unittest.TestCase):
    def setUp(self):
        self.cache = Cache(MemoryClient(), "c")

    def test_a_key_names_every_argument(self):
        for function in [lambda page, user: 1, lambda self, page: 1, lambda page, *rest: 1, lambda page, **rest: 1, lambda page, user=1: 1]:
            self.assertRaisesRegex(TypeError, r"ignore=\['\w+'\]", self.cache.cached("{page}", ttl=600, tags=["{user}"]), function)
        self.assertRaisesRegex(TypeError, "does not take", self.cache.cached("{page}:{other}", ttl=600), lambda page: 1)
        read = self.cache.cached("{page.real}", ttl=600, ignore=["session"])(lambda session, page: session)
        assert read("a", 1) == read("b", 1) == "a"

    def test_two_functions_cannot_share_a_template(self):
        def orders_of(user):
            return self.cache.cached("orders:{page}", ttl=600)(lambda page: user)

        assert orders_of("ann")(1) == orders_of("ann")(1) == "ann"
        self.assertRaisesRegex(ValueError, "captured", orders_of, "bob")
        self.assertRaisesRegex(ValueError, "its own", self.cache.cached("orders:{number}", ttl=600), lambda number: 1)

    def test_arguments_cannot_run_into_each_other(self):
        self.assertRaisesRegex(ValueError, "separator", self.cache.cached("{a}{b}", ttl=600), lambda a, b: 1)
        read = self.cache.cached("{a}:{b}", ttl=600)(lambda a, b: [a, b])
        with self.assertLogs("larder_cache"):
            assert [read("x", "y:z"), read("x:y", "z")] == [["x", "y:z"], ["x:y", "z"]]
            assert [read(None, 1), read("None", 1)] == [[None, 1], ["None", 1]]

    def test_an_argument_cannot_reach_the_key_of_another_function(self):
        users = Cache(MemoryClient(), "user")
        profile = users.cached("{name}", ttl=600)(lambda name: "profile")
        others = {
            "ada:phone": lambda: users.cached("{name}:phone", ttl=600)(lambda name: "phone")("ada"),
            "count": lambda: users.cached("count", ttl=600)(lambda: "count")(),
        }
        with self.assertLogs("larder_cache"):
            for name, other in others.items():
                assert other() == users.get(name) != profile(name) == "profile" and other() != "profile"
        assert profile("bob:x") == users.get("bob:x")

    def test_a_call_that_is_not_cached_still_gives_its_tags_to_an_outer_value(self):
        read = self.cache.cached("{a}:{b}", ttl=600, tags=["named"])(lambda a, b: add_tags("added"))
        with self.assertLogs("larder_cache"):
            read("x:y", "z")
        for tag in ["named", "added"]:
            assert Cache(self.cache._engine.runtime.client, "page").get_or_load("k", lambda _, tag=tag: read("x:y", "z") or tag, ttl=600) == tag
            self.cache.invalidate_tags(tag)


class Tags(unittest.TestCase):
    def test_an_outer_value_inherits_them_in_its_local_copy_and_while_their_invalidation_is_queued(self):
        user, rows = User(), [1]
        client = redis.Redis(port=server().port, **user.login)
        parts, pages = (Cache(client, next(names), local_ttl=600) for _ in range(2))

        def part(_):
            return parts.get_or_load("k", lambda _: add_tags("t") or rows[-1], ttl=600)

        loaders = [part, part, lambda _: parts.get("k"), lambda _: parts.get_many_or_load(["k"], dict, ttl=600)["k"], lambda _: pages.get_or_load(0, str, ttl=600)]
        with parts, pages, mock.patch("larder_cache._store.log"):
            for fails in [False, True, False]:
                assert [pages.get_or_load(key, it, ttl=600) for key, it in enumerate(loaders)] == [rows[-1]] * 5
                until(lambda: pages.get(1) and parts.get("k") and pages._engine.local.entries and parts._engine.local.entries)
                rows.append(rows[-1] + 1)
                if fails:
                    user.forbid()
                    self.assertRaises(CacheError, parts.invalidate_tags, "t")
                else:
                    parts.invalidate_tags("t")
                assert [pages.get(key) for key in range(5)] == [None] * 5
                user.allow()
                until(lambda: not parts._engine.store.backlog.groups)

    def test_an_outer_value_inherits_those_of_a_part_that_has_failed(self):
        parts, pages = (Cache(server().client, next(names), max_wait=600) for _ in range(2))

        def missing(_):
            add_tags("added")
            until(lambda: parts.stats()["waits"] > waits)
            raise KeyError

        def page(_):
            with suppress(KeyError):
                return parts.get_or_load("k", missing, ttl=600, tags=["named"])
            return "not found"

        for tag in ["named", "added"]:
            waits = parts.stats()["waits"]
            # One page runs the loader, and the other gets its error.
            with ThreadPoolExecutor() as pool:
                list(pool.map(lambda key: pages.get_or_load(key, page, ttl=600), "ab"))
            assert pages.get("a") == pages.get("b") == "not found"
            parts.invalidate_tags(tag)
            assert pages.get("a") is pages.get("b") is None

    def test_an_invalidation_after_the_read_of_a_part_refuses_the_outer_value(self):
        parts, pages = (Cache(server().client, next(names)) for _ in range(2))
        parts.set("k", 1, ttl=600, tags=["t"])
        pages.get_or_load("k", lambda _: [parts.get("k"), parts.invalidate_tags("t")], ttl=600)
        assert pages.get("k") is None

    def test_a_server_without_tags_stores_an_outer_value(self):
        parts, pages = Cache(server().client, next(names)), Cache(server("valkey").client, next(names))
        with self.assertLogs("larder_cache"):
            assert pages.get_or_load("k", lambda _: parts.get_or_load("k", str, ttl=600, tags=["t"]), ttl=600) == pages.get("k") == "k"


class Outages(unittest.TestCase):
    def setUp(self):
        self.enterContext(mock.patch("larder_cache._store.log"))

    def test_a_frozen_server_holds_no_call_whatever_the_clients_timeouts_and_retries_are(self):
        """Each client would by itself wait for longer than the test does."""
        assert DEFAULT_REQUEST_TIMEOUT == 2
        first, slow = cluster(), {"socket_timeout": 10 * PATIENCE, "socket_connect_timeout": 10 * PATIENCE}
        clients = [
            *(kind("127.0.0.1", first.port, **slow) for kind in [redis.Redis, valkey.Valkey, redis.RedisCluster, valkey.ValkeyCluster]),
            redis.Sentinel([("127.0.0.1", first.sentinel)], **slow).master_for("mymaster"),
            redis.Redis(connection_pool=redis.BlockingConnectionPool(host="127.0.0.1", port=first.port, socket_timeout=None)),
        ]
        outcomes = []

        def use(cache):
            outcomes.append(cache.get_or_load("k", str, ttl=600))
            for invalidate in [cache.invalidate, cache.invalidate_tags, cache.invalidate_matching]:
                self.assertRaises(CacheError, invalidate, "k")
            cache._engine.store.backlog.groups.clear()
            outcomes.append("k")

        threads = [threading.Thread(target=use, args=[Cache(it, "{b}" + next(names), request_timeout=DEFAULT_REQUEST_TIMEOUT / 100)], daemon=True) for it in clients]
        try:
            for node in first.primaries:
                node.pause()
            for thread in threads:
                thread.start()
            until(lambda: not any(it.is_alive() for it in threads))
        finally:
            for node in first.primaries:
                node.resume()
        assert outcomes == ["k"] * 2 * len(clients)
        assert clients[0].connection_pool.connection_kwargs["socket_timeout"] == 10 * PATIENCE

    def test_close_waits_for_a_server_that_comes_back(self):
        own = Server()
        cache = Cache(redis.Redis(port=own.port, retry=None), "c", request_timeout=0.1)
        own.kill()
        self.assertRaises(CacheError, cache.invalidate, "k")
        threading.Timer(0.3, own.start).start()
        with mock.patch("larder_cache._backlog.LAST_TRY", PATIENCE):
            cache.close()
        assert own.client.info("commandstats")["cmdstat_cache.changed"]["calls"]


class Refreshes(unittest.TestCase):
    def test_a_hook_surrounds_each_refresh_in_the_background(self):
        events = []

        @contextmanager
        def request():
            events.append("open")
            try:
                yield
            finally:
                events.append("close")

        with self.assertLogs("larder_cache"), Cache(client := MemoryClient(), "c", background_refresh=True, around_refresh=request, max_wait=600) as cache:
            for rows in [{"k": 1}, {}]:
                assert cache.get_or_load("k", lambda key, rows=rows: events.append("load") or rows[key], ttl=1, stale=600) == 1
                client.advance(2)
        assert events == ["load", "open", "load", "close"]
