"""Keeps a repeated deletion of Django's back end from ending a lock or, if it empties the cache, a session.

A lock looks like any other value, so `add` also writes the server's time into a *marker*: a further key in the same slot. Every
process can then tell that a key was taken after the deletion that it is repeating.
"""

import math
from collections.abc import Mapping, Sequence
from importlib import import_module
from typing import Any, Protocol

from ._runtime import Command, now

# The engine `cached_db` has another prefix, and asks its database after a miss.
SESSIONS, OTHER_SESSIONS = "django.contrib.sessions.cache", "django.contrib.sessions.cached_db"
MARKER_LIFE_MAX = 86_400
TIME = "local time = redis.call('TIME') time = string.format('%s%06d', time[1], time[2]) "
IS_ENTRY = r"redis.pcall('GETRANGE', KEYS[1], 0, 1) == 'L\1'"
ADD = f"""
if redis.call('EXISTS', KEYS[1]) == 1 and not ({IS_ENTRY}) then return false end
{TIME} redis.call('SET', KEYS[2], time, 'EX', ARGV[1])
redis.call('SET', KEYS[1], unpack(ARGV, 2))
return math.max(0, tonumber(redis.pcall('PEXPIRETIME', KEYS[1])) or 0)"""
# With the time 0, this also spares the locks of redis-py, whose tokens have 32 hexadecimal digits.
DELETE_IF_OLDER = f"""
local start = redis.pcall('GETRANGE', KEYS[1], 0, 32)
local is_token = ARGV[1] == '0' and type(start) == 'string' and #start == 32 and not start:find('%X')
local is_taken = tonumber(redis.call('GET', KEYS[2]) or -1) >= tonumber(ARGV[1])
if (is_token or is_taken) and not ({IS_ENTRY}) then return 0 end
return redis.call('DEL', KEYS[1])"""


class Requests(Protocol):
    """A cache's store, as far as markers need it."""

    def is_outage(self, error: Exception) -> bool: ...
    async def send(self, commands: Sequence[Command]) -> list[Any]: ...


def names_session(name: str) -> bool:
    """Takes a key with its prefix and version."""
    return SESSIONS in name and OTHER_SESSIONS not in name


class Markers:
    def __init__(self, key_prefix: str) -> None:
        # No version begins like this, so the back end's patterns do not find markers.
        self.prefix = f"{key_prefix}:\0added:"

    def of(self, name: str) -> str | None:
        """Returns None for a name whose braces leave no such key in its slot."""
        forms, key_slot = (f"{self.prefix}{{{name}}}", self.prefix + name), import_module("redis.crc").key_slot
        return next((it for it in forms if key_slot(it.encode()) == key_slot(name.encode())), None)

    def adding(self, name: str, data: bytes, ttl: float | None) -> Command | None:
        """The request for `add`. Its reply is nil if the key is taken, and otherwise the key's expiry time or 0."""
        life, expiry = (
            int(min(ttl or MARKER_LIFE_MAX, MARKER_LIFE_MAX)) + 1,
            ("PX", math.ceil(ttl * 1000)) if ttl else (),
        )
        return ("EVAL", ADD, 2, name, marker, life, data, *expiry) if (marker := self.of(name)) else None

    async def unmark(self, requests: Requests, name: str) -> None:
        """Follows the write of a value over a key from `add`."""
        await requests.send([("DEL", marker)] if (marker := self.of(name)) else [])

    async def delete(self, requests: Requests, times: Mapping[str, float]) -> dict[str, Any]:
        """Deletes each key unless it was taken after its time, which may be minus infinity.

        Returns the replies. A key whose marker is out of reach is left to the caller, unless all locks must stay.
        """
        markers = {name: marker for name in times if (marker := self.of(name))}
        clock = await requests.send([("EVAL", TIME + "return time", 1, it) for it in list(markers)[:1]])
        # The reply's arrival is the latest that the server's time can stand for, so no later lock counts as an earlier one.
        arrived, replies = now(), dict.fromkeys(markers, *clock)
        if clock and not isinstance(clock[0], Exception):
            commands: list[Command] = []
            for name, marker in markers.items():
                since = round(max(0, int(clock[0]) - (arrived - times[name]) * 1e6))
                commands.append(("EVAL", DELETE_IF_OLDER, 2, name, marker, since))
            replies = dict(zip(markers, await requests.send(commands)))
        unusable = {
            name
            for name, it in replies.items()
            if isinstance(it, Exception) and not requests.is_outage(it) and "ACL failure" not in str(it)
        }
        unknown = {name: 0 for name, time in times.items() if time == -math.inf}
        return unknown | {name: it for name, it in replies.items() if name not in unusable}
