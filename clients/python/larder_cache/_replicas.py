"""Reads fresh values from the replicas of a cache with `read_client`. Everything else is left to the primary."""

import math
from collections.abc import Sequence

from ._breaker import ONLY_SHARD
from ._changes import changes
from ._parts import builders
from ._requests import is_unknown, says
from ._runtime import now
from ._store import DETAILS, PROBE_INTERVAL, Entry, Store

# The reader port stops using a replica that is about this far behind.
LAG = 2
NOT_LARDER = "'read_client' is not used, because its server lacks CACHE.PEEK, and so cannot read Larder's entries."


class Replicas:
    def __init__(self, store: Store, primary: Store, scope: str) -> None:
        self.store, self.primary, self.scope = store, primary, scope
        self.unused_until = -math.inf
        changes.is_wanted = True

    async def read(self, names: Sequence[str]) -> dict[str, Entry]:
        """Returns only hits. A replica may not have this process's recent changes, so those keys are left out."""
        # A loader would store what it builds from an old value for a whole TTL.
        if builders() or now() < self.unused_until or self.store.breaker.is_paused(ONLY_SHARD):
            return {}
        sent, is_plain, found = now(), now() < self.primary.plain_until, {}
        names = [
            name
            for name in names
            if not self.primary.bypasses(name) and changes.last(name, self.scope, ()) < sent - LAG
        ]
        replies = await self.store.send(
            [("GET", name) if is_plain else ("CACHE.PEEK", name, *DETAILS, "WITHTAGS") for name in names]
        )
        for name, reply in zip(names, replies):
            if isinstance(reply, Exception):
                await self.failed(name, reply)
                continue
            entry = (
                self.primary.plain_entry(sent, reply)
                if is_plain
                else reply[0] != b"miss" and self.primary.hit(sent, reply[1], None, reply[0])
            )
            if (
                not entry
                or entry.state != "hit"
                or entry.is_stale
                or self.primary.backlog.has_any_tag(entry.tags or ())
            ):
                continue
            entry.valid_at = sent - LAG
            if changes.last(name, self.scope, entry.tags) < entry.valid_at:
                found[name] = entry
        return found

    async def failed(self, name: str, error: Exception) -> None:
        if not is_unknown(error):
            if not says(error, "cache entry", "larder-client"):
                self.primary.warn("A replica has failed, so reads go to the primary", error)
        elif now() >= self.unused_until:
            # Redis and Valkey lack the command too, but can serve their plain values.
            await self.primary.peek(name)
            if now() >= self.primary.plain_until:
                self.unused_until = now() + PROBE_INTERVAL
                self.primary.warn_once(NOT_LARDER)
