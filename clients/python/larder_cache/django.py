"""A Django cache back end whose `get_or_set` takes a lease, with the common additions of django-redis.

Values stay plain strings in Django's format, so counters and expiry work as usual. A key holds one of Larder's entries only
while it is being loaded, and all other methods treat such a key as missing.
"""

import math
import pickle
import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from importlib import import_module
from typing import TYPE_CHECKING, Any

from asgiref.sync import sync_to_async
from django.conf import settings as site
from django.core.cache.backends.base import DEFAULT_TIMEOUT
from django.core.cache.backends.redis import RedisCache, RedisCacheClient
from django.core.exceptions import ImproperlyConfigured
from redis.exceptions import NoPermissionError, ResponseError

from ._django_redis import translate
from ._engine import Engine
from ._loading import Call, outer_loads
from ._options import TagsUnsupported, settings_for
from ._renders import Renders
from ._runtime import Command, Threads, finish, now
from ._store import ENTRY_MAGIC, Entry, Store, is_unknown, millis, says

if TYPE_CHECKING:
    from ._pages import cache_page
else:

    def __getattr__(name: str) -> Any:
        """Pages need Django's HTTP and database layers, which a script that only uses the cache should not have to import."""
        if name != "cache_page":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module("._pages", __package__).cache_page


__all__ = ["LarderCache", "cache_page"]

OPTIONS = {"max_wait", "timeout", "lease", "max_load_time", "max_fallback_loads", "on_event", "take_leases"}
END_LEASE = r"if redis.pcall('GETRANGE', KEYS[1], 0, 1) == 'L\1' then redis.call('DEL', KEYS[1]) end "
RUN = END_LEASE + "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))"
# The result is read as text, because Lua's numbers cannot hold 64 bits.
INCREMENT = END_LEASE + """
if redis.call('EXISTS', KEYS[1]) == 0 then return false end
redis.call('INCRBY', KEYS[1], ARGV[1])
return redis.call('GET', KEYS[1])"""
SET_IF_LEASED = """
if redis.pcall('CACHE.RELEASE', KEYS[1], ARGV[1]) ~= 1 then return 0 end
redis.call('SET', KEYS[1], unpack(ARGV, 2))
return 1"""
TIME_LEFT = r"if redis.pcall('GETRANGE', KEYS[1], 0, 2) == 'L\1\2' then return -2 end return redis.call('TTL', KEYS[1])"
# The lease of a page is not extended, because a response may be dropped without being rendered.
RENDER_LEASE = 60

# Django creates a back end for each thread, but all threads must share their requests.
shared: dict[str, tuple["LeaseAwareClient", Engine, Renders]] = {}


class PlainValues(Store):
    async def read(self, names: Sequence[str], has_tags: bool, shares: bool = False) -> list[Entry]:
        [name] = names
        if self.is_paused():
            return [Entry("down")]
        sent = now()
        [data] = await self.send([("GET", name)])
        if isinstance(data, Exception):
            return [self.failed(data)]
        if is_value(data):
            return [self.hit(sent, data, None) or await self.discard(name)]
        return [Entry("miss", sent) if sent < self.plain_until else await self.take_lease(name, shares)]

    async def take_lease(self, name: str, shares: bool) -> Entry:
        sent = now()
        [reply] = await self.send([("CACHE.GET", name, *self.read_options(shares))])
        if is_unknown(reply):
            self.fall_back()
            return Entry("miss", sent)
        if says(reply, "not a cache entry"):  # The value has just arrived.
            return Entry("busy")
        if isinstance(reply, Exception):
            return await self.recover(name, reply, False, sent)
        state, _, token, *lease = reply
        if state not in (b"miss", b"busy"):
            return await self.discard(name)
        entry = Entry(state.decode(), sent, token=token)
        return entry.with_lease(*lease) if lease else entry

    def encode(self, value: Any) -> bytes:
        data: object = self.settings.codec.dumps(value)
        return data if isinstance(data, bytes) else str(data).encode()

    def write_command(self, name: str, entry: Entry, ttl: float, stale: float, tags: Sequence[str]) -> Command:
        if tags:
            raise TagsUnsupported("get_or_set has no tags: use larder_cache.Cache")
        expiry: Command = () if ttl == math.inf else ("PX", millis(ttl))
        if entry.token:
            return ("EVAL", SET_IF_LEASED, 1, name, entry.token, entry.data or b"", *expiry)
        return ("EVAL", RUN, 1, name, "SET", entry.data or b"", "NX", *expiry)


def is_value(data: bytes | None) -> bool:
    return data is not None and not data.startswith(ENTRY_MAGIC)


class LeaseAwareClient(RedisCacheClient):
    def _get_connection_pool_index(self, write: bool) -> int:
        # A loader must not build its value from a replica, which may have missed a deletion.
        return int(super()._get_connection_pool_index(write or len(self._servers) > 1 and bool(outer_loads())))

    def _run(self, command: str, key: str, *arguments: Any) -> bool:
        return bool(self.get_client(key, write=True).eval(RUN, 1, key, command, *arguments))

    def get(self, key: str, default: Any) -> Any:
        data = self.get_client(key).get(key)
        return self._serializer.loads(data) if is_value(data) else default

    def get_many(self, keys: Iterable[str]) -> dict[str, Any]:
        names = list(keys)
        found = zip(names, self.get_client().mget(names))
        return {name: self._serializer.loads(data) for name, data in found if is_value(data)}

    def has_key(self, key: str) -> bool:
        return is_value(self.get_client(key).get(key))

    def add(self, key: str, value: Any, timeout: float | None) -> bool:
        if timeout == 0:
            return not self._run("EXISTS", key)
        expiry = () if timeout is None else ("PX", millis(timeout))
        return self._run("SET", key, self._serializer.dumps(value), "NX", *expiry)

    def touch(self, key: str, timeout: int | None) -> bool:
        return self._run("PERSIST", key) if timeout is None else self._run("EXPIRE", key, timeout)

    def incr(self, key: str, delta: int) -> int:
        result = self.get_client(key, write=True).eval(INCREMENT, 1, key, delta)
        if result is None:
            raise ValueError(f"the key {key!r} is not in the cache")
        return int(result)

    def ttl(self, key: str) -> int | None:
        seconds = int(self.get_client(key, write=True).eval(TIME_LEFT, 1, key))
        return None if seconds == -1 else max(0, seconds)

    def delete_matching(self, pattern: str, count: int) -> int:
        client = self.get_client(write=True)
        try:
            return int(client.execute_command("CACHE.INVALIDATE", "MATCH", pattern))
        except ResponseError as error:
            if not is_unknown(error) and not says(error, "MIXED", "region") and not isinstance(error, NoPermissionError):
                raise
        return sum(client.delete(key) for key in client.scan_iter(match=pattern, count=count))

    def clear(self, own_keys: str | None = None) -> bool:
        try:
            return bool(super().clear())
        except NoPermissionError:
            # A user that is confined to a prefix may not flush the database.
            if not own_keys:
                raise
        self.delete_matching(own_keys, 1000)
        return True


class Forgiving:
    """A client whose failures are misses, for the option IGNORE_EXCEPTIONS."""

    def __init__(self, client: LeaseAwareClient, store: Store) -> None:
        self.client, self.store = client, store

    def __getattr__(self, name: str) -> Any:
        method = getattr(self.client, name)

        def call(*args: Any, **kwargs: Any) -> Any:
            try:
                return method(*args, **kwargs)
            except self.store.errors as error:
                self.store.warn(f"The cache's '{name}' failed, and IGNORE_EXCEPTIONS is set", error)
                return args[1] if name == "get" else {} if name == "get_many" else None

        return call if callable(method) else method


class Connections:
    """What `django_redis.get_redis_connection` expects of a back end's `client`."""

    def __init__(self, client: LeaseAwareClient) -> None:
        self.get_client: Callable[..., Any] = lambda write=True: client.get_client(write=write)


class LarderCache(RedisCache):
    """Takes the settings of Django's Redis back end or of django-redis, and its own options under `LARDER`."""

    def __init__(self, server: str | list[str], params: dict[str, Any]) -> None:
        super().__init__(server, params)
        options = dict(params.get("LARDER", {}))
        if unknown := options.keys() - OPTIONS:
            raise ImproperlyConfigured(f"LARDER takes {sorted(OPTIONS)}, not {sorted(unknown)}")
        identity = repr((server, self._options, options, self.key_prefix))
        self.takes_leases = options.pop("take_leases", True)
        self._shared_client, self._engine, self.renders = shared.get(identity) or shared.setdefault(identity, self._open(options))

    def _open(self, options: dict[str, Any]) -> tuple[LeaseAwareClient, Engine, Renders]:
        client = LeaseAwareClient(self._servers, **translate(self._options))
        settings, runtime = settings_for(codec=client._serializer, **options), Threads(client.get_client(write=True))
        values = PlainValues(runtime, settings)
        if not self.takes_leases:
            values.plain_until = math.inf
        pages = Store(runtime, replace(settings, codec=pickle, jitter=0, lease=options.get("lease", RENDER_LEASE)))
        pages.counts = values.counts
        return client, Engine(values, "", ""), Renders(Engine(pages, "", self.key_prefix))

    @cached_property
    def _cache(self) -> Any:
        # django-redis has one pool for a process, and Django's own back end has one for each thread.
        client = self._shared_client if any(map(str.isupper, self._options)) else LeaseAwareClient(self._servers, **self._options)
        ignores = self._options.get("IGNORE_EXCEPTIONS", site.configured and getattr(site, "DJANGO_REDIS_IGNORE_EXCEPTIONS", False))
        return Forgiving(client, self._engine.store) if ignores else client

    @cached_property
    def client(self) -> Connections:
        return Connections(self._cache)

    def get_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        ttl = self.get_backend_timeout(timeout)
        if ttl == 0:
            return super().get_or_set(key, default, timeout, version)
        name, store, has_loaded = self.make_and_validate_key(key, version=version), self._engine.store, False

        def load(_: str) -> Any:
            nonlocal has_loaded
            has_loaded = True
            return default() if callable(default) else default

        value = finish(self._engine.get(name, Call(load, ttl or math.inf, 0, (), store.settings.timeout)))
        if has_loaded and not store.failures:
            # Django's callers expect that a value which was set during the load wins.
            with suppress(*store.errors):
                data = store.runtime.client.get(name)
                return store.decode(data) if is_value(data) else value
        return value

    async def aget_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        return await sync_to_async(self.get_or_set)(key, default, timeout, version)

    def delete_on_commit(self, key: Any, version: int | None = None, using: str | None = None) -> None:
        """Deletes a key when the transaction of the database `using` commits, or at once outside a transaction."""
        import_module("django.db.transaction").on_commit(lambda: self.delete(key, version), using=using)

    def stats(self) -> dict[str, int]:
        """Returns this process's counters, which the caching guide describes."""
        return dict(self._engine.store.counts)

    def invalidate_tags(self, *tags: str) -> None:
        """Invalidates the pages and fragments with any of the tags. Repeat it after a `CacheError`."""
        finish(self.renders.engine.invalidate_tags(tags))

    def _pattern(self, pattern: str, version: int | str | None, prefix: str | None = None) -> str:
        literal = re.sub(r"[*?\[\]\\]", r"\\\g<0>", self.key_prefix if prefix is None else prefix)
        return str(self.key_func(pattern, literal, self.version if version is None else version))

    def clear(self) -> Any:
        return self._cache.clear(self._pattern("*", "*") if self.key_prefix else None)

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        # Django rounds down to whole seconds, after which a lock of half a second would exclude nobody.
        seconds = max(0, timeout) if isinstance(timeout, float) else self.get_backend_timeout(timeout)
        return self._cache.add(self.make_and_validate_key(key, version=version), value, seconds)

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None, *, nx: bool = False) -> Any:
        return (self.add if nx else super().set)(key, value, timeout, version)

    def delete_pattern(self, pattern: str, version: int | None = None, prefix: str | None = None, *, itersize: int | None = None) -> Any:
        """Deletes the keys that match a glob pattern, and returns their number."""
        return self._cache.delete_matching(self._pattern(pattern, version, prefix), itersize or 1000)

    def ttl(self, key: Any, version: int | None = None) -> Any:
        """Returns the seconds that are left: 0 for a missing key, and None for one that does not expire."""
        return self._cache.ttl(self.make_and_validate_key(key, version=version))

    def lock(self, key: Any, version: int | None = None, timeout: float | None = None, sleep: float = 0.1, **options: Any) -> Any:
        """Returns redis-py's lock, which takes the further options."""
        return self.client.get_client().lock(self.make_and_validate_key(key, version=version), timeout, sleep, **options)
