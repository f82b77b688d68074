"""The public classes. They differ only in how they run the engine."""

import functools
import inspect
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from datetime import date
from enum import Enum
from numbers import Number
from string import Formatter
from typing import Any, ParamSpec, Protocol, TypeVar, Unpack
from uuid import UUID

from ._engine import Engine
from ._loading import Call
from ._options import Options, settings_for
from ._runtime import Tasks, Threads, Work, finish
from ._store import Store

K = TypeVar("K", bound=str | int)
V = TypeVar("V")
P = ParamSpec("P")


class Client(Protocol):
    """A client of redis-py or valkey-py, for one server, Sentinel or a cluster."""

    def execute_command(self, *args: Any, **options: Any) -> Any: ...


def open_engine(runtime: Threads | Tasks, name: str, options: Options) -> Engine:
    settings = settings_for(**options)
    return Engine(Store(runtime, settings), name + ":", settings.tag_scope or name)


class KeyFormatter(Formatter):
    def format_field(self, value: Any, format_spec: str) -> str:
        # The text of other objects may be an address or a title, which different objects share.
        if not isinstance(value, str | Number | UUID | date | Enum | None):
            raise TypeError(f"a key cannot contain a {type(value).__name__}: name one of its fields, as in {{user.id}}")
        return format(value, format_spec)


def formatter(function: Callable[..., Any], key: str, tags: Sequence[str]) -> Callable[..., list[str]]:
    """Returns a function that fills the key and the tags with the arguments of a call."""
    if isinstance(tags, str):
        raise TypeError("tags must be a list of strings")
    signature = inspect.signature(function)

    def fill(*args: Any, **kwargs: Any) -> list[str]:
        bound = signature.bind(*args, **kwargs)
        bound.apply_defaults()
        return [KeyFormatter().vformat(template, (), bound.arguments) for template in (key, *tags)]

    return fill


class Cache:
    """The keys that begin with `name:`. Create it once, and share it among threads. Times are seconds."""

    def __init__(self, client: Client, name: str, **options: Unpack[Options]) -> None:
        self._engine = open_engine(Threads(client), name, options)
        self._timeout = self._engine.settings.timeout

    def get_or_load(
        self, key: K, loader: Callable[[K], V], *, ttl: float, stale: float | None = None, tags: Sequence[str] = (),
    ) -> V:
        """Returns the cached value, or else caches and returns `loader(key)`. None is cached too."""
        value: V = finish(self._engine.get(key, Call(loader, ttl, stale, tags, self._timeout)))
        return value

    def get_many_or_load(
        self, keys: Iterable[K], loader: Callable[[list[K]], Mapping[K, V]], *,
        ttl: float, stale: float | None = None, tags: Sequence[str] = (),
    ) -> dict[K, V | None]:
        """Loads the missing keys together. A key that the loader leaves out is cached as None."""
        return finish(self._engine.get_many(keys, Call(loader, ttl, stale, tags, self._timeout)))

    def get(self, key: str | int, default: Any = None) -> Any:
        """Returns the fresh cached value, or else `default`, as also in an outage. It neither loads nor waits."""
        return finish(self._engine.peek(key, default))

    def set(self, key: str | int, value: Any, *, ttl: float, stale: float | None = None, tags: Sequence[str] = ()) -> None:
        """Caches a value that the database has committed, and voids the key's running loads. Repeat it after a `CacheError`."""
        finish(self._engine.put(key, value, ttl, stale, tags))

    def cached(
        self, key: str, *, ttl: float, stale: float | None = None, tags: Sequence[str] = (),
    ) -> Callable[[Callable[P, V]], Callable[P, V]]:
        """Caches a function. The key and the tags are format strings that name its parameters."""

        def decorate(function: Callable[P, V]) -> Callable[P, V]:
            fill = formatter(function, key, tags)

            @functools.wraps(function)
            def wrapper(*args: P.args, **kwargs: P.kwargs) -> V:
                name, *names = fill(*args, **kwargs)
                return self.get_or_load(name, lambda _: function(*args, **kwargs), ttl=ttl, stale=stale, tags=names)

            return wrapper

        return decorate

    def stats(self) -> dict[str, int]:
        """Returns this object's counters, which the caching guide describes."""
        return dict(self._engine.store.counts)

    def invalidate(self, *keys: str | int) -> None:
        """Deletes keys, and keeps their running loads from being stored. Repeat it after a `CacheError`."""
        finish(self._engine.invalidate(keys))

    def invalidate_tags(self, *tags: str) -> None:
        """Invalidates the entries with any of the tags, in all caches of the tag scope."""
        finish(self._engine.invalidate_tags(tags))

    def invalidate_matching(self, pattern: str) -> None:
        """Invalidates this cache's keys that match a glob pattern. The server examines all of its keys."""
        finish(self._engine.invalidate_matching(pattern))


class AsyncCache:
    """A `Cache` for the tasks of one event loop."""

    def __init__(
        self, client: Client, name: str, *,
        request_timeout: float = 2, **options: Unpack[Options],
    ) -> None:
        request_timeout = min(request_timeout, options.get("timeout", request_timeout))
        self._engine = open_engine(Tasks(client, request_timeout), name, options)
        self._timeout = self._engine.settings.timeout

    async def get_or_load(
        self, key: K, loader: Callable[[K], Awaitable[V]], *, ttl: float, stale: float | None = None, tags: Sequence[str] = (),
    ) -> V:
        """Returns the cached value, or else caches and returns `loader(key)`. None is cached too."""
        value: V = await self._engine.get(key, Call(loader, ttl, stale, tags, self._timeout))
        return value

    async def get_many_or_load(
        self, keys: Iterable[K], loader: Callable[[list[K]], Awaitable[Mapping[K, V]]], *,
        ttl: float, stale: float | None = None, tags: Sequence[str] = (),
    ) -> dict[K, V | None]:
        """Loads the missing keys together. A key that the loader leaves out is cached as None."""
        return await self._engine.get_many(keys, Call(loader, ttl, stale, tags, self._timeout))

    async def get(self, key: str | int, default: Any = None) -> Any:
        """Returns the fresh cached value, or else `default`, as also in an outage. It neither loads nor waits."""
        return await self._engine.peek(key, default)

    async def set(self, key: str | int, value: Any, *, ttl: float, stale: float | None = None, tags: Sequence[str] = ()) -> None:
        """Caches a value that the database has committed, and voids the key's running loads. Repeat it after a `CacheError`."""
        await self._engine.put(key, value, ttl, stale, tags)

    def cached(
        self, key: str, *, ttl: float, stale: float | None = None, tags: Sequence[str] = (),
    ) -> Callable[[Callable[P, Awaitable[V]]], Callable[P, Work[V]]]:
        """Caches a function. The key and the tags are format strings that name its parameters."""

        def decorate(function: Callable[P, Awaitable[V]]) -> Callable[P, Work[V]]:
            fill = formatter(function, key, tags)

            @functools.wraps(function)
            async def wrapper(*args: P.args, **kwargs: P.kwargs) -> V:
                name, *names = fill(*args, **kwargs)
                return await self.get_or_load(name, lambda _: function(*args, **kwargs), ttl=ttl, stale=stale, tags=names)

            return wrapper

        return decorate

    def stats(self) -> dict[str, int]:
        """Returns this object's counters, which the caching guide describes."""
        return dict(self._engine.store.counts)

    async def invalidate(self, *keys: str | int) -> None:
        """Deletes keys, and keeps their running loads from being stored. Repeat it after a `CacheError`."""
        await self._engine.invalidate(keys)

    async def invalidate_tags(self, *tags: str) -> None:
        """Invalidates the entries with any of the tags, in all caches of the tag scope."""
        await self._engine.invalidate_tags(tags)

    async def invalidate_matching(self, pattern: str) -> None:
        """Invalidates this cache's keys that match a glob pattern. The server examines all of its keys."""
        await self._engine.invalidate_matching(pattern)
