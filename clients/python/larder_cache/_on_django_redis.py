"""Larder's back end as a subclass of django-redis's. Only this module needs that package."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from types import SimpleNamespace
from typing import Any

from django.conf import settings as site
from django.core.cache.backends.base import DEFAULT_TIMEOUT
from django.core.exceptions import ImproperlyConfigured
from django_redis.cache import RedisCache
from django_redis.client import DefaultClient, HerdClient, ShardClient
from django_redis.exceptions import ConnectionInterrupted
from redis.exceptions import RedisError

from ._django_leases import TIMEOUTS, Leases
from ._django_values import is_value
from ._parts import builders

IS_LEASE = r"return redis.pcall('GETRANGE', KEYS[1], 0, 2) == 'L\1\2'"
END_LEASE = r"return redis.pcall('GETRANGE', KEYS[1], 0, 2) == 'L\1\2' and redis.call('DEL', KEYS[1])"
LEASED = object()
# django-redis finds a pool by its URL alone, so two caches with different logins would share one.
pools: dict[str, dict[str, Any]] = {}


@contextmanager
def interruptible(client: Any) -> Iterator[Any]:
    """Raises the error on which IGNORE_EXCEPTIONS acts."""
    try:
        yield client
    except RedisError as error:
        raise ConnectionInterrupted(connection=client) from error


def unless_leased(name: str, missing: object, script: str) -> Callable[..., Any]:
    """Returns a method that corrects its result if the key that it has found holds only a lease."""

    def method(self: Any, key: Any, *args: Any, **kwargs: Any) -> Any:
        # These methods take `version` after the key, or after the key and a time.
        version = kwargs.get("version", next(iter(args[takes_time:]), None))
        with interruptible(None):
            result = getattr(super(LeaseAware, self), name)(key, *args, **kwargs)
        is_found = result is None or isinstance(result, int) and result != missing
        return missing if is_found and self._ask(script, key, version) else result

    takes_time = "expire" in name or name == "touch"
    return method


class LeaseAware(DefaultClient):
    """Treats a key that holds a lease as missing. The common calls cost no further request."""

    has_key = unless_leased("has_key", False, IS_LEASE)
    ttl = unless_leased("ttl", 0, IS_LEASE)
    pttl = unless_leased("pttl", 0, IS_LEASE)
    touch = unless_leased("touch", False, END_LEASE)
    persist = unless_leased("persist", False, END_LEASE)
    expire = unless_leased("expire", False, END_LEASE)
    pexpire = unless_leased("pexpire", False, END_LEASE)
    expire_at = unless_leased("expire_at", False, END_LEASE)
    pexpire_at = unless_leased("pexpire_at", False, END_LEASE)

    def __init__(self, server: Any, params: dict[str, Any], backend: Any) -> None:
        super().__init__(server, params, backend)
        factory = self.connection_factory
        factory._pools = pools.setdefault(backend._identity, {})
        # These yield to SOCKET_TIMEOUT and SOCKET_CONNECT_TIMEOUT.
        defaults = {name: it for name, it in TIMEOUTS.items() if not self._options.get(name.upper())}
        factory.pool_cls_kwargs = defaults | factory.pool_cls_kwargs

    def _ask(self, script: str, key: Any, version: int | None) -> bool:
        with interruptible(self.get_client(write=script is END_LEASE)) as client:
            return bool(client.eval(script, 1, self.make_key(key, version=version)))

    def get_next_client_index(self, write: bool = True, tried: list[int] | None = None) -> int:
        # A loader must not build its value from a replica, which may have missed a deletion.
        return int(super().get_next_client_index(write or len(self._server) > 1 and bool(builders()), tried))

    def decode(self, value: Any) -> Any:
        return LEASED if isinstance(value, bytes) and not is_value(value) else super().decode(value)

    def get(self, key: Any, default: Any = None, *args: Any, **kwargs: Any) -> Any:
        value = super().get(key, default, *args, **kwargs)
        return default if value is LEASED else value

    def get_many(self, *args: Any, **kwargs: Any) -> dict[Any, Any]:
        return {key: value for key, value in super().get_many(*args, **kwargs).items() if value is not LEASED}

    def set(
        self,
        key: Any,
        value: Any,
        timeout: Any = DEFAULT_TIMEOUT,
        version: int | None = None,
        client: Any = None,
        nx: bool = False,
        xx: bool = False,
    ) -> Any:
        if xx:
            self._ask(END_LEASE, key, version)
        is_set = super().set(key, value, timeout, version, client, nx, xx)
        if nx and not is_set and self._ask(END_LEASE, key, version):
            return super().set(key, value, timeout, version, client, nx, xx)
        return is_set

    def _incr(self, key: Any, delta: Any = 1, version: int | None = None, *args: Any, **kwargs: Any) -> Any:
        try:
            return super()._incr(key, delta, version, *args, **kwargs)
        except TypeError:
            # The server has refused to increment the lease, and django-redis has then tried to add to a missing value.
            self._ask(END_LEASE, key, version)
            return super()._incr(key, delta, version, *args, **kwargs)

    @property
    def _owner(self) -> Any:
        return self._backend.owner if isinstance(self._backend, Extras) else self._backend

    def delete_pattern(
        self,
        pattern: str,
        version: int | None = None,
        prefix: str | None = None,
        client: Any = None,
        itersize: int | None = None,
    ) -> Any:
        if client is not None:
            return super().delete_pattern(pattern, version, prefix, client, itersize)
        return self._owner._sweep(self.make_pattern(pattern, version=version, prefix=prefix), page=itersize)

    def clear(self, client: Any = None) -> Any:
        """django-redis would flush the database."""
        return self._owner.clear()


@cache
def lease_aware(client_class: type) -> Any:
    if issubclass(client_class, HerdClient | ShardClient):
        name = client_class.__name__
        raise ImproperlyConfigured(f"LarderCache does not support CLIENT_CLASS = {name}: remove the option")
    return LeaseAware if client_class is DefaultClient else type(client_class.__name__, (client_class, LeaseAware), {})


def raising(name: str) -> Callable[..., Any]:
    def method(self: Any, *args: Any, **kwargs: Any) -> Any:
        try:
            return getattr(self.client, name)(*args, **kwargs)
        except ConnectionInterrupted as error:
            raise error.__cause__ or error from None

    return method


class StrictReads(RedisCache):
    """Its reads raise in spite of IGNORE_EXCEPTIONS, so that `Leases` can tell a failure from a miss."""

    get = raising("get")
    get_many = raising("get_many")
    has_key = raising("has_key")


class OnDjangoRedis(Leases, StrictReads):
    """The back end for settings that have options of django-redis."""

    def __init__(self, server: Any, params: dict[str, Any]) -> None:
        options = {name: value for name, value in params.get("OPTIONS", {}).items() if name.isupper()}
        # Lower-case options go to the pool, and SENTINELS needs no further option.
        if others := {name: value for name, value in params.get("OPTIONS", {}).items() if not name.isupper()}:
            options["CONNECTION_POOL_KWARGS"] = others | options.get("CONNECTION_POOL_KWARGS", {})
        if options.get("SENTINELS") and not hasattr(site, "DJANGO_REDIS_CONNECTION_FACTORY"):
            options.setdefault("CONNECTION_FACTORY", "django_redis.pool.SentinelConnectionFactory")
        RedisCache.__init__(
            self, server, params if options == params.get("OPTIONS") else {**params, "OPTIONS": options}
        )
        self._configure(server, params)
        self._client_cls: type = lease_aware(self._client_cls)

    def _parts(self) -> tuple[Any, Any, Any]:
        client = self.client
        return (
            client.get_client(write=True),
            SimpleNamespace(dumps=client.encode, loads=client.decode),
            client._compressor,
        )

    def _ignores_errors(self) -> bool:
        return bool(self._ignore_exceptions)

    def _log_ignored(self, error: Exception) -> None:
        if self._log_ignored_exceptions:
            self.logger.error("Exception ignored", exc_info=error)

    def _name(self, key: Any, version: int | None) -> str:
        return str(self.client.make_key(key, version=version))


class Borrowed(LeaseAware):
    """A client of django-redis on the connections and the serializer of Django's back end."""

    def connect(self, index: int = 0) -> Any:
        return self._backend.owner._connections.get_client(write=index == 0)

    def encode(self, value: Any, *, allow_int: bool = True) -> Any:
        if not allow_int and type(value) is int:
            return super().encode(value, allow_int=False)
        return self._backend.owner._connections._serializer.dumps(value)

    def decode(self, value: Any) -> Any:
        return (
            self._backend.owner._connections._serializer.loads(value)
            if not isinstance(value, bytes) or is_value(value)
            else LEASED
        )


class Extras(RedisCache):
    """Supplies the methods that only django-redis has, for settings that could be those of either back end."""

    def __init__(self, owner: Any, params: dict[str, Any]) -> None:
        super().__init__(owner._servers, {**params, "OPTIONS": {}})
        self.owner, self._identity, self._client_cls = owner, owner._identity, Borrowed
