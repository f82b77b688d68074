"""Lets a site purge a page by Django's own keys, as with `cache.delete(get_cache_key(request))`.

Pages lie under keys of their own, in a format that other back ends cannot read. Of Django's two keys for a URL, the first holds an
empty list of headers, so that `get_cache_key` returns the same second key for every request. That key holds a random stamp. A
page is valid only while its stamp is there, so one deletion purges all variants.

During a rolling deploy, Django's own `cache_page` fills both keys. Its list then stays, and its page serves as the stamp.
"""

import hashlib
import secrets
from typing import Any

from django.utils.cache import get_cache_key

from ._django_values import STAMP, is_value
from ._runtime import Command
from ._store import millis

# Stores ARGV[1]..ARGV[2] if the key is missing. A value that begins with ARGV[1] is kept for at least ARGV[3] milliseconds.
KEEP = """
redis.call('SET', KEYS[1], ARGV[1] .. ARGV[2], 'NX', 'PX', ARGV[3])
local value = redis.call('GET', KEYS[1])
if value:sub(1, #ARGV[1]) == ARGV[1] and redis.call('PTTL', KEYS[1]) < tonumber(ARGV[3]) then redis.call('PEXPIRE', KEYS[1], ARGV[3]) end
return value"""
# A plain DEL by each reader of a purged page would void the lease that the first of them has taken.
DELETE_PAGE = r"if redis.call('GETRANGE', KEYS[1], 0, 2) ~= 'L\1\2' then redis.call('DEL', KEYS[1]) end"


def fingerprint(value: bytes) -> str:
    return hashlib.sha256(value).hexdigest()[:16]


class Headers:
    """Stands in for a cache that has a list of headers, and records the key under which Django looks for it."""

    def __init__(self, headers: list[str]) -> None:
        self.headers, self.key = headers, ""

    def get(self, key: str) -> list[str]:
        self.key = key
        return self.headers


class Stamps:
    """The stamp of one request. Its methods raise the errors of the client."""

    def __init__(self, cache: Any, request: Any, key_prefix: str) -> None:
        self.cache, self.request, self.key_prefix = cache, request, key_prefix
        self.store, self.values = cache.renders.store, cache._engines.values.store
        self.list_name, self.name = self.names([])

    def names(self, headers: list[str]) -> tuple[str, str]:
        asked = Headers(headers)
        key = get_cache_key(self.request, self.key_prefix, "GET", cache=asked)
        return self.cache.make_key(asked.key), self.cache.make_key(key)

    def name_for(self, stored_list: bytes) -> str:
        headers = self.values.decode(stored_list)
        return self.names(headers)[1] if headers else self.name

    async def ask(self, *commands: Command) -> list[Any]:
        replies: list[Any] = await self.store.send(commands)
        if error := next((it for it in replies if isinstance(it, Exception)), None):
            raise error
        return replies

    async def current(self) -> str | None:
        if self.store.backlog.groups and any(map(self.values.is_outdated, (self.list_name, self.name))):
            raise ConnectionError("a purge of the page has failed, and is being repeated")
        stored_list, stamp = await self.ask(("GET", self.list_name), ("GET", self.name))
        if not is_value(stored_list):
            # A purge would now miss the stamp, so the pages must not become valid again with the next list.
            await self.ask(("DEL", self.name))
            return None
        if (name := self.name_for(stored_list)) != self.name:
            [stamp] = await self.ask(("GET", name))
        return fingerprint(stamp) if stamp else None

    async def delete_page(self, name: str) -> None:
        await self.ask(("EVAL", DELETE_PAGE, 1, name))

    async def renew(self, seconds: float) -> str:
        """Returns the stamp for a page that is about to be stored."""
        [stored_list] = await self.ask(("EVAL", KEEP, 1, self.list_name, self.values.encode([]), "", millis(seconds)))
        [stamp] = await self.ask(
            ("EVAL", KEEP, 1, self.name_for(stored_list), STAMP, secrets.token_hex(8), millis(seconds))
        )
        return fingerprint(stamp)
