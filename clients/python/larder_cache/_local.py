"""The optional cache in the memory of the process."""

import math
import threading
from collections import OrderedDict
from collections.abc import Sequence

from ._runtime import now
from ._store import Entry


class Local:
    def __init__(self, ttl: float, size: int) -> None:
        self.ttl = ttl
        self.size = size
        self.lock = threading.Lock()
        self.entries: OrderedDict[str, Entry] = OrderedDict()
        self.invalidated_at = -math.inf

    def get(self, name: str, ttl: float) -> Entry | None:
        with self.lock:
            entry = self.entries.get(name)
            if entry is None or now() >= entry.valid_at + min(self.ttl, ttl):
                return None
            self.entries.move_to_end(name)
            return entry

    def put(self, name: str, entry: Entry) -> None:
        with self.lock:
            # A reply that was on its way during an invalidation may hold the old value.
            if entry.valid_at > self.invalidated_at:
                self.entries[name] = Entry("hit", entry.valid_at, entry.data)
                self.entries.move_to_end(name)
                if len(self.entries) > self.size:
                    self.entries.popitem(last=False)

    def forget(self, names: Sequence[str] | None) -> None:
        """None stands for all keys."""
        with self.lock:
            self.invalidated_at = now()
            if names is None:
                self.entries.clear()
            for name in names or ():
                self.entries.pop(name, None)
