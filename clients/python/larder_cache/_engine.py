"""Serves hits and invalidations, and shares requests among the callers in one process.

A caller may join a request that began before an invalidation, even one by another process. It therefore accepts the result
only if `Entry.valid_at` is later than the start of its own call. Otherwise it shares the next request, which is new enough.
"""

import asyncio
import functools
import itertools
import math
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any
from weakref import WeakSet

from ._backlog import KEYS, Author, Group, backlogs
from ._changes import changes
from ._commits import Repeat
from ._core import Core, Key
from ._following import watch_queries
from ._frameworks import django_transaction, is_in_transaction, open_transactions, watch_transactions
from ._globs import escaped
from ._lifetime import Lifetime, Seconds, Ttl
from ._loading import TOO_LATE, Call, checked_tags
from ._local import Local, tag_changes
from ._miss import Miss, load_first
from ._options import CacheError, CacheTimeout
from ._parts import Parts, bequeath_keys, builders
from ._refreshes import Refreshes
from ._replicas import Replicas
from ._requests import KNOWN_OUTAGE
from ._runtime import Command, Threads, Work, finish, log, now
from ._store import UNLOADED, Entry, Outcome, Store, TagsOf, refuse_shared
from ._tags import tag_of_key, with_families
from ._writes import Since

NewCall = Callable[[list[Any]], Call]
REFRESH_CHECKS_MAX = 1000
UNWARMED = "the loaded values cannot be stored: the cache is unavailable or full, or a failed invalidation is still being repeated"
DEFERRED = "An invalidation at the end of a transaction failed, and is repeated in the background"


@dataclass(slots=True)
class Flight:
    """A shared request. If it ends without an entry, a waiter takes over."""

    # The server learns from the request that the value becomes part of another.
    is_part: bool
    event: Any = None
    entry: Entry | None = None


class Engine(Core):
    def __init__(
        self,
        store: Store,
        prefix: str,
        everything: Sequence[str],
        replicas: Store | None = None,
        limited_with: Core | None = None,
        shared_scope: str | None = None,
    ) -> None:
        """The patterns `everything` empty the cache if the backlog of failed invalidations overflows."""
        super().__init__(store, prefix, limited_with, shared_scope)
        self.everything, self.emptying = everything, Group("patterns", prefix)
        self.author = Author(f"the cache {prefix[:-1]!r}" if prefix else "Django's cache")
        self.replicas = Replicas(replicas, store, self.scope) if replicas else None
        store.backlog.join(self)
        engines.add(self)
        watch_transactions()
        if self.settings.follow:
            watch_queries()

    def reset(self) -> None:
        super().reset()
        self.flights: dict[str, Flight] = {}
        self.refresh_checks: dict[str, float] = {}
        # Each event is set when its invalidation has succeeded or reached the backlog.
        self.invalidations: set[Any] = set()
        self.refreshes = Refreshes(self)

    def stats(self) -> dict[str, float]:
        return {**self.store.counts, "queued_invalidations": self.store.backlog.length()}

    def call(
        self,
        loader: Callable[[Any], Any],
        keys: Iterable[Key],
        ttl: Ttl | None,
        stale: Seconds | None,
        tags: Sequence[str],
    ) -> Call:
        return Call(loader, self.lifetime(keys, ttl, stale), tags, self.settings.timeout)

    async def kept(self, local: Local, name: str, ttl: float) -> Entry | None:
        # A notice may still be on its way, and a loader would store what it builds from the old copy for a whole TTL.
        if builders() or self.store.backlog.hidden and self.store.backlog.hidden_here():
            return None
        await local.prepare()
        entry = local.get(name, ttl)
        if entry and self.outage:
            self.outage.keep(name, entry, local.confirmed_at())
        return entry

    def served(self, name: str, entry: Entry, tags: Sequence[str]) -> Any:
        """Returns the value of a hit that this caller has read from a server."""
        if self.local:
            self.local.put(name, entry)
        if self.outage:
            self.outage.keep(name, entry)
        self.store.count_hit(entry)
        return self.handed(entry, tags).value

    def served_copy(self, copy: Entry) -> Any:
        self.store.count_hit(copy)
        self.store.count("outage_hits")
        return self.store.decode(copy.data)

    async def from_replicas(self, names: Sequence[str]) -> dict[str, Any]:
        found = await self.replicas.read(names) if self.replicas and not self.store.is_out else {}
        return {name: self.served(name, entry, ()) for name, entry in found.items()}

    async def announce_part(self, key: Key) -> None:
        """Lets an outer value go with a key whose entry the caller does not use. The server learns of a part only by a read."""
        if builders():
            bequeath_keys([name := f"{self.prefix}{key}"])
            self.hand_tags(self.kinds.tags(key, name, True) or ())
            await self.store.peek(name)

    async def peek(self, key: Key, default: Any) -> Any:
        self.check_open()
        name = self.name(key)
        bequeath_keys([name])
        if not self.store.hides(name):
            if self.local and (kept := await self.kept(self.local, name, math.inf)):
                self.store.count("hits")
                return self.store.decode(kept.data)
            if self.replicas and (found := await self.from_replicas([name])):
                return found[name]
            entry = await self.store.peek(name)
            # No refresh would follow, so a stale value counts as missing.
            if entry.state == "hit" and not entry.is_stale:
                return self.served(name, entry, ())
            if self.outage and (copy := self.outage.instead_of(name, entry, 0)):
                return self.served_copy(copy)
        self.store.count("misses")
        return default

    async def get(self, key: Key, call: Call) -> Any:
        self.check_open()
        name = self.name(key)
        if is_part := bool(builders()):
            bequeath_keys([name])
        hidden = self.store.backlog.hidden and self.store.backlog.hidden_here()
        if hidden and self.store.hides(name):
            return (await self.load_aside(call, {name: key}))[name]
        if self.local and (kept := await self.kept(self.local, name, call.lifetime.ttl)):
            self.store.count("hits")
            return self.store.decode(kept.data)
        if self.replicas and (found := await self.from_replicas([name])):
            return found[name]
        while True:
            # A request from before the outage may still be waiting for its timeout.
            if self.store.is_out:
                return (await self.miss(call, {name: key}, {name: Entry("down")}))[name]
            with self.lock:
                flight = self.flights.get(name)
                if flight is None or hidden or is_part and not flight.is_part:
                    flight = self.flights[name] = Flight(is_part)
                    break
                flight.event = flight.event or self.runtime.event()
            if not await self.runtime.wait(flight.event, call.deadline):
                # A request that never returns must not block its key for ever.
                self.detach(name, flight)
                raise CacheTimeout(TOO_LATE)
            if flight.entry and flight.entry.state != "hit":
                entry = Entry("busy") if flight.entry.token else flight.entry
                return (await self.miss(call, {name: key}, {name: entry}))[name]
            if flight.entry and call.accepts(flight.entry):
                self.store.count_hit(flight.entry)
                return self.store.decode(self.handed(flight.entry, call.tags).data)

        try:
            entry = flight.entry = await self.store.read_one(name, bool(call.tags), call.lifetime.stale > 0)
        finally:
            self.detach(name, flight)
            if flight.event:
                flight.event.set()
        is_leased = entry.state == "miss" and entry.token and not self.outage
        if is_leased and (loaded := await load_first(self, call, name, key, entry)):
            return self.handed(loaded, call.tags).value
        if entry.is_stale:
            entry = (await self.check_refreshes({name: entry}, call))[name]
        if entry.token:
            entry = (await self.refreshes.take_over({name: entry}, {name: key}, call))[name]
        if entry.state != "hit" or entry.token:
            return (await self.miss(call, {name: key}, {name: entry}))[name]
        return self.served(name, entry, call.tags)

    async def get_batch(self, keys: Iterable[Any], new_call: NewCall) -> dict[Any, Any]:
        if isinstance(keys, str):
            raise TypeError("keys must be a list")
        self.check_open()
        return await self.get_many(batch, new_call(batch)) if (batch := list(keys)) else {}

    async def get_many(self, keys: list[Any], call: Call) -> dict[Any, Any]:
        self.check_open()
        call.is_batch = True
        names = {key: self.name(key) for key in keys}
        by_name = {name: key for key, name in names.items()}
        values, unserved = {}, {}
        if builders():
            bequeath_keys(by_name)
        if not call.is_warming:
            if hidden := {name: key for name, key in by_name.items() if self.store.hides(name)}:
                values = await self.load_aside(call, hidden)
            for name in by_name:
                if self.local and name not in hidden and (kept := await self.kept(self.local, name, call.lifetime.ttl)):
                    self.store.count("hits")
                    values[name] = self.store.decode(kept.data)
            values |= await self.from_replicas([name for name in by_name if name not in values])
        missing = [name for name in by_name if name not in values]
        entries = (
            dict(zip(missing, await self.store.read(missing, bool(call.tags), False, call.lifetime.stale > 0)))
            if missing
            else {}
        )
        if call.is_warming and any(entry.state == "down" for entry in entries.values()):
            await self.store.release(entries)
            raise CacheError(UNWARMED)
        for name, entry in (
            await self.refreshes.take_over(await self.check_refreshes(entries, call), by_name, call)
        ).items():
            if entry.state != "hit" or entry.token:
                unserved[name] = entry
            else:
                values[name] = self.served(name, entry, call.tags)
        if unserved:
            values |= await self.miss(call, by_name, unserved)
        return {key: values[name] for key, name in names.items()}

    async def miss(self, call: Call, keys: dict[str, Any], entries: dict[str, Entry]) -> dict[str, Any]:
        """Finds the values that the server has not supplied."""
        if not self.outage or call.is_warming:
            return await Miss(self, self.refreshes, call, keys).values(entries)
        copies = {
            name: copy
            for name, entry in entries.items()
            if (copy := self.outage.instead_of(name, entry, call.lifetime.stale))
        }
        due = {
            name: entries[name]
            for name, copy in copies.items()
            if copy.is_stale and name not in self.crowds and not self.store.is_resting(name)
        }
        if due and self.settings.background_refresh:
            self.refreshes.start(due, keys, call)
            due = {}
        wanted, values = {name: entry for name, entry in entries.items() if name not in copies} | due, {}
        try:
            values = await Miss(self, self.refreshes, call, keys).values(wanted) if wanted else {}
        except Exception as error:
            if len(wanted) > len(due):
                raise
            self.store.warn("A refresh failed, so the cached value is served", error)
        return {name: self.served_copy(copy) for name, copy in copies.items() if name not in values} | values

    async def load_aside(self, call: Call, keys: dict[str, Any]) -> dict[str, Any]:
        """Loads within a transaction that has invalidated the keys. It sees other rows than other callers, so nothing is shared."""
        for _ in keys:
            self.store.count("misses")
        self.store.count("loads")
        with self.uncached(call.tags):
            values, _ = await self.fetch(call.loader, keys, call.is_batch, False)
        return {name: self.store.decode(self.store.encode(value)) for name, value in values.items()}

    async def refresh(self, key: Key, call: Call) -> Any:
        self.check_open()
        name, call.is_warming = self.name(key), True
        # The rows of an open transaction may never be committed.
        is_uncommitted = isinstance(self.runtime, Threads) and is_in_transaction()
        if is_uncommitted:
            await self.invalidate([key])
        if is_uncommitted or self.store.hides(name):
            return (await self.load_aside(call, {name: key}))[name]
        await self.store.backlog.repeat(self.store)
        self.store.end_pauses([name])
        if not (entry := await self.store.force(name, bool(call.tags))):
            await self.invalidate([key])
            [entry] = await self.store.read([name], bool(call.tags))
        if entry.state == "down":
            raise CacheError(UNWARMED)
        value = (await self.miss(call, {name: key}, {name: entry}))[name]
        changes.note("key", [name])
        if "failed" in call.outcomes.values():
            raise CacheError(UNWARMED)
        return value

    async def warm(self, keys: Iterable[Any], new_call: NewCall, batch_size: int) -> int:
        """Each batch is a call with a deadline of its own. Only one runs at a time, which spares the source."""
        if isinstance(keys, str):
            raise TypeError("keys must be a list")
        if batch_size < 1:
            raise ValueError("batch_size must be at least 1")
        self.check_open()
        rest, stored = iter(keys), 0
        while batch := list(itertools.islice(rest, batch_size)):
            outcomes = await self.warm_batch(batch, new_call(batch))
            # An invalidation or a restart of the server has ended these leases.
            if refused := [key for key in batch if outcomes.get(self.name(key)) == "refused"]:
                outcomes |= await self.warm_batch(refused, new_call(refused))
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
            if (
                now() < self.refresh_checks.get(name, -math.inf)
                or crowd
                and any(load.entry.lease for load in crowd.loads)
            ):
                return False
            if len(self.refresh_checks) >= REFRESH_CHECKS_MAX:
                self.refresh_checks.clear()
            self.refresh_checks[name] = now() + self.settings.max_wait / 4
            return True

    def detach(self, name: str, flight: Flight) -> None:
        with self.lock:
            if self.flights.get(name) is flight:
                del self.flights[name]

    def tags_of(self, keys: dict[str, Any], own: Sequence[str], inherited: Iterable[str] = ()) -> TagsOf:
        scoped = self.scoped(checked_tags(own))
        common = tuple(dict.fromkeys([*scoped, *inherited]))
        return lambda name: self.with_declared(keys[name], name, common, scoped)

    def refuse_writes(self) -> None:
        if self.settings.follow:
            raise TypeError(UNLOADED)

    async def put(self, values: Mapping[Any, Any], ttl: Ttl | None, stale: Seconds | None, tags: Sequence[str]) -> None:
        self.check_open()
        self.refuse_writes()
        if keys := {self.name(key): key for key in values}:
            by_name = {name: values[key] for name, key in keys.items()}
            lifetime, tags_of = self.lifetime(values, ttl, stale), self.tags_of(keys, tags)
            await self.invalidating(self.store.put(by_name, lifetime, tags_of), KEYS, list(keys))

    async def write_through(
        self,
        key: Key,
        write: Callable[[Any], Any],
        ttl: Ttl | None,
        stale: Seconds | None,
        tags: Sequence[str],
        version: Callable[[Any], int] | None,
    ) -> Any:
        if self.pending:
            raise TypeError(
                "a cache with a WriteBehind takes no write_through, because an older queued write would undo it: call its write"
            )
        self.refuse_writes()
        name, lifetime = self.name(key), self.lifetime([key], ttl, stale)
        # An invalid tag is refused before the write.
        self.scoped(checked_tags(tags))
        parts = Parts(tags)
        token = await self.reserve(name)
        try:
            with parts:
                value = await self.runtime.call(write, key)
            tags_of = self.tags_of({name: key}, parts.own, parts.inherited)
            condition = version_option(version(value)) if version and value is not None else ()
        except BaseException as error:
            self.repeat_after_transactions(KEYS, [name])
            await self.withdraw(name, error)
            raise
        # The rows of an open transaction may never be committed.
        if isinstance(self.runtime, Threads) and is_in_transaction():
            self.repeat_after_transactions(KEYS, [name])
            token = None
        await self.fill(name, token, value, lifetime, tags_of, condition)
        return value

    async def reserve(self, name: str) -> bytes | None:
        """Begins a write to the source. Without a token, the write can only invalidate the key."""
        self.check_open()
        token = None if self.store.is_failing(name) else await self.store.reserve(name)
        self.forget(KEYS, [name])
        return token

    async def withdraw(self, name: str, error: BaseException) -> None:
        """Ends a write that has failed, and may still have changed the source."""
        if isinstance(error, Exception):
            with suppress(CacheError):
                await self.invalidating(self.store.delete([name]), KEYS, [name])
        elif not isinstance(error, GeneratorExit):
            self.store.backlog.add(self, KEYS, [name], self.store.backlog.writes.since())
            self.forget(KEYS, [name])

    async def fill(
        self,
        name: str,
        token: bytes | None,
        value: Any,
        lifetime: Lifetime,
        tags_of: TagsOf,
        condition: Command = (),
    ) -> None:
        """Ends a write that has succeeded. None is not cached, because a function that returns nothing has not deleted its row."""
        is_stored = token and value is not None
        work = (
            self.store.put({name: value}, lifetime, tags_of, ("TOKEN", token or b"", *condition))
            if is_stored
            else self.store.delete([name])
        )
        await self.invalidating(work, KEYS, [name])

    async def invalidate(self, keys: Sequence[Key]) -> None:
        self.check_open()
        names = [self.name(key) for key in keys]
        self.repeat_after_transactions(KEYS, names)
        await self.invalidating(self.store.delete(names), KEYS, names)

    async def invalidate_tags(self, tags: Sequence[str]) -> None:
        self.check_open()
        # A tag that is too long must not reach the backlog.
        self.scoped(tags)
        group = Group("tags", self.scope, self.shared_scope)
        self.repeat_after_transactions(group, tags)
        await self.invalidating(self.store.delete_tagged(group, tags), group, tags)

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
            if self.outage:
                self.outage.is_closed = True
            if self.replicas:
                self.replicas.store.runtime.disconnect()
            deadline = now() + self.settings.timeout
            for ended in self.invalidations.copy():
                await self.runtime.wait(ended, deadline)
            await backlog.last_try(
                self.store, lambda: bool(backlog.groups) if len(backlog.engines) == 1 else backlog.has_items_of(self)
            )
        finally:
            backlog.leave(self)
        if backlog.is_stopped:
            backlog.report_loss()
            self.runtime.disconnect()
        if self.invalidations or backlog.has_items_of(self):
            fate = (
                "their entries stay until their TTLs end"
                if backlog.is_stopped
                else "they are repeated only while another cache of its client is open"
            )
            raise CacheError(f"the cache is closed, but some of its invalidations have not succeeded: {fate}")

    def repeat_after_transactions(self, group: Group, items: Sequence[str]) -> None:
        """Until a transaction commits, other callers still load the old rows."""
        has_threads = isinstance(self.runtime, Threads)
        for repetitions in open_transactions(has_threads) if items else ():
            since = self.store.backlog.writes.since(is_in_transaction=True)
            if has_threads:
                repeat: Repeat = functools.partial(self.repeat_now, group)
            else:
                # The other tasks of this thread do not see the transaction's rows, so their writes spare no key.
                since.thread = None
                repeat = functools.partial(self.repeat_soon, asyncio.get_running_loop(), group)
            repetitions.add((self, group), repeat, dict.fromkeys(items, since))
        if items and has_threads and (is_open := django_transaction()):
            self.store.backlog.hide(group, items, is_open)

    def repeat_now(self, group: Group, items: dict[str, Since]) -> None:
        finish(self.repeat(group, items, None))

    def repeat_soon(self, loop: asyncio.AbstractEventLoop, group: Group, items: dict[str, Since]) -> Any:
        """The events of a session are no coroutines, and may run on another thread. Returns an event for the loop's own thread."""
        ended = self.runtime.event()
        self.invalidations.add(ended)
        try:
            loop.call_soon_threadsafe(lambda: self.runtime.spawn(self.repeat(group, items, ended)))
        except RuntimeError:
            self.invalidations.discard(ended)
            log.warning("A transaction has outlived its event loop, so its invalidations are not repeated.")
        with suppress(RuntimeError):
            return ended if asyncio.get_running_loop() is loop else None
        return None

    async def repeat(self, group: Group, items: dict[str, Since], ended: Any) -> None:
        """Raises no error, because the transaction has ended."""
        backlog, done = self.store.backlog, set[str]()
        for since in items.values():
            since.visible_at = now()
        backlog.hidden_here()
        try:
            # Each further try would hold the request for as long as the first.
            if not any(map(self.store.is_failing, items)):
                done.update(await backlog.send(self.store, group, items))
        finally:
            failed: dict[Since, list[str]] = {}
            for item in (it for it in items if it not in done):
                failed.setdefault(items[item], []).append(item)
            for since, names in failed.items():
                backlog.add(self, group, names, since)
            if failed:
                log.warning(DEFERRED)
            self.forget(group, list(items))
            if ended:
                self.invalidations.discard(ended)
                ended.set()

    def forget(self, group: Group, items: Sequence[str]) -> None:
        """Drops what this process knows of invalidated entries."""
        names = items if group == KEYS else None
        with self.lock:
            for name in list(self.flights) if names is None else names:
                self.flights.pop(name, None)
            for name in names or ():
                self.crowds.pop(name, None)
        if group.kind in ("tags", "keys"):
            tags = with_families(self.scoped(items) if names is None else [tag_of_key(it) for it in names])
            tag_changes.note(tags)
            changes.note("tag", tags)
        if group.kind == "tags":
            changes.note("scope", [self.scope])
        else:
            changes.note(*(("key", items) if group == KEYS else ("prefix", [self.prefix])))
        if self.local:
            self.local.forget(names)

    async def invalidating(self, work: Work[object], group: Group, items: Sequence[str]) -> None:
        ended, since = self.runtime.event(), self.store.backlog.writes.since()
        self.invalidations.add(ended)
        try:
            if items and self.store.is_known_down(items if group == KEYS else None):
                work.close()
                raise self.store.exceptions.ConnectionError(KNOWN_OUTAGE)
            await work
        except self.store.errors as error:
            refuse_shared(error)
            if self.store.backlog.add(self, group, items, since) and self.outage and not self.store.is_forbidden(error):
                self.store.warn("An invalidation failed, and is repeated in the background", error)
                self.outage.begin(items[0] if group == KEYS else self.prefix)
                return
            raise CacheError(
                f"the invalidation failed, and is repeated in the background: {type(error).__name__}: {error}"
            ) from error
        except BaseException as error:
            # The caller was cancelled or interrupted. Other errors are those of a value or an argument, which repeating cannot fix.
            if not isinstance(error, Exception | GeneratorExit):
                self.store.backlog.add(self, group, items, since)
            raise
        finally:
            self.invalidations.discard(ended)
            ended.set()
            self.forget(group, items)


def version_option(version: object) -> Command:
    """The server has no version 0, and a write without a version is always safe."""
    if not isinstance(version, int) or not 0 <= version < 2**63:
        raise TypeError(f"the function 'version' must return an integer from 0 to 2**63 - 1, not {version!r}")
    return ("VERSION", version) if version else ()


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
