"""Runs a loader, stores its values, and gives its result to the waiters."""

import math
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from dataclasses import replace
from typing import Any

from ._core import Core
from ._crowd import Crowd, Running
from ._following import inherit_earlier, inherit_earlier_in_task, sqlalchemy_links, watch_queries
from ._frameworks import as_request, transaction_age
from ._lifetime import Lifetime, Terms
from ._options import CacheTimeout
from ._parts import Parts, builders
from ._postgres import is_followed
from ._runtime import Tasks, now
from ._store import Entry, Outcome

TOO_LATE = "no value arrived in time: check the loader, or raise the option 'timeout'"
current: ContextVar["Load | None"] = ContextVar("larder_cache.load", default=None)


def outer_loads() -> list["Load"]:
    """The running loads on whose behalf this code runs, innermost first."""
    load = current.get()
    return [it for it in (load, *load.outer) if not it.is_done] if load else []


def checked_tags(tags: Sequence[str]) -> Sequence[str]:
    if isinstance(tags, str):
        raise TypeError("tags must be a list of strings")
    return tags


class Call:
    __slots__ = ("began", "deadline", "follow", "is_batch", "is_warming", "lifetime", "loader", "outcomes", "tags")

    def __init__(self, loader: Callable[[Any], Any], lifetime: Lifetime, tags: Sequence[str], timeout: float) -> None:
        self.loader = loader
        self.lifetime = lifetime
        self.tags = checked_tags(tags)
        self.is_batch = self.is_warming = False
        # None stands for the cache's option.
        self.follow: bool | str | None = None
        self.outcomes: dict[str, Outcome] = {}
        self.began = now()
        self.deadline = self.began + timeout

    def accepts(self, entry: Entry) -> bool:
        """Whether a hit that another caller has read is of use. That caller may have given `stale`, or may have needed no tags."""
        return (
            entry.valid_at > self.began
            and (not entry.is_stale or self.lifetime.stale > 0)
            and (entry.tags is not None or not builders())
        )


class Load:
    """One call of a loader. It is created under the engine's lock, so that no other waiter starts the same load."""

    def __init__(
        self,
        engine: Core,
        call: Call,
        keys: dict[str, Any],
        entries: dict[str, Entry],
        crowds: dict[str, Crowd],
    ) -> None:
        self.engine, self.store, self.call, self.keys, self.entries = engine, engine.store, call, keys, entries
        self.outer = outer_loads()
        self.parts = Parts(call.tags, engine.settings.follow if call.follow is None else call.follow)
        # Only the caller's own task can tell which connections it uses.
        self.links = sqlalchemy_links() if self.parts.follow else ()
        self.is_done = False
        self.done: Any = None
        self.renewal: Any = None
        created = self.created = now()
        self.waited = created - call.began
        self.age = transaction_age()
        self.permits = engine.fallback_loads
        self.has_permit = False
        self.slots = (engine.limited_with or engine).load_slots
        self.has_slot = False
        self.shares_error = not call.is_batch
        self.is_background = False
        self.cancel_in: Callable[[float], Any] | None = None
        self.cancellation: Any = None
        self.places: dict[str, tuple[Crowd, Running]] = {}
        # One pass finds out what the later steps need to know of the entries.
        self.is_further = not call.is_warming
        self.has_token = self.has_shared_lease = self.is_fallback = self.is_down = False
        for name, entry in entries.items():
            running = Running(entry, self.cancel_unless_wanted, created)
            self.places[name] = crowds[name], running
            crowds[name].loads.append(running)
            self.is_further &= entry.state == "busy"
            self.has_token |= bool(entry.token)
            self.has_shared_lease |= bool(entry.lease)
            self.is_fallback |= bool(entry.lease) or entry.state in ("busy", "down")
            self.is_down |= entry.state == "down" and not entry.is_full

    def end_event(self) -> Any:
        """Returns an event that is set when the load has ended. Few loads need one."""
        with self.engine.lock:
            event = self.done = self.done or self.engine.runtime.event()
        if self.is_done:
            event.set()
        return event

    async def values(self) -> dict[str, Entry]:
        """Returns the loaded entries, or the cached ones if a refresh fails."""
        try:
            loaded = await self.engine.runtime.within(
                self.run(), self.call.deadline, self.stored_by_others if self.is_further else None
            )
            if loaded is None:
                raise CacheTimeout(TOO_LATE)
            return loaded
        except Exception as error:
            if self.call.is_warming or not await self.has_cached_values():
                raise
            self.store.warn("A refresh failed, so the cached value is served", error)
            for entry in self.entries.values():
                if entry.is_stale:
                    self.store.count("stale_hits")
            return self.entries
        finally:
            # A load that outlives its caller may fail only because that caller's connections are closed.
            self.shares_error = False

    async def stored_by_others(self) -> dict[str, Entry] | None:
        """A waiter that has started a load still takes the first value that arrives."""
        found = {}
        for name in self.entries:
            entry = found[name] = await self.store.peek(name)
            if entry.state != "hit" or not self.call.accepts(entry):
                return None
        return found

    async def has_cached_values(self) -> bool:
        if any(entry.state != "hit" for entry in self.entries.values()):
            return False
        # The TTL may have ended during an early refresh.
        entries = [] if self.call.lifetime.stale else [await self.store.peek(name) for name in self.entries]
        return all(entry.state == "hit" and not entry.is_stale for entry in entries)

    def cancel_unless_wanted(self) -> None:
        """A load that nobody waits for would only hold its database connection. A refresh goes on, for `max_load_time`."""
        settings, began = self.store.settings, self.call.began + self.waited
        # Later calls do not wait for a load that is overdue, and a steady stream of them must not keep a hung one alive.
        overdue_at = began + min(settings.max_wait, settings.timeout)
        if (
            not self.cancel_in
            or self.cancellation
            or any(it < overdue_at for crowd, _ in self.places.values() for it in crowd.calls.values())
        ):
            return
        is_refresh = any(entry.state == "hit" for entry in self.entries.values())
        self.cancellation = self.cancel_in(began + settings.max_load_time - now() if is_refresh else 0)

    def cancel(self) -> bool:
        """Returns False if the loader has ended, or runs on a thread."""
        if self.cancel_in:
            self.cancel_in(0)
        return bool(self.cancel_in)

    def keep(self) -> None:
        """Once the loader has ended, its value is stored or its lease is released, even if no caller waits."""
        self.cancel_in = None
        if self.cancellation:
            self.cancellation.cancel()

    async def run(self) -> dict[str, Entry]:
        context, loaded = current.set(self), {}
        self.cancel_in = self.engine.runtime.canceller()
        if self.is_background and self.cancel_in:
            self.cancellation = self.cancel_in(self.store.settings.max_load_time)
        try:
            if self.has_token:
                # The owner of a shared lease may have died, and that lease may be about to end.
                delay = 0 if self.has_shared_lease else self.store.settings.lease / 3
                self.renewal = self.engine.runtime.spawn_later(delay, self.renew)
            if self.is_down or self.slots:
                await self.wait_for_turn()
                loaded = self.arrived_meanwhile()
            loaded = loaded or await self.load_and_store()
            return loaded
        except BaseException as error:
            self.keep()
            self.engine.hand_tags(self.parts.own)
            # The waiters must have the error before the release lets one of them take the lease.
            if isinstance(error, Exception) and self.shares_error:
                with self.engine.lock:
                    for crowd, running in self.places.values():
                        crowd.error, crowd.error_parts, crowd.error_valid_at = (
                            error,
                            self.parts,
                            min(running.began, now()),
                        )
            self.store.rest(name for name, entry in self.entries.items() if entry.state == "hit" or self.store.is_out)
            self.store.count("load_errors")
            await self.store.release(self.entries)
            raise
        finally:
            self.is_done = True
            if self.done:
                self.done.set()
            if self.renewal:
                self.renewal.cancel()
            self.publish(loaded)
            if self.has_permit:
                self.permits.release()
            if self.slots and self.has_slot:
                self.slots.release()
            current.reset(context)

    async def renew(self) -> None:
        await self.store.renew(self.entries, self.end_event())

    async def wait_for_turn(self) -> None:
        runtime, entries = self.engine.runtime, self.entries.values()
        # A nested load takes no permit, because the outer loads might hold them all.
        is_limited = not any(load.has_slot for load in self.outer)
        if is_limited and self.is_down and not any(load.has_permit for load in (self, *self.outer)):
            self.has_permit = await runtime.acquire(self.permits, self.call.deadline)
            if not self.has_permit:
                self.shares_error = False
                raise CacheTimeout("the cache is unavailable, and 'max_fallback_loads' loads are already running")
        if is_limited and self.slots:
            # A caller that has a value to serve does not wait.
            has_values = not (self.is_background or self.call.is_warming) and all(
                entry.state == "hit" for entry in entries
            )
            self.has_slot = (
                await runtime.try_acquire(self.slots)
                or not has_values
                and await runtime.acquire(self.slots, self.call.deadline)
            )
            if not self.has_slot:
                self.shares_error = False
                raise CacheTimeout("'max_loads' loads are already running")

    def arrived_meanwhile(self) -> dict[str, Entry]:
        """The loads of one key may have queued up behind `max_loads`, and only the first must run."""
        results = {name: crowd.result for name, (crowd, _) in self.places.items()}
        if (
            not self.has_slot
            or any(entry.owns_lease() for entry in self.entries.values())
            or not all(map(self.call.accepts, results.values()))
        ):
            return {}
        self.keep()
        return {name: replace(entry, value=self.store.decode(entry.data)) for name, entry in results.items()}

    async def load_and_store(self) -> dict[str, Entry]:
        call, store = self.call, self.store
        began = now()
        store.count("loads")
        if self.is_fallback:
            store.count("fallbacks")
        for _, running in self.places.values():
            running.began = began
        keys = {name: self.keys[name] for name in self.entries}
        is_cut_off = self.is_down and any(map(store.is_failing, keys))
        if self.is_background:
            async with as_request(store.settings.around_refresh, isinstance(store.runtime, Tasks)):
                with self.parts:
                    values, is_newest = await self.engine.fetch(call.loader, keys, call.is_batch, is_cut_off)
        else:
            with self.parts:
                if self.parts.follow:
                    await self.inherit_earlier()
                values, is_newest = await self.engine.fetch(call.loader, keys, call.is_batch, is_cut_off)
        self.keep()
        return await self.store_values(values, began, is_newest)

    async def inherit_earlier(self) -> None:
        watch_queries()
        if isinstance(self.store.runtime, Tasks):
            await inherit_earlier_in_task(self.links)
        else:
            inherit_earlier(self.links, True)

    async def store_values(self, values: dict[str, Any], began: float, is_newest: bool) -> dict[str, Entry]:
        call, store = self.call, self.store
        own_tags = self.engine.scoped(self.parts.own) if self.parts.own else []
        common = (
            tuple(store.tags_to_store(own_tags, self.parts, self.entries.values()))
            if own_tags or self.parts.inherited or self.parts.follow
            else ()
        )
        # A refresh in the background has a transaction of its own.
        age = max(0 if self.is_background else self.age, self.created - self.parts.as_of)
        lag = store.lag_options(age, not call.is_warming)
        loaded: dict[str, Entry] = {}
        storable: dict[str, Entry] = {}
        declined: dict[str, Entry] = {}
        released: dict[str, Entry] = {}
        terms: dict[str, Terms] = {}
        for name, old in self.entries.items():
            data = store.encode(values[name])
            tags = self.engine.with_declared(self.keys[name], name, common, own_tags)
            entry = loaded[name] = Entry("hit", began, data, old.token, store.decode(data), lease=old.lease)
            entry.tags = [*(tags or common), *self.parts.inherited]
            if entry.tags and any(map(is_followed, entry.tags)):
                entry.as_of = self.created - age
            chosen = call.lifetime.of(values[name], tags or (), lag)
            entry.fresh_until = now() + chosen.ttl if chosen else -math.inf
            if not chosen or tags is None or not store.accepts_tags(tags):
                declined[name] = old
                continue
            terms[name] = chosen
            call.outcomes[name] = "failed" if old.state == "down" else "refused"
            # A miss has no token only on a server without leases.
            if not old.token and old.state != "miss":
                continue
            # A load from before a failed invalidation still has its lease.
            if is_newest and not (entry.tags and store.backlog.has_any_tag(entry.tags)):
                storable[name] = entry
            else:
                released[name] = entry
                call.outcomes[name] = "failed"
        if declined:
            await store.decline(declined)
        if released:
            await store.release(released)
        call.outcomes |= await store.write(storable, terms)
        if self.engine.outage:
            for name, entry in loaded.items():
                self.engine.outage.keep(name, entry)
        if self.engine.local:
            # The notice of this store may arrive after the caller's next read.
            self.engine.local.forget(list(loaded))
        return loaded

    def publish(self, loaded: dict[str, Entry]) -> None:
        with self.engine.lock:
            for name, (crowd, running) in self.places.items():
                crowd.loads.remove(running)
                crowd.changed_at = now()
                if name in loaded:
                    crowd.observe(loaded[name])
                crowd.wake()
                self.engine.dismiss(name, crowd)
