"""The last values of a cache with `outage_ttl`, which it serves only while the server does not answer.

An outage begins with the first request that gets no answer. From then on, only a probe in the background asks the server. If only
one shard may be down, each read still asks, and a copy stands in for those that fail.
"""

import math
import threading
from collections import OrderedDict

from ._changes import changes
from ._parts import builders
from ._runtime import now
from ._store import Entry, Store

PROBE_PAUSE = 0.25
# The probe of a cache that nobody reads ends after this time, because the application may have dropped that cache.
IDLE = 60


class Outage:
    def __init__(self, store: Store, scope: str) -> None:
        self.store, self.scope, self.ttl, self.size = store, scope, store.settings.outage_ttl, store.settings.local_size
        self.lock = threading.Lock()
        self.copies: OrderedDict[str, Entry] = OrderedDict()
        self.wanted_until, self.is_closed = -math.inf, False
        store.is_out, changes.is_wanted = False, True

    def keep(self, name: str, entry: Entry, valid_at: float = -math.inf) -> None:
        """Takes a hit or a loaded value. A local copy is known to be valid until a later time than that of its read."""
        valid_at, fresh_until = max(valid_at, entry.valid_at), entry.fresh_until
        with self.lock:
            old = self.copies.get(name)
            if old and old.valid_at > valid_at:
                return
            self.copies.pop(name, None)
            if entry.is_stale or fresh_until == math.inf:
                # The reply does not say when the TTL ends or has ended. Only an earlier copy of the value can.
                if not old or old.data != entry.data:
                    return
                fresh_until = min(fresh_until, old.fresh_until)
            self.copies[name] = Entry("hit", valid_at, entry.data, fresh_until=fresh_until, tags=entry.tags)
            if len(self.copies) > self.size:
                self.copies.popitem(last=False)

    def get(self, name: str, stale: float) -> Entry | None:
        return self.copy_of(name, stale) if self.store.is_out else None

    def copy_of(self, name: str, stale: float) -> Entry | None:
        # A loader could store what it builds from an unchecked value in a cache that is up.
        if builders():
            return None
        with self.lock:
            copy = self.copies.get(name)
            if not copy or now() >= min(copy.valid_at + self.ttl, copy.fresh_until + stale):
                return None
            self.copies.move_to_end(name)
        if copy.valid_at <= changes.last(name, self.scope, copy.tags):
            return None
        return Entry("hit", copy.valid_at, copy.data, is_stale=now() >= copy.fresh_until)

    def instead_of(self, name: str, entry: Entry, stale: float) -> Entry | None:
        """Takes a reply that has no value to serve, and returns the copy if that is due to an outage."""
        store = self.store
        if entry.state in ("miss", "busy"):
            with self.lock:
                self.copies.pop(name, None)
        # The backlog also bypasses the entries of a server that answers, but refuses to delete them.
        elif (
            entry.state == "down"
            and not entry.is_full
            and (store.is_failing(name) or store.backlog.is_cut_off or not (entry.tags or store.is_outdated(name)))
        ):
            self.begin(name)
            return self.copy_of(name, stale)
        return None

    def begin(self, name: str) -> None:
        if not (self.store.is_out or self.store.breaker.is_wholly_failing()):
            return
        with self.lock:
            is_first, self.store.is_out, self.wanted_until = not self.store.is_out, True, now() + IDLE
        if is_first:
            self.store.runtime.spawn(self.probe(name))

    async def probe(self, name: str) -> None:
        try:
            while not self.is_closed and now() < self.wanted_until:
                [reply] = await self.store.send([("EXISTS", name)])
                if not isinstance(reply, Exception) or self.store.is_forbidden(reply):
                    return
                await self.store.runtime.sleep(PROBE_PAUSE)
        finally:
            self.store.is_out = False
