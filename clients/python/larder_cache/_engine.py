"""Serves hits and invalidations, and shares requests among the callers in one process.

A caller may join a request that began before an invalidation, even one by another process. It therefore accepts the result
only if `Entry.valid_at` is later than the start of its own call. Otherwise it shares the next request, which is new enough.
"""

import functools
import itertools
import math
import os
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any
from uuid import UUID
from weakref import WeakSet

from ._backlog import KEYS, Author, Group, backlogs
from ._connections import is_in_memory
from ._crowd import Crowd
from ._frameworks import open_transactions
from ._globs import escaped
from ._lifetime import Lifetime
from ._loading import TOO_LATE, Call, checked_tags
from ._local import Local, tag_changes
from ._miss import Miss
from ._options import CacheError, CacheTimeout
from ._parts import Parts, bequeath, builders
from ._refreshes import Refreshes
from ._runtime import Threads, Work, finish, log, now
from ._store import Entry, Outcome, Store, refuse_shared, scoped_tags
from ._writes import Since

REFRESH_CHECKS_MAX = 1000
UNWARMED = "the cache cannot be warmed: it is unavailable or full, or a failed invalidation is still being repeated"
DEFERRED = "An invalidation at the end of a transaction failed, and is repeated in the background"
Key = str | int | UUID


@dataclass(slots=True)
class Flight:
    """A shared request. If it ends without an entry, a waiter takes over."""

    event: Any = None
    entry: Entry | None = None


class Engine:
    def __init__(self, store: Store, prefix: str, everything: Sequence[str]) -> None:
        """The patterns `everything` empty the cache if the backlog of failed invalidations overflows."""
        self.store, self.runtime, self.settings = store, store.runtime, store.settings
        self.prefix, self.scope, self.everything = prefix, store.settings.tag_scope or "", everything
        self.author = Author(f"the cache {prefix[:-1]!r}" if prefix else "Django's cache")
        self.is_closed = False
        self.reset()
        store.backlog.join(self)
        engines.add(self)

    def reset(self) -> None:
        self.lock = threading.Lock()
        self.flights: dict[str, Flight] = {}
        self.crowds: dict[str, Crowd] = {}
        self.refresh_checks: dict[str, float] = {}
        # Each event is set when its invalidation has succeeded or reached the backlog.
        self.invalidations: set[Any] = set()
        self.store.orphans.reset()
        self.fallback_loads = self.runtime.semaphore(self.settings.max_fallback_loads)
        self.refreshes = Refreshes(self)
        self.local = Local(self.store, self.prefix) if self.settings.local_ttl and not is_in_memory(self.runtime.client) else None

    def check_open(self) -> None:
        if self.is_closed:
            raise CacheError("the cache is closed")

    def name(self, key: Key) -> str:
        if not isinstance(key, (str, int, UUID)):
            raise TypeError(f"a key must be a string, an integer or a UUID, not {type(key).__name__}")
        return f"{self.prefix}{key}"

    def scoped(self, tags: Iterable[str]) -> list[str]:
        return scoped_tags(self.scope, tags)

    def crowd(self, name: str) -> Crowd:
        return self.crowds.get(name) or self.crowds.setdefault(name, Crowd())

    def dismiss(self, name: str, crowd: Crowd) -> None:
        if not crowd.waiters and not crowd.loads and self.crowds.get(name) is crowd:
            del self.crowds[name]

    def handed(self, entry: Entry, call: Call | None) -> Entry:
        """Every value passes here on its way to a caller, which may be building another."""
        if builders():
            bequeath([*(entry.tags or ()), *self.scoped(call.tags if call else ())])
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
            with parts.collecting():
                yield
        finally:
            self.hand_tags(parts.own)

    async def kept(self, local: Local, name: str, ttl: float) -> Entry | None:
        # A notice may still be on its way, and a loader would store what it builds from the old copy for a whole TTL.
        if builders():
            return None
        await local.prepare()
        return local.get(name, ttl)

    async def peek(self, key: Key, default: Any) -> Any:
        self.check_open()
        name = self.name(key)
        if self.local and (kept := await self.kept(self.local, name, math.inf)):
            self.store.count("hits")
            return self.store.decode(kept.data)
        entry = await self.store.peek(name)
        # No refresh would follow, so a stale value counts as missing.
        if entry.state != "hit" or entry.is_stale:
            self.store.count("misses")
            return default
        if self.local:
            self.local.put(name, entry)
        self.store.count("hits")
        return self.handed(entry, None).value

    async def put(self, key: Key, value: Any, lifetime: Lifetime, tags: Sequence[str]) -> None:
        self.check_open()
        name = self.name(key)
        await self.invalidating(self.store.put(name, value, lifetime, self.scoped(checked_tags(tags))), KEYS, [name])

    async def get(self, key: Key, call: Call) -> Any:
        self.check_open()
        name = self.name(key)
        if self.local and (kept := await self.kept(self.local, name, call.lifetime.ttl)):
            self.store.count("hits")
            return self.store.decode(kept.data)
        while True:
            with self.lock:
                flight = self.flights.get(name)
                if flight is None:
                    flight = self.flights[name] = Flight()
                    break
                flight.event = flight.event or self.runtime.event()
            if not await self.runtime.wait(flight.event, call.deadline):
                # A request that never returns must not block its key for ever.
                self.detach(name, flight)
                raise CacheTimeout(TOO_LATE)
            if flight.entry and flight.entry.state != "hit":
                entry = Entry("busy") if flight.entry.token else flight.entry
                return (await Miss(self, call, {name: key}).values({name: entry}))[name]
            if flight.entry and call.accepts(flight.entry):
                self.store.count("hits")
                return self.store.decode(self.handed(flight.entry, call).data)

        try:
            entry = flight.entry = (await self.store.read((name,), bool(call.tags), False, call.lifetime.stale > 0))[0]
        finally:
            self.detach(name, flight)
            if flight.event:
                flight.event.set()
        if entry.is_stale:
            entry = (await self.check_refreshes({name: entry}, call))[name]
        if entry.token:
            entry = (await self.refreshes.take_over({name: entry}, {name: key}, call))[name]
        if entry.state != "hit" or entry.token:
            return (await Miss(self, call, {name: key}).values({name: entry}))[name]
        if self.local:
            self.local.put(name, entry)
        self.store.count("hits")
        return self.handed(entry, call).value

    async def get_many(self, keys: Iterable[Any], call: Call) -> dict[Any, Any]:
        if isinstance(keys, str):
            raise TypeError("keys must be a list")
        self.check_open()
        call.is_batch = True
        names = {key: self.name(key) for key in keys}
        by_name = {name: key for key, name in names.items()}
        values, unserved = {}, {}
        if self.local and not call.is_warming:
            values = {name: self.store.decode(kept.data) for name in by_name if (kept := await self.kept(self.local, name, call.lifetime.ttl))}
        missing = [name for name in by_name if name not in values]
        entries = dict(zip(missing, await self.store.read(missing, bool(call.tags), False, call.lifetime.stale > 0))) if missing else {}
        if call.is_warming and any(entry.state == "down" for entry in entries.values()):
            await self.store.release(entries)
            raise CacheError(UNWARMED)
        for name, entry in (await self.refreshes.take_over(await self.check_refreshes(entries, call), by_name, call)).items():
            if entry.state != "hit" or entry.token:
                unserved[name] = entry
                continue
            values[name] = self.handed(entry, call).value
            if self.local:
                self.local.put(name, entry)
        for _ in values:
            self.store.count("hits")
        if unserved:
            values |= await Miss(self, call, by_name).values(unserved)
        return {key: values[name] for key, name in names.items()}

    async def warm(self, keys: Iterable[Any], new_call: Callable[[], Call], batch_size: int) -> int:
        """Each batch is a call with a deadline of its own. Only one runs at a time, which spares the source."""
        if isinstance(keys, str):
            raise TypeError("keys must be a list")
        if batch_size < 1:
            raise ValueError("batch_size must be at least 1")
        self.check_open()
        rest, stored = iter(keys), 0
        while batch := list(itertools.islice(rest, batch_size)):
            outcomes = await self.warm_batch(batch, new_call())
            # An invalidation or a restart of the server has ended these leases.
            if refused := [key for key in batch if outcomes.get(self.name(key)) == "refused"]:
                outcomes |= await self.warm_batch(refused, new_call())
            stored += list(outcomes.values()).count("stored")
        return stored

    async def warm_batch(self, keys: list[Any], call: Call) -> dict[str, Outcome]:
        call.is_warming = True
        await self.store.backlog.repeat(self.store)
        self.store.end_pauses(map(self.name, keys))
        await self.get_many(keys, call)
        if "failed" in call.outcomes.values():
            raise CacheError(UNWARMED)
        return call.outcomes

    async def check_refreshes(self, entries: dict[str, Entry], call: Call) -> dict[str, Entry]:
        """Gets tokens for the stale entries whose refresh is overdue, so that a hung one does not keep them stale."""
        max_wait = self.settings.max_wait
        stale = [name for name, entry in entries.items() if entry.is_stale]
        if not stale or any(entry.token for entry in entries.values()):
            return entries
        due = [name for name in stale if not self.store.is_resting(name) and self.claim_refresh_check(name)]
        for name, entry in zip(due, await self.store.read(due, bool(call.tags), shares=True)):
            if entry.owns_lease() or entry.state == "hit" and now() >= entry.leased_at + max_wait:
                entries[name] = entry
        return entries

    def claim_refresh_check(self, name: str) -> bool:
        with self.lock:
            crowd = self.crowds.get(name)
            if now() < self.refresh_checks.get(name, -math.inf) or crowd and any(load.entry.lease for load in crowd.loads):
                return False
            if len(self.refresh_checks) >= REFRESH_CHECKS_MAX:
                self.refresh_checks.clear()
            self.refresh_checks[name] = now() + self.settings.max_wait / 4
            return True

    def detach(self, name: str, flight: Flight) -> None:
        with self.lock:
            if self.flights.get(name) is flight:
                del self.flights[name]

    async def invalidate(self, keys: Sequence[Key]) -> None:
        self.check_open()
        names = [self.name(key) for key in keys]
        self.repeat_after_transactions(KEYS, names)
        await self.invalidating(self.store.delete(names), KEYS, names)

    async def invalidate_tags(self, tags: Sequence[str]) -> None:
        self.check_open()
        # A tag that is too long must not reach the backlog.
        self.scoped(tags)
        self.repeat_after_transactions(Group("tags", self.scope), tags)
        await self.invalidating(self.store.delete_tagged(self.scope, tags), Group("tags", self.scope), tags)

    async def invalidate_matching(self, pattern: str) -> None:
        self.check_open()
        whole = escaped(self.prefix) + pattern
        self.repeat_after_transactions(Group("patterns", self.prefix), [whole])
        await self.invalidating(self.store.delete_matching(whole), Group("patterns", self.prefix), [whole])

    async def close(self) -> None:
        if self.is_closed:
            return
        self.is_closed, backlog = True, self.store.backlog
        try:
            await self.refreshes.finish(now() + min(self.settings.max_wait, self.settings.timeout))
            if self.local:
                await self.local.close()
            deadline = now() + self.settings.timeout
            for ended in self.invalidations.copy():
                await self.runtime.wait(ended, deadline)
            await backlog.last_try(self.store, lambda: bool(backlog.groups) if len(backlog.engines) == 1 else backlog.has_items_of(self))
        finally:
            backlog.leave(self)
        if backlog.is_stopped:
            backlog.report_loss()
            self.runtime.disconnect()
        if self.invalidations or backlog.has_items_of(self):
            fate = "their entries stay until their TTLs end" if backlog.is_stopped else "they are repeated only while another cache of its client is open"
            raise CacheError(f"the cache is closed, but some of its invalidations have not succeeded: {fate}")

    def repeat_after_transactions(self, group: Group, items: Sequence[str]) -> None:
        """Until a transaction commits, other callers still load the old rows. The frameworks have transactions only on threads."""
        if items and isinstance(self.runtime, Threads):
            for after in open_transactions():
                after(functools.partial(self.repeat, group, items, self.store.backlog.writes.since(is_in_transaction=True)))

    def repeat(self, group: Group, items: Sequence[str], since: Since) -> None:
        """Never raises, because the transaction has ended."""
        backlog, since.visible_at = self.store.backlog, now()
        # Each further try would hold the request for as long as the first.
        is_down = self.store.failures and now() < self.store.paused_until
        done = set() if is_down else set(finish(backlog.send(self.store, group, dict.fromkeys(items, since))))
        if failed := [it for it in items if it not in done]:
            backlog.add(self, group, failed, since)
            log.warning(DEFERRED)
        self.forget(group, items)

    def forget(self, group: Group, items: Sequence[str]) -> None:
        """Drops what this process knows of invalidated entries."""
        names = items if group == KEYS else None
        with self.lock:
            for name in list(self.flights) if names is None else names:
                self.flights.pop(name, None)
            for name in names or ():
                self.crowds.pop(name, None)
        if group.kind == "tags":
            tag_changes.note(self.scoped(items))
        if self.local:
            self.local.forget(names)

    async def invalidating(self, work: Work[object], group: Group, items: Sequence[str]) -> None:
        ended, since = self.runtime.event(), self.store.backlog.writes.since()
        self.invalidations.add(ended)
        try:
            await work
        except self.store.errors as error:
            refuse_shared(error)
            self.store.backlog.add(self, group, items, since)
            raise CacheError(f"the invalidation failed, and is repeated in the background: {type(error).__name__}: {error}") from error
        except BaseException as error:
            # The caller was cancelled or interrupted. Other errors are those of a value or an argument, which repeating cannot fix.
            if not isinstance(error, Exception | GeneratorExit):
                self.store.backlog.add(self, group, items, since)
            raise
        finally:
            self.invalidations.discard(ended)
            ended.set()
            self.forget(group, items)


engines: WeakSet[Engine] = WeakSet()


def reset_after_fork() -> None:
    """The threads that hold locks and run shared requests do not exist in the child."""
    for backlog in backlogs.values():
        backlog.reset()
    for engine in engines:
        if engine.local and engine.local.listener:
            engine.local.listener.leave_to_parent()
        engine.reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=reset_after_fork)
