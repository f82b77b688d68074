"""Caching on Larder with one load per expiry, and no stale value after an invalidation."""

from ._api import AsyncCache, Cache, CachedFunction
from ._codecs import Codec, TypedJson
from ._options import CacheError, CacheTimeout, Options, TagsUnsupported
from ._parts import add_tags
from ._postgres import Table
from ._rows import Record, Row
from ._write_behind import AsyncWriteBehind, WriteBehind
from ._write_queue import Change, DeadLetter

__all__ = [
    "AsyncCache",
    "AsyncWriteBehind",
    "Cache",
    "CacheError",
    "CacheTimeout",
    "CachedFunction",
    "Change",
    "Codec",
    "DeadLetter",
    "Options",
    "Record",
    "Row",
    "Table",
    "TagsUnsupported",
    "TypedJson",
    "WriteBehind",
    "add_tags",
]
