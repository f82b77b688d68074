"""The public classes. They differ only in how they run the engine."""

import functools
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, ParamSpec, Protocol, Self, TypeVar, Unpack, cast

from ._core import Key
from ._engine import Engine
from ._globs import escaped
from ._lifetime import Seconds, Ttl
from ._loading import Call
from ._options import Options, settings_for
from ._runtime import Tasks, Threads, Work, finish
from ._store import Store
from ._tags import shared_scope
from ._templates import Template
from ._waiting import WAIT, wait_for_follower

K = TypeVar("K", bound=Key)
V = TypeVar("V")
P = ParamSpec("P")
Result_co = TypeVar("Result_co", covariant=True)
Done_co = TypeVar("Done_co", covariant=True)


class Client(Protocol):
    """A client of redis-py or valkey-py, for one server, Sentinel or a cluster."""

    def execute_command(self, *args: Any, **options: Any) -> Any: ...


class CachedFunction(Protocol[P, Result_co, Done_co]):
    """A function that `cached` has decorated."""

    __name__: str

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Result_co: ...

    def __get__(self, instance: object, owner: type | None = None) -> "CachedFunction[..., Result_co, Done_co]": ...

    def invalidate(self, *args: Any, **kwargs: Any) -> Done_co:
        """Invalidates the result for these arguments. Only those that the key names are needed."""


def open_engine(runtime: type[Threads | Tasks], client: Client, name: str, options: Options) -> Engine:
    settings = settings_for(**{**options, "tag_scope": options.get("tag_scope") or name})
    replicas = None if settings.read_client is None else Store(runtime(settings.read_client, settings), settings)
    store, shared = Store(runtime(client, settings), settings), None if options.get("tag_scope") else shared_scope(name)
    return Engine(store, name + ":", [escaped(name) + ":*"], replicas, shared_scope=shared)


class Cache:
    """The keys that begin with `name:`. Create it once, and share it among threads. Times are seconds or `timedelta`."""

    def __init__(self, client: Client, name: str, **options: Unpack[Options]) -> None:
        self._engine = open_engine(Threads, client, name, options)

    def get_or_load(
        self,
        key: K,
        loader: Callable[[K], V],
        *,
        ttl: Ttl | None = None,
        stale: Seconds | None = None,
        tags: Sequence[str] = (),
    ) -> V:
        """Returns the cached value, or else caches and returns `loader(key)`. None is cached too."""
        value: V = finish(self._engine.get(key, self._engine.call(loader, (key,), ttl, stale, tags)))
        return value

    def get_many_or_load(
        self,
        keys: Iterable[K],
        loader: Callable[[list[K]], Mapping[K, V]],
        *,
        ttl: Ttl | None = None,
        stale: Seconds | None = None,
        tags: Sequence[str] = (),
    ) -> dict[K, V | None]:
        """Loads the missing keys together. A key that the loader leaves out is cached as None."""
        return finish(self._engine.get_batch(keys, lambda it: self._engine.call(loader, it, ttl, stale, tags)))

    def warm(
        self,
        keys: Iterable[K],
        loader: Callable[[list[K]], Mapping[K, V]],
        *,
        ttl: Ttl | None = None,
        stale: Seconds | None = None,
        tags: Sequence[str] = (),
        batch_size: int = 100,
    ) -> int:
        """Loads the keys that are missing or stale, one batch at a time, and returns how many it has stored. It fails if the cache or the loader does."""
        return finish(self._engine.warm(keys, lambda it: self._engine.call(loader, it, ttl, stale, tags), batch_size))

    def get(self, key: Key, default: Any = None) -> Any:
        """Returns the fresh cached value, or else `default`, as also in an outage. It neither loads nor waits."""
        return finish(self._engine.peek(key, default))

    def set(
        self, key: Key, value: Any, *, ttl: Ttl | None = None, stale: Seconds | None = None, tags: Sequence[str] = ()
    ) -> None:
        """Caches a value that the database has committed, and voids the key's running loads."""
        finish(self._engine.put({key: value}, ttl, stale, tags))

    def set_many(
        self, values: Mapping[K, Any], *, ttl: Ttl | None = None, stale: Seconds | None = None, tags: Sequence[str] = ()
    ) -> None:
        """Does what `set` does for several keys, in one round trip. It is not atomic."""
        finish(self._engine.put(values, ttl, stale, tags))

    def write_through(
        self,
        key: K,
        write: Callable[[K], V],
        *,
        ttl: Ttl | None = None,
        stale: Seconds | None = None,
        tags: Sequence[str] = (),
        version: Callable[[V], int] | None = None,
    ) -> V:
        """Runs `write(key)`, which commits a change and returns the new value, and caches that unless another write may be newer."""
        value: V = finish(self._engine.write_through(key, write, ttl, stale, tags, version))
        return value

    def refresh(
        self,
        key: K,
        loader: Callable[[K], V],
        *,
        ttl: Ttl | None = None,
        stale: Seconds | None = None,
        tags: Sequence[str] = (),
    ) -> V:
        """Loads and caches a value even if the cached one is fresh, which other callers get meanwhile. It fails if the cache or the loader does."""
        value: V = finish(self._engine.refresh(key, self._engine.call(loader, (key,), ttl, stale, tags)))
        return value

    def cached(
        self,
        key: str,
        *,
        ttl: Ttl | None = None,
        stale: Seconds | None = None,
        tags: Sequence[str] = (),
        ignore: Sequence[str] = (),
    ) -> Callable[[Callable[P, V]], CachedFunction[P, V, None]]:
        """Caches a function. The key and the tags are format strings. The key names each parameter that is not in `ignore`. The result has a method `invalidate`."""

        def decorate(function: Callable[P, V]) -> CachedFunction[P, V, None]:
            template = Template(function, key, tags, ignore)
            template.claim(self._engine.runtime.client, self._engine.prefix, self._engine.names)
            lifetime = self._engine.kinds.declare(template, ttl, stale)

            @functools.wraps(function)
            def wrapper(*args: P.args, **kwargs: P.kwargs) -> V:
                name, names, is_ambiguous = template.fill(args, kwargs)
                if is_ambiguous:
                    finish(self._engine.announce_part(name))
                    with self._engine.uncached(names):
                        return function(*args, **kwargs)
                call = Call(lambda _: function(*args, **kwargs), lifetime, names, self._engine.settings.timeout)
                return cast(V, finish(self._engine.get(name, call)))

            # The result stays a plain function, which frameworks can inspect.
            vars(wrapper)["invalidate"] = lambda *args, **kwargs: self.invalidate(*template.keys_for(args, kwargs))
            return cast(CachedFunction[P, V, None], wrapper)

        return decorate

    def stats(self) -> dict[str, float]:
        """Returns this object's counters, which the caching guide describes."""
        return self._engine.stats()

    def invalidate(self, *keys: Key) -> None:
        """Deletes keys, and keeps their running loads from being stored. After a `CacheError`, the cache repeats that by itself."""
        finish(self._engine.invalidate(keys))

    def invalidate_tags(self, *tags: str) -> None:
        """Invalidates the entries with any of the tags, in all caches that share them."""
        finish(self._engine.invalidate_tags(tags))

    def invalidate_matching(self, pattern: str) -> None:
        """Invalidates this cache's keys that match a glob pattern. The server examines all of its keys."""
        finish(self._engine.invalidate_matching(pattern))

    def wait_for_follower(self, connection: Any, timeout: Seconds = WAIT) -> bool:
        """Commits the connection, and waits until the follower has invalidated what the commits so far have outdated. Returns False after the timeout."""
        return finish(wait_for_follower(self._engine, connection, timeout))

    def close(self) -> None:
        """Ends the background work and its connections, but not the client. It sends the queued invalidations, and raises `CacheError` if one of its own remains."""
        finish(self._engine.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncCache:
    """A `Cache` for the tasks of one event loop."""

    def __init__(self, client: Client, name: str, **options: Unpack[Options]) -> None:
        self._engine = open_engine(Tasks, client, name, options)

    async def get_or_load(
        self,
        key: K,
        loader: Callable[[K], Awaitable[V]],
        *,
        ttl: Ttl | None = None,
        stale: Seconds | None = None,
        tags: Sequence[str] = (),
    ) -> V:
        """Returns the cached value, or else caches and returns `loader(key)`. None is cached too."""
        value: V = await self._engine.get(key, self._engine.call(loader, (key,), ttl, stale, tags))
        return value

    async def get_many_or_load(
        self,
        keys: Iterable[K],
        loader: Callable[[list[K]], Awaitable[Mapping[K, V]]],
        *,
        ttl: Ttl | None = None,
        stale: Seconds | None = None,
        tags: Sequence[str] = (),
    ) -> dict[K, V | None]:
        """Loads the missing keys together. A key that the loader leaves out is cached as None."""
        return await self._engine.get_batch(keys, lambda it: self._engine.call(loader, it, ttl, stale, tags))

    async def warm(
        self,
        keys: Iterable[K],
        loader: Callable[[list[K]], Awaitable[Mapping[K, V]]],
        *,
        ttl: Ttl | None = None,
        stale: Seconds | None = None,
        tags: Sequence[str] = (),
        batch_size: int = 100,
    ) -> int:
        """Loads the keys that are missing or stale, one batch at a time, and returns how many it has stored. It fails if the cache or the loader does."""
        return await self._engine.warm(keys, lambda it: self._engine.call(loader, it, ttl, stale, tags), batch_size)

    async def get(self, key: Key, default: Any = None) -> Any:
        """Returns the fresh cached value, or else `default`, as also in an outage. It neither loads nor waits."""
        return await self._engine.peek(key, default)

    async def set(
        self, key: Key, value: Any, *, ttl: Ttl | None = None, stale: Seconds | None = None, tags: Sequence[str] = ()
    ) -> None:
        """Caches a value that the database has committed, and voids the key's running loads."""
        await self._engine.put({key: value}, ttl, stale, tags)

    async def set_many(
        self, values: Mapping[K, Any], *, ttl: Ttl | None = None, stale: Seconds | None = None, tags: Sequence[str] = ()
    ) -> None:
        """Does what `set` does for several keys, in one round trip. It is not atomic."""
        await self._engine.put(values, ttl, stale, tags)

    async def write_through(
        self,
        key: K,
        write: Callable[[K], Awaitable[V]],
        *,
        ttl: Ttl | None = None,
        stale: Seconds | None = None,
        tags: Sequence[str] = (),
        version: Callable[[V], int] | None = None,
    ) -> V:
        """Runs `write(key)`, which commits a change and returns the new value, and caches that unless another write may be newer."""
        value: V = await self._engine.write_through(key, write, ttl, stale, tags, version)
        return value

    async def refresh(
        self,
        key: K,
        loader: Callable[[K], Awaitable[V]],
        *,
        ttl: Ttl | None = None,
        stale: Seconds | None = None,
        tags: Sequence[str] = (),
    ) -> V:
        """Loads and caches a value even if the cached one is fresh, which other callers get meanwhile. It fails if the cache or the loader does."""
        value: V = await self._engine.refresh(key, self._engine.call(loader, (key,), ttl, stale, tags))
        return value

    def cached(
        self,
        key: str,
        *,
        ttl: Ttl | None = None,
        stale: Seconds | None = None,
        tags: Sequence[str] = (),
        ignore: Sequence[str] = (),
    ) -> Callable[[Callable[P, Awaitable[V]]], CachedFunction[P, Work[V], Work[None]]]:
        """Caches a function. The key and the tags are format strings. The key names each parameter that is not in `ignore`. The result has a method `invalidate`."""

        def decorate(function: Callable[P, Awaitable[V]]) -> CachedFunction[P, Work[V], Work[None]]:
            template = Template(function, key, tags, ignore)
            template.claim(self._engine.runtime.client, self._engine.prefix, self._engine.names)
            lifetime = self._engine.kinds.declare(template, ttl, stale)

            @functools.wraps(function)
            async def wrapper(*args: P.args, **kwargs: P.kwargs) -> V:
                name, names, is_ambiguous = template.fill(args, kwargs)
                if is_ambiguous:
                    await self._engine.announce_part(name)
                    with self._engine.uncached(names):
                        return await function(*args, **kwargs)
                call = Call(lambda _: function(*args, **kwargs), lifetime, names, self._engine.settings.timeout)
                return cast(V, await self._engine.get(name, call))

            vars(wrapper)["invalidate"] = lambda *args, **kwargs: self.invalidate(*template.keys_for(args, kwargs))
            return cast(CachedFunction[P, Work[V], Work[None]], wrapper)

        return decorate

    def stats(self) -> dict[str, float]:
        """Returns this object's counters, which the caching guide describes."""
        return self._engine.stats()

    async def invalidate(self, *keys: Key) -> None:
        """Deletes keys, and keeps their running loads from being stored. After a `CacheError`, the cache repeats that by itself."""
        await self._engine.invalidate(keys)

    async def invalidate_tags(self, *tags: str) -> None:
        """Invalidates the entries with any of the tags, in all caches that share them."""
        await self._engine.invalidate_tags(tags)

    async def invalidate_matching(self, pattern: str) -> None:
        """Invalidates this cache's keys that match a glob pattern. The server examines all of its keys."""
        await self._engine.invalidate_matching(pattern)

    async def wait_for_follower(self, connection: Any, timeout: Seconds = WAIT) -> bool:
        """Commits the connection, and waits until the follower has invalidated what the commits so far have outdated. Returns False after the timeout."""
        return await wait_for_follower(self._engine, connection, timeout)

    async def close(self) -> None:
        """Ends the background work and its connections, but not the client. It sends the queued invalidations, and raises `CacheError` if one of its own remains."""
        await self._engine.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
