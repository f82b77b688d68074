"""Serves hits and invalidations, and shares requests among the callers in one process.

A caller may join a request that began before an invalidation, even one by another process. It therefore accepts the result
only if `Entry.valid_at` is later than the start of its own call. Otherwise it shares the next request, which is new enough.
"""

import math
import os
import re
import threading
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any
from weakref import WeakSet

from ._crowd import Crowd
from ._loading import TOO_LATE, Call, checked_stale, outer_loads
from ._local import Local
from ._miss import Miss
from ._options import CacheError, CacheTimeout
from ._runtime import Work, now
from ._store import Entry, Store

REFRESH_CHECKS_MAX = 1000


@dataclass(slots=True)
class Flight:
    """A shared request. If it ends without an entry, a waiter takes over."""

    event: Any = None
    entry: Entry | None = None


class Engine:
    def __init__(self, store: Store, prefix: str, scope: str) -> None:
        self.store, self.runtime, self.settings = store, store.runtime, store.settings
        self.prefix, self.scope = prefix, scope
        self.reset()
        engines.add(self)

    def reset(self) -> None:
        self.lock = threading.Lock()
        self.flights: dict[str, Flight] = {}
        self.crowds: dict[str, Crowd] = {}
        self.refresh_checks: dict[str, float] = {}
        self.store.orphans.reset()
        self.fallback_loads = self.runtime.semaphore(self.settings.max_fallback_loads)
        self.local = Local(self.store, self.prefix) if self.settings.local_ttl else None

    def name(self, key: str | int) -> str:
        if not isinstance(key, (str, int)):
            raise TypeError(f"a key must be a string or an integer, not {type(key).__name__}")
        return f"{self.prefix}{key}"

    def scoped(self, tags: Iterable[str]) -> list[str]:
        names = [self.scope + ":" + tag for tag in dict.fromkeys(tags)]
        if any(len(name.encode()) > 255 for name in names):
            raise ValueError("a tag with its scope may have at most 255 bytes")
        return names

    def crowd(self, name: str) -> Crowd:
        return self.crowds.get(name) or self.crowds.setdefault(name, Crowd())

    def dismiss(self, name: str, crowd: Crowd) -> None:
        if not crowd.waiters and not crowd.loads and self.crowds.get(name) is crowd:
            del self.crowds[name]

    async def kept(self, local: Local, name: str, ttl: float) -> Entry | None:
        # A notice may still be on its way, and a loader would store what it builds from the old copy for a whole TTL.
        if outer_loads():
            return None
        await local.prepare()
        return local.get(name, ttl)

    async def peek(self, key: str | int, default: Any) -> Any:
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
        return entry.value

    async def put(self, key: str | int, value: Any, ttl: float, stale: float | None, tags: Sequence[str]) -> None:
        name, stale = self.name(key), checked_stale(ttl, stale, tags)
        await self.invalidating(self.store.put(name, value, ttl, stale, self.scoped(tags)), [name])

    async def get(self, key: str | int, call: Call) -> Any:
        name = self.name(key)
        if self.local and (kept := await self.kept(self.local, name, call.ttl)):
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
            if flight.entry and flight.entry.valid_at > call.began:
                self.store.count("hits")
                return self.store.decode(flight.entry.data)

        try:
            entry = flight.entry = (await self.store.read((name,), bool(call.tags)))[0]
        finally:
            self.detach(name, flight)
            if flight.event:
                flight.event.set()
        if entry.is_stale:
            entry = (await self.check_refreshes({name: entry}, call))[name]
        if entry.state != "hit" or entry.token:
            return (await Miss(self, call, {name: key}).values({name: entry}))[name]
        if self.local:
            self.local.put(name, entry)
        self.store.count("hits")
        return entry.value

    async def get_many(self, keys: Iterable[Any], call: Call) -> dict[Any, Any]:
        if isinstance(keys, str):
            raise TypeError("keys must be a list")
        call.is_batch = True
        names = {key: self.name(key) for key in keys}
        by_name = {name: key for key, name in names.items()}
        values, unserved = {}, {}
        if self.local:
            values = {name: self.store.decode(kept.data) for name in by_name if (kept := await self.kept(self.local, name, call.ttl))}
        missing = [name for name in by_name if name not in values]
        entries = dict(zip(missing, await self.store.read(missing, bool(call.tags)))) if missing else {}
        for name, entry in (await self.check_refreshes(entries, call)).items():
            if entry.state != "hit" or entry.token:
                unserved[name] = entry
                continue
            values[name] = entry.value
            if self.local:
                self.local.put(name, entry)
        for _ in values:
            self.store.count("hits")
        if unserved:
            values |= await Miss(self, call, by_name).values(unserved)
        return {key: values[name] for key, name in names.items()}

    async def check_refreshes(self, entries: dict[str, Entry], call: Call) -> dict[str, Entry]:
        """Gets tokens for the stale entries whose refresh is overdue, so that a hung one does not keep them stale."""
        max_wait = self.settings.max_wait
        stale = [name for name, entry in entries.items() if entry.is_stale]
        if not stale or max_wait == math.inf or any(entry.token for entry in entries.values()):
            return entries
        due = [name for name in stale if self.claim_refresh_check(name)]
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

    async def invalidate(self, keys: Sequence[str | int]) -> None:
        names = [self.name(key) for key in keys]
        await self.invalidating(self.store.delete(names), names)

    async def invalidate_tags(self, tags: Sequence[str]) -> None:
        stamps = [f"{self.scope}\0tag:{tag}" for tag in tags]
        await self.invalidating(self.store.delete_tagged(self.scoped(tags), stamps), None)

    async def invalidate_matching(self, pattern: str) -> None:
        literal = re.sub(r"[*?\[\]\\]", r"\\\g<0>", self.prefix)
        await self.invalidating(self.store.delete_matching(literal + pattern), None)

    async def invalidating(self, work: Work[None], names: Sequence[str] | None) -> None:
        try:
            await work
        except self.store.errors as error:
            raise CacheError(f"the invalidation failed and must be repeated: {type(error).__name__}: {error}") from error
        finally:
            with self.lock:
                for name in list(self.flights) if names is None else names:
                    self.flights.pop(name, None)
                for name in names or ():
                    self.crowds.pop(name, None)
            if self.local:
                self.local.forget(names)


engines: WeakSet[Engine] = WeakSet()


def reset_after_fork() -> None:
    """The threads that hold locks and run shared requests do not exist in the child."""
    for engine in engines:
        if engine.local and engine.local.listener:
            engine.local.listener.leave_to_parent()
        engine.reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=reset_after_fork)
