"""Shares requests and loads among the callers in one process.

A caller may join a request that began before an invalidation, even one by another process. It therefore accepts the result
only if `Entry.valid_at` is later than the start of its own call. Otherwise it shares the next request, which is new enough.
"""

import os
import re
import threading
from collections.abc import Callable, Iterable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any
from weakref import WeakSet

from ._local import Local
from ._options import CacheError, CacheTimeout
from ._runtime import Work, now
from ._store import FAILURES, POLL, TAGS_MAX, Entry, Store

TOO_LATE = "no value arrived in time: check the loader, or raise the option 'timeout'"
load_tags: ContextVar[list[str]] = ContextVar("larder_cache.tags")


def add_tags(*tags: str) -> None:
    """Adds tags to what the running loader returns."""
    current = load_tags.get(None)
    if current is None:
        raise RuntimeError("add_tags must be called by a loader, in its own thread or task")
    current.extend(tags)


class Call:
    __slots__ = ("began", "deadline", "is_batch", "loader", "stale", "tags", "ttl")

    def __init__(self, loader: Callable[[Any], Any], ttl: float, stale: float | None, tags: Sequence[str], timeout: float) -> None:
        if stale is None:
            stale = ttl / 2
        if not (ttl > 0 and stale >= 0):
            raise ValueError("ttl must be above 0, and stale at least 0")
        if isinstance(tags, str):
            raise TypeError("tags must be a list of strings")
        self.loader, self.ttl, self.stale, self.tags = loader, ttl, stale, tags
        self.is_batch = False
        self.began = now()
        self.deadline = self.began + timeout


@dataclass(slots=True)
class Flight:
    """A shared request. If it ends with neither an entry nor an error, a waiter takes over."""

    event: Any = None
    entry: Entry | None = None
    error: Exception | None = None


class Engine:
    def __init__(self, store: Store, prefix: str, scope: str) -> None:
        self.store, self.runtime, self.settings = store, store.runtime, store.settings
        self.prefix, self.scope = prefix, scope
        self.reset()
        engines.add(self)

    def reset(self) -> None:
        self.lock = threading.Lock()
        self.flights: dict[str, Flight] = {}
        self.fallback_loads = self.runtime.semaphore(self.settings.max_fallback_loads)
        self.local = Local(self.settings.local_ttl, self.settings.local_size) if self.settings.local_ttl else None

    def name(self, key: str | int) -> str:
        if not isinstance(key, (str, int)):
            raise TypeError(f"a key must be a string or an integer, not {type(key).__name__}")
        return f"{self.prefix}{key}"

    def scoped(self, tags: Iterable[str]) -> list[str]:
        names = [self.scope + ":" + tag for tag in dict.fromkeys(tags)]
        if any(len(name.encode()) > 255 for name in names):
            raise ValueError("a tag with its scope may have at most 255 bytes")
        return names

    async def get(self, key: str | int, call: Call) -> Any:
        name = self.name(key)
        if self.local and (kept := self.local.get(name, call.ttl)):
            return self.store.decode(kept.data)
        if (self, name) in loading.get():
            # The outer load holds the lease, and would wait for itself.
            return await self.runtime.call(call.loader, key)
        while True:
            with self.lock:
                flight = self.flights.get(name)
                if flight is None:
                    flight = self.flights[name] = Flight()
                    break
                flight.event = flight.event or self.runtime.event()
            if not await self.runtime.wait(flight.event, call.deadline):
                # A loader that never returns must not block its key for ever.
                self.detach(name, flight)
                raise CacheTimeout(TOO_LATE)
            if flight.error:
                raise flight.error
            if flight.entry and flight.entry.valid_at > call.began:
                return self.store.decode(flight.entry.data)

        try:
            while (entry := (await self.store.read((name,), bool(call.tags)))[0]).state == "busy":
                await self.pause(call)
        except BaseException:
            self.land(name, flight, None)
            raise
        if entry.state == "hit":
            self.land(name, flight, entry)
            if entry.token:
                entry = (await self.load_or_stale({name: key}, {name: entry}, call))[name]
            return entry.value
        loaded = await self.runtime.within(self.load_shared(name, key, entry, call, flight), call.deadline)
        if loaded is None:
            self.detach(name, flight)
            raise CacheTimeout(TOO_LATE)
        return loaded.value

    async def get_many(self, keys: Iterable[Any], call: Call) -> dict[Any, Any]:
        if isinstance(keys, str):
            raise TypeError("keys must be a list")
        call.is_batch = True
        names = {key: self.name(key) for key in keys}
        by_name = {name: key for key, name in names.items()}
        values = {}
        for name in by_name:
            if self.local and (kept := self.local.get(name, call.ttl)):
                values[name] = self.store.decode(kept.data)
        while missing := [name for name in by_name if name not in values]:
            entries = dict(zip(missing, await self.store.read(missing, bool(call.tags))))
            # Loading before waiting keeps two overlapping batches from waiting for each other.
            if own := {name: it for name, it in entries.items() if it.token or it.state in ("miss", "down")}:
                entries |= await self.load_or_stale(by_name, own, call)
            for name, entry in entries.items():
                if entry.state == "hit":
                    values[name] = entry.value
                    if self.local:
                        self.local.put(name, entry)
            if len(values) < len(by_name) and not own:
                await self.pause(call)
        return {key: values[name] for key, name in names.items()}

    async def pause(self, call: Call) -> None:
        if now() >= call.deadline:
            raise CacheTimeout(TOO_LATE)
        await self.runtime.sleep(POLL)

    def detach(self, name: str, flight: Flight) -> None:
        with self.lock:
            if self.flights.get(name) is flight:
                del self.flights[name]

    def land(self, name: str, flight: Flight, entry: Entry | None) -> None:
        flight.entry = entry
        if self.local and entry:
            self.local.put(name, entry)
        self.detach(name, flight)
        if flight.event:
            flight.event.set()

    async def load_shared(self, name: str, key: Any, entry: Entry, call: Call, flight: Flight) -> Entry:
        loaded = None
        try:
            loaded = (await self.load({name: key}, {name: entry}, call, flight))[name]
            return loaded
        except Exception as error:
            flight.error = error
            raise
        finally:
            self.land(name, flight, loaded)

    async def load_or_stale(self, keys: dict[str, Any], entries: dict[str, Entry], call: Call) -> dict[str, Entry]:
        try:
            loaded = await self.runtime.within(self.load(keys, entries, call), call.deadline)
            if loaded is None:
                raise CacheTimeout(TOO_LATE)
        except Exception as error:
            if any(entry.state != "hit" for entry in entries.values()):
                raise
            self.store.warn("A refresh failed, so the cached value is served", error)
            return entries
        if self.local:
            for name, entry in loaded.items():
                self.local.put(name, entry)
        return loaded

    async def keep_leases(self, entries: dict[str, Entry], done: Any, flight: Flight | None) -> None:
        await self.store.renew(entries, done)
        if flight and not done.is_set():
            # The value will be refused, so the waiters ask the server again.
            self.land(next(iter(entries)), flight, None)

    async def load(self, keys: dict[str, Any], entries: dict[str, Entry], call: Call, flight: Flight | None = None) -> dict[str, Entry]:
        tags, done, permits = list(call.tags), self.runtime.event(), None
        outer = load_tags.set(tags)
        outer_names = loading.set(loading.get() | {(self, name) for name in entries})
        try:
            if any(entry.token for entry in entries.values()):
                self.runtime.spawn(self.keep_leases(entries, done, flight))
            # A nested load takes no permit, because the outer loads might hold them all.
            if any(entry.state == "down" for entry in entries.values()) and not has_permit.get():
                if not await self.runtime.acquire(self.fallback_loads, call.deadline):
                    raise CacheTimeout("the cache is unavailable, and 'max_fallback_loads' loads are already running")
                permits = self.fallback_loads
                has_permit.set(True)
            began, wanted, loaded = now(), [keys[name] for name in entries], {}
            result = await self.runtime.call(call.loader, wanted if call.is_batch else wanted[0])
            if call.is_batch:
                result = {self.name(key): value for key, value in result.items()}
            for name, entry in entries.items():
                data = self.store.encode(result.get(name) if call.is_batch else result)
                loaded[name] = Entry("hit", began, data, entry.token, self.store.decode(data))
            if len(scoped := self.scoped(tags)) > TAGS_MAX:
                raise ValueError(f"an entry may have at most {TAGS_MAX} tags")
            storable = {name: it for name, it in loaded.items() if entries[name].state != "down"}
            await self.store.write(storable, call.ttl, call.stale, scoped)
            return loaded
        except BaseException:
            await self.store.release(entries)
            raise
        finally:
            done.set()
            load_tags.reset(outer)
            loading.reset(outer_names)
            if permits:
                has_permit.set(False)
                permits.release()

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
        except FAILURES as error:
            raise CacheError(f"the invalidation failed and must be repeated: {type(error).__name__}: {error}") from error
        finally:
            with self.lock:
                for name in list(self.flights) if names is None else names:
                    self.flights.pop(name, None)
            if self.local:
                self.local.forget(names)


has_permit: ContextVar[bool] = ContextVar("larder_cache.permit", default=False)
loading: ContextVar[frozenset[tuple[Engine, str]]] = ContextVar("larder_cache.loading", default=frozenset())
engines: WeakSet[Engine] = WeakSet()


def reset_after_fork() -> None:
    """The threads that hold locks and run shared requests do not exist in the child."""
    for engine in engines:
        engine.reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=reset_after_fork)
