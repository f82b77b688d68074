"""The optional cache in the memory of the process. It serves copies only while its listener receives invalidations."""

import math
import threading
from collections import OrderedDict
from collections.abc import Iterable, Sequence

from ._listener import SILENCE, Listener
from ._postgres import is_followed
from ._runtime import now
from ._store import Entry, Store

# Keys share the times of their last changes, so that frequent changes of other keys rarely keep a copy out.
GROUPS = 1024
RETRY = 1
TURN = 0.005


class TagChanges:
    """When this process has last invalidated each group of tags. A copy in any of its caches may have inherited one."""

    def __init__(self) -> None:
        self.last, self.changed_at = -math.inf, [-math.inf] * GROUPS
        # When a writer has last waited for the follower.
        self.followed_at = -math.inf

    def note(self, tags: Iterable[str]) -> None:
        for tag in tags:
            self.changed_at[hash(tag) % GROUPS] = now()
        self.last = now()

    def outdate(self, entry: Entry) -> bool:
        if entry.valid_at <= self.followed_at and any(map(is_followed, entry.tags or ())):
            return True
        return entry.valid_at <= self.last and any(
            entry.valid_at <= self.changed_at[hash(tag) % GROUPS] for tag in entry.tags or ()
        )


tag_changes = TagChanges()


class Local:
    def __init__(self, store: Store, prefix: str) -> None:
        self.store, self.prefix, self.ttl, self.size = (
            store,
            prefix,
            store.settings.local_ttl,
            store.settings.local_size,
        )
        self.lock = threading.Lock()
        self.entries: OrderedDict[str, Entry] = OrderedDict()
        self.changed_at = [-math.inf] * GROUPS
        self.listener: Listener | None = None
        self.cleared_at = self.retry_at = -math.inf
        self.read_at = now()

    async def prepare(self) -> None:
        """Precedes each read. Hits wait for nothing, so a stream of them would never let the listener's task or greenlet run."""
        if now() >= self.read_at + TURN:
            await self.store.runtime.sleep(0)
            self.read_at = now()

    def start(self) -> None:
        with self.lock:
            if self.listener or now() < self.retry_at:
                return
            listener = self.listener = Listener(self, self.store, self.prefix)
        listener.spawn(listener.run())

    async def close(self) -> None:
        with self.lock:
            listener, self.listener, self.retry_at = self.listener, None, math.inf
        if listener:
            await listener.close()

    def stop(self, listener: Listener) -> None:
        with self.lock:
            if self.listener is listener:
                self.listener, self.retry_at = None, now() + RETRY
        self.forget(None)

    def is_current(self) -> bool:
        return self.listener is not None and now() < self.listener.heard_until

    def confirmed_at(self) -> float:
        """The time until which all notices have arrived."""
        listener = self.listener
        return listener.heard_until - SILENCE if listener else -math.inf

    def get(self, name: str, ttl: float) -> Entry | None:
        with self.lock:
            entry = self.entries.get(name)
            if (
                entry is None
                or now() >= min(entry.valid_at + min(self.ttl, ttl), entry.fresh_until)
                or not self.is_current()
            ):
                return None
            # No notice comes for an invalidation that has failed.
            if entry.valid_at <= self.store.backlog.grown_at or entry.tags and tag_changes.outdate(entry):
                return None
            self.entries.move_to_end(name)
            return entry

    def put(self, name: str, entry: Entry) -> None:
        # After a hit, the client is known to reach the server.
        if not self.listener:
            self.start()
        with self.lock:
            # A reply that was on its way during an invalidation may hold the old value.
            if (
                entry.valid_at > max(self.cleared_at, self.changed_at[hash(name) % GROUPS])
                and not entry.is_stale
                and self.is_current()
            ):
                self.entries[name] = Entry(
                    "hit", entry.valid_at, entry.data, fresh_until=entry.fresh_until, tags=entry.tags
                )
                self.entries.move_to_end(name)
                if len(self.entries) > self.size:
                    self.entries.popitem(last=False)

    def forget(self, names: Sequence[str] | None) -> None:
        """None stands for all keys."""
        with self.lock:
            if names is None:
                self.cleared_at = now()
                self.entries.clear()
            for name in names or ():
                self.changed_at[hash(name) % GROUPS] = now()
                self.entries.pop(name, None)
