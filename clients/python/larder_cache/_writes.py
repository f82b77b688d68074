"""Remembers the keys that a repeated deletion must spare: those that this process has written since, and its locks."""

import math
import threading
from collections import Counter, OrderedDict
from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeVar
from weakref import WeakSet

from ._globs import matching
from ._runtime import now

T = TypeVar("T")
WRITES_MAX = 100_000
LOCKS_MAX = 20_000


class Since:
    """The time of a deletion that will be repeated. Writes are recorded only while such an object lives."""

    def __init__(self, is_in_transaction: bool) -> None:
        self.time = now()
        self.thread: int | None = threading.get_ident()
        # The deletion of a lock concerns only the key that expires at this time of the server, because a later holder's expires later.
        self.expiry = 0
        # Until the deletion's transaction has ended, other threads still read and cache the old rows.
        self.visible_at = math.inf if is_in_transaction else self.time

    def precedes(self, write: "Write | None") -> bool:
        return write is not None and write.began > (self.time if write.thread == self.thread else self.visible_at)


class Write(NamedTuple):
    began: float
    thread: int


def remember(times: OrderedDict[str, T], name: str, time: T, limit: int) -> None:
    times[name] = time
    times.move_to_end(name)
    if len(times) > limit:
        times.popitem(last=False)


class Writes:
    def __init__(self) -> None:
        self.deletions: WeakSet[Since] = WeakSet()
        # The last successful write of each key.
        self.written: OrderedDict[str, Write] = OrderedDict()
        # The server's time at which each expires, or 0 if that is unknown.
        self.locks: OrderedDict[str, int] = OrderedDict()
        self.reset()

    def reset(self) -> None:
        self.lock = threading.Lock()
        self.running: Counter[str] = Counter()

    def since(self, is_in_transaction: bool = False) -> Since:
        with self.lock:
            self.deletions.add(since := Since(is_in_transaction))
        return since

    def begin(self, name: str) -> float:
        with self.lock:
            self.running[name] += 1
        return now()

    def end(self, name: str, began: float, is_written: bool) -> None:
        with self.lock:
            self.running[name] -= 1
            if self.running[name] <= 0:
                del self.running[name]
            if not self.deletions:
                self.written.clear()
            elif is_written:
                remember(self.written, name, Write(began, threading.get_ident()), WRITES_MAX)

    def record(self, name: str, write: Callable[[], T], is_lock: bool) -> T:
        """Runs a write whose result tells whether it has succeeded."""
        began, result = self.begin(name), None
        try:
            result = write()
            if result and is_lock:
                self.take_lock(name)
            elif result and name in self.locks:
                # Nobody overwrites a lock, so the key holds a value.
                self.release_locks([name])
            return result
        finally:
            self.end(name, began, bool(result))

    def take_lock(self, name: str, expiry: int = 0) -> None:
        with self.lock:
            remember(self.locks, name, expiry, LOCKS_MAX)

    def release_locks(self, names: Sequence[str]) -> None:
        with self.lock:
            for name in names:
                self.locks.pop(name, None)

    def locks_under(self, pattern: str) -> list[str]:
        with self.lock:
            return matching(pattern, self.locks)

    def spares(self, name: str, since: Since) -> bool:
        return name in self.locks and not since.expiry or since.precedes(self.written.get(name))

    def spared_by(self, pattern: str, since: Since) -> set[str]:
        with self.lock:
            names = [
                *self.locks,
                *self.running,
                *(name for name, write in self.written.items() if since.precedes(write)),
            ]
        return set(matching(pattern, names))
