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
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple, Protocol
from weakref import WeakKeyDictionary, WeakSet

from ._breaker import Breaker
from ._frameworks import before_child_exit, before_sigterm
from ._globs import matching
from ._locks import Markers, names_session
from ._options import TagsUnsupported
from ._postgres import is_followed
from ._runtime import Command, Deadline, Tasks, Threads, log, now
from ._tags import family
from ._writes import Since, Writes

RETRY = 0.25
# For this long, `close` and the end of the process or of its event loop wait for the backlog.
LAST_TRY = 5
PAGE = 256
# The bound counts the length of each key or tag, and what Python needs beside it.
BYTES_MAX = 16 << 20
ITEM_BYTES = 220
# Each pattern costs the server a pass over all of its keys.
PATTERNS_MAX = {"patterns": 100, "matches": 1000}
SWEEP_TIMEOUT_MAX = 120
# An application may create a cache for each request, and each may invalidate the same key.
AUTHORS_MAX = 1000
DELETE_IF_SAME = "return redis.call('PEXPIRETIME', KEYS[1]) == tonumber(ARGV[1]) and redis.call('DEL', KEYS[1]) or 0"
OVERFLOW = "Too many invalidations have failed to remember each. The caches of this process that they concern will be emptied instead."
DROPPED = "Too many invalidations have failed to remember each, so further ones are not repeated. The KEY_FUNCTION hides which keys are this cache's values."
LOST = "Failed invalidations are lost, so their entries stay until their TTLs end: %s"


class Group(NamedTuple):
    kind: Literal["keys", "tags", "patterns", "matches"]
    # The scope of the tags, or the prefix of the cache that the patterns belong to.
    owner: str = ""
    # The wider scope in which the tags are invalidated too.
    shared_scope: str | None = None


KEYS = Group("keys")
# The patterns of Django's back end. Each covers only the keys that it matches, because the others may be sessions.
MATCHES = Group("matches")
# The same for `clear`, which spares the keys that regions share.
CLEARS = Group("matches", "clear")
# The same after an overflow, which spares sessions and locks.
VALUES = Group("matches", "values")


@dataclass(eq=False)
class Author:
    """Stands for a cache in the backlog, without keeping it alive."""

    name: str


class Sender(Protocol):
    """A cache's store, as far as repetitions need it."""

    runtime: Threads | Tasks
    exceptions: Any
    errors: tuple[type[Exception], ...]

    def count(self, counter: str) -> None: ...
    def warn_once(self, message: str, *arguments: object) -> None: ...
    async def send(self, commands: Sequence[Command]) -> list[Any]: ...
    async def send_changes(self, names: Sequence[str], keeps: bool) -> list[Any]: ...
    async def repeat_changes(self, times: Mapping[str, float]) -> list[Any]: ...
    async def delete_tagged(self, group: Group, names: Sequence[str]) -> None: ...
    async def repeat_pattern(self, group: Group, pattern: str, since: Since) -> None: ...


class Member(Protocol):
    """An open cache."""

    author: Author
    prefix: str
    scope: str
    shared_scope: str | None
    everything: Sequence[str]
    emptying: Group

    @property
    def store(self) -> Sender: ...


class Hidden(NamedTuple):
    """What a thread has invalidated within a transaction."""

    is_open: Callable[[], bool]
    groups: dict[Group, dict[str, Since]]
    # For the keys that Django's `get_or_set` has filled since: the value, and what stores it.
    held: dict[str, tuple[Any, Callable[[], object]]]


class Item(NamedTuple):
    """It is replaced if it fails again. It then outlasts a repetition that is running, because that request may be too early."""

    authors: tuple[Author, ...]
    since: Since


class Backlog:
    def __init__(self) -> None:
        self.engines: WeakSet[Member] = WeakSet()
        self.groups: dict[Group, OrderedDict[str, Item]] = {}
        self.size = 0
        # Local copies from before this time may be among the outdated entries.
        self.grown_at = -math.inf
        # Is set once a pattern has outlasted the client's own timeout.
        self.sweep_timeout = 0.0
        self.is_stopped = False
        # The last repetition has failed for lack of a right, which waiting does not fix.
        self.is_refused = False
        # The client's last request has got no answer.
        self.is_cut_off = False
        self.breaker = Breaker()
        # The scopes of which some tags have found no room.
        self.overflowed: set[str | None] = set()
        self.writes = Writes()
        # Is set by Django's back end, whose keys may be locks.
        self.markers: Markers | None = None
        self.reset()

    def reset(self) -> None:
        """A forked child keeps the items, because it must not serve those entries either."""
        self.lock = threading.Lock()
        self.attendant: object = None
        self.hidden: dict[int, Hidden] = {}
        self.writes.reset()

    def length(self) -> int:
        return sum(map(len, list(self.groups.values())))

    def hide(self, group: Group, items: Sequence[str], is_open: Callable[[], bool]) -> None:
        """Until a transaction commits, other callers cache the old rows again, which its own thread must not read."""
        hidden = self.hidden[threading.get_ident()] = self.hidden_here() or Hidden(is_open, {}, {})
        hidden.groups.setdefault(group, {}).update(dict.fromkeys(items, self.writes.since(is_in_transaction=True)))
        for item in items if hidden.held and group.kind != "tags" else ():
            for name in [item] if group == KEYS else matching(item, hidden.held):
                hidden.held.pop(name, None)

    def hidden_here(self) -> Hidden | None:
        """Forgets what this thread has hidden if its transaction has ended."""
        hidden = self.hidden.get(threading.get_ident())
        if hidden and not hidden.is_open():
            del self.hidden[threading.get_ident()]
            return None
        return hidden

    def hides(self, name: str, scopes: Collection[str | None]) -> bool:
        """A tag covers its whole scopes."""
        hidden = self.hidden_here()
        for (kind, owner, shared), items in hidden.groups.items() if hidden else ():
            if kind == "tags" and owner not in scopes and (shared is None or shared not in scopes):
                continue
            concerned: Iterable[str] = (
                [name] if kind == "keys" else (it for it in items if kind == "tags" or matching(it, [name]))
            )
            if any(it in items and not self.writes.spares(name, items[it]) for it in concerned):
                return True
        return False

    def join(self, engine: Member) -> None:
        with self.lock:
            self.engines.add(engine)
            self.is_stopped = False
        before_sigterm(has_pending, finish_at_exit)

    def leave(self, engine: Member) -> None:
        """The application closes its client after its last cache, and a repetition would open it again."""
        with self.lock:
            self.engines.discard(engine)
            self.is_stopped = not self.engines

    def items(self) -> list[tuple[Group, Item]]:
        with self.lock:
            return [(group, item) for group, items in self.groups.items() for item in items.values()]

    def has_items_of(self, engine: Member) -> bool:
        return any(engine.author in item.authors for _, item in self.items())

    def report_loss(self) -> None:
        """Keys may be secrets, such as those of sessions, so only their number is logged."""
        counts = Counter(f"{group.kind} of {item.authors[0].name}" for group, item in self.items())
        if counts:
            log.error(LOST, ", ".join(f"{what} ({count})" for what, count in counts.items()))

    def has_key(self, name: str) -> bool:
        items = [self.groups.get(KEYS, OrderedDict()).get(name)]
        if MATCHES in self.groups or CLEARS in self.groups or VALUES in self.groups:
            with self.lock:
                items += [
                    item
                    for group in (MATCHES, CLEARS, *[VALUES] * (not names_session(name)))
                    for pattern, item in self.groups.get(group, {}).items()
                    if matching(pattern, [name])
                ]
        return any(item and not self.writes.spares(name, item.since) for item in items)

    def has_any_tag(self, tags: Sequence[str]) -> bool:
        """Whether one of an entry's tags is queued, or was invalidated by this thread's transaction."""
        hidden = self.hidden_here()
        return self.concerns(self.groups.copy(), tags) or bool(hidden and self.concerns(hidden.groups, tags))

    def concerns(self, groups: Mapping[Group, Collection[str]], tags: Sequence[str]) -> bool:
        """An entry may have inherited keys, and tags of any scope. A family counts as soon as there is an item of any kind."""
        has_family = groups and any(family(tag) == tag and not is_followed(tag) for tag in tags)
        if has_family or any(tag in groups.get(KEYS, ()) for tag in tags):
            return True
        for (kind, *scopes), items in groups.items():
            for scope in (it for it in scopes if kind == "tags" and it is not None):
                names = [tag[len(scope) + 1 :] for tag in tags if tag.startswith(scope + ":")]
                if any(name in items or scope in self.overflowed for name in names):
                    return True
        return False

    def covers(self, name: str) -> bool:
        """A pattern covers its whole cache. Only the server knows the tags of an entry, so its reply is checked for those."""
        return self.has_key(name) or any(
            kind == "patterns" and name.startswith(owner) for kind, owner, _ in list(self.groups)
        )

    def add(self, engine: Member, group: Group, items: Iterable[str], since: Since) -> bool:
        """Returns whether there was room for each item."""
        engine.store.count("failed_invalidations")
        before_child_exit(finish_at_exit)
        before_sigterm(has_pending, finish_at_exit)
        with self.lock:
            self.grown_at = now()
            # Nothing stands in for the deletion of a session, so those get further room.
            inserted = [
                self.insert(engine.author, group, it, since, self.size < 2 * BYTES_MAX and names_session(it))
                for it in items
            ]
            fits = all(inserted)
            if not fits:
                scopes = {group.owner, group.shared_scope} - {None}
                self.overflowed.update(scopes if group.kind == "tags" else ())
                in_scopes = [it for it in self.engines if it.scope in scopes or it.shared_scope in scopes]
                for other in in_scopes if group.kind == "tags" else [engine]:
                    for pattern in other.everything:
                        self.insert(engine.author, other.emptying, pattern, since, is_forced=True)
        if not fits:
            engine.store.warn_once(OVERFLOW if engine.everything else DROPPED)
        self.attend(engine.store)
        return fits

    def insert(self, author: Author, group: Group, item: str, since: Since, is_forced: bool = False) -> bool:
        items = self.groups.get(group, OrderedDict())
        if item not in items:
            is_full = self.size >= BYTES_MAX or len(items) >= PATTERNS_MAX.get(group.kind, math.inf)
            if is_full and not is_forced:
                return False
            self.size += len(item) + ITEM_BYTES
        authors, earlier = items.get(item, ((), since))
        items[item] = Item(
            authors if author in authors else (*authors[-AUTHORS_MAX:], author),
            max(since, earlier, key=lambda it: it.time),
        )
        self.groups[group] = items
        return True

    def attend(self, store: Sender) -> None:
        """Starts the repetitions unless they are running. A fork or the end of an event loop may have ended them."""
        with self.lock:
            if self.attendant or self.is_stopped or not self.groups:
                return
            attendant = self.attendant = object()
        store.runtime.spawn(self.drain(store, attendant))

    async def drain(self, store: Sender, attendant: object) -> None:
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

    async def last_try(self, store: Sender, is_pending: Callable[[], bool]) -> None:
        deadline = now() + LAST_TRY
        while is_pending():
            await self.repeat(store)
            if not is_pending() or self.is_refused or now() >= deadline:
                return
            await store.runtime.sleep(RETRY)

    async def repeat(self, store: Sender) -> None:
        """Sends each group until one of its pages fails altogether."""
        for group in list(self.groups):
            while page := self.page(group):
                done = await self.send(store, group, {item: it.since for item, it in page.items()})
                self.settle(group, page, set(done))
                if not done:
                    break

    def page(self, group: Group) -> dict[str, Item]:
        with self.lock:
            return dict(itertools.islice(self.groups.get(group, {}).items(), 1 if group.kind in PATTERNS_MAX else PAGE))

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
            if not self.groups:
                self.overflowed.clear()

    async def send(self, store: Sender, group: Group, items: dict[str, Since]) -> list[str]:
        """Repeats invalidations, and returns those that need no further repetition."""
        if group == KEYS:
            return await self.send_keys(store, items)
        try:
            if group.kind == "tags":
                await store.delete_tagged(group, list(items))
            for pattern, since in items.items() if group.kind != "tags" else ():
                await store.repeat_pattern(group, pattern, since)
                self.sweep_timeout = 0
        except TagsUnsupported:
            pass  # No entry has tags.
        except store.errors as error:
            self.is_refused = isinstance(error, store.exceptions.NoPermissionError)
            if group.kind != "tags":
                is_slow = isinstance(error, (TimeoutError, store.exceptions.TimeoutError))
                self.sweep_timeout = min(max(2 * self.sweep_timeout, 4), SWEEP_TIMEOUT_MAX) if is_slow else 0
            return []
        return list(items)

    async def send_keys(self, store: Sender, items: dict[str, Since]) -> list[str]:
        spared = {name for name, since in items.items() if self.writes.spares(name, since)}
        # The outcome of a running write decides whether its key is deleted.
        due = [name for name in items if name not in spared and name not in self.writes.running]
        locks, values = [it for it in due if items[it].expiry], [it for it in due if not items[it].expiry]
        # A key that has been written since stays, but not the values that were built from its old one.
        written = [name for name in spared if name not in self.writes.locks]
        replies = [
            *await store.send([("EVAL", DELETE_IF_SAME, 1, name, items[name].expiry) for name in locks]),
            *await store.repeat_changes({name: items[name].time for name in values}),
            *await store.send_changes(written, True),
        ]
        errors = {name: it for name, it in zip([*locks, *values, *written], replies) if isinstance(it, Exception)}
        # Within a script, a missing right is an ordinary error.
        self.is_refused = any(
            isinstance(it, store.exceptions.NoPermissionError) or "ACL failure" in str(it) for it in errors.values()
        )
        return [name for name in [*spared, *due] if name not in errors]


backlogs: WeakKeyDictionary[Any, Backlog] = WeakKeyDictionary()


def backlog_of(client: Any) -> Backlog:
    return backlogs.setdefault(client, Backlog())


def has_pending() -> bool:
    return any(it.groups and not it.is_stopped for it in list(backlogs.values()))


@atexit.register
def finish_at_exit(**_: object) -> None:
    """Waits for the threads that repeat. A request on this thread could outlast the time that an exit may take."""
    deadline, pending = now() + LAST_TRY, [it for it in list(backlogs.values()) if it.groups and not it.is_stopped]
    for backlog in pending:
        stores = [it.store for it in backlog.engines if isinstance(it.store.runtime, Threads)]
        # A forked child may have no such thread yet, and some versions of Python refuse to start one now.
        with suppress(RuntimeError):
            if stores:
                backlog.attend(stores[0])
            while backlog.attendant and now() < deadline:
                time.sleep(0.02)
        backlog.report_loss()
