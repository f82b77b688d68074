"""Remembers the invalidations that have failed, and repeats them. Until then, reads bypass the entries that they concern.

All caches of a client share one backlog, because they can share keys and tags.
"""

import asyncio
import atexit
import itertools
import math
import threading
import time
from collections import Counter, OrderedDict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal, NamedTuple
from weakref import WeakKeyDictionary, WeakSet

from ._options import TagsUnsupported
from ._runtime import Deadline, Threads, log, now

if TYPE_CHECKING:
    from ._engine import Engine
    from ._store import Store

RETRY = 0.25
# For this long, the end of the process or of its event loop waits for the backlog.
LAST_TRY = 5
PAGE = 256
# The bound counts the length of each key or tag, and what Python needs beside it.
BYTES_MAX = 16 << 20
ITEM_BYTES = 220
# Each pattern costs the server a pass over all of its keys.
PATTERNS_MAX = 100
SWEEP_TIMEOUT_MAX = 120
# An application may create a cache for each request, and each may invalidate the same key.
AUTHORS_MAX = 1000
OVERFLOW = "Too many invalidations have failed to remember each. The caches of this process that they concern will be emptied instead."
DROPPED = "Too many invalidations have failed to remember each, so further ones are not repeated."
LOST = "Failed invalidations are lost, so their entries stay until their TTLs end: %s"


class Group(NamedTuple):
    kind: Literal["keys", "tags", "patterns"]
    # The scope of the tags, or the prefix of the cache that the patterns belong to.
    owner: str = ""


KEYS = Group("keys")


@dataclass(eq=False)
class Author:
    """Stands for a cache in the backlog, without keeping it alive."""

    name: str


class Item(NamedTuple):
    """It is replaced if it fails again. It then outlasts a repetition that is running, because that request may be too early."""

    authors: tuple[Author, ...]


class Backlog:
    def __init__(self) -> None:
        self.engines: WeakSet[Engine] = WeakSet()
        self.groups: dict[Group, OrderedDict[str, Item]] = {}
        self.size = 0
        # Local copies from before this time may be among the outdated entries.
        self.grown_at = -math.inf
        # Is set once a pattern has outlasted the client's own timeout.
        self.sweep_timeout = 0.0
        self.is_stopped = False
        self.reset()

    def reset(self) -> None:
        """A forked child keeps the items, because it must not serve those entries either."""
        self.lock = threading.Lock()
        self.attendant: object = None

    def join(self, engine: "Engine") -> None:
        with self.lock:
            self.engines.add(engine)
            self.is_stopped = False

    def leave(self, engine: "Engine") -> None:
        """The application closes its client after its last cache, and a repetition would open it again."""
        with self.lock:
            self.engines.discard(engine)
            self.is_stopped = not self.engines

    def items(self) -> list[tuple[Group, Item]]:
        with self.lock:
            return [(group, item) for group, items in self.groups.items() for item in items.values()]

    def has_items_of(self, engine: "Engine") -> bool:
        return any(engine.author in item.authors for _, item in self.items())

    def report_loss(self) -> None:
        """Keys may be secrets, such as those of sessions, so only their number is logged."""
        counts = Counter(f"{group.kind} of {item.authors[0].name}" for group, item in self.items())
        if counts:
            log.error(LOST, ", ".join(f"{what} ({count})" for what, count in counts.items()))

    def has_key(self, name: str) -> bool:
        return name in self.groups.get(KEYS, ())

    def covers(self, name: str, scope: str | None) -> bool:
        """Only the server knows the tags of an entry, so a tag covers its whole scope, and a pattern its whole cache."""
        return self.has_key(name) or any(
            owner == scope if kind == "tags" else kind == "patterns" and name.startswith(owner) for kind, owner in list(self.groups)
        )

    def add(self, engine: "Engine", group: Group, items: Iterable[str]) -> None:
        with self.lock:
            self.grown_at = now()
            fits = all(self.insert(engine.author, group, item) for item in items)
            if not fits:
                for other in [it for it in self.engines if it.scope == group.owner] if group.kind == "tags" else [engine]:
                    for pattern in other.everything:
                        self.insert(engine.author, Group("patterns", other.prefix), pattern, is_forced=True)
        if not fits:
            engine.store.warn_once(OVERFLOW if engine.everything else DROPPED)
        self.attend(engine.store)

    def insert(self, author: Author, group: Group, item: str, is_forced: bool = False) -> bool:
        items = self.groups.get(group, OrderedDict())
        if item not in items:
            is_full = self.size >= BYTES_MAX or group.kind == "patterns" and len(items) >= PATTERNS_MAX
            if is_full and not is_forced:
                return False
            self.size += len(item) + ITEM_BYTES
        authors = items[item].authors if item in items else ()
        items[item] = Item(authors if author in authors else (*authors[-AUTHORS_MAX:], author))
        self.groups[group] = items
        return True

    def attend(self, store: "Store") -> None:
        """Starts the repetitions unless they are running. A fork or the end of an event loop may have ended them."""
        with self.lock:
            if self.attendant or self.is_stopped or not self.groups:
                return
            attendant = self.attendant = object()
        store.runtime.spawn(self.drain(store, attendant))

    async def drain(self, store: "Store", attendant: object) -> None:
        try:
            while True:
                await store.runtime.sleep(RETRY)
                if not self.is_stopped:
                    await self.repeat(store)
                with self.lock:
                    # A greenlet survives a fork, after which the child has started another.
                    if self.attendant is not attendant:
                        return
                    if self.is_stopped or not self.groups:
                        self.attendant = None
                        return
        except asyncio.CancelledError:
            # The event loop is ending, and the client cannot be used without it.
            with suppress(TimeoutError), Deadline(LAST_TRY):
                while self.groups and not self.is_stopped:
                    await self.repeat(store)
                    await store.runtime.sleep(RETRY if self.groups else 0)
            raise
        finally:
            if self.attendant is attendant:
                self.attendant = None

    async def repeat(self, store: "Store") -> None:
        """Sends each group until one of its pages fails altogether."""
        for group in list(self.groups):
            while page := self.page(group):
                done = await self.send(store, group, list(page))
                self.settle(group, page, set(done))
                if not done:
                    break

    def page(self, group: Group) -> dict[str, Item]:
        with self.lock:
            return dict(itertools.islice(self.groups.get(group, {}).items(), 1 if group.kind == "patterns" else PAGE))

    def settle(self, group: Group, page: dict[str, Item], done: set[str]) -> None:
        with self.lock:
            items = self.groups.get(group, OrderedDict())
            for item in [it for it, sent in page.items() if items.get(it) is sent]:
                if item in done:
                    del items[item]
                    self.size -= len(item) + ITEM_BYTES
                else:
                    # The keys of an unavailable shard must not keep the others waiting.
                    items.move_to_end(item)
            if not items:
                self.groups.pop(group, None)

    async def send(self, store: "Store", group: Group, items: Sequence[str]) -> Sequence[str]:
        """Returns the items that need no further repetition."""
        if group == KEYS:
            replies = await store.send([("DEL", name) for name in items])
            return [name for name, reply in zip(items, replies) if not isinstance(reply, Exception)]
        try:
            if group.kind == "tags":
                await store.delete_tagged(group.owner, items)
            else:
                await store.delete_matching(items[0], self.sweep_timeout)
                self.sweep_timeout = 0
        except TagsUnsupported:
            pass  # No entry has tags.
        except store.errors as error:
            if group.kind == "patterns":
                is_slow = isinstance(error, (TimeoutError, store.exceptions.TimeoutError))
                self.sweep_timeout = min(max(2 * self.sweep_timeout, 4), SWEEP_TIMEOUT_MAX) if is_slow else 0
            return []
        return items


backlogs: WeakKeyDictionary[Any, Backlog] = WeakKeyDictionary()


def backlog_of(client: Any) -> Backlog:
    return backlogs.setdefault(client, Backlog())


@atexit.register
def finish_at_exit() -> None:
    """Waits for the threads that repeat. A request on this thread could block for as long as the client's timeouts and retries allow."""
    deadline, pending = now() + LAST_TRY, [it for it in list(backlogs.values()) if it.groups and not it.is_stopped]
    for backlog in pending:
        stores = [it.store for it in backlog.engines if isinstance(it.runtime, Threads)]
        # A forked child may have no such thread yet, and some versions of Python refuse to start one now.
        with suppress(RuntimeError):
            if stores:
                backlog.attend(stores[0])
            while backlog.attendant and now() < deadline:
                time.sleep(0.02)
        backlog.report_loss()
