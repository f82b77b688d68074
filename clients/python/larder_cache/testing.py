"""Clients that keep a cache in memory, for the unit tests of an application. `Cache` and `AsyncCache` run unchanged on them.

They follow the server's rules for leases, stale periods and tags. To keep tests repeatable, they neither shorten a TTL at random nor
refresh a value early. Their clock is `time.time`, so values also expire under freezegun or time-machine. They answer only the commands
that the caches send.
"""

import asyncio
import itertools
import math
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Self

from redis.exceptions import ResponseError

from ._globs import compiled
from ._lifetime import Seconds, seconds
from ._memory_queue import MemoryQueue

__all__ = ["AsyncMemoryClient", "MemoryClient"]

DEFAULT_LEASE_MS = 10_000
# This bit marks the token of a write-through.
RESERVED = 1 << 63
# The number and the time of an invalidation that has not happened.
NEVER = (0, -math.inf)


@dataclass(slots=True)
class Record:
    """Times are milliseconds. A key that is loaded for the first time has a lease, and an `until` that is over."""

    value: bytes | None = None
    tags: frozenset[bytes] = frozenset()
    fresh_until: float = 0
    until: float = 0
    lease: bytes = b""
    leased_at: float = 0
    lease_until: float = 0
    is_reserved: bool = False
    version: int = 0
    # A string that is no entry, as Django's back end stores them.
    is_plain: bool = False


class Memory:
    """What both clients have in common."""

    # The caches keep no local copies of these values, and do not compress them.
    is_in_memory = True

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._records: dict[bytes, Record] = {}
        # Leases and invalidations of tags are numbered together, so that a token tells which of those came later.
        self._numbers = itertools.count(1)
        self._invalidated: dict[bytes, tuple[int, float]] = {}
        self._queues: dict[bytes, MemoryQueue] = {}
        self._skipped = 0.0

    def advance(self, time: Seconds) -> None:
        """Lets time pass for the cached values and their leases."""
        with self._lock:
            self._skipped += seconds(time, "the time")

    def clear(self) -> None:
        """Deletes all keys, as between two tests."""
        with self._lock:
            self._records.clear()
            self._queues.clear()
            self._invalidated.clear()

    def drop_followed(self) -> None:
        """Deletes all values with the follower's tags, as if every table had changed. `wait_for_follower` does this."""
        with self._lock:
            for key, record in list(self._records.items()):
                if any(tag.startswith(b"pg/") for tag in record.tags):
                    del self._records[key]

    def _run(self, command: tuple[Any, ...]) -> Any:
        name, *words = (it if isinstance(it, bytes) else str(it).encode() for it in command)
        if not (handler := self._handlers().get(name)):
            raise ResponseError(f"the client in memory only serves Cache and AsyncCache, and has no {name.decode()}")
        with self._lock:
            self._now = (time.time() + self._skipped) * 1000
            return handler(words[0], words[1:])

    def _handlers(self) -> dict[bytes, Callable[[bytes, list[bytes]], Any]]:
        return {
            b"CACHE.GET": self._get,
            b"CACHE.PEEK": lambda key, words: self._get(key, [b"LEASE", b"0", *words]),
            b"CACHE.RESERVE": self._reserve,
            b"CACHE.SET": self._set,
            b"CACHE.EXTEND": self._extend,
            b"CACHE.RELEASE": self._release,
            b"CACHE.INVALIDATE": self._invalidate,
            b"CACHE.CHANGED": self._changed,
            b"DEL": self._delete,
            b"EVAL": self._eval,
        }

    def _eval(self, script: bytes, words: list[bytes]) -> Any:
        return self._queues.setdefault(words[1], MemoryQueue()).run(script.decode(), words[5:], self._now)

    def _find(self, key: bytes) -> Record | None:
        record = self._records.get(key)
        if record and self._now >= max(record.until, record.lease_until):
            del self._records[key]
            return None
        return record

    def _leased(self, key: bytes, token: bytes) -> Record | None:
        record = self._find(key)
        return record if record and record.lease == token[:16] and self._now < record.lease_until else None

    def _token(self, record: Record) -> bytes:
        return record.lease + b"%016x" % next(self._numbers)

    def _get(self, key: bytes, words: list[bytes]) -> list[Any]:
        pairs, is_forced = [it for it in words if it not in (b"FORCE", b"WITHTAGS", b"PART")], b"FORCE" in words
        options, record, now = dict(zip(pairs[::2], pairs[1::2])), self._find(key) or Record(), self._now
        if record.is_plain and b"PART" in words:
            return [b"plain", record.value, None]
        if record.is_plain:
            raise ResponseError("the key holds a plain string, not a cache entry")
        lease_ms, is_fresh = int(options.get(b"LEASE", DEFAULT_LEASE_MS)), now < record.fresh_until
        value: Any
        state, value = (
            (b"miss", None)
            if now >= record.until
            else (b"absent" if record.value is None else b"hit" if is_fresh else b"stale", record.value)
        )
        if state != b"miss" and b"DETAILS" in options:
            value = [
                max(0, math.ceil(record.fresh_until - now)),
                b"plain",
                value,
                *([sorted(record.tags)] if b"WITHTAGS" in words or b"PART" in words else []),
            ]
        if is_fresh and not is_forced or not lease_ms:
            return [state, value, None]
        if now >= record.lease_until or is_forced and not record.is_reserved:
            record.lease, record.leased_at, record.lease_until = b"%016x" % next(self._numbers), now, now + lease_ms
            self._records[key] = record
            return [state, value, self._token(record)]
        state, age = b"busy" if state == b"miss" else state, int(now - record.leased_at)
        if b"SHARE" not in options:
            return [state, value, None]
        return [
            state,
            value,
            self._token(record) if age >= int(options[b"SHARE"]) and not record.is_reserved else None,
            age,
            record.lease,
        ]

    def _reserve(self, key: bytes, words: list[bytes]) -> bytes:
        lease = b"%016x" % (RESERVED | next(self._numbers))
        record = self._records[key] = Record(
            lease=lease, leased_at=self._now, lease_until=self._now + int(words[0]), is_reserved=True
        )
        return self._token(record)

    def _admits_write(self, key: bytes, token: bytes, version: int) -> bool:
        record = self._find(key)
        if record and self._leased(key, token) and record.version < max(version, 1):
            return True
        if record and version and record.is_reserved and record.lease != token[:16]:
            record.version = max(record.version, version)
        elif not (record and version and record.until and record.version >= version):
            self._delete(key, [])
        return False

    def _set(self, key: bytes, words: list[bytes]) -> int:
        value, rest, options, tags = words[0], iter(words[1:]), {}, frozenset[bytes]()
        for word in rest:
            options[word] = b"" if word == b"ABSENT" else next(rest)
            if word == b"TAGS":
                tags = frozenset(itertools.islice(rest, int(options[word])))
        version, old = int(options.get(b"VERSION", 0)), self._find(key) or Record()
        end: float | None = math.inf
        if token := options.get(b"TOKEN"):
            if (
                int(token[:16], 16) & RESERVED
                and not self._admits_write(key, token, version)
                or not self._leased(key, token)
            ):
                return 0
            end = self._judge_load(key, old.leased_at, int(token[16:], 16), tags, options)
        if end is None:
            self._release(key, [options[b"TOKEN"]])
            return 0
        fresh_until = min(end, self._now + int(options[b"TTL"]))
        until = min(end, fresh_until + int(options.get(b"STALE", 0)))
        self._records[key] = Record(
            None if b"ABSENT" in options else value, tags, fresh_until, until, version=version or old.version
        )
        return 1

    def _judge_load(
        self, key: bytes, began: float, ticket: int, tags: frozenset[bytes], options: dict[bytes, bytes]
    ) -> float | None:
        """Returns the time at which a loaded value must end, or None if it is refused."""
        names = [*tags, key[:255]] if b"AGE" in options or b"HOLDOFF" in options else tags
        number, time = max((self._invalidated.get(it, NEVER) for it in names), default=NEVER)
        age, holdoff = int(options.get(b"AGE", 0)), int(options.get(b"HOLDOFF", 0))
        if number > ticket or age and time >= began - age:
            return None
        return max(time + holdoff, self._now + 1) if holdoff and began < time + holdoff else math.inf

    def _extend(self, key: bytes, words: list[bytes]) -> int:
        if record := self._leased(key, words[0]):
            record.lease_until = max(record.lease_until, self._now + int(words[1]))
        return int(bool(record))

    def _release(self, key: bytes, words: list[bytes]) -> int:
        if record := self._leased(key, words[0]):
            record.lease_until = 0
        return int(bool(record))

    def _delete(self, key: bytes, others: list[bytes]) -> int:
        return sum(bool(self._find(it) and self._records.pop(it)) for it in (key, *others))

    def _invalidate_tags(self, tags: list[bytes]) -> list[bytes]:
        """Returns the keys that have one of them."""
        self._invalidated |= dict.fromkeys(tags, (next(self._numbers), self._now))
        return [key for key, record in self._records.items() if not record.tags.isdisjoint(tags)]

    def _changed(self, key: bytes, words: list[bytes]) -> int:
        keeps = words[:1] == [b"KEEP"]
        for outer in self._invalidate_tags([key[:255], *words[keeps + 1 :]]):
            if outer != key:
                self._delete(outer, [])
        return 0 if keeps else self._delete(key, [])

    def _invalidate(self, kind: bytes, words: list[bytes]) -> int:
        if kind == b"TAGS":
            keys = self._invalidate_tags(words)
        else:
            keys = list(filter(compiled(words[0]).fullmatch, self._records))
        return sum(self._delete(key, []) for key in keys)


class Pipeline:
    def __init__(self, client: Memory) -> None:
        self._client, self._commands = client, list[tuple[Any, ...]]()

    def execute_command(self, *command: Any, **_: Any) -> None:
        self._commands.append(command)

    def execute(self, **_: Any) -> Any:
        replies = []
        for command in self._commands:
            try:
                replies.append(self._client._run(command))
            except ResponseError as error:
                replies.append(error)
        return asyncio.sleep(0, replies) if isinstance(self._client, AsyncMemoryClient) else replies


class MemoryClient(Memory):
    """Stands in for the client of a `Cache`. Caches on the same object share their entries, as on a server."""

    def execute_command(self, *command: Any, **_: Any) -> Any:
        return self._run(command)

    def pipeline(self, **_: Any) -> Pipeline:
        return Pipeline(self)


class AsyncMemoryClient(Memory):
    """Stands in for the client of an `AsyncCache`."""

    async def execute_command(self, *command: Any, **_: Any) -> Any:
        # Other tasks get their turn, as during a real request.
        return await asyncio.sleep(0, self._run(command))

    def pipeline(self, **_: Any) -> Pipeline:
        return Pipeline(self)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass
