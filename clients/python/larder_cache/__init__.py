"""Caching on Larder with one load per expiry, and no stale value after an invalidation."""

from ._api import AsyncCache, Cache
from ._engine import add_tags
from ._options import CacheError, CacheTimeout, Codec, Options, TagsUnsupported

__all__ = ["AsyncCache", "Cache", "CacheError", "CacheTimeout", "Codec", "Options", "TagsUnsupported", "add_tags"]
