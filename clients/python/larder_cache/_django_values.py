"""How Django's values lie on the server, for both of the back ends on which Larder's builds.

Values stay plain strings in the back end's format, so counters and expiry work as usual. A key holds one of Larder's entries only
while it is being loaded, and all other methods treat such a key as missing.
"""

import math
import pickle
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from typing import Any

from redis.exceptions import NoPermissionError, ResponseError

from ._options import TagsUnsupported
from ._runtime import Command, now
from ._store import ENTRY_MAGIC, Entry, Store, is_unknown, millis, says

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

    async def read_server(self, names: Sequence[str], has_tags: bool, shares: bool) -> list[Entry]:
        [name] = names
        if self.is_paused():
            return [Entry("down")]
        sent = now()
        [data] = await self.send([("GET", name)])
        if isinstance(data, Exception):
            return [self.failed(data)]
        if is_value(data):
            return [self.hit(sent, data, None) or await self.discard(name)]
        return [Entry("miss", sent) if sent < self.plain_until else await self.take_lease(name, shares)]

    async def take_lease(self, name: str, shares: bool) -> Entry:
        sent = now()
        [reply] = await self.send([("CACHE.GET", name, *self.read_options(shares))])
        if is_unknown(reply):
            self.fall_back()
            return Entry("miss", sent)
        if says(reply, "not a cache entry"):  # The value has just arrived.
            return Entry("busy")
        if isinstance(reply, Exception):
            return await self.recover(name, reply, False, sent)
        state, _, token, *lease = reply
        if state not in (b"miss", b"busy"):
            return await self.discard(name)
        entry = Entry(state.decode(), sent, token=token)
        return entry.with_lease(*lease) if lease else entry

    def encode(self, value: Any) -> bytes:
        data: object = self.settings.codec.dumps(value)
        return data if isinstance(data, bytes) else str(data).encode()

    def write_command(self, name: str, entry: Entry, ttl: float, stale: float, tags: Sequence[str]) -> Command:
        if tags:
            raise TagsUnsupported("get_or_set has no tags: use larder_cache.Cache")
        expiry: Command = () if ttl == math.inf else ("PX", millis(ttl))
        if entry.token:
            return ("EVAL", SET_IF_LEASED, 1, name, entry.token, entry.data or b"", *expiry)
        return ("EVAL", RUN, 1, name, "SET", entry.data or b"", "NX", *expiry)


class Rendered:
    """The codec of pages and fragments: pickle, and the COMPRESSOR of django-redis if the settings name one."""

    def __init__(self, compressor: Any) -> None:
        self.compressor = compressor

    def dumps(self, value: Any) -> bytes:
        data = pickle.dumps(value)
        return self.compressor.compress(data) if self.compressor else data

    def loads(self, data: bytes) -> Any:
        if self.compressor:
            # Short values are not compressed, nor are those of version 0.5.
            with suppress(import_module("django_redis.exceptions").CompressorError):
                data = self.compressor.decompress(data)
        return pickle.loads(data)


def is_value(data: bytes | None) -> bool:
    return data is not None and not data.startswith((ENTRY_MAGIC, STAMP))


def delete_matching(client: Any, pattern: str, count: int) -> int:
    try:
        return int(client.execute_command("CACHE.INVALIDATE", "MATCH", pattern))
    except ResponseError as error:
        is_refused = says(error, "MIXED") or isinstance(error, NoPermissionError)
        if not is_unknown(error) and (not is_refused or is_region(client)):
            raise
    return sum(client.delete(key) for key in client.scan_iter(match=pattern, count=count))


def is_region(client: Any) -> bool:
    """In a region, SCAN misses the keys that only other regions hold."""
    with suppress(ResponseError):
        return bool(client.info("regions").get("regions_enabled"))
    return False


def clear(client: Any, own_keys: str | None) -> bool:
    try:
        return bool(client.flushdb())
    except NoPermissionError:
        # A user that is confined to a prefix may not flush the database.
        if not own_keys:
            raise
    delete_matching(client, own_keys, 1000)
    return True
