"""Caching on Larder with one load per expiry, and no stale value after an invalidation."""

from ._api import AsyncCache, Cache, CachedFunction
from ._codecs import Codec, TypedJson
from ._options import CacheError, CacheTimeout, Options, TagsUnsupported
from ._parts import add_tags

__all__ = ["AsyncCache", "Cache", "CacheError", "CacheTimeout", "CachedFunction", "Codec", "Options", "TagsUnsupported", "TypedJson", "add_tags"]
