"""Reads and stores pages, whose render ends outside any loader and may turn out to be private.

A result reaches other callers only through the server. A page that cannot be cached leaves a marker, which is an entry without a
value that is always stale. Its readers get a token at once, so they do not wait, and a cacheable page replaces it.
"""

import json
import math
from contextlib import suppress
from dataclasses import replace
from typing import Any

from ._engine import Engine
from ._lifetime import Terms
from ._loading import TOO_LATE
from ._miss import SLOW
from ._options import CacheTimeout
from ._parts import Parts
from ._requests import POLL
from ._runtime import now
from ._store import Entry, millis

MARKER_LIFE = 120
CLAIMS_MAX = 1000
SIGNPOST = ".varies"


class Renders:
    def __init__(self, engine: Engine) -> None:
        self.engine, self.store = engine, engine.store
        self.max_wait = engine.settings.max_wait
        # For each lease: when this process may start its next render beside it, and how many it has started.
        self.claims: dict[tuple[str, bytes | None], tuple[float, int]] = {}

    async def read(self, name: str, has_tags: bool, began: float) -> Entry:
        """Returns an entry with a value and no token if the caller need not render."""
        share_at, leases, has_waited = began + self.max_wait, set(), False
        while (entry := (await self.store.read([name], has_tags, shares=True))[0]).state == "busy":
            if entry.lease:
                leases.add(entry.lease)
                share_at = min(share_at, max(began, entry.leased_at + self.max_wait))
            if now() >= share_at:
                self.store.warn_once(SLOW, self.max_wait)
            gives_up = len(leases) > 1 or now() >= share_at
            # Pages reach other requests only through the server, so waiting is in vain while each render is invalidated.
            if len(leases) > 2 or gives_up and self.claim(name, entry):
                break
            if now() >= began + self.engine.settings.timeout:
                raise CacheTimeout(TOO_LATE)
            if not has_waited:
                has_waited = True
                self.store.count("waits")
            await self.engine.runtime.sleep(POLL)
        if entry.value and entry.token and not entry.is_stale:
            # An early refresh would cost a render, and fail a request while Django would still serve the page.
            await self.store.release({name: entry})
            entry.token = None
        if entry.value and entry.lease and not (now() >= entry.leased_at + self.max_wait and self.claim(name, entry)):
            entry.token = None
        return entry

    async def signpost(self, name: str) -> list[str] | None:
        """Returns what the page of a key varied on, which leads to its other variants while the page itself is missing."""
        [data] = await self.store.send([("GET", name + SIGNPOST)])
        with suppress(ValueError):
            if isinstance(data, bytes) and isinstance(names := json.loads(data), list):
                return [str(it) for it in names]
        return None

    async def put_signposts(self, path: dict[str, list[str]], seconds: float) -> None:
        """A lost signpost costs only a wait or a render."""
        await self.store.send(
            [("SET", name + SIGNPOST, json.dumps(names), "PX", millis(seconds)) for name, names in path.items()]
        )

    def claim(self, name: str, entry: Entry) -> bool:
        """Lets one caller of this process render beside the holder of a lease, and the next one after twice the pause."""
        with self.engine.lock:
            next_at, started = self.claims.get((name, entry.lease), (-math.inf, 0))
            if now() < next_at:
                return False
            if len(self.claims) >= CLAIMS_MAX:
                self.claims.clear()
            self.claims[name, entry.lease] = now() + self.engine.settings.pause_after(started + 1), started + 1
            return True

    async def write(
        self, name: str, entry: Entry, value: Any, ttl: float, stale: float, parts: Parts, age: float
    ) -> None:
        own = self.engine.scoped(parts.own)
        scoped = self.engine.fitted(tuple(self.store.tags_to_store(own, parts, [entry])), own)
        if not self.store.accepts_tags(scoped):
            await self.decline(name, entry)
        elif entry.token or entry.state == "miss":
            terms = Terms(ttl, stale, scoped, self.store.lag_options(age, True))
            await self.store.write({name: replace(entry, data=self.store.encode(value))}, {name: terms})

    async def decline(self, name: str, entry: Entry, is_gone: bool = False, has_failed: bool = False) -> None:
        """Ends a render that stores no page. A stale page stays in service, unless it `is_gone`."""
        if entry.value and not is_gone:
            if has_failed:
                self.store.rest([name])
            await self.store.release({name: entry})
        elif entry.token and (entry.value or entry.state != "hit"):
            await self.store.write({name: replace(entry, data=None)}, {name: Terms(0.001, MARKER_LIFE, ())})
