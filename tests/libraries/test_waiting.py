"""Waiting is bounded and ends in a load, in all languages. A load that a scene does not finish stands for a hung one."""

import time
import unittest

import redis
from stage import (
    DOUBLES,
    LANGUAGES,
    WITH_DOUBLES,
    Worker,
    each,
    names,
    server,
    until,
    worker,
)

SHORT, NEVER = 0.05, 600


def begin(one: Worker, call: str, keys: str = "k") -> None:
    one.tell(f"call {call} {keys}")
    one.expect(f"load {call}")


def finish(one: Worker, call: str, answer: object, gets: object = None) -> None:
    one.tell(f"finish {call} {answer}")
    one.expect(f"got {call} {answer if gets is None else gets}")


def start_waiters(one: Worker, count: int, keys: str = "k") -> None:
    """Returns when the waiters have seen the lease."""
    for number in range(count):
        one.tell(f"call w{number} {keys}")
    until(lambda: int(one.ask("waits")) >= count)
    goal = reads() + 8 * count
    until(lambda: reads() >= goal)


def reads() -> int:
    stats = server().client.info("commandstats")
    return sum(stats.get(f"cmdstat_{name}", {}).get("calls", 0) for name in ["get", "cache.get"])


def share_one_load(one: Worker, count: int) -> None:
    verb, call = one.next().split()
    assert verb == "load"
    one.tell(f"finish {call} 2")
    assert {one.next() for _ in range(count)} == {f"got w{number} 2" for number in range(count)}


def put_lease(key: str, age: int, is_load: bool = True) -> None:
    """Replaces a key with another process's lease, in the format of architecture/formats.md."""
    began = int((time.time() - age) * 1000)
    token = (1 << 62 | began % (1 << 22)) ^ (0 if is_load else 1)
    words = b"".join(word.to_bytes(8) for word in [token, began + 3_000_000, 0, began, 0])
    server().client.set(key, b"L\1\2\0" + words + bytes(6) + b"\xff" * 6)


class Waiting(unittest.TestCase):
    @each(LANGUAGES)
    def test_a_hung_load_does_not_keep_its_key_out_of_the_cache(self, one: Worker) -> None:
        for kind in {one.kind, "threads", "rust"}:
            one.open(max_wait=SHORT)
            hung = one if kind == one.kind else worker(kind).open(one.name)
            begin(hung, "a")
            begin(one, "b")
            finish(one, "b", 2)
            finish(hung, "a", 1)
            one.hits("k", 2, "t")
            assert one.kind == "rust" or len(one.warnings) == 1, one.warnings

    @each([*LANGUAGES, *DOUBLES])
    def test_the_first_load_stays_valid_when_a_second_one_fails(self, one: Worker) -> None:
        for keys in ["k", "k l"]:
            begin(one.open(max_wait=SHORT), "a", keys)
            begin(one, "b", keys)
            finish(one, "b", "fail")
            finish(one, "a", 1)
            one.hits("k", 1, "t")

    @each([*LANGUAGES, *DOUBLES])
    def test_an_invalidation_voids_all_tokens(self, one: Worker) -> None:
        for invalidation in ["invalidate k", "tag t"]:
            begin(one.open(max_wait=SHORT), "a")
            begin(one, "b")
            one.tell(invalidation)
            finish(one, "b", 1)
            finish(one, "a", 1)
            one.loads("k", 2, "t")

    @each([*LANGUAGES, *DOUBLES])
    def test_the_pause_between_further_loads_doubles(self, one: Worker) -> None:
        for keys in ["k", "k l"]:
            one.open(max_wait=SHORT)
            began = time.monotonic()
            for call in "abcd":
                one.tell(f"call {call} {keys}")
            assert {one.next() for _ in "abcd"} == {f"load {call}" for call in "abcd"}
            # This is a lower bound, which a busy machine cannot break. The age of a lease has whole milliseconds.
            assert time.monotonic() - began > SHORT * (1 + 2 + 4) - 0.005
            for call in "abcd":
                finish(one, call, "fail")

    @each(["asyncio", "ioredis", "rust"])
    def test_a_waiter_that_has_begun_to_load_takes_an_earlier_value(self, one: Worker) -> None:
        first = worker("threads").open(one.open(max_wait=SHORT).name)
        begin(first, "a")
        begin(one, "b")
        finish(first, "a", 1)
        one.expect("got b 1")

    @each(LANGUAGES)
    def test_the_wait_counts_from_the_start_of_the_lease(self, one: Worker) -> None:
        for is_load in [True, False]:
            put_lease(f"{one.open(max_wait=NEVER).name}:k", NEVER, is_load)
            begin(one, "a")
            finish(one, "a", 1)
            # Nothing may be stored under the reservation of a write.
            assert server().client.get(f"{one.name}:k").endswith(b"1") == is_load

    @each(LANGUAGES)
    def test_waiters_do_not_wait_for_the_next_process(self, one: Worker) -> None:
        put_lease(f"{one.open(max_wait=NEVER).name}:k", 1)
        start_waiters(one, 3)
        put_lease(f"{one.name}:k", 0)
        share_one_load(one, 3)

    @each(LANGUAGES)
    def test_a_cancellation_fails_no_other_caller(self, one: Worker) -> None:
        put_lease(f"{one.open(max_wait=NEVER).name}:k", 0)
        start_waiters(one, 2)
        server().client.delete(f"{one.name}:k")
        one.tell(f"cancel {one.next().split()[1]}")
        finish(one, one.next().split()[1], 2)
        begin(one, "batch", "a b")
        one.tell("cancel batch")
        until(lambda: not server().client.exists(f"{one.name}:a", f"{one.name}:b"))

    @each([*LANGUAGES, *DOUBLES])
    def test_a_nested_call_does_not_wait_for_its_outer_load(self, one: Worker) -> None:
        for keys in ["k", "child k"]:
            begin(one.open(max_wait=NEVER), "a", keys)
            finish(one, "a", "@k", gets=0)

    @each(LANGUAGES)
    def test_a_hung_refresh_is_replaced(self, one: Worker) -> None:
        key = f"{one.open(max_wait=SHORT).name}:k"
        server().ask("CACHE.SET", key, 1, "TTL", 1, "STALE", 600_000)
        until(lambda: server().ask("CACHE.GET", key, "LEASE", 600_000)[2])
        time.sleep(2 * SHORT)
        one.tell("get k 1")
        if one.kind == "rust":  # It refreshes in the background.
            assert {one.next(), one.next()} == {"load", "got 1"}
            one.tell("answer 2")
        else:
            assert one.answer_all(2) == (1, ["2"])
        until(lambda: server().ask("CACHE.GET", key)[:2] == [b"hit", b"2"])

    @each(WITH_DOUBLES)
    def test_a_value_with_too_many_tags_is_returned_uncached(self, one: Worker) -> None:
        one.open().loads("k", 1, " ".join(map(str, range(1025))))
        assert len(one.warnings) == 1 and not server().client.exists(f"{one.name}:k")
        one.loads("k", 2)

    @each(LANGUAGES)
    def test_a_confined_user_shares_tags_with_rust(self, one: Worker) -> None:
        name = next(names)
        server().ask("ACL", "SETUSER", name, "on", f">{name}", f"~{name}:*", "+@all", "-@dangerous", "+info", "+role")
        login = {"username": name, "password": name}
        other = worker("rust", 1).open(name)
        one.open(name, python=login, node=login)
        for value, invalidator in enumerate([one, other, one], 1):
            one.loads("own", value, "t")
            one.hits("own", value, "t")
            other.loads("other", value, "t")
            invalidator.tell("tag t")
        for key in ["other\0tag:t", f"{name}x\0tag:t", f"{name}\0t", f"\0tag:{name}:t"]:
            assert server().ask("ACL", "DRYRUN", name, "GET", key) != b"OK"

    def test_the_replies_to_share(self) -> None:
        key, ask = next(names), server().ask
        _, _, token = ask("CACHE.GET", key, "LEASE", 600_000, "SHARE", 0)
        assert ask("CACHE.GET", key) == [b"busy", None, None]
        *reply, age, lease = ask("CACHE.GET", key, "SHARE", 600_000)
        assert reply == [b"busy", None, None] and 0 <= age < 600_000 and lease == token[:16]
        ask("CACHE.INVALIDATE", "TAGS", key)
        shared = ask("CACHE.GET", key, "SHARE", 0)[2]
        assert [ask("CACHE.SET", key, 1, "TTL", 600_000, "TOKEN", it, "TAGS", 1, key) for it in [shared, token]] == [1, 0]
        assert ask("CACHE.GET", key, "SHARE", 0) == [b"hit", b"1", None]
        for words in [[], [-1], [0, "WAIT", 1], [0, "LEASE", 0]]:
            self.assertRaises(redis.ResponseError, ask, "CACHE.GET", key, "SHARE", *words)
