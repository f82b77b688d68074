"""Decides from a client's failed requests whether its server is down. Nothing here blocks or sends a request.

A cluster's client has a breaker for each primary. Any other client has one, although a proxy may hide several shards behind it.
"""

import math
from dataclasses import dataclass

from ._runtime import now

FAILURES_BEFORE_PAUSE = 3
# While failures alternate with answers, one shard behind a proxy is down, and a few of its keys may come in a row by chance.
FAILURES_BESIDE_ANSWERS = 12
PAUSE = 1
# A failure says nothing about the server after this time.
MEMORY = 10
ONLY_SHARD = ""


@dataclass(slots=True)
class Streak:
    """The requests to one shard that have failed in a row."""

    began: float
    failed_at: float
    failures_left: int
    paused_until: float = -math.inf


class Breaker:
    def __init__(self) -> None:
        self.streaks: dict[str, Streak] = {}
        # When the last request that got an answer was sent.
        self.answered_at = -math.inf
        self.alternated_at = -math.inf

    def note_answer(self, shard: str, sent: float) -> None:
        if shard == ONLY_SHARD:
            self.answered_at = sent
        if self.streaks and (streak := self.streaks.pop(shard, None)) and streak.failures_left > 0:
            self.alternated_at = now()

    def note_failure(self, shard: str, sent: float) -> None:
        if shard == ONLY_SHARD and self.answered_at > sent:
            self.alternated_at = now()
            return
        # A primary that has been replaced gets no further request.
        self.streaks = {name: it for name, it in self.streaks.copy().items() if sent < it.failed_at + MEMORY}
        is_partial = shard == ONLY_SHARD and sent < self.alternated_at + MEMORY
        limit = FAILURES_BESIDE_ANSWERS if is_partial else FAILURES_BEFORE_PAUSE
        streak = self.streaks.setdefault(shard, Streak(sent, sent, limit))
        streak.failed_at = now()
        streak.failures_left -= 1
        if streak.failures_left <= 0:
            streak.paused_until = now() + PAUSE

    def is_failing(self, shard: str) -> bool:
        """Whether the last request has failed, and only a moment ago."""
        streak = self.streaks.get(shard)
        return streak is not None and now() < streak.failed_at + PAUSE

    def is_wholly_failing(self) -> bool:
        """Whether nothing suggests that other keys would get an answer."""
        return self.is_failing(ONLY_SHARD) and now() >= self.alternated_at + PAUSE

    def is_paused(self, shard: str, silence: float = 0) -> bool:
        """After several failures in a row, which span at least `silence` seconds, only one read per pause tries the server."""
        streak = self.streaks.get(shard)
        if streak is None or streak.failures_left > 0 or streak.failed_at - streak.began < silence:
            return False
        if now() < streak.paused_until:
            return True
        streak.paused_until = now() + PAUSE
        return False

    def is_down(self, shard: str, seconds: float, is_probed: bool) -> bool:
        """Whether the shard has been silent for longer than a failover takes. Without probes, it may have come back unnoticed."""
        streak = self.streaks.get(shard)
        if streak is None or streak.failed_at - streak.began < seconds:
            return False
        return now() < streak.failed_at + PAUSE + (seconds if is_probed else 0)
