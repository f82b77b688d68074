"""A miss starts no thread, and a batch takes one command for its reads and one for its stores."""

import threading
import unittest
from unittest import mock

import redis
from larder_cache import Cache
from stage import LIBRARIES, Server, User, Worker, cluster, each, names, server, until

KEYS = [f"k{number}" for number in range(20)]


def calls(node: Server) -> dict[str, int]:
    stats = node.client.info("commandstats")
    return {name: stats.get(f"cmdstat_cache.{name}", {}).get("calls", 0) for name in ["get", "mget", "set", "mset"]}


def load_and_hit(one: Worker) -> None:
    one.tell(f"many {' '.join(KEYS)}")
    one.expect(f"load {' '.join(KEYS)}")
    one.tell("answer 1 t")
    one.expect("got" + " 1" * len(KEYS))
    one.tell(f"many {' '.join(KEYS)}")
    one.expect("got" + " 1" * len(KEYS))


class Batches(unittest.TestCase):
    def test_loads_that_end_in_time_start_no_threads(self) -> None:
        cache = Cache(server().client, next(names), lease=600)
        cache.get_or_load("first", str, ttl=600)
        with mock.patch.object(threading.Thread, "start") as start:
            for key in KEYS:
                cache.get_or_load(key, str, ttl=600)
        assert not start.called

    @each(LIBRARIES)
    def test_a_batch_takes_one_command_for_each_step(self, one: Worker) -> None:
        before = calls(server())
        load_and_hit(one.open())
        assert {name: count - before[name] for name, count in calls(server()).items()} == {"get": 0, "mget": 2, "set": 0, "mset": 1}
        one.tell("tag t")
        one.loads("k0", 2)

    @each(LIBRARIES)
    def test_the_forwarding_port_splits_a_batch(self, one: Worker) -> None:
        before = [calls(it)["mset"] for it in cluster().primaries]
        load_and_hit(one.open(port=int(cluster().client.config_get("forward-port")["forward-port"])))
        assert all(calls(node)["mset"] > count for node, count in zip(cluster().primaries, before)) and not one.warnings

    @each(LIBRARIES)
    def test_a_user_without_the_commands_sends_one_for_each_key(self, one: Worker) -> None:
        for command in ["cache.mget", "cache.mset"]:
            user = User()
            user.forbid(command)
            load_and_hit(one.open(python=user.login, node=user.login))
            assert not one.warnings

    @each(LIBRARIES)
    def test_a_bad_key_concerns_no_other(self, one: Worker) -> None:
        server().client.set(f"{one.open().name}:plain", "of another program")
        one.tell("many a plain")
        for keys in ["a", "plain"]:
            one.expect(f"load {keys}")
            one.tell("answer 1")
        one.expect("got 1 1")
        server().client.rpush(f"{one.name}:list", "kept")
        one.tell("many b list")
        one.expect("got CacheError")
        until(lambda: not server().client.exists(f"{one.name}:b"))

    def test_a_large_batch_is_sent_in_pages_and_keeps_each_ttl(self) -> None:
        client, name = redis.Redis(port=server().port), next(names)
        cache, rows = Cache(client, name, jitter=0), {key: key for key in range(1, 600)}
        for loader in [lambda _: rows, dict]:
            assert cache.get_many_or_load(range(600), loader, ttl=lambda it: 6000 if it else 600) == {0: None, **rows}
        assert client.ttl(f"{name}:0") <= 600 < client.ttl(f"{name}:599")
