"""The commands for Larder, the fallback for other servers, and the meaning of their errors."""

import logging
import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from redis import exceptions

from ._options import CacheError, Settings, TagsUnsupported
from ._runtime import Command, Tasks, Threads, now

log = logging.getLogger("larder_cache")

FAILURES = (exceptions.RedisError, exceptions.RedisClusterException, OSError)
ENTRY_MAGIC = b"L\x01"
PLAIN_ABSENT = b"\0absent"
POLL = 0.02
FAILURES_BEFORE_PAUSE = 3
PAUSE = 1
PROBE_INTERVAL = 5
WARNING_INTERVAL = 10
TAGS_MAX = 1024
SERVER_LEASE = 10
NO_TAGS = "tags need Larder 0.4 or later with 'cache-tags yes' on every node"


@dataclass(slots=True)
class Entry:
    """What is known of a key. It reflects every invalidation that was acknowledged before `valid_at`."""

    state: str  # hit, miss, busy or down
    valid_at: float = -math.inf
    data: bytes | None = None
    token: bytes | None = None
    value: Any = None


def millis(seconds: float) -> int:
    return math.ceil(seconds * 1000)


def says(reply: object, *phrases: str) -> bool:
    return isinstance(reply, Exception) and any(phrase in str(reply) for phrase in phrases)


def is_unknown(reply: object) -> bool:
    return says(reply, "unknown command", "unsupported command", "command doesn't exist")


class Store:
    def __init__(self, runtime: Threads | Tasks, settings: Settings) -> None:
        self.runtime = runtime
        self.settings = settings
        self.lease: Command = () if settings.lease == SERVER_LEASE else ("LEASE", millis(settings.lease))
        self.failures = 0
        self.paused_until = self.plain_until = self.quiet_until = -math.inf

    async def send(self, commands: Sequence[Command], patience: float | None = None) -> list[Any]:
        """Returns a reply or an error for each command."""
        began = now()
        while commands:
            try:
                replies: list[Any] = await self.runtime.send(commands, patience)
            except FAILURES as error:
                if isinstance(error, exceptions.MaxConnectionsError) and now() < began + self.settings.timeout:
                    await self.runtime.sleep(POLL)
                    continue
                if not isinstance(error, exceptions.ResponseError | exceptions.AuthenticationError) and not is_unknown(error):
                    self.failures += 1
                    self.paused_until = now() + PAUSE
                return [error] * len(commands)
            self.failures = 0
            return replies
        return []

    def warn(self, what: str, error: Exception) -> None:
        if now() >= self.quiet_until:
            self.quiet_until = now() + WARNING_INTERVAL
            log.warning("%s: %s: %s", what, type(error).__name__, error)

    def is_paused(self) -> bool:
        """After several failures in a row, only one read per pause tries the server."""
        if self.failures < FAILURES_BEFORE_PAUSE:
            return False
        if now() < self.paused_until:
            return True
        self.paused_until = now() + PAUSE
        return False

    def fall_back(self) -> None:
        """The server is probed again later, because the application may be moved while it runs."""
        before, self.plain_until = self.plain_until, now() + PROBE_INTERVAL
        if before == -math.inf:
            log.warning("The server lacks CACHE.GET. Using GET and SET, without protection from stampedes and stale values.")

    async def read(self, names: Sequence[str], has_tags: bool) -> list[Entry]:
        if self.failures and self.is_paused():
            return [Entry("down") for _ in names]
        sent = now()
        if sent < self.plain_until and not has_tags:
            return await self.read_plain(names)
        entries = []
        for name, reply in zip(names, await self.send([("CACHE.GET", name, *self.lease) for name in names])):
            if isinstance(reply, Exception):
                entries.append(await self.recover(name, reply, has_tags))
                continue
            state, data, token = reply
            if state in (b"miss", b"busy"):
                entries.append(Entry(state.decode(), token=token))
            else:
                entries.append(self.hit(sent, data, token) or await self.discard(name))
        return entries

    async def read_plain(self, names: Sequence[str]) -> list[Entry]:
        sent, entries = now(), []
        for reply in await self.send([("GET", name) for name in names]):
            if isinstance(reply, Exception):
                entries.append(self.failed(reply))
            elif reply is None or reply.startswith(ENTRY_MAGIC):
                entries.append(Entry("miss"))
            else:
                entries.append(self.hit(sent, None if reply == PLAIN_ABSENT else reply, None) or Entry("miss"))
        return entries

    def encode(self, value: Any) -> bytes | None:
        return None if value is None else self.settings.codec.dumps(value)

    def decode(self, data: bytes | None) -> Any:
        return None if data is None else self.settings.codec.loads(data)

    def hit(self, sent: float, data: bytes | None, token: bytes | None) -> Entry | None:
        try:
            return Entry("hit", sent, data, token, self.decode(data))
        except Exception as error:  # noqa: BLE001 - a codec may raise anything
            self.warn("Replacing a value that cannot be decoded", error)
            return None

    async def recover(self, name: str, error: Exception, has_tags: bool) -> Entry:
        if is_unknown(error):
            if has_tags:
                raise TagsUnsupported(NO_TAGS) from error
            self.fall_back()
            return (await self.read_plain([name]))[0]
        if says(error, "not a cache entry", "larder-client", "entry is damaged", "tags are off"):
            return await self.discard(name)
        return self.failed(error)

    async def discard(self, name: str) -> Entry:
        """Deletes a value of another format, so that the next read gets a lease."""
        [reply] = await self.send([("DEL", name)])
        return self.failed(reply) if isinstance(reply, Exception) else Entry("busy")

    def failed(self, error: Exception) -> Entry:
        if isinstance(error, exceptions.NoPermissionError | exceptions.AuthenticationError) or says(error, "WRONGTYPE"):
            raise CacheError(f"the server refuses the read: {error}") from error
        self.warn("The cache is unavailable, so reads go to the loader", error)
        return Entry("down")

    def write_command(self, name: str, entry: Entry, ttl: float, stale: float, tags: Sequence[str]) -> Command:
        if not entry.token:
            if tags:
                raise TagsUnsupported(NO_TAGS)
            return ("SET", name, PLAIN_ABSENT if entry.data is None else entry.data, "PX", millis(ttl))
        times = ("TTL", millis(ttl), "STALE", millis(stale), "JITTER", round(self.settings.jitter * 100))
        absent = ("ABSENT",) if entry.data is None else ()
        tagged: Command = ("TAGS", len(tags), *tags) if tags else ()
        return ("CACHE.SET", name, entry.data or b"", "TOKEN", entry.token, *times, *absent, *tagged)

    async def write(self, entries: dict[str, Entry], ttl: float, stale: float, tags: Sequence[str]) -> None:
        """Stores loaded values. An accepted token proves that the value was still valid when it was sent."""
        commands = [self.write_command(name, entry, ttl, stale, tags) for name, entry in entries.items()]
        sent, unstored = now(), {}
        for (name, entry), reply in zip(entries.items(), await self.send(commands)):
            if tags and says(reply, "tags are off", "syntax error"):
                raise TagsUnsupported(NO_TAGS) from reply
            if isinstance(reply, Exception):
                self.warn("A loaded value was not stored", reply)
                unstored[name] = entry
            elif entry.token and reply == 1:
                entry.valid_at = sent
        await self.release(unstored)

    async def release(self, entries: dict[str, Entry]) -> None:
        # If this fails, the leases expire.
        await self.send([("CACHE.RELEASE", name, it.token) for name, it in entries.items() if it.token])

    async def renew(self, entries: dict[str, Entry], loaded: Any) -> None:
        """Extends the leases until the event `loaded` is set, or they have ended."""
        lease, end = self.settings.lease, now() + self.settings.max_load_time
        commands = [("CACHE.EXTEND", name, it.token, millis(lease)) for name, it in entries.items() if it.token]
        while not await self.runtime.wait(loaded, now() + lease / 3) and now() < end:
            replies = await self.send(commands)
            if not any(replies):
                return
            for reply in replies:
                if isinstance(reply, Exception):
                    self.warn("A lease was not extended", reply)

    async def delete(self, names: Sequence[str]) -> None:
        for reply in await self.send([("DEL", name) for name in names], self.settings.timeout):
            if isinstance(reply, Exception):
                raise reply

    async def delete_tagged(self, tags: Sequence[str], stamps: Sequence[str]) -> None:
        await self.delete(stamps)
        for start in range(0, len(tags), TAGS_MAX):
            if not await self.invalidate("TAGS", *tags[start : start + TAGS_MAX]):
                raise TagsUnsupported(NO_TAGS)

    async def delete_matching(self, pattern: str) -> None:
        if await self.invalidate("MATCH", pattern):
            return
        names = []
        async for name in self.runtime.scan(pattern):
            names.append(name)
            if len(names) == 1000:
                await self.delete(names)
                names = []
        await self.delete(names)

    async def invalidate(self, *selection: str) -> bool:
        """Returns False if the server lacks this kind of invalidation."""
        deadline = now() + self.settings.timeout
        while True:
            try:
                await self.runtime.send_to_any(("CACHE.INVALIDATE", *selection), deadline - now())
                return True
            except FAILURES as error:
                if is_unknown(error) or says(error, "tags are off"):
                    return False
                if not isinstance(error, exceptions.MaxConnectionsError) or now() >= deadline:
                    raise
            await self.runtime.sleep(POLL)
