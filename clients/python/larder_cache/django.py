"""A Django cache back end whose `get_or_set` takes a lease. It builds on Django's Redis back end, or on django-redis's."""

from abc import ABC
from collections.abc import Callable, Iterable
from functools import cache, cached_property
from importlib import import_module
from importlib.util import find_spec
from numbers import Number
from typing import TYPE_CHECKING, Any

from django.conf import settings as site
from django.core.cache.backends.base import DEFAULT_TIMEOUT
from django.core.cache.backends.redis import RedisCache, RedisCacheClient
from redis.exceptions import ResponseError

from ._django_leases import TIMEOUTS, Leases
from ._django_redis import translate
from ._django_values import END_LEASE, RUN, is_value
from ._parts import builders
from ._store import Store, millis

if TYPE_CHECKING:
    from ._pages import cache_page
else:

    def __getattr__(name: str) -> Any:
        """Pages need Django's HTTP and database layers, which a script that only uses the cache should not have to import."""
        if name != "cache_page":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module("._pages", __package__).cache_page


__all__ = ["LarderCache", "cache_page"]

# The result is read as text, because Lua's numbers cannot hold 64 bits.
INCREMENT = (
    END_LEASE
    + """
if redis.call('EXISTS', KEYS[1]) == 0 then return false end
redis.call('INCRBY', KEYS[1], ARGV[1])
return redis.call('GET', KEYS[1])"""
)
TIME_LEFT = r"if redis.pcall('GETRANGE', KEYS[1], 0, 2) == 'L\1\2' then return -2 end return redis.call('TTL', KEYS[1])"
# The options that only Django's own back end understands. The other lower-case options go to the pool.
DJANGOS_OWN = {"serializer", "pool_class", "parser_class"}

# Under ASGI and gevent, Django creates a back end for each request, which must not open connections of its own.
clients: dict[str, "LeaseAwareClient"] = {}


@cache
def on_django_redis() -> Any:
    """Returns None if django-redis is not installed."""
    if not find_spec("django_redis"):
        return None
    module = import_module("._on_django_redis", __package__)
    LarderCache.register(module.OnDjangoRedis)
    return module


class LeaseAwareClient(RedisCacheClient):
    def _get_connection_pool_index(self, write: bool) -> int:
        # A loader must not build its value from a replica, which may have missed a deletion.
        return int(super()._get_connection_pool_index(write or len(self._servers) > 1 and bool(builders())))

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

    def set(self, key: str, value: Any, timeout: float | None) -> bool:
        if timeout == 0:
            return bool(self.delete(key))
        return bool(
            self.get_client(key, write=True).set(key, self._serializer.dumps(value), px=timeout and millis(timeout))
        )

    def delete_many(self, keys: list[str]) -> int:
        return int(self.get_client(write=True).delete(*keys))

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


class Forgiving:
    """A client whose methods return None after a failure, for the option IGNORE_EXCEPTIONS. `Leases` sees to the reads."""

    def __init__(self, client: LeaseAwareClient, store: Store) -> None:
        self.client, self.store = client, store

    def __getattr__(self, name: str) -> Any:
        method = getattr(self.client, name)

        def call(*args: Any, **kwargs: Any) -> Any:
            try:
                return method(*args, **kwargs)
            except self.store.errors as error:
                self.store.warn(f"The cache's '{name}' failed, and IGNORE_EXCEPTIONS is set", error)
                return None

        return call if callable(method) and name not in ("get", "get_many", "has_key") else method


class Connections:
    """A back end's `client` while django-redis is not installed."""

    def __init__(self, client: LeaseAwareClient) -> None:
        self.get_client: Callable[..., Any] = lambda write=True: client.get_client(write=write)


class OnDjango(RedisCache):
    """Django's back end, with the options and the further methods of django-redis. `Leases` precedes it."""

    def __init__(self, server: str | list[str], params: dict[str, Any]) -> None:
        RedisCache.__init__(self, server, params)
        self._configure(server, params)
        self._params, self._connections = params, self._connect({**TIMEOUTS, **translate(self._options)})
        self._store = self._engines.values.store

    def _connect(self, options: dict[str, Any]) -> LeaseAwareClient:
        if self._options.keys() & {"max_connections", "pool_class"} and not any(map(str.isupper, self._options)):
            # Django applies such a limit to each thread.
            return LeaseAwareClient(self._servers, **options)
        # The default limit of redis-py 8 would refuse the 101st thread.
        options = options if "pool_class" in options else {"max_connections": 2**31, **options}
        return clients.get(self._identity) or clients.setdefault(
            self._identity, LeaseAwareClient(self._servers, **options)
        )

    def _parts(self) -> tuple[Any, Any, Any]:
        codec = self._connections._serializer
        # The engine's requests must not use up a pool that is meant for one thread.
        source = (
            self._connections
            if self._identity in clients
            else LeaseAwareClient(self._servers, **translate(self._options))
        )
        return source.get_client(write=True), codec, getattr(codec, "compressor", None)

    def _ignores_errors(self) -> bool:
        return bool(
            self._options.get(
                "IGNORE_EXCEPTIONS", site.configured and getattr(site, "DJANGO_REDIS_IGNORE_EXCEPTIONS", False)
            )
        )

    def _log_ignored(self, error: Exception) -> None:
        self._store.warn("A read of the cache failed, and IGNORE_EXCEPTIONS is set", error)

    @cached_property
    def _cache(self) -> Any:
        return Forgiving(self._connections, self._store) if self._ignores_errors() else self._connections

    @cached_property
    def _extras(self) -> Any:
        return on_django_redis().Extras(self, self._params) if site.configured and on_django_redis() else None

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or not hasattr(self._extras, name):
            raise AttributeError(f"LarderCache has no attribute {name!r}")
        return getattr(self._extras, name)

    def _by_django_redis(self, method: str, *args: Any, **options: Any) -> Any:
        if not self._extras:
            raise TypeError(f"{method}() takes {sorted(options)} only if django-redis is installed")
        return getattr(self._extras, method)(*args, **options)

    @cached_property
    def client(self) -> Any:
        return self._extras.client if self._extras else Connections(self._connections)

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        return self._cache.add(self._name(key, version), value, self._seconds(timeout))

    def set(
        self,
        key: Any,
        value: Any,
        timeout: Any = DEFAULT_TIMEOUT,
        version: int | None = None,
        *,
        nx: bool = False,
        **options: Any,
    ) -> Any:
        if options:
            return self._by_django_redis("set", key, value, timeout, version, nx=nx, **options)
        return (self._cache.add if nx else self._cache.set)(self._name(key, version), value, self._seconds(timeout))

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> Any:
        names = [self._name(key, version) for key in keys]
        return self._cache.delete_many(names) if names else None

    def incr(self, key: Any, delta: Any = 1, version: int | None = None, **options: Any) -> Any:
        if not options:
            try:
                return super().incr(key, delta, version)
            except ResponseError:
                # django-redis also counts with numbers that the server cannot.
                if not self._extras or not isinstance(self.get(key, version=version), Number):
                    raise
        return self._by_django_redis("incr", key, delta, version, **options)

    def delete_pattern(
        self, pattern: str, version: int | None = None, prefix: str | None = None, *, itersize: int | None = None
    ) -> Any:
        return self._sweep(self._pattern(pattern, version, prefix), page=itersize)

    def ttl(self, key: Any, version: int | None = None) -> Any:
        """Returns the seconds that are left: 0 for a missing key, and None for one that does not expire."""
        return self._cache.ttl(self.make_and_validate_key(key, version=version))

    def lock(
        self, key: Any, version: int | None = None, timeout: float | None = None, sleep: float = 0.1, **options: Any
    ) -> Any:
        return self.client.get_client().lock(
            self.make_and_validate_key(key, version=version), timeout, sleep, **options
        )


class LarderCache(Leases, OnDjango, ABC):
    """Takes the settings of Django's Redis back end or of django-redis, and its own options under `LARDER`."""

    def __new__(cls, server: Any = None, params: dict[str, Any] | None = None) -> Any:
        options = (params or {}).get("OPTIONS", {})
        is_django_redis = site.configured and any(
            map(str.isupper, options) if options else [hasattr(site, "DJANGO_REDIS_CONNECTION_FACTORY")]
        )
        if cls is LarderCache and is_django_redis and not options.keys() & DJANGOS_OWN and on_django_redis():
            # Python would call this class's `__init__` on the result if that were a real subclass, but not on a registered one.
            return on_django_redis().OnDjangoRedis(server, params)
        return super().__new__(cls)
