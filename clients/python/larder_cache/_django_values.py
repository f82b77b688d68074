"""How Django's values lie on the server, for both of the back ends on which Larder's builds.

Values stay plain strings in the back end's format, so counters and expiry work as usual. A key holds one of Larder's entries only
while it is being loaded, or if its value has tags. All methods but `get_or_set` treat such a key as missing.
"""

import math
import os
import pickle
import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from importlib import import_module
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from redis.exceptions import NoPermissionError, ResponseError

from ._globs import escaped
from ._lifetime import Terms
from ._parts import Parts, builders
from ._requests import is_unknown, says
from ._runtime import Command, now
from ._store import ENTRY_MAGIC, Entry, Store, millis

FOREVER = 10 * 365 * 86_400
# The start of a page's stamp. Other back ends unpickle it as None, and ignore the bytes that follow.
STAMP = pickle.dumps(None, 2) + b"larder"
END_LEASE = r"if redis.pcall('GETRANGE', KEYS[1], 0, 1) == 'L\1' then redis.call('DEL', KEYS[1]) end "
RUN = END_LEASE + "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))"
SET_IF_LEASED = """
if redis.pcall('CACHE.RELEASE', KEYS[1], ARGV[1]) ~= 1 then return 0 end
redis.call('SET', KEYS[1], unpack(ARGV, 2))
return 1"""


class PlainValues(Store):
    def is_outdated(self, name: str) -> bool:
        """The tags and patterns in the backlog are those of pages."""
        return self.backlog.has_key(name)

    def hides(self, name: str) -> bool:
        return bool(self.backlog.hidden) and self.backlog.hides(name, ())

    async def read_one(self, name: str, has_tags: bool, takes_stale: bool) -> Entry:
        if self.backlog.groups or self.backlog.hidden or self.breaker.streaks:
            return (await self.read([name], has_tags, False, takes_stale))[0]
        entry = await self.read_value(name, False)
        return entry.without_value(False) if entry.is_stale and not takes_stale else entry

    async def read_server(self, names: Sequence[str], has_tags: bool, shares: bool) -> list[Entry]:
        return [await self.read_value(name, shares) for name in names]

    async def read_value(self, name: str, shares: bool) -> Entry:
        sent = now()
        if builders() and sent >= max(self.plain_until, self.old_until):
            # With PART, the reply has a plain value too.
            return await self.take_lease(name, shares)
        [data] = await self.send([("GET", name)])
        if isinstance(data, Exception):
            return self.failed(data)
        if is_value(data):
            return self.hit(sent, data, None) or await self.discard(name)
        return Entry("miss", sent) if sent < self.plain_until else await self.take_lease(name, shares)

    async def take_lease(self, name: str, shares: bool) -> Entry:
        sent = now()
        [reply] = await self.ask_entries([name], self.read_options(shares), shares)
        if is_unknown(reply):
            self.fall_back()
            return await self.read_value(name, shares)
        if says(reply, "not a cache entry"):  # The value has just arrived.
            return Entry("busy")
        if type(reply) is list and reply[0] == b"plain":
            return (self.hit(sent, reply[1], None) or await self.discard(name)) if is_value(reply[1]) else Entry("busy")
        return await self.entry_of(name, reply, False, sent)

    def tags_to_store(self, own: Sequence[str], parts: Parts, entries: Iterable[Entry]) -> list[str]:
        """The keys of its parts alone do not make a value an entry, which `get` could not read."""
        return super().tags_to_store(own, parts, entries) if own or parts.follow or parts.inherited - parts.keys else []

    def encode(self, value: Any) -> bytes:
        data: object = self.settings.codec.dumps(value)
        return data if isinstance(data, bytes) else str(data).encode()

    def write_command(self, name: str, entry: Entry, terms: Terms) -> Command:
        if terms.tags:
            return super().write_command(name, entry, terms._replace(ttl=min(terms.ttl, FOREVER)))
        expiry: Command = () if terms.ttl == math.inf else ("PX", millis(terms.ttl))
        if entry.token:
            return ("EVAL", SET_IF_LEASED, 1, name, entry.token, entry.data or b"", *expiry)
        return ("EVAL", RUN, 1, name, "SET", entry.data or b"", "NX", *expiry)

    async def delete_on_server(self, pattern: str, socket_timeout: float, keeps_shared: bool) -> int | None:
        try:
            return await self.invalidate(
                "MATCH", pattern, *["KEEPSHARED"] * keeps_shared, socket_timeout=socket_timeout
            )
        except ResponseError as error:
            if not says(error, "MIXED") and not isinstance(error, NoPermissionError):
                raise
            if not await self.is_region():
                return None
            if not keeps_shared:
                raise
            # Nothing else reaches the other regions and spares the shared keys.
            return int(self.runtime.client.flushdb())


class Rendered:
    """The codec of pages and fragments: pickle, and the COMPRESSOR of django-redis if the settings name one."""

    def __init__(self, compressor: Any) -> None:
        self.compressor = compressor

    def dumps(self, value: Any) -> bytes:
        data = pickle.dumps(value)
        return self.compressor.compress(data) if self.compressor else data

    def loads(self, data: bytes) -> Any:
        if self.compressor:
            # Short values are not compressed.
            with suppress(import_module("django_redis.exceptions").CompressorError):
                data = self.compressor.decompress(data)
        return pickle.loads(data)


def is_value(data: bytes | None) -> bool:
    return data is not None and not data.startswith((ENTRY_MAGIC, STAMP))


def own_patterns(make_key: Callable[[str, Any], str], version: Any) -> list[str]:
    """Returns patterns for all keys of a back end. A KEY_FUNCTION shows its form in the keys that it makes of samples."""
    key, number, patterns = "lardersample", 987_654_321, []
    for each in [number] if re.match("[0-9]", str(version)) else [number, version]:
        samples = [make_key(f"{it}{key}{it}", each) for it in range(16)]
        start, end = os.path.commonprefix(samples), samples[0].partition(f"{key}0")[2]
        # The end may be a hash of the key.
        pattern = escaped(start) + "*" + (escaped(end) if all(it.endswith(end) for it in samples) else "")
        patterns.append(pattern.replace(str(number), "[0-9]*"))
    if any(it.startswith("*") for it in patterns):
        raise ImproperlyConfigured(
            "clear() cannot tell this cache's keys from others: let the KEY_FUNCTION begin each with a fixed prefix"
        )
    return patterns
