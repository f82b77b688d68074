"""When this process has last changed each key, tag and pattern. Values that the server has not confirmed are checked against it."""

import math
import os
import threading
from collections import OrderedDict
from collections.abc import Iterable, Sequence

from ._postgres import is_followed
from ._runtime import now

CHANGES_MAX = 20_000


class Changes:
    def __init__(self) -> None:
        # Nothing is recorded until a cache has an option that needs it.
        self.is_wanted = False
        self.times: OrderedDict[tuple[str, str], float] = OrderedDict()
        # The changes that have been forgotten count as changes of everything.
        self.floor = -math.inf
        self.reset()

    def reset(self) -> None:
        self.lock = threading.Lock()

    def note(self, kind: str, items: Iterable[str]) -> None:
        """The kinds are `key`, `tag`, `scope` for any tag of a scope, `prefix` for any pattern of a cache, and `followed` for any row."""
        if not self.is_wanted:
            return
        with self.lock:
            for item in items:
                self.times[kind, item] = now()
                self.times.move_to_end((kind, item))
                if len(self.times) > CHANGES_MAX:
                    self.floor = self.times.popitem(last=False)[1]

    def last(self, name: str, scope: str, tags: Sequence[str] | None) -> float:
        """An entry whose tags are unknown may have any of its scope."""
        marks = [("scope", scope)] if tags is None else [("tag", tag) for tag in tags]
        marks += [("key", name), *(("prefix", name[: at + 1]) for at, letter in enumerate(name) if letter == ":")]
        marks += [("followed", "")] if any(map(is_followed, tags or ())) else []
        with self.lock:
            return max(self.times.get(mark, self.floor) for mark in marks)


changes = Changes()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=changes.reset)
