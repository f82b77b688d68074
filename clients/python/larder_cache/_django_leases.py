"""What Larder adds to a back end of Django: `get_or_set` with a lease, deletions that last, and the store for pages and fragments."""

import math
import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property, partial
from importlib import import_module
from typing import TYPE_CHECKING, Any

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

from ._backlog import CLEARS, KEYS, MATCHES, VALUES, Group
from ._breaker import ONLY_SHARD
from ._codecs import Codec
from ._commits import on_commit
from ._connections import is_in_memory
from ._django_reads import Reads, is_session
from ._django_values import PlainValues, Rendered, is_value, own_patterns
from ._engine import Engine
from ._frameworks import django_statements
from ._globs import escaped
from ._lifetime import Lifetime
from ._loading import Call
from ._locks import SESSIONS, Markers
from ._options import TIMES, CacheError, TagsUnsupported, settings_for
from ._parts import Parts, bequeath_keys
from ._renders import Renders
from ._requests import KNOWN_OUTAGE
from ._runtime import Threads, finish, log, now
from ._store import Store
from ._tags import shared_scope
from ._waiting import WAIT, wait_for_follower
from ._writes import Since

# Local copies would miss what plain commands change.
OPTIONS = {*TIMES, "follow", "max_loads", "max_fallback_loads", "on_event", "take_leases"} - {"local_ttl", "outage_ttl"}
# Before release 8, redis-py waits for ever by default.
TIMEOUTS = {"socket_timeout": 5, "socket_connect_timeout": 5}
# The lease of a page is not extended, because a response may be dropped without being rendered.
RENDER_LEASE = 60
DEFERRED = "A deletion after a commit failed, and is repeated in the background: %s: %s"


@dataclass(slots=True)
class Engines:
    values: Engine
    renders: Renders
    reads: Reads


# Django creates a back end for each thread or task, but all of them must share their requests.
shared: dict[str, Engines] = {}


class Leases(BaseCache):
    def _configure(self, server: str | list[str] | None, params: dict[str, Any]) -> None:
        self._larder = dict(params.get("LARDER", {}))
        if unknown := self._larder.keys() - OPTIONS:
            raise ImproperlyConfigured(f"LARDER takes {sorted(OPTIONS)}, not {sorted(unknown)}")
        self._identity = repr((type(self), server, params.get("OPTIONS"), self._larder, self.key_prefix))
        # Plain reads go to the further servers, whose failures say nothing about the primary.
        has_replicas = len(re.split("[;,]", server) if isinstance(server, str) else server or ()) > 1
        self._read_shard = "replicas" if has_replicas else ONLY_SHARD
        self.takes_leases = self._larder.pop("take_leases", True)

    if TYPE_CHECKING:
        # The back end that follows this class supplies these.
        def _parts(self) -> tuple[Any, Codec, Any]:
            """Returns a client of the primary, the codec of values, and the compressor if there is one."""

        def _ignores_errors(self) -> bool:
            """Whether IGNORE_EXCEPTIONS is set. The reads of that back end must raise their errors anyway."""

        def _log_ignored(self, error: Exception) -> None:
            """Reports the error of a read."""

    def _name(self, key: Any, version: int | None) -> str:
        return str(self.make_and_validate_key(key, version=version))

    def _seconds(self, timeout: Any) -> float | None:
        """Django rounds down to whole seconds, after which a lock of half a second would exclude nobody."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if seconds is None else max(0, seconds if isinstance(seconds, float) else int(seconds))

    def _pattern(self, pattern: str, version: int | str | None, prefix: str | None = None) -> str:
        literal = escaped(self.key_prefix if prefix is None else prefix)
        return str(self.key_func(pattern, literal, self.version if version is None else version))

    def _own_patterns(self) -> list[str]:
        return own_patterns(lambda key, version: str(self.key_func(key, self.key_prefix, version)), self.version)

    @cached_property
    def _engines(self) -> Engines:
        return shared.get(self._identity) or shared.setdefault(self._identity, self._open())

    def _open(self) -> Engines:
        client, codec, compressor = self._parts()
        settings = settings_for(codec=codec, jitter=0, tag_scope=self.key_prefix, **self._larder)
        runtime = Threads(client, settings)
        values = PlainValues(runtime, settings)
        if not self.takes_leases:
            values.plain_until = math.inf
        lease = settings.lease if "lease" in self._larder else RENDER_LEASE
        pages = Store(runtime, replace(settings, codec=Rendered(compressor), lease=lease))
        pages.counts = values.counts
        rendered = [self._pattern(it, None) for it in ("views.decorators.cache.cache_page.*", "template.cache.*")]
        scope = shared_scope(self.key_prefix + ":")
        everything: list[str] = []
        with suppress(ImproperlyConfigured):
            # A KEY_FUNCTION may hash the keys, after which sessions look like values.
            everything = self._own_patterns() if SESSIONS in self._pattern(SESSIONS, None) else []
        engine = Engine(values, "", everything, shared_scope=scope)
        engine.emptying = VALUES
        values.backlog.markers = None if is_in_memory(client) else Markers(self.key_prefix)
        return Engines(
            engine,
            Renders(Engine(pages, "", rendered, limited_with=engine, shared_scope=scope)),
            Reads(values, self._read_shard),
        )

    @property
    def renders(self) -> Renders:
        return self._engines.renders

    def get_or_set(
        self,
        key: Any,
        default: Any,
        timeout: Any = DEFAULT_TIMEOUT,
        version: int | None = None,
        *,
        tags: Sequence[str] = (),
        follow: bool | str | None = None,
    ) -> Any:
        """A value with tags or `follow` is returned only by this method, and is missing to `get`."""
        ttl = self._seconds(timeout)
        if ttl == 0:
            return super().get_or_set(key, default, timeout, version)
        name, store, has_loaded = self._name(key, version), self._engines.values.store, False

        def load(_: str) -> Any:
            nonlocal has_loaded
            has_loaded = True
            return default() if callable(default) else default

        call = Call(load, Lifetime(ttl or math.inf, 0), tags, store.settings.timeout)
        call.follow = store.settings.follow if follow is None else follow
        # Without a lease, no tag could invalidate the value. And a transaction must not read what it has invalidated.
        if (tags or call.follow) and (not self.takes_leases or self.renders.store.hides(name)):
            with self._engines.values.uncached(tags):
                return load(name)
        if not (tags or call.follow) and store.hides(name):
            return self._holding(name, call, partial(self.set, key, timeout=timeout, version=version))
        value = finish(self._engines.values.get(name, call))
        if has_loaded and not store.is_failing(name) and not store.is_outdated(name) and not store.hides(name):
            # The key now holds a value, even if it was once taken with `add`.
            store.backlog.writes.release_locks([name])
            if call.outcomes.get(name) == "stored" and now() >= store.plain_until:
                return value
            # Django's callers expect that a value which was set during the load wins.
            [data] = finish(store.send([("GET", name)]))
            return store.decode(data) if isinstance(data, bytes) and is_value(data) else value
        return value

    def _holding(self, name: str, call: Call, write: Callable[[Any], object]) -> Any:
        """Fills a key that this transaction has deleted.

        A value from its rows is not stored, because those may change again. Any other, such as a token or the start of a counter, is
        stored at the commit, or when the transaction next uses the key.
        """
        engine, parts, statements = self._engines.values, Parts(()), django_statements()
        hidden = engine.store.backlog.hidden_here()
        held = hidden.held if hidden else {}
        bequeath_keys([name])
        if name in held:
            return held[name][0]
        with parts:
            value = finish(engine.load_aside(call, {name: name}))[name]

        def at_commit() -> None:
            try:
                if held.get(name) is waiting:
                    held.pop(name)[1]()
            except engine.store.errors as error:
                engine.store.warn("A value was not stored", error)

        if statements and statements == django_statements() and not parts.inherited:
            waiting = held[name] = value, partial(write, value)
            on_commit(at_commit, next(iter(statements)))
        return value

    def _store_held(self, name: str) -> None:
        hidden = self._engines.values.store.backlog.hidden_here()
        if hidden and name in hidden.held:
            hidden.held.pop(name)[1]()

    async def aget_or_set(
        self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None, **options: Any
    ) -> Any:
        return await sync_to_async(self.get_or_set)(key, default, timeout, version, **options)

    def wait_for_follower(self, connection: Any = None, timeout: float = WAIT) -> bool:
        """Waits until the follower has invalidated what the commits so far have outdated. Returns False after the timeout."""
        connection = connection or import_module("django.db").connection
        return finish(wait_for_follower(self._engines.values, connection, timeout))

    def delete_on_commit(self, key: Any, version: int | None = None, using: str | None = None) -> None:
        """Deletes a key when the transaction of the database `using` commits, or at once outside a transaction.

        Unlike `delete`, it leaves the key until then, and logs a failure instead of raising it.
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
        try:
            self.delete(key, version)
        except self._engines.values.store.errors as error:
            log.warning(DEFERRED, type(error).__name__, error)

    def _deleting(self, group: Group, items: list[str], delete: Callable[[], Any], may_be_parts: bool = False) -> Any:
        """Runs a deletion, and has it repeated after a failure and at the end of a transaction. A lock is released only while it is the same one."""
        engine = self._engines.values
        writes = engine.store.backlog.writes
        locks = [it for it in items if it in writes.locks] if group == KEYS else writes.locks_under(items[0])
        repeated, since, result = [it for it in items if group != KEYS or it not in locks], writes.since(), None
        engine.repeat_after_transactions(group, repeated)
        try:
            if repeated and not locks and engine.store.is_known_down(items if group == KEYS else None):
                if self._ignores_errors():
                    return None
                raise engine.store.exceptions.ConnectionError(KNOWN_OUTAGE)
            if may_be_parts and repeated and not locks:
                result = self._changing(items)
            else:
                result = self._insisting(items, delete) if group == KEYS and items and not locks else delete()
                if may_be_parts and repeated and result is not None and self._changing(repeated, keeps=True) is None:
                    result = None
            return result
        finally:
            # With IGNORE_EXCEPTIONS, a failure returns None.
            if result is not None:
                writes.release_locks(locks)
            else:
                self._queue(group, repeated, locks, since)

    def _queue(self, group: Group, items: list[str], locks: list[str], since: Since) -> None:
        engine = self._engines.values
        backlog = engine.store.backlog
        if items:
            backlog.add(engine, group, items, since)
        for name in locks:
            own = backlog.writes.since()
            own.expiry = backlog.writes.locks.get(name, 0)
            if own.expiry:
                backlog.add(engine, KEYS, [name], own)

    def _changing(self, names: list[str], keeps: bool = False) -> int | None:
        """Deletes the pages and values that were built from keys, and the keys themselves unless it `keeps` them."""
        engine = self._engines.values
        try:
            return finish(engine.store.delete(names, keeps))
        except engine.store.errors as error:
            if not self._ignores_errors():
                raise
            engine.store.warn("A deletion failed, and IGNORE_EXCEPTIONS is set", error)
            return None
        finally:
            engine.forget(KEYS, names)

    def _insisting(self, names: list[str], delete: Callable[[], Any]) -> Any:
        """Lets a deletion outlast a failover. An error in a signal handler would roll its save back."""
        store, began = self._engines.values.store, now()
        try:
            # With IGNORE_EXCEPTIONS, a failure returns None.
            if (result := delete()) is not None:
                store.note(ONLY_SHARD, began, result)
                return result
            failure = store.exceptions.TimeoutError()
        except store.errors as error:
            if not store.is_passing(error):
                raise
            failure = error
        try:
            if now() < began + store.settings.deletion_timeout:
                return finish(store.unlink(names, began))
            store.note(ONLY_SHARD, began, failure)
            raise failure
        except store.errors:
            if self._ignores_errors():
                return None
            raise

    def _reading(self, read: Callable[[], Any], missing: Any, key: Any = None) -> Any:
        reads = self._engines.reads
        try:
            return reads.of_session(read) if is_session(key) else reads.once(read)
        except reads.requests.errors as error:
            if not self._ignores_errors():
                raise
            self._log_ignored(error)
            return missing

    def _sweep(self, pattern: str, keeps_shared: bool = False, page: int | None = None) -> int | None:
        store = self._engines.values.store
        try:
            return finish(store.delete_matching(pattern, keeps_shared=keeps_shared, page=page))
        except store.errors as error:
            if not self._ignores_errors():
                raise
            store.warn("A deletion failed, and IGNORE_EXCEPTIONS is set", error)
            return None

    def delete(self, key: Any, version: int | None = None, *args: Any, **options: Any) -> Any:
        delete = partial(super().delete, key, version, *args, **options)
        # With further arguments of django-redis, the key is another cache's, or the request is part of a pipeline.
        if any([*args, *options.values()]):
            return delete()
        # A logout must not depend on the other shards.
        deleted = self._deleting(KEYS, [self._name(key, version)], delete, may_be_parts=not is_session(key))
        return None if deleted is None else bool(deleted)

    def delete_many(self, keys: Iterable[Any], version: int | None = None, *args: Any, **options: Any) -> Any:
        keys = list(keys)
        delete = partial(super().delete_many, keys, version, *args, **options)
        return (
            delete()
            if any([*args, *options.values()])
            else self._deleting(KEYS, [self._name(it, version) for it in keys], delete, may_be_parts=True)
        )

    def delete_pattern(self, pattern: str, *args: Any, **options: Any) -> Any:
        """Deletes the keys that match a glob pattern, and returns their number."""
        given = dict(zip(["version", "prefix", "client"], args)) | options
        delete = partial(super().delete_pattern, pattern, *args, **options)
        return (
            delete()
            if given.get("client")
            else self._deleting(MATCHES, [self._pattern(pattern, given.get("version"), given.get("prefix"))], delete)
        )

    def clear(self) -> Any:
        """Deletes this back end's keys in all versions, apart from those that regions share."""
        patterns = self._own_patterns()
        counts = [self._deleting(CLEARS, [it], partial(self._sweep, it, keeps_shared=True)) for it in patterns]
        return None if None in counts else True

    def _writing(self, key: Any, version: int | None, write: Callable[[], Any], is_lock: bool) -> Any:
        store, name = self._engines.values.store, self._name(key, version)
        self._store_held(name)
        was_lock = name in store.backlog.writes.locks
        # Django creates a session with `add`, and its deletion at a logout must last.
        result = store.backlog.writes.record(name, write, is_lock and not is_session(key))
        if result and store.backlog.markers and was_lock and not is_lock:
            finish(store.backlog.markers.unmark(store, name))
        return result

    def _adding(self, key: Any, value: Any, timeout: Any, version: int | None, plain: Callable[[], Any]) -> Any:
        """Creates a key together with its marker. `plain` does without one."""
        store, name, ttl = self._engines.values.store, self._name(key, version), self._seconds(timeout)
        markers, expiry = store.backlog.markers, 0
        request = markers and ttl != 0 and not is_session(key) and markers.adding(name, store.encode(value) or b"", ttl)

        def add() -> Any:
            nonlocal expiry
            if not request:
                return plain()
            [reply] = finish(store.send([request], store.settings.deletion_timeout))
            if not isinstance(reply, Exception):
                expiry = reply or 0
                return reply is not None
            if not store.is_outage(reply):
                return plain()
            if not self._ignores_errors():
                raise reply
            store.warn("The cache's 'add' failed, and IGNORE_EXCEPTIONS is set", reply)
            return None

        result = self._writing(key, version, add, True)
        if expiry:
            # The key may as well be a cached value, whose failed deletion must be repeated.
            store.backlog.writes.take_lock(name, expiry)
        return result

    def add(
        self,
        key: Any,
        value: Any,
        timeout: Any = DEFAULT_TIMEOUT,
        version: int | None = None,
        *args: Any,
        **options: Any,
    ) -> Any:
        add = partial(super().add, key, value, timeout, version, *args, **options)
        # With further arguments of django-redis, the request may be part of a pipeline.
        if any([*args, *options.values()]):
            return self._writing(key, version, add, True)
        return self._adding(key, value, timeout, version, add)

    def set(
        self,
        key: Any,
        value: Any,
        timeout: Any = DEFAULT_TIMEOUT,
        version: int | None = None,
        *args: Any,
        **options: Any,
    ) -> Any:
        write = partial(super().set, key, value, timeout, version, *args, **options)
        if not args and [name for name, it in options.items() if it] == ["nx"]:
            return self._adding(key, value, timeout, version, write)
        return self._writing(key, version, write, bool(options.get("nx")))

    def set_many(
        self, data: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None, *args: Any, **options: Any
    ) -> Any:
        if not self._engines.values.store.backlog.writes.deletions:
            return super().set_many(data, timeout, version, *args, **options)
        # Only `set` tells whether it has succeeded, which decides whether a repeated deletion spares the key.
        return [key for key, value in data.items() if self.set(key, value, timeout, version, *args, **options) is None]

    def lock(self, key: Any, version: int | None = None, *args: Any, **options: Any) -> Any:
        """Returns redis-py's lock, which takes the further options."""
        self._engines.values.store.backlog.writes.take_lock(self._name(key, version))
        return super().lock(key, version, *args, **options)

    def _is_outdated(self, key: Any, version: int | None) -> bool:
        store = self._engines.values.store
        if not (store.backlog.groups or store.backlog.hidden):
            return False
        self._store_held(name := self._name(key, version))
        return store.bypasses(name)

    def get(self, key: Any, default: Any = None, version: int | None = None, *args: Any, **options: Any) -> Any:
        if self._is_outdated(key, version):
            return default
        return self._reading(partial(super().get, key, default, version, *args, **options), default, key)

    def get_many(self, keys: Iterable[Any], version: int | None = None, *args: Any, **options: Any) -> Any:
        wanted = [key for key in keys if not self._is_outdated(key, version)]
        return self._reading(partial(super().get_many, wanted, version, *args, **options), {}) if wanted else {}

    def has_key(self, key: Any, version: int | None = None, *args: Any, **options: Any) -> Any:
        read = partial(super().has_key, key, version, *args, **options)
        return not self._is_outdated(key, version) and self._reading(read, None, key)

    def touch(
        self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None, *args: Any, **options: Any
    ) -> Any:
        return not self._is_outdated(key, version) and super().touch(key, timeout, version, *args, **options)

    def _require_current(self, key: Any, version: int | None) -> None:
        if self._is_outdated(key, version):
            raise ValueError(f"the key {key!r} is not in the cache")

    def incr(self, key: Any, delta: Any = 1, version: int | None = None, *args: Any, **options: Any) -> Any:
        if not options.get("ignore_key_check"):
            self._require_current(key, version)
        return super().incr(key, delta, version, *args, **options)

    def decr(self, key: Any, delta: Any = 1, version: int | None = None, *args: Any, **options: Any) -> Any:
        self._require_current(key, version)
        return super().decr(key, delta, version, *args, **options)

    def stats(self) -> dict[str, float]:
        """Returns this process's counters, which the caching guide describes."""
        return self._engines.values.stats()

    def invalidate_tags(self, *tags: str) -> None:
        """Invalidates the pages, fragments and values with any of the tags. After a `CacheError`, the back end repeats that by itself."""
        finish(self.renders.engine.invalidate_tags(tags))
