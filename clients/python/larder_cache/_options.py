"""Options, codecs and errors."""

import json
from dataclasses import dataclass, field
from typing import Any, Protocol, TypedDict


class CacheError(Exception):
    """An operation of the cache has failed. If it was an invalidation, repeat it."""


class CacheTimeout(CacheError, TimeoutError):
    """No value arrived before the call's deadline."""


class TagsUnsupported(CacheError):
    """The server is not Larder, or has tags turned off."""


class Codec(Protocol):
    """Converts values to bytes and back. The module `pickle` is an example."""

    def dumps(self, value: Any, /) -> bytes: ...
    def loads(self, data: bytes, /) -> Any: ...


class Json:
    def dumps(self, value: Any) -> bytes:
        # Other languages cannot read NaN.
        return json.dumps(value, separators=(",", ":"), allow_nan=False).encode()

    def loads(self, data: bytes) -> Any:
        return json.loads(data.decode())


class Options(TypedDict, total=False):
    """The keyword arguments of a cache, which the README describes. Times are seconds."""

    codec: Codec
    tag_scope: str
    timeout: float
    lease: float
    max_load_time: float
    max_fallback_loads: int
    jitter: float
    local_ttl: float
    local_size: int


@dataclass(frozen=True, slots=True)
class Settings:
    codec: Codec = field(default_factory=Json)
    tag_scope: str | None = None
    timeout: float = 30
    lease: float = 10
    max_load_time: float = 300
    max_fallback_loads: int = 16
    jitter: float = 0.1
    local_ttl: float = 0
    local_size: int = 1000

    def __post_init__(self) -> None:
        for name in ("timeout", "lease", "max_load_time", "max_fallback_loads", "local_size"):
            if not getattr(self, name) > 0:
                raise ValueError(f"{name} must be above 0")
        if self.lease > 3600 or not 0 <= self.jitter <= 1 or self.local_ttl < 0:
            raise ValueError("lease must be at most 3600, jitter from 0 to 1, and local_ttl at least 0")
