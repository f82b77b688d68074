"""The rules for waiting: when a caller stops waiting for another caller's load. Nothing here blocks or sends a request.

A load may have begun before an invalidation, even one by another process. A caller therefore accepts a result only if its
`valid_at` is later than the start of the call.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from ._options import Settings
from ._parts import Parts
from ._runtime import now
from ._store import Entry

LEASE_ID_LENGTH = 16


@dataclass(slots=True, eq=False)
class Running:
    """A load of one key in this process."""

    entry: Entry
    cancel_unless_wanted: Callable[[], None]
    # It may wait for `max_loads` between these times.
    created: float
    began: float = math.inf

    @property
    def lease(self) -> bytes | None:
        return self.entry.token[:LEASE_ID_LENGTH] if self.entry.token else self.entry.lease


@dataclass(slots=True)
class Crowd:
    """The callers and loads of one missing key in this process. The engine's lock guards it."""

    waiters: int = 0
    # When each call began that still needs the key, whether it waits or loads.
    calls: dict[object, float] = field(default_factory=dict)
    loads: list[Running] = field(default_factory=list)
    # One waiter asks the server for all. The others sleep until the event is set.
    poller: object = None
    event: Any = None
    seen: Entry = field(default_factory=partial(Entry, "busy"))
    # When a load of this process last took or ended a lease, which outdates earlier replies.
    changed_at: float = -math.inf
    result: Entry = field(default_factory=partial(Entry, "busy"))
    error: Exception | None = None
    error_parts: Parts | None = None
    error_valid_at: float = -math.inf

    def wake(self) -> None:
        if self.event:
            self.event.set()
            self.event = None

    def observe(self, entry: Entry) -> None:
        if entry.state == "hit":
            if entry.valid_at > self.result.valid_at:
                self.result = entry
                self.wake()
        elif entry.owns_lease():
            self.seen, self.changed_at = Entry("busy"), now()
        elif entry.valid_at >= self.seen.valid_at or entry.state == "down":
            if (entry.state, entry.lease) != (
                self.seen.state,
                self.seen.lease,
            ) or self.seen.valid_at <= self.changed_at < entry.valid_at:
                self.wake()
            self.seen = entry


class Waiter:
    """One call's wait for one key. A nested call counts the time that its outer calls have `waited`."""

    def __init__(self, crowd: Crowd, settings: Settings, began: float, waited: float) -> None:
        self.crowd, self.settings, self.began = crowd, settings, began
        self.share_at = began - waited + settings.max_wait
        self.awaited: bytes | None = None
        self.is_voided = False

    def is_informed(self) -> bool:
        # Asking an unreachable server again would only add its timeout to the call.
        seen = self.crowd.seen
        return seen.state == "down" or seen.valid_at > max(self.began, self.crowd.changed_at)

    def loads_at(self) -> float:
        """When this waiter starts a load for its crowd, unless a value or another reply arrives first."""
        seen, loads = self.crowd.seen, self.crowd.loads
        if seen.state != "busy":
            # There are no leases, so only the loads of this process count.
            return loads[-1].created + self.settings.pause_after(len(loads) - 1) if loads else -math.inf
        if seen.lease:
            self.awaited = self.awaited or seen.lease
            self.is_voided |= seen.lease != self.awaited
            self.share_at = min(self.share_at, max(self.began, seen.leased_at + self.settings.max_wait))
        given_up_at = -math.inf if self.is_voided else self.share_at
        if not (further := list(filter(self.is_second_chance, loads))):
            return given_up_at
        shared = sum(not load.entry.owns_lease() for load in further)
        return max(given_up_at, further[-1].created + self.settings.pause_after(shared))

    def is_due(self) -> bool:
        # A load before the first poll would have no token.
        return self.is_informed() and now() >= self.loads_at()

    def is_second_chance(self, load: Running) -> bool:
        """Whether a load is not the one that this waiter has given up on, and can still give it a valid value."""
        if load.entry.owns_lease() and self.awaited in (None, load.lease):
            return False
        return load.began > self.began or load.lease == self.crowd.seen.lease
