"""Options and errors."""

import math
import re
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from importlib.util import find_spec
from string import Formatter
from typing import Any, TypedDict

from ._codecs import Codec, DefaultCodec
from ._connections import is_cluster
from ._lifetime import Lifetime, Seconds, Ttl, seconds

# Format strings with the field `key`, or a function that takes the key.
KeyTags = Sequence[str] | Callable[[Any], Sequence[str]]
HOLDOFF = 5
MAX_WAIT = 2
REQUEST_TIMEOUT = 2
TIMES = (
    "holdoff",
    "max_wait",
    "timeout",
    "request_timeout",
    "lease",
    "max_load_time",
    "refresh_pause",
    "local_ttl",
    "outage_ttl",
)


class CacheError(Exception):
    """An operation of the cache has failed. If it was an invalidation, the cache repeats it in the background."""


class CacheTimeout(CacheError, TimeoutError):
    """No value arrived before the call's deadline."""


class TagsUnsupported(CacheError):
    """The server is not Larder."""


class Options(TypedDict, total=False):
    """The keyword arguments of a cache, which the README describes. Times are seconds or `timedelta`."""

    ttl: Ttl
    stale: Seconds
    tags: KeyTags
    codec: Codec
    tag_scope: str
    follow: bool | str
    holdoff: Seconds
    max_wait: Seconds
    timeout: Seconds
    request_timeout: Seconds
    lease: Seconds
    max_load_time: Seconds
    background_refresh: bool
    around_refresh: Callable[[], Any]
    max_refreshes: int
    refresh_pause: Seconds
    max_loads: int
    max_fallback_loads: int
    jitter: float
    local_ttl: Seconds
    local_size: int
    outage_ttl: Seconds
    read_client: Any
    compress_above: int
    on_event: Callable[[str], object]


@dataclass(frozen=True, slots=True)
class Settings:
    ttl: Ttl | None = None
    stale: Seconds | None = None
    tags: KeyTags = ()
    codec: Codec = field(default_factory=DefaultCodec)
    tag_scope: str | None = None
    follow: bool | str = False
    holdoff: float = HOLDOFF
    max_wait: float = MAX_WAIT
    timeout: float = 30
    request_timeout: float = REQUEST_TIMEOUT
    lease: float = 10
    max_load_time: float = 300
    background_refresh: bool = False
    around_refresh: Callable[[], Any] | None = None
    max_refreshes: int = 100
    refresh_pause: float = 1
    max_loads: int | None = None
    max_fallback_loads: int = sys.maxsize
    jitter: float = 0.1
    local_ttl: float = 0
    local_size: int = 1000
    outage_ttl: float = 0
    read_client: Any = None
    compress_above: int | None = None
    on_event: Callable[[str], object] | None = None

    def __post_init__(self) -> None:
        Lifetime(1 if self.ttl is None else self.ttl, self.stale)
        if not isinstance(self.follow, bool | str) or self.follow == "":
            raise TypeError("follow must be True, False, or the name that the follower has got with --name")
        if isinstance(self.tags, str):
            raise TypeError("tags must be a list of strings, or a function")
        for tag in () if callable(self.tags) else self.tags:
            if any(
                field is not None and re.split(r"[.\[]", field)[0] != "key" for _, field, _, _ in Formatter().parse(tag)
            ):
                raise ValueError(f"the tag {tag!r} of a cache can only have the field {{key}}")
        for name in (
            "timeout",
            "max_wait",
            "request_timeout",
            "lease",
            "max_load_time",
            "max_fallback_loads",
            "max_refreshes",
            "local_size",
        ):
            if not getattr(self, name) > 0:
                raise ValueError(f"{name} must be above 0")
        if self.lease > 3600 or not 0 <= self.jitter <= 1 or self.local_ttl < 0:
            raise ValueError("lease must be at most 3600, jitter from 0 to 1, and local_ttl at least 0")
        if not 0 <= self.holdoff <= 3600:
            raise ValueError("holdoff must be from 0 to 3600")
        if not (self.refresh_pause >= 0 and self.outage_ttl >= 0):
            raise ValueError("refresh_pause and outage_ttl must be at least 0")
        if self.max_loads is not None and not self.max_loads >= 1:
            raise ValueError("max_loads must be at least 1")
        if self.read_client is not None and self.local_ttl:
            raise ValueError(
                "read_client cannot be combined with local_ttl, because a copy from a replica could miss its notice"
            )
        if is_cluster(self.read_client):
            raise ValueError("read_client must be a client of the reader port or of a replica, not a cluster client")
        if self.compress_above is not None and self.compress_above < 0:
            raise ValueError("compress_above must be at least 0")
        if self.compress_above is not None and not find_spec("lz4"):
            raise ImportError("compress_above needs the package lz4, which the extra larder-cache[lz4] installs")

    def pause_after(self, further: int) -> float:
        """The time until the next load of a key while this many further ones are running. Its bound leaves each caller the time for a load."""
        first = min(self.max_wait, self.timeout)
        return min(first * (1 << min(further, 32)), max(first, self.timeout / 2))

    @property
    def deletion_timeout(self) -> float:
        """A read has the loader to turn to, whereas a deletion should outlast a failover."""
        return min(2.5 * self.request_timeout, self.timeout)


def settings_for(**options: Any) -> Settings:
    options |= {name: seconds(options[name], name) for name in TIMES if name in options}
    options.setdefault("holdoff", HOLDOFF)
    if "timeout" in options:
        # The deadline must leave time for two waits and a load.
        options.setdefault("max_wait", min(MAX_WAIT, options["timeout"] / 3))
    elif "max_wait" in options:
        options["timeout"] = max(30, min(3 * options["max_wait"], 86_400))
    options["request_timeout"] = min(options.get("request_timeout", REQUEST_TIMEOUT), options.get("timeout", math.inf))
    return Settings(**options)
