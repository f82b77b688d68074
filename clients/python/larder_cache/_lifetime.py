"""How long a value is cached."""

import math
from collections.abc import Callable
from datetime import timedelta
from numbers import Real
from typing import Any, NamedTuple

Seconds = float | timedelta
# A function receives the loaded value, and returns 0 if that must not be stored.
Ttl = Seconds | Callable[[Any], Seconds]


class Terms(NamedTuple):
    """What a value is stored with. The tags have their scopes."""

    ttl: float
    stale: float
    tags: tuple[str, ...]
    # The options that say how far the source of a loaded value may lag behind an invalidation.
    lag: tuple[Any, ...] = ()


def seconds(time: Any, name: str) -> float:
    if type(time) is int or type(time) is float:
        return time
    if isinstance(time, timedelta):
        return time.total_seconds()
    if not isinstance(time, Real) and not hasattr(time, "__float__"):
        raise TypeError(f"{name} must be a number of seconds or a timedelta, not {type(time).__name__}")
    return float(time)


class Lifetime:
    __slots__ = ("choose", "stale", "ttl")

    def __init__(self, ttl: Ttl, stale: Seconds | None) -> None:
        self.choose = ttl if callable(ttl) else None
        self.ttl = math.inf if self.choose else seconds(ttl, "ttl")
        self.stale = 0 if stale is None else seconds(stale, "stale")
        if not (self.ttl > 0 and self.stale >= 0):
            raise ValueError("ttl must be above 0, and stale at least 0")

    def of(self, value: Any, tags: tuple[str, ...], lag: tuple[Any, ...] = ()) -> Terms | None:
        """Returns None for a value that must not be stored."""
        ttl = self.ttl
        if self.choose:
            ttl = seconds(self.choose(value), "the result of the function 'ttl'")
            if not ttl < math.inf:
                raise ValueError("the function 'ttl' must return a finite time, or 0 for a value that is not stored")
        # A time that is computed from an expiry date may already be over.
        return Terms(ttl, self.stale, tags, lag) if ttl > 0 else None
