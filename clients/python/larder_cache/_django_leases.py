"""What Larder adds to a back end of Django: `get_or_set` with a lease, and the store for pages and fragments."""

import math
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

from ._backlog import KEYS
from ._codecs import Codec
from ._commits import on_commit
from ._django_values import PlainValues, Rendered, is_value
from ._engine import Engine, escaped
from ._loading import Call
from ._options import CacheError, TagsUnsupported, settings_for
from ._renders import Renders
from ._runtime import Threads, finish, log
from ._store import Store

OPTIONS = {"max_wait", "timeout", "lease", "max_load_time", "max_fallback_loads", "refresh_pause", "on_event", "take_leases"}
# The lease of a page is not extended, because a response may be dropped without being rendered.
RENDER_LEASE = 60
DEFERRED = "A deletion after a commit failed, and is repeated in the background: %s: %s"


@dataclass(slots=True)
class Engines:
    values: Engine
    renders: Renders


# Django creates a back end for each thread or task, but all of them must share their requests.
shared: dict[str, Engines] = {}


class Leases(BaseCache):
    def _configure(self, server: object, params: dict[str, Any]) -> None:
        self._larder = dict(params.get("LARDER", {}))
        if unknown := self._larder.keys() - OPTIONS:
            raise ImproperlyConfigured(f"LARDER takes {sorted(OPTIONS)}, not {sorted(unknown)}")
        self._identity = repr((type(self), server, params.get("OPTIONS"), self._larder, self.key_prefix))
        self.takes_leases = self._larder.pop("take_leases", True)

    def _parts(self) -> tuple[Any, Codec, Any]:
        """Returns a client of the primary, the codec of values, and the compressor if there is one."""
        raise NotImplementedError

    def _name(self, key: Any, version: int | None) -> str:
        return str(self.make_and_validate_key(key, version=version))

    def _seconds(self, timeout: Any) -> float | None:
        """Django rounds down to whole seconds, after which a lock of half a second would exclude nobody."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if seconds is None else max(0, seconds if isinstance(seconds, float) else int(seconds))

    def _pattern(self, pattern: str, version: int | str | None, prefix: str | None = None) -> str:
        literal = escaped(self.key_prefix if prefix is None else prefix)
        return str(self.key_func(pattern, literal, self.version if version is None else version))

    def _own_keys(self) -> str | None:
        return self._pattern("*", "*") if self.key_prefix else None

    @cached_property
    def _engines(self) -> Engines:
        return shared.get(self._identity) or shared.setdefault(self._identity, self._open())

    def _open(self) -> Engines:
        client, codec, compressor = self._parts()
        settings, runtime = settings_for(codec=codec, **self._larder), Threads(client)
        values = PlainValues(runtime, settings)
        if not self.takes_leases:
            values.plain_until = math.inf
        lease = settings.lease if "lease" in self._larder else RENDER_LEASE
        pages = Store(runtime, replace(settings, codec=Rendered(compressor), jitter=0, lease=lease, tag_scope=self.key_prefix))
        pages.counts = values.counts
        rendered = [self._pattern(it, None) for it in ("views.decorators.cache.cache_page.*", "template.cache.*")]
        # No pattern tells cached values from sessions, so those are never emptied.
        return Engines(Engine(values, "", []), Renders(Engine(pages, "", rendered)))

    @property
    def renders(self) -> Renders:
        return self._engines.renders

    def get_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        ttl = self._seconds(timeout)
        if ttl == 0:
            return super().get_or_set(key, default, timeout, version)
        name, store, has_loaded = self._name(key, version), self._engines.values.store, False

        def load(_: str) -> Any:
            nonlocal has_loaded
            has_loaded = True
            return default() if callable(default) else default

        value = finish(self._engines.values.get(name, Call(load, ttl or math.inf, 0, (), store.settings.timeout)))
        if has_loaded and not store.failures and not store.is_outdated(name):
            # Django's callers expect that a value which was set during the load wins.
            with suppress(*store.errors):
                data = store.runtime.client.get(name)
                return store.decode(data) if is_value(data) else value
        return value

    async def aget_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        return await sync_to_async(self.get_or_set)(key, default, timeout, version)

    def delete_on_commit(self, key: Any, version: int | None = None, using: str | None = None) -> None:
        """Deletes a key when the transaction of the database `using` commits, or at once outside a transaction.

        Unlike `delete`, which also releases locks, a failure is logged and repeated in the background.
        """
        on_commit(lambda: self._invalidate(key, version), using)

    def invalidate_tags_on_commit(self, *tags: str, using: str | None = None) -> None:
        """Does for tags what `delete_on_commit` does for a key."""
        # An invalid tag is refused while the transaction can still be rolled back.
        self.renders.engine.scoped(tags)

        def invalidate() -> None:
            try:
                self.invalidate_tags(*tags)
            except TagsUnsupported:
                raise
            except CacheError as error:
                log.warning("After a commit, %s", error)

        on_commit(invalidate, using)

    def _invalidate(self, key: Any, version: int | None) -> None:
        engine, name, result = self._engines.values, self._name(key, version), None
        try:
            result = self.delete(key, version)
        except engine.store.errors as error:
            log.warning(DEFERRED, type(error).__name__, error)
        finally:
            # With IGNORE_EXCEPTIONS, a failure returns None.
            if result is None:
                engine.store.backlog.add(engine, KEYS, [name])

    def _is_outdated(self, key: Any, version: int | None) -> bool:
        engines = shared.get(self._identity)
        return bool(engines and engines.values.store.backlog.groups and engines.values.store.bypasses(self._name(key, version)))

    def get(self, key: Any, default: Any = None, version: int | None = None, *args: Any, **options: Any) -> Any:
        return default if self._is_outdated(key, version) else super().get(key, default, version, *args, **options)

    def get_many(self, keys: Iterable[Any], version: int | None = None, *args: Any, **options: Any) -> Any:
        return super().get_many([key for key in keys if not self._is_outdated(key, version)], version, *args, **options)

    def has_key(self, key: Any, version: int | None = None, *args: Any, **options: Any) -> Any:
        return not self._is_outdated(key, version) and super().has_key(key, version, *args, **options)

    def stats(self) -> dict[str, int]:
        """Returns this process's counters, which the caching guide describes."""
        return dict(self._engines.values.store.counts)

    def invalidate_tags(self, *tags: str) -> None:
        """Invalidates the pages and fragments with any of the tags. After a `CacheError`, the back end repeats that by itself."""
        finish(self.renders.engine.invalidate_tags(tags))
