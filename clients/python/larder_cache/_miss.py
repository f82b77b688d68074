"""Takes a call from its first replies to its values, by waiting, polling and loading."""

import math
from typing import Any

from ._core import Core
from ._crowd import Crowd, Waiter
from ._loading import TOO_LATE, Call, Load, outer_loads
from ._options import CacheTimeout
from ._orphans import Orphan
from ._refreshes import Refreshes
from ._requests import POLL
from ._runtime import now
from ._store import Entry

SLOW = "A load took longer than 'max_wait' (%g s), so waiting processes load too. Raise that option if your loads are this slow."


async def load_first(engine: Core, call: Call, name: str, key: Any, entry: Entry) -> Entry | None:
    """The usual miss, which needs no rules for waiting: the call owns the lease. Returns None if the key has a crowd here."""
    with engine.lock:
        if name in engine.crowds:
            return None
        crowd = engine.crowds[name] = Crowd(calls={call: call.began}, changed_at=now())
        load = Load(engine, call, {name: key}, {name: entry}, {name: crowd})
    try:
        engine.store.count("misses")
        engine.hand_tags(call.tags)
        return (await load.values())[name]
    finally:
        with engine.lock:
            del crowd.calls[call]
            for running in crowd.loads:
                running.cancel_unless_wanted()


class Miss:
    def __init__(self, engine: Core, refreshes: Refreshes, call: Call, keys: dict[str, Any]) -> None:
        self.engine, self.store, self.runtime, self.call, self.keys = engine, engine.store, engine.runtime, call, keys
        self.refreshes, self.outer = refreshes, outer_loads()
        self.waiters: dict[str, Waiter] = {}
        self.crowds: list[Crowd] = []
        self.unused: list[Orphan] = []
        self.has_waited = self.is_overdue = False
        self.poll_at = -math.inf
        self.due_at = math.inf

    async def values(self, replies: dict[str, Entry]) -> dict[str, Any]:
        values: dict[str, Any] = {}
        self.engine.hand_tags(self.call.tags)
        try:
            self.join(replies)
            while self.waiters:
                with self.engine.lock:
                    found = self.collect(replies)
                    load = self.choose_load(replies)
                    event = self.enlist() if self.waiters and not load else None
                replies = {}
                if load:
                    if self.is_overdue:
                        self.store.warn_once(SLOW, self.store.settings.max_wait)
                    values |= {
                        name: self.engine.handed(entry, self.call.tags).value
                        for name, entry in (await load.values()).items()
                    }
                elif event:
                    replies = await self.wait(event)
                values |= {
                    name: self.store.decode(self.engine.handed(entry, self.call.tags).data)
                    for name, entry in found.items()
                }
            return values
        finally:
            with self.engine.lock:
                for name in list(self.waiters):
                    self.leave(name)
                for crowd in self.crowds:
                    del crowd.calls[self]
                for running in [it for crowd in self.crowds for it in crowd.loads]:
                    running.cancel_unless_wanted()
            for orphan in self.unused:
                self.store.orphans.add(orphan)

    def join(self, replies: dict[str, Entry]) -> None:
        waited = sum(load.waited for load in self.outer)
        for name, entry in replies.items():
            self.store.count("hits" if entry.state == "hit" else "misses")
            if entry.state == "busy":
                # The first reply does not describe the lease, so it must not replace one that does.
                entry.valid_at = -math.inf
            with self.engine.lock:
                crowd = self.engine.crowd(name)
                crowd.waiters += 1
                crowd.calls[self] = self.call.began
                self.crowds.append(crowd)
                self.waiters[name] = Waiter(crowd, self.store.settings, self.call.began, waited)

    def leave(self, name: str) -> None:
        crowd = self.waiters.pop(name).crowd
        crowd.waiters -= 1
        if crowd.poller is self:
            crowd.poller = None
            crowd.wake()
        self.engine.dismiss(name, crowd)

    def must_load(self, entry: Entry) -> bool:
        if entry.state == "hit":
            return entry.owns_lease() or bool(entry.token) and not self.has_waited
        return entry.owns_lease() or self.call.is_batch and entry.state != "busy"

    def collect(self, replies: dict[str, Entry]) -> dict[str, Entry]:
        """Tells the crowds what the server has answered, and takes the valid results."""
        found, outage = {}, self.engine.outage
        for name, waiter in list(self.waiters.items()):
            crowd = waiter.crowd
            if name in replies:
                crowd.observe(replies[name])
            reply, has_result = replies.get(name), self.call.accepts(crowd.result)
            if not has_result and crowd.error and crowd.error_valid_at > self.call.began and not self.call.is_batch:
                if reply and reply.owns_lease():
                    self.unused.append(Orphan(name, reply.token))
                if parts := crowd.error_parts:
                    self.engine.hand_tags(parts.own, parts.inherited)
                raise crowd.error
            if has_result and not (reply and self.must_load(reply)):
                found[name] = crowd.result
                if outage:
                    outage.keep(name, crowd.result)
                self.leave(name)
            elif outage and not (reply and reply.token) and not self.call.is_warming and (copy := outage.get(name, 0)):
                # In an outage, a load that began before this call is recent enough.
                found[name] = copy
                self.leave(name)
        return found

    def choose_load(self, replies: dict[str, Entry]) -> Load | None:
        """Loading its own keys before it waits keeps two overlapping batches from waiting for each other."""
        entries = {name: entry for name, entry in replies.items() if self.must_load(entry)}
        for name in self.waiters:
            if any(load.engine is self.engine and name in load.entries for load in self.outer):
                # The outer load holds the lease, and would wait for itself.
                entries.setdefault(name, Entry("nested"))
        if any(waiter.is_due() for name, waiter in self.waiters.items() if name not in entries):
            # A batch takes all its keys along, because a load for each in turn would add up.
            entries = {name: entries.get(name, waiter.crowd.seen) for name, waiter in self.waiters.items()}
            self.is_overdue = any(
                now() >= waiter.share_at for waiter in self.waiters.values() if waiter.crowd.seen.state == "busy"
            )
        if not entries:
            return None
        load = Load(self.engine, self.call, self.keys, entries, {name: self.waiters[name].crowd for name in entries})
        for name in entries:
            self.leave(name)
        return load

    def enlist(self) -> Any:
        """Returns the event to wait for. A batch polls for itself."""
        waiter = next(iter(self.waiters.values()))
        crowd = waiter.crowd
        self.due_at = waiter.loads_at() if waiter.is_informed() else math.inf
        if not self.call.is_batch:
            crowd.poller = crowd.poller or self
        crowd.event = crowd.event or self.runtime.event()
        return crowd.event

    async def wait(self, event: Any) -> dict[str, Entry]:
        """Returns when the decision may have changed, with the server's replies if it was asked."""
        call, waiter = self.call, next(iter(self.waiters.values()))
        if not self.has_waited:
            self.has_waited = True
            self.store.count("waits")
        if now() >= call.deadline:
            raise CacheTimeout(TOO_LATE)
        until = min(call.deadline, self.due_at)
        if call.is_batch or waiter.crowd.poller is self and waiter.crowd.seen.state != "down":
            if now() >= self.poll_at or waiter.crowd.changed_at > self.poll_at - POLL:
                entries = await self.store.read(
                    list(self.waiters), bool(call.tags), shares=True, takes_stale=call.lifetime.stale > 0
                )
                self.poll_at = now() + POLL
                replies = dict(zip(self.waiters, entries))
                leased = {name: entry for name, entry in replies.items() if entry.owns_lease()}
                return replies | await self.refreshes.take_over(leased, self.keys, call)
            until = min(until, self.poll_at)
        elif not waiter.is_informed():
            until = min(until, now() + POLL)
        await self.runtime.wait(event, until)
        return {}
