"""Larder's back end for Django without a server, for an application's tests. Pages, fragments, tags and leases work as usual."""

import math
from collections.abc import Callable, Iterator
from typing import Any

from redis.exceptions import LockNotOwnedError, ResponseError
from redis.lock import Lock

from ._django_leases import Leases
from ._django_values import RUN, SET_IF_LEASED
from ._globs import compiled
from ._stamps import DELETE_PAGE, KEEP
from ._store import ENTRY_MAGIC
from .django import INCREMENT, TIME_LEFT, LeaseAwareClient, OnDjango
from .testing import MemoryClient, Record

__all__ = ["LarderMemoryCache"]

RELEASE_LOCK = "release a lock"


class Strings(MemoryClient):
    """Adds the plain strings and the scripts of the back end, and the methods of redis-py by which it reaches them."""

    def _handlers(self) -> dict[bytes, Callable[[bytes, list[bytes]], Any]]:
        return super()._handlers() | {
            b"GET": self._read,
            b"SET": self._write,
            b"KEYS": self._keys,
            b"EXISTS": lambda key, _: int(bool(self._find(key))),
        }

    def _keys(self, pattern: bytes, _: list[bytes]) -> list[bytes]:
        return [key for key in list(self._records) if compiled(pattern).fullmatch(key) and self._find(key)]

    def _read(self, key: bytes, _: list[bytes]) -> bytes | None:
        record = self._find(key)
        return (record.value if record.is_plain else ENTRY_MAGIC) if record else None

    def _write(self, key: bytes, words: list[bytes]) -> bool | None:
        if b"NX" in words[1:] and self._find(key):
            return None
        until = self._now + int(words[-1]) if b"PX" in words[1:] else math.inf
        self._records[key] = Record(words[0], until=until, is_plain=True)
        return True

    def _eval(self, script: bytes, words: list[bytes]) -> Any:
        text, (_, key, *rest) = script.decode(), words
        record = self._find(key)
        if text == SET_IF_LEASED:
            return int(bool(self._leased(key, rest[0]) and self._write(key, rest[1:])))
        if text == KEEP:
            self._write(key, [rest[0] + rest[1], b"NX", b"PX", rest[2]])
            if record and (record.value or b"").startswith(rest[0]):
                record.until = max(record.until, self._now + int(rest[2]))
            return self._read(key, [])
        if text == TIME_LEFT:
            return (
                -2
                if not record or not record.until
                else -1
                if record.until == math.inf
                else round((record.until - self._now) / 1000)
            )
        if text in (DELETE_PAGE, RELEASE_LOCK):
            return (
                self._delete(key, [])
                if record and (record.until if text == DELETE_PAGE else record.value == rest[0])
                else 0
            )
        if text not in (RUN, INCREMENT):
            raise ResponseError("the back end in memory runs no scripts")
        if record and not record.is_plain:
            record = None
            self._delete(key, [])
        if text == RUN and rest[0] == b"SET":
            return self._write(key, rest[1:])
        return record and self._change(record, [b"INCRBY", *rest] if text == INCREMENT else rest)

    def _change(self, record: Record, command: list[bytes]) -> Any:
        match command:
            case [b"INCRBY", delta]:
                try:
                    record.value = b"%d" % (int(record.value or b"") + int(delta))
                except ValueError:
                    raise ResponseError("value is not an integer or out of range") from None
                return record.value
            case [b"PERSIST"]:
                had_ttl, record.until = record.until < math.inf, math.inf
                return had_ttl
            case [b"EXPIRE", seconds]:
                record.until = self._now + 1000 * float(seconds)
        return 1

    def get(self, key: str) -> Any:
        return self.execute_command("GET", key)

    def mget(self, keys: list[str]) -> list[Any]:
        return list(map(self.get, keys))

    def set(self, key: str, value: Any, px: int | None = None, nx: bool = False) -> Any:
        return self.execute_command("SET", key, value, *["NX"] * nx, *(["PX", px] if px else []))

    def delete(self, *keys: str) -> Any:
        return self.execute_command("DEL", *keys)

    def eval(self, *words: Any) -> Any:
        return self.execute_command("EVAL", *words)

    def scan_iter(self, match: str, **_: Any) -> Iterator[bytes]:
        yield from self.execute_command("KEYS", match)

    def get_encoder(self) -> "Strings":
        return self

    def encode(self, text: str | bytes) -> bytes:
        return text.encode() if isinstance(text, str) else text

    def lock(self, name: str, *args: Any, **options: Any) -> "MemoryLock":
        return MemoryLock(self, name, *args, **options)


class MemoryLock(Lock):
    """redis-py's lock, without its scripts."""

    def register_scripts(self) -> None:
        pass

    def do_release(self, expected_token: Any) -> None:
        if not self.redis.eval(RELEASE_LOCK, 1, self.name, expected_token):
            raise LockNotOwnedError("the lock is no longer owned")

    def do_extend(self, additional_time: Any, replace_ttl: bool) -> Any:
        if not self.owned():
            raise LockNotOwnedError("the lock is no longer owned")
        left = 0 if replace_ttl else self.redis.eval(TIME_LEFT, 1, self.name)
        return bool(self.redis.eval(RUN, 1, self.name, "EXPIRE", left + additional_time))

    def do_reacquire(self) -> Any:
        return self.do_extend(self.timeout, True)


class InMemory(LeaseAwareClient):
    def __init__(self, memory: Strings, serializer: Any) -> None:
        super().__init__(["redis://"], serializer=serializer)
        self.memory = memory

    def get_client(self, key: object = None, *, write: bool = False) -> Strings:
        return self.memory

    def set_many(self, data: dict[str, Any], timeout: float | None) -> None:
        for key, value in data.items():
            self.set(key, value, timeout)


# As with LocMemCache, back ends with the same LOCATION share their keys.
memories: dict[str, Strings] = {}


class LarderMemoryCache(Leases, OnDjango):
    """Takes the settings of `LarderCache`, and ignores those for connections. `cache.client.get_client()` has `advance`."""

    # django-redis's further methods need a server.
    _extras = None

    def __init__(self, server: str | list[str], params: dict[str, Any]) -> None:
        self._memory = memories.setdefault(repr(server), Strings())
        OnDjango.__init__(self, server, params)

    def _connect(self, options: dict[str, Any]) -> LeaseAwareClient:
        return InMemory(self._memory, options.get("serializer"))

    def _parts(self) -> tuple[Any, Any, Any]:
        codec = self._connections._serializer
        return self._memory, codec, getattr(codec, "compressor", None)
