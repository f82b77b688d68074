"""The rules for waiting: when a caller stops waiting for another caller's load. Nothing here blocks or sends a request.

A load may have begun before an invalidation, even one by another process. A caller therefore accepts a result only if its
`valid_at` is later than the start of the call.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Literal

from ._options import Settings
from ._parts import Parts
from ._runtime import now
from ._store import Entry

LEASE_ID_LENGTH = 16
LARGE_CROWD = 16
Step = Literal["wait", "load for all", "load alone"]


@dataclass(slots=True, eq=False)
class Running:
    """A load of one key in this process."""

    entry: Entry
    cancel_unless_wanted: Callable[[], None]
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
    seen: Entry = field(default_factory=lambda: Entry("busy"))
    # When a load of this process last took or ended a lease, which outdates earlier replies.
    changed_at: float = -math.inf
    result: Entry = field(default_factory=lambda: Entry("busy"))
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

    def alone_at(self) -> float:
        # An invalidation makes loads start over. A crowd that is too large to load one by one gives them the time for that.
        is_patient = self.is_voided and self.crowd.waiters > min(LARGE_CROWD, self.settings.max_fallback_loads)
        return self.share_at + self.settings.max_wait * (2 if is_patient else 1)

    def overdue_at(self, load: Running) -> float:
        return load.began + min(self.settings.max_wait, self.settings.timeout)

    def next_change(self, after: float) -> float:
        """When the passing of time alone may change the step."""
        moments = (self.share_at, self.alone_at(), *map(self.overdue_at, self.crowd.loads))
        return min((moment for moment in moments if moment > after), default=math.inf)

    def step(self) -> Step:
        if self.is_informed() and self.should_load_for_all():
            return "load for all"
        # A load before the first poll would have no token.
        has_polled = self.crowd.seen.state != "busy" or self.crowd.seen.valid_at > self.began
        return "load alone" if has_polled and now() >= self.alone_at() else "wait"

    def should_load_for_all(self) -> bool:
        seen, loads = self.crowd.seen, self.crowd.loads
        if seen.state != "busy":
            # There are no leases, so only the loads of this process count.
            return not loads or now() < self.alone_at() and all(now() >= self.overdue_at(load) for load in loads)
        if seen.lease:
            self.awaited = self.awaited or seen.lease
            self.is_voided |= seen.lease != self.awaited
            self.share_at = min(self.share_at, max(self.began, seen.leased_at + self.settings.max_wait))
        return (self.is_voided or now() >= self.share_at) and not any(map(self.is_second_chance, loads))

    def is_second_chance(self, load: Running) -> bool:
        """Whether a load is not the one that this waiter has given up on, and can still give it a valid value."""
        if load.entry.owns_lease() and self.awaited in (None, load.lease):
            return False
        return load.began > self.began or load.lease == self.crowd.seen.lease and now() < self.overdue_at(load)
