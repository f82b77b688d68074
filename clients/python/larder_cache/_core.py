"""The state of one cache that its reads, misses, loads and refreshes share."""

import threading
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any
from uuid import UUID

from ._connections import is_in_memory
from ._crowd import Crowd
from ._kinds import UNKNOWN_TAGS, Kinds
from ._lifetime import Lifetime, Seconds, Ttl
from ._local import Local
from ._names import Names
from ._options import CacheError
from ._outage import Outage
from ._parts import Parts, bequeath, builders
from ._runtime import now
from ._store import Entry, Store
from ._tags import TAGS_MAX, fitted, scoped_tags

Key = str | int | UUID
# Returns the encoded values of the keys that wait in a write-behind queue, or None if that cannot be read.
Pending = Callable[[Sequence[str]], Awaitable[dict[str, bytes | None] | None]]


class Core:
    def __init__(self, store: Store, prefix: str, limited_with: "Core | None", shared_scope: str | None) -> None:
        """The loads of `limited_with` and of this cache count together for `max_loads`."""
        self.store, self.runtime, self.settings = store, store.runtime, store.settings
        self.prefix, self.scope, self.limited_with = prefix, store.settings.tag_scope or "", limited_with
        self.shared_scope = None if shared_scope == self.scope else shared_scope
        store.scopes = {self.scope, self.shared_scope} - {None}
        self.names = Names(self.runtime.client, prefix)
        self.kinds = Kinds(self.settings)
        self.is_closed = False
        self.pending: Pending | None = None
        self.reset()

    def reset(self) -> None:
        settings, has_server = self.settings, not is_in_memory(self.runtime.client)
        self.lock = threading.Lock()
        self.crowds: dict[str, Crowd] = {}
        self.store.orphans.reset()
        self.fallback_loads = self.runtime.semaphore(settings.max_fallback_loads)
        self.load_slots = self.runtime.semaphore(settings.max_loads) if settings.max_loads else None
        self.local = Local(self.store, self.prefix) if settings.local_ttl and has_server else None
        self.outage = Outage(self.store, self.scope) if settings.outage_ttl and has_server else None

    def check_open(self) -> None:
        if self.is_closed:
            raise CacheError("the cache is closed")

    def name(self, key: Key) -> str:
        if not isinstance(key, (str, int, UUID)):
            raise TypeError(f"a key must be a string, an integer or a UUID, not {type(key).__name__}")
        name = f"{self.prefix}{key}"
        if self.names.inner and (other := self.names.other_cache(name)):
            raise ValueError(
                f"a key of the cache {self.prefix[:-1]!r} falls under the cache {other!r}: use that cache, or rename one of the two"
            )
        return name

    def scoped(self, tags: Iterable[str]) -> list[str]:
        return scoped_tags((self.scope, self.shared_scope), tags)

    def lifetime(self, keys: Iterable[Key], ttl: Ttl | None, stale: Seconds | None) -> Lifetime:
        if ttl is not None:
            return Lifetime(ttl, self.settings.stale if stale is None else stale)
        return self.kinds.lifetime([self.name(it) for it in keys], ttl, stale)

    def fitted(self, tags: tuple[str, ...], own: Sequence[str]) -> tuple[str, ...]:
        """A value keeps its own tags in its own scope, where the libraries of every release invalidate them."""
        return tags if len(tags) <= TAGS_MAX else fitted(tags, {it for it in own if it.startswith(self.scope + ":")})

    def with_declared(self, key: Key, name: str, tags: tuple[str, ...], own: Sequence[str]) -> tuple[str, ...] | None:
        """Adds the key's declared tags to those of its call. Returns None if the value must not be stored, as its tags are unknown."""
        if not self.kinds.has_tags:
            return self.fitted(tags, own)
        if (declared := self.kinds.tags(key, name, bool(own))) is None:
            self.store.warn_once(UNKNOWN_TAGS)
            return None
        scoped = self.scoped(declared)
        return self.fitted(tuple(dict.fromkeys([*tags, *scoped])), [*own, *scoped])

    def crowd(self, name: str) -> Crowd:
        return self.crowds.get(name) or self.crowds.setdefault(name, Crowd())

    def dismiss(self, name: str, crowd: Crowd) -> None:
        if not crowd.waiters and not crowd.loads and self.crowds.get(name) is crowd:
            del self.crowds[name]

    def handed(self, entry: Entry, tags: Sequence[str]) -> Entry:
        """Every value passes here on its way to a caller, which may be building another."""
        if builders():
            bequeath([*(entry.tags or ()), *self.scoped(tags)], entry.as_of)
        return entry

    def hand_tags(self, own: Iterable[str], inherited: Iterable[str] = ()) -> None:
        """A caller that catches the error of a load may cache what it builds instead, which depends on the same tags."""
        if builders():
            bequeath(inherited)
            # An invalid tag may be the cause of that error.
            with suppress(TypeError, ValueError):
                bequeath(self.scoped(own))

    @contextmanager
    def uncached(self, tags: Sequence[str]) -> Iterator[None]:
        """Surrounds a call that bypasses the cache. It may still add tags, and an outer value inherits them."""
        parts = Parts(tags)
        try:
            with parts:
                yield
        finally:
            self.hand_tags(parts.own)

    async def fetch(
        self, loader: Callable[[Any], Any], keys: dict[str, Any], is_batch: bool, is_down: bool
    ) -> tuple[dict[str, Any], bool]:
        """Returns the values of the source or of its queued writes, and whether they are known to be the newest."""
        pending: dict[str, bytes | None] | None = {}
        if self.pending:
            pending = None if is_down else await self.pending(list(keys))
        values, is_newest = {}, pending is not None
        for name, data in (pending or {}).items():
            try:
                values[name] = self.store.decode_queued(data)
            except Exception as error:  # noqa: BLE001 - a codec may raise anything
                self.store.warn("A queued write cannot be decoded, so its key is loaded without it", error)
                is_newest = False
        if wanted := {name: key for name, key in keys.items() if name not in values}:
            began = now()
            try:
                result = await self.runtime.call(
                    loader, list(wanted.values()) if is_batch else next(iter(wanted.values()))
                )
            finally:
                self.store.counts["load_seconds"] += now() - began
            if is_batch and not hasattr(result, "items"):
                raise TypeError(
                    f"a loader of several keys must return a dict from keys to values, not {type(result).__name__}"
                )
            found = (
                {self.name(key): value for key, value in result.items()} if is_batch else dict.fromkeys(wanted, result)
            )
            values |= {name: found.get(name) for name in wanted}
        return values, is_newest
