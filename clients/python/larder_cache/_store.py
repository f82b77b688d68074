"""The commands for Larder, the fallback for other servers, and the meaning of their errors."""

import math
import os
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from itertools import chain
from typing import Any, Literal

from ._backlog import CLEARS, VALUES, Group
from ._codecs import TypedJson
from ._connections import ask_patiently, is_in_memory
from ._lifetime import Lifetime, Terms
from ._locks import names_session
from ._options import CacheError, Settings, TagsUnsupported
from ._orphans import Orphan, Orphans
from ._parts import Parts, bequeath, builders
from ._postgres import UNKNOWN, is_followed
from ._requests import Requests, is_unknown, says
from ._runtime import Command, Tasks, Threads, log, now
from ._tags import TAGS_MAX, family, scoped_tags, with_families
from ._writes import Since

COUNTERS = (
    "hits",
    "stale_hits",
    "outage_hits",
    "misses",
    "loads",
    "load_errors",
    "load_seconds",
    "waits",
    "fallbacks",
    "refused_stores",
    "failed_invalidations",
)
# The keys of a write-behind queue contain this, and no pattern deletes them.
QUEUE_MARK = "\0writes{"
ENTRY_MAGIC = b"L\x01"
PLAIN_ABSENT = b"\0absent"
PROBE_INTERVAL = 5
WARNING_INTERVAL = 10
AGE_MAX = 3600
SERVER_LEASE = 10
RESTS_MAX = 10_000
SCAN_PAGE = 1000
# One command with more keys would hold the server up for other clients.
BATCH_MAX = 250
# After a refused batch, each key gets a command of its own for this long.
UNBATCHED = 60
# After a value of this size, a cache asks for compressed values, which another process may have stored.
LARGE = 16 << 10
LZ4_EXPANSION_MAX = 256
HAS_LZ4 = find_spec("lz4") is not None
DETAILS = ("DETAILS", "LZ4" if HAS_LZ4 else "PLAIN")
NO_LEASE = ("LEASE", 0)
# CACHE.SET has no option for this. Byte 3 of an entry tells the server and the Rust client that its value is an LZ4 block.
SET_COMPRESSED = """
local stored = redis.call('CACHE.SET', KEYS[1], unpack(ARGV))
if stored == 1 then redis.call('SETRANGE', KEYS[1], 3, string.char(0x32)) end
return stored"""
SHARED = "cannot be merged between regions"
OTHER_FORMAT = ("not a cache entry", "larder-client", "entry is damaged")
NO_TAGS = "tags need Larder on every node"
# What a server of release 0.8 says to the options PART, AGE and HOLDOFF.
OLD_SERVER = "syntax error"
NO_CHANGES = "The user may not run CACHE.CHANGED, so the invalidation of a key does not reach the values that were built from it."
CONFINED = "The user may invalidate only the tags of this cache, so those of other caches stay. Set 'tag_scope' if that is intended."
NO_MARK = "A followed value was not stored, because that needs Larder 0.9"
UNLOADED = (
    "a followed value can only be loaded, because nothing tells how old a written one is: write to the database alone"
)
# Gives the tags of a key with their scopes, or None if they are unknown.
TagsOf = Callable[[str], tuple[str, ...] | None]
# What has become of a loaded value. The server refuses it if its lease has ended.
Outcome = Literal["stored", "refused", "failed"]


@dataclass(slots=True)
class Entry:
    """What is known of a key. It reflects every invalidation that was acknowledged before `valid_at`."""

    state: str  # hit, miss, busy, down, or nested within a load of the same key
    valid_at: float = -math.inf
    data: bytes | None = None
    token: bytes | None = None
    value: Any = None
    is_stale: bool = False
    # The ID and the start of another caller's lease. A token beside them may store, but must not release.
    lease: bytes | None = None
    leased_at: float = math.inf
    # The server has no memory for a lease. It still serves hits, so the database needs no protection as in an outage.
    is_full: bool = False
    # The end of the TTL, if the server has reported it.
    fresh_until: float = math.inf
    # With their scopes, or None if the read has not asked for them.
    tags: Sequence[str] | None = None
    # The last time at which a value with the follower's tags was known to be current.
    as_of: float = math.inf

    def owns_lease(self) -> bool:
        return bool(self.token and not self.lease)

    def without_value(self, has_shared: bool) -> "Entry":
        """What a stale entry is to a caller that has given no `stale`."""
        if self.owns_lease():
            return Entry("miss", self.valid_at, token=self.token)
        # The server has neither given a lease nor described one, so it refuses writes.
        if has_shared and not self.lease:
            return Entry("down", is_full=True)
        return Entry("busy", self.valid_at, token=self.token, lease=self.lease, leased_at=self.leased_at)

    def with_lease(self, age_ms: int, lease: bytes) -> "Entry":
        self.lease, self.leased_at = lease, now() - age_ms / 1000
        return self


def millis(seconds: float) -> int:
    return math.ceil(seconds * 1000)


def decompress(packed: bytes) -> bytes:
    """Takes an LZ4 block behind its length."""
    size = int.from_bytes(packed[:4], "little")
    if size > LZ4_EXPANSION_MAX * len(packed):
        raise ValueError("the compressed value is damaged")
    data: bytes = import_module("lz4.block").decompress(packed)
    return data


def lacks_details(reply: Any) -> bool:
    """Only the details tell whether the record of an absent value is stale. With a token, it counts as stale."""
    return type(reply) is list and reply[0] == b"absent" and not reply[2]


def refuse_shared(error: Exception) -> None:
    if says(error, SHARED):
        raise CacheError(
            f"the key has a shared prefix, and a cache in several regions needs an invalidate prefix: {error}"
        ) from error


class Store(Requests):
    def __init__(self, runtime: Threads | Tasks, settings: Settings) -> None:
        super().__init__(runtime, settings)
        self.lease: Command = () if settings.lease == SERVER_LEASE else ("LEASE", millis(settings.lease))
        self.plain_until = self.quiet_until = -math.inf
        # Until these times, the server counts as one of release 0.8, and the user as confined to its cache's own scope.
        self.old_until = self.confined_until = -math.inf
        # Those of its cache's tags.
        self.scopes: Collection[str | None] = ()
        # A cluster's node takes only the keys of one slot in a command.
        self.unbatched_until = math.inf if self.is_cluster or is_in_memory(runtime.client) else -math.inf
        self.compress_above = None if is_in_memory(runtime.client) else settings.compress_above
        # The details cost a hit a tenth more, so a cache asks for them only once it has a use for them.
        self.keeps_copies = bool(settings.local_ttl or settings.outage_ttl)
        self.wants_details = self.compress_above is not None or self.keeps_copies
        # Until these times, a key whose refresh has failed is not refreshed again.
        self.rests: dict[str, float] = {}
        self.counts: dict[str, float] = dict.fromkeys(COUNTERS, 0)
        self.warned: set[str] = set()
        self.orphans = Orphans(runtime, settings.lease, self.errors)

    def count(self, counter: str) -> None:
        self.counts[counter] += 1
        if self.settings.on_event:
            try:
                self.settings.on_event(counter)
            except Exception as error:  # noqa: BLE001 - metrics must not fail a call
                self.warn("The hook 'on_event' failed", error)

    def count_hit(self, entry: Entry) -> None:
        self.count("hits")
        if entry.is_stale:
            self.count("stale_hits")

    def warn(self, what: str, error: Exception) -> None:
        if now() >= self.quiet_until:
            self.quiet_until = now() + WARNING_INTERVAL
            log.warning("%s: %s: %s", what, type(error).__name__, error)

    def warn_once(self, message: str, *arguments: object) -> None:
        if message not in self.warned:
            self.warned.add(message)
            log.warning(message, *arguments)

    def rest(self, names: Iterable[str]) -> None:
        if len(self.rests) >= RESTS_MAX:
            running = {name: end for name, end in self.rests.copy().items() if end > now()}
            self.rests = running if len(running) < RESTS_MAX * 0.9 else {}
        self.rests.update(dict.fromkeys(names, now() + self.settings.refresh_pause))

    def end_pauses(self, names: Iterable[str]) -> None:
        """Lets the next read ask the server, and refresh these keys, whatever has failed before."""
        self.breaker.streaks.clear()
        for name in names:
            self.rests.pop(name, None)

    def is_resting(self, name: str) -> bool:
        return name in self.rests and now() < self.rests.get(name, -math.inf)

    def is_outdated(self, name: str) -> bool:
        """Whether the entry may be one whose invalidation has failed."""
        return self.backlog.covers(name)

    def hides(self, name: str) -> bool:
        """Whether this thread's transaction has invalidated the entry."""
        return bool(self.backlog.hidden) and self.backlog.hides(name, self.scopes)

    def bypasses(self, name: str) -> bool:
        if self.hides(name):
            return True
        if not self.backlog.groups or not self.is_outdated(name):
            return False
        self.warn_of_bypass()
        return True

    def warn_of_bypass(self) -> None:
        if self.backlog.groups:
            self.backlog.attend(self)
            self.warn("Reads go to the loader", CacheError("an invalidation has failed, and is being repeated"))

    def fall_back(self) -> None:
        """The server is probed again later, because the application may be moved while it runs."""
        self.plain_until = now() + PROBE_INTERVAL
        self.warn_once(
            "The server lacks CACHE.GET. Using GET and SET, without protection from stampedes and stale values."
        )

    def read_options(self, shares: bool) -> Command:
        return (*self.lease, "SHARE", 0) if shares else self.lease

    async def send_batch(self, name: str, parts: list[Command], options: Command) -> list[Any] | None:
        """Sends CACHE.MGET or CACHE.MSET, and returns a reply for each key's words. None means that each key needs a command of its own."""
        if len(parts) < 2 or now() < self.unbatched_until:
            return None
        pages = [parts[at : at + BATCH_MAX] for at in range(0, len(parts), BATCH_MAX)]
        replies = await self.send([(name, len(page), *chain.from_iterable(page), *options) for page in pages])
        if not (error := next((it for it in replies if isinstance(it, Exception)), None)):
            return list(chain.from_iterable(replies))
        if self.is_outage(error):
            return [error] * len(parts)
        # The server or the user may lack the command. Or one shard has failed it, while the others have taken their leases.
        self.unbatched_until = now() + UNBATCHED
        if not self.is_forbidden(error):
            self.repeated_at = now()
        return None

    async def ask_entries(self, names: Sequence[str], options: Command, shares: bool = False) -> list[Any]:
        """Returns the replies of CACHE.GET, or in a batch only the value of a plain hit.

        The tags are wanted if an outer value may inherit them, or if they may outdate the entry in this process.
        """
        has_details, is_part, plain_options = True, bool(builders()) and now() >= self.old_until, options
        if is_part:
            options = (*options, *DETAILS, "PART")
        elif shares or self.keeps_copies or self.backlog.groups or self.backlog.hidden or builders():
            options = (*options, *DETAILS, "WITHTAGS")
        elif has_details := self.wants_details:
            options = (*options, *DETAILS)
        replies = await self.send_batch("CACHE.MGET", [(it,) for it in names], options) if len(names) > 1 else None
        replies = replies or await self.send([("CACHE.GET", name, *options) for name in names])
        if is_part and (again := [at for at, it in enumerate(replies) if says(it, OLD_SERVER)]):
            self.old_until = now() + PROBE_INTERVAL
            for at, reply in zip(again, await self.ask_entries([names[at] for at in again], plain_options, shares)):
                replies[at] = reply
        for reply in replies if is_part else ():
            # In place of its value, a missing part may have tags for the outer value.
            if type(reply) is list and reply[0] in (b"miss", b"busy") and reply[1]:
                bequeath([tag.decode() for tag in reply[1]])
        if not has_details and (again := [at for at, it in enumerate(replies) if lacks_details(it)]):
            self.wants_details = True
            for at, reply in zip(again, await self.ask_entries([names[at] for at in again], options)):
                replies[at] = reply
        return replies

    async def read_one(self, name: str, has_tags: bool, takes_stale: bool) -> Entry:
        """Does what `read` does. A usual hit takes few steps here, because each costs it a percent."""
        backlog, sent = self.backlog, now()
        is_troubled = backlog.groups or backlog.hidden or self.breaker.streaks or self.is_out or name in self.rests
        if not (is_troubled or self.wants_details or sent < self.plain_until or builders()):
            try:
                [reply] = await self.send([("CACHE.GET", name, *self.lease)])
                if type(reply) is list and reply[0] == b"hit":
                    return self.hit(sent, reply[1], reply[2], b"hit") or await self.discard(name)
                if not lacks_details(reply):
                    entry = await self.entry_of(name, reply, has_tags, sent)
                    return entry.without_value(False) if entry.is_stale and not takes_stale else entry
            except BaseException as error:
                self.abandon([name], sent, error)
                raise
            self.wants_details = True
        return (await self.read([name], has_tags, False, takes_stale))[0]

    async def read(
        self, names: Sequence[str], has_tags: bool, shares: bool = False, takes_stale: bool = True
    ) -> list[Entry]:
        """With `shares`, an entry also describes another caller's lease."""
        if not (self.backlog.groups or self.backlog.hidden or self.breaker.streaks or self.is_out):
            entries = await self.read_server(names, has_tags, shares)
        else:
            wanted = [name for name in names if not self.bypasses(name)]
            # A batch is one try of each shard.
            shards = {name: self.shard_of(name) for name in wanted}
            paused = {it for it in set(shards.values()) if self.is_out or self.breaker.is_paused(it)}
            wanted = [name for name in wanted if shards[name] not in paused]
            found = dict(zip(wanted, await self.read_server(wanted, has_tags, shares))) if wanted else {}
            outdated = {name: it for name, it in found.items() if self.backlog.has_any_tag(it.tags or ())}
            await self.release(outdated)
            if outdated:
                self.warn_of_bypass()
            found |= {name: Entry("down", tags=it.tags) for name, it in outdated.items()}
            entries = [found.get(name) or Entry("down") for name in names]
        for at, entry in enumerate(entries):
            if entry.is_stale and not takes_stale:
                entries[at] = entry.without_value(shares)
        return entries

    async def read_server(self, names: Sequence[str], has_tags: bool, shares: bool) -> list[Entry]:
        sent = now()
        if sent < self.plain_until and not has_tags:
            return await self.read_plain(names)
        entries, options = [], self.read_options(True) if shares else self.lease
        # Taking a lease only to release it would turn each read of a resting key into two writes.
        resting = set(filter(self.is_resting, names)) if self.rests and not shares else ()
        try:
            if resting:
                others = [it for it in names if it not in resting]
                found = dict(zip(others, await self.ask_entries(others, options)))
                found.update(zip(resting, await self.ask_entries(list(resting), NO_LEASE)))
                replies = [found[it] for it in names]
            else:
                replies = await self.ask_entries(names, options, shares)
            for name, reply in zip(names, replies):
                if type(reply) is bytes:
                    entries.append(self.hit(sent, reply, None, b"hit") or await self.discard(name))
                    continue
                entry = await self.entry_of(name, reply, has_tags, sent)
                # After "busy", the caller asks again, and can then get the lease.
                entries.append(Entry("busy", sent) if name in resting and entry.state == "miss" else entry)
        except BaseException as error:
            self.abandon(names, sent, error)
            raise
        return entries

    async def entry_of(self, name: str, reply: Any, has_tags: bool, sent: float) -> Entry:
        """Takes a reply of CACHE.GET."""
        if isinstance(reply, Exception):
            return await self.recover(name, reply, has_tags, sent)
        state, value, token, *lease = reply
        if state == b"miss":
            return Entry("miss", sent, None, token)
        if state == b"plain":
            return await self.discard(name)
        if state != b"busy":
            entry = self.hit(sent, value, token, state) or await self.discard(name)
        else:
            entry = Entry("busy", sent, None, token)
            if self.repeated_at > sent:
                self.orphans.add(Orphan(name, None, sent))
        return entry.with_lease(*lease) if lease else entry

    def abandon(self, names: Sequence[str], sent: float, error: BaseException) -> None:
        """Has the leases of an interrupted read released. A refused read of a single key has taken none."""
        if len(names) > 1 or not isinstance(error, CacheError):
            for name in names:
                self.orphans.add(Orphan(name, None, sent))

    async def peek(self, name: str) -> Entry:
        """Reads without taking a lease."""
        if self.bypasses(name) or self.is_paused(name):
            return Entry("down")
        sent = now()
        if sent < self.plain_until:
            return (await self.read_plain([name]))[0]
        [reply] = await self.ask_entries([name], NO_LEASE)
        if is_unknown(reply):
            self.fall_back()
            return (await self.read_plain([name]))[0]
        if isinstance(reply, Exception):
            return Entry("miss", sent) if says(reply, *OTHER_FORMAT) else self.failed(reply)
        entry = reply[0] not in (b"miss", b"plain") and self.hit(sent, reply[1], None, reply[0]) or Entry("miss", sent)
        if entry.tags and self.backlog.has_any_tag(entry.tags):
            self.warn_of_bypass()
            return Entry("down", tags=entry.tags)
        return entry

    async def force(self, name: str, has_tags: bool) -> Entry | None:
        """Takes the lease even of a fresh entry. Returns None if the entry is unreadable."""
        if self.is_out or self.bypasses(name):
            return Entry("down")
        sent = now()
        [reply] = await self.send([("CACHE.GET", name, *self.lease, "FORCE", *DETAILS)])
        if says(reply, *OTHER_FORMAT):
            return None
        if isinstance(reply, Exception):
            entry = await self.recover(name, reply, has_tags, sent)
            # A server without leases stores any value.
            return entry if entry.state == "down" else Entry("miss", sent)
        if reply[0] in (b"miss", b"busy"):
            return Entry(reply[0].decode(), sent, token=reply[2])
        return self.hit(sent, reply[1], reply[2], reply[0]) if reply[2] else Entry("down")

    async def reserve(self, name: str) -> bytes | None:
        [reply] = await self.send([("CACHE.RESERVE", name, millis(self.settings.lease))])
        if is_unknown(reply):
            self.warn_once("The server lacks CACHE.RESERVE. A write-through only invalidates its key.")
        elif isinstance(reply, Exception):
            refuse_shared(reply)
        return None if isinstance(reply, Exception) else bytes(reply)

    async def read_plain(self, names: Sequence[str]) -> list[Entry]:
        sent = now()
        return [
            self.failed(it) if isinstance(it, Exception) else self.plain_entry(sent, it)
            for it in await self.send([("GET", name) for name in names])
        ]

    def plain_entry(self, sent: float, reply: bytes | None) -> Entry:
        if reply is None or reply.startswith(ENTRY_MAGIC):
            return Entry("miss", sent)
        return self.hit(sent, None if reply == PLAIN_ABSENT else reply, None) or Entry("miss", sent)

    def encode(self, value: Any) -> bytes | None:
        return None if value is None else self.settings.codec.dumps(value)

    def decode(self, data: bytes | None) -> Any:
        return None if data is None else self.settings.codec.loads(data)

    def decode_queued(self, data: bytes | None) -> Any:
        """An entry of a class that has changed is loaded again, but a queue has the only copy of its writes."""
        codec = self.settings.codec
        return None if data is None else (codec.adapting() if isinstance(codec, TypedJson) else codec).loads(data)

    def hit(self, sent: float, data: Any, token: bytes | None, state: bytes | None = None) -> Entry | None:
        """`data` and `state` are parts of a reply of CACHE.GET. A plain value has no state."""
        try:
            entry = Entry("hit", sent, data, token, None, state is not None and state != b"hit")
            if state is None:
                entry.tags = ()
            if type(data) is list:
                entry.data = decompress(data[2]) if data[1] == b"lz4" else data[2]
                entry.is_stale, entry.fresh_until = not data[0], sent + data[0] / 1000
                if len(data) > 3:
                    entry.tags = [tag.decode(errors="replace") for tag in data[3]]
                if len(data) > 4:
                    entry.as_of = sent - data[4] / 1000
            elif HAS_LZ4 and data and len(data) > LARGE:
                self.wants_details = True
            if entry.data is not None:
                entry.value = self.settings.codec.loads(entry.data)
            return entry
        except Exception as error:  # noqa: BLE001 - a codec may raise anything
            self.warn("Replacing a value that cannot be decoded", error)
            return None

    async def recover(self, name: str, error: Exception, has_tags: bool, sent: float) -> Entry:
        if self.is_outage(error):
            self.orphans.add(Orphan(name, None, sent))
        if is_unknown(error):
            if has_tags:
                raise TagsUnsupported(NO_TAGS) from error
            self.fall_back()
            return (await self.read_plain([name]))[0]
        if says(error, *OTHER_FORMAT):
            return await self.discard(name)
        return self.failed(error)

    async def discard(self, name: str) -> Entry:
        """Deletes a value of another format, so that the next read gets a lease."""
        [reply] = await self.send([("DEL", name)])
        return self.failed(reply) if isinstance(reply, Exception) else Entry("busy")

    def failed(self, error: Exception) -> Entry:
        refuse_shared(error)
        if self.is_forbidden(error) or says(error, "WRONGTYPE"):
            raise CacheError(f"the server refuses the read: {error}") from error
        if isinstance(error, self.exceptions.OutOfMemoryError):
            self.warn("The cache is full, so loaded values are not stored", error)
            return Entry("down", is_full=True)
        if self.is_pool_full(error):
            self.warn("The client has no free connection, so reads go to the loader", error)
            return Entry("down", is_full=True)
        self.warn("The cache is unavailable, so reads go to the loader", error)
        return Entry("down")

    def tags_to_store(self, own: Sequence[str], parts: Parts, entries: Iterable[Entry]) -> list[str]:
        """A server without tags cannot have stored the tagged parts, so those lie elsewhere and are out of reach."""
        has_tags = any(entry.token for entry in entries)
        tags = list(dict.fromkeys([*own, *(it for it in parts.inherited if has_tags or is_followed(it))]))
        # The loader may have used a driver whose queries are not seen.
        return [*tags, UNKNOWN] if parts.follow and not any(map(is_followed, tags)) else tags

    def lag_options(self, age: float, holds_off: bool) -> Command:
        """The data may be `age` older than the lease."""
        holdoff = self.settings.holdoff if holds_off else 0
        options: Command = (b"HOLDOFF", millis(holdoff)) if holdoff else ()
        return (*options, b"AGE", millis(min(age, AGE_MAX))) if age else options

    def accepts_tags(self, tags: Sequence[str]) -> bool:
        if len(tags) > TAGS_MAX:
            self.warn_once("A value with more than %d tags is not cached. Give it fewer, broader tags.", TAGS_MAX)
            self.count("refused_stores")
        return len(tags) <= TAGS_MAX

    def write_command(self, name: str, entry: Entry, terms: Terms) -> Command:
        if not entry.token:
            if terms.tags:
                raise TagsUnsupported(NO_TAGS)
            return ("SET", name, PLAIN_ABSENT if entry.data is None else entry.data, "PX", millis(terms.ttl))
        return self.set_command(name, entry.data, terms, ("TOKEN", entry.token))

    def set_command(self, name: str, data: bytes | None, terms: Terms, token: Command) -> Command:
        options = (*token, *self.store_options(terms, data is None))
        if data and self.is_large(data):
            packed = import_module("lz4.block").compress(data)
            if len(packed) < 0.9 * len(data):
                return ("EVAL", SET_COMPRESSED, 1, name, packed, *options)
        return ("CACHE.SET", name, data or b"", *options)

    def is_large(self, data: bytes | None) -> bool:
        return self.compress_above is not None and len(data or b"") > self.compress_above

    def store_options(self, terms: Terms, is_absent: bool) -> Command:
        ttl, stale, tags, lag = terms
        options: Command = (b"TTL", millis(ttl), b"JITTER", round(self.settings.jitter * 100))
        if stale:
            options += ("STALE", millis(stale))
        if tags and any(map(is_followed, tags)):
            # A server of release 0.8 would keep the value for its whole TTL, and must refuse it for this option.
            options += lag if b"AGE" in lag else (*lag, b"AGE", 0)
        elif lag and now() >= self.old_until:
            options += lag
        if is_absent:
            options += ("ABSENT",)
        return (*options, "TAGS", len(tags), *tags) if tags else options

    async def put(
        self, values: Mapping[str, Any], lifetime: Lifetime, tags_of: TagsOf, condition: Command = ()
    ) -> None:
        """Stores values from their writer, which ends the lease of any running load. Where that fails, the old value is deleted."""
        stored, began = set[str](), {name: self.backlog.writes.begin(name) for name in values}
        try:
            chosen = {}
            for name, value in values.items():
                tags = tags_of(name)
                if tags and any(map(is_followed, tags)):
                    raise TypeError(UNLOADED)
                if tags is not None and (terms := lifetime.of(value, tags)) and self.accepts_tags(tags):
                    chosen[name] = self.encode(value), terms
            stored = await self.try_put(chosen, condition)
        finally:
            for name, time in began.items():
                self.backlog.writes.end(name, time, name in stored)
            await self.delete([name for name in values if name not in stored])
        await self.delete(list(stored), keeps=True)

    async def try_put(self, values: dict[str, tuple[bytes | None, Terms]], condition: Command) -> set[str]:
        """Returns the keys that have no older value any more. The server sees to that if it refuses a condition."""
        commands = {name: self.set_command(name, *it, condition) for name, it in values.items()}
        replies = dict(zip(commands, await self.send(list(commands.values()))))
        again = {name: commands[name] for name, reply in replies.items() if says(reply, *OTHER_FORMAT, "WRONGTYPE")}
        await self.unlink(list(again))
        if any(map(is_unknown, replies.values())):
            again = {
                name: self.write_command(name, Entry("miss", data=data), terms)
                for name, (data, terms) in values.items()
            }
            self.fall_back()
        replies |= zip(again, await self.send(list(again.values())))
        for reply in replies.values():
            if isinstance(reply, Exception):
                refuse_shared(reply)
                self.warn("A value was not stored", reply)
            elif reply == 0:
                self.count("refused_stores")
        return {name for name, reply in replies.items() if not isinstance(reply, Exception)}

    async def write(self, entries: dict[str, Entry], terms: Mapping[str, Terms]) -> dict[str, Outcome]:
        """Stores loaded values. An accepted token proves that the value was still valid when it was sent."""
        sent, unstored = now(), {}
        replies = await self.write_batches(entries, terms) if len(entries) > 1 else {}
        if singles := [name for name in entries if name not in replies]:
            commands = [self.write_command(name, entries[name], terms[name]) for name in singles]
            replies.update(zip(singles, await self.send(commands)))
        if again := [name for name, reply in replies.items() if says(reply, OLD_SERVER)]:
            self.old_until = now() + PROBE_INTERVAL
            replies.update(
                zip(again, await self.send([self.write_command(it, entries[it], terms[it]) for it in again]))
            )
        outcomes: dict[str, Outcome] = dict.fromkeys(entries, "stored")
        for name, entry in entries.items():
            reply = replies[name]
            if isinstance(reply, Exception):
                self.warn(NO_MARK if says(reply, OLD_SERVER) else "A loaded value was not stored", reply)
                unstored[name], outcomes[name] = entry, "failed"
            elif entry.token and reply == 1:
                entry.valid_at = sent
            elif entry.token:
                self.count("refused_stores")
                outcomes[name] = "refused"
        if unstored:
            await self.release(unstored)
        return outcomes

    async def write_batches(self, entries: dict[str, Entry], terms: Mapping[str, Terms]) -> dict[str, Any]:
        """Returns the replies for the keys that it has sent. Those of one command have the same options."""
        groups: dict[tuple[Terms, bool], list[Command]] = {}
        for name, entry in entries.items():
            if entry.token and not self.is_large(entry.data):
                groups.setdefault((terms[name], entry.data is None), []).append((name, entry.token, entry.data or b""))
        replies: dict[Any, Any] = {}
        # With a TTL or a tag for each value, one pipeline takes fewer round trips.
        for (chosen, is_absent), parts in groups.items() if len(groups) <= 2 else ():
            batch = await self.send_batch("CACHE.MSET", parts, self.store_options(chosen, is_absent))
            replies.update(zip((it[0] for it in parts), batch or ()))
        return replies

    async def decline(self, entries: dict[str, Entry]) -> None:
        """Ends loads whose values are not stored. An old value goes too, because the source has answered with another."""
        await self.send([("DEL", name) for name, entry in entries.items() if entry.state == "hit"])
        await self.release({name: entry for name, entry in entries.items() if entry.state != "hit"})

    async def release(self, entries: dict[str, Entry]) -> None:
        owned = [(name, it.token) for name, it in entries.items() if it.token and it.owns_lease()]
        for lease, reply in zip(owned, await self.send([("CACHE.RELEASE", *lease) for lease in owned])):
            if isinstance(reply, Exception):
                self.orphans.add(Orphan(*lease))

    async def renew(self, entries: dict[str, Entry], loaded: Any) -> None:
        """Extends the leases until the event `loaded` is set, or they have ended."""
        lease, end = self.settings.lease, now() + self.settings.max_load_time
        commands = [("CACHE.EXTEND", name, it.token, millis(lease)) for name, it in entries.items() if it.token]
        while not loaded.is_set() and now() < end:
            replies = await self.send(commands)
            if not any(replies):
                return
            for reply in replies:
                if isinstance(reply, Exception):
                    self.warn("A lease was not extended", reply)
            await self.runtime.wait(loaded, now() + lease / 3)

    async def send_changes(self, names: Sequence[str], keeps: bool, patience: float | None = None) -> list[Any]:
        """Sends CACHE.CHANGED, or DEL where the server or the user lacks that. With `keeps`, only the outer values go."""
        replies: dict[str, Any] = {}
        if now() >= self.plain_until:
            commands = [("CACHE.CHANGED", it, *["KEEP"] * keeps, "TAG", family(it)) for it in names]
            replies = dict(zip(names, await self.send(commands, patience)))
        forbidden = [name for name, it in replies.items() if isinstance(it, self.exceptions.NoPermissionError)]
        lacking = [it for it in names if it not in replies or is_unknown(replies[it]) or says(replies[it], "MIXED")]
        again = [*forbidden, *lacking]
        replies.update(
            zip(again, [0] * len(again) if keeps else await self.send([("DEL", it) for it in again], patience))
        )
        if any(not isinstance(replies[name], Exception) for name in forbidden):
            self.warn_once(NO_CHANGES)
        return [replies[name] for name in names]

    async def repeat_changes(self, times: Mapping[str, float]) -> list[Any]:
        """Repeats the deletions that began at these times."""
        markers = self.backlog.markers
        replies = await markers.delete(self, times) if markers and times else {}
        plain = [name for name in times if name not in replies]
        settled = [name for name, it in replies.items() if not isinstance(it, Exception)]
        replies.update(zip(settled, await self.send_changes(settled, True)))
        replies.update(zip(plain, await self.send_changes(plain, False)))
        return [replies[name] for name in times]

    async def delete(self, names: Sequence[str], keeps: bool = False) -> int:
        """Invalidates keys, and the values that were built from them. Returns the number of deleted keys."""
        return await self.insist_on_each(list(dict.fromkeys(names)), partial(self.send_changes, keeps=keeps))

    async def unlink(self, names: Sequence[str], began: float | None = None) -> int:
        """Deletes only the keys themselves. `began` is the start of an attempt by other means."""
        return await self.insist_on_each(
            names, lambda left, patience: self.send([("DEL", it) for it in left], patience), began
        )

    async def insist_on_each(
        self, names: Sequence[str], send: Callable[..., Awaitable[list[Any]]], began: float | None = None
    ) -> int:
        left, count = list(names), 0

        async def attempt() -> int:
            nonlocal left, count
            replies = await send(left, patience=self.settings.deletion_timeout)
            count += sum(it for it in replies if not isinstance(it, Exception))
            left = [name for name, reply in zip(left, replies) if isinstance(reply, Exception)]
            if left:
                raise next(it for it in replies if isinstance(it, Exception))
            return count

        return await self.insist(attempt, began)

    async def delete_tagged(self, group: Group, names: Sequence[str]) -> None:
        is_wide = group.shared_scope is not None and now() >= self.confined_until
        try:
            await self.delete_in_scopes([group.owner, group.shared_scope if is_wide else None], names)
        except self.exceptions.NoPermissionError:
            if not is_wide:
                raise
            await self.delete_in_scopes([group.owner], names)
            self.confined_until = now() + PROBE_INTERVAL
            self.warn_once(CONFINED)

    async def delete_in_scopes(self, scopes: Sequence[str | None], names: Sequence[str]) -> None:
        tags = with_families(scoped_tags(scopes, names))
        # These keys are the stamps of the Rust client's tags.
        await self.unlink([f"{scopes[0]}\0tag:{name}" for name in names])
        # A load that begins during the first pass may read an entry that the pass has yet to delete.
        for start in 2 * list(range(0, len(tags), TAGS_MAX)):
            if await self.invalidate("TAGS", *tags[start : start + TAGS_MAX]) is None:
                raise TagsUnsupported(NO_TAGS)

    async def delete_matching(self, pattern: str, keeps_shared: bool = False, page: int | None = None) -> int:
        """Returns the number of deleted keys. `page` is the COUNT of SCAN, if that is needed."""
        # A pass over all keys may take the whole `timeout`, which only a server that answers is given.
        await self.insist(partial(self.require_answer, pattern))
        if (count := await self.delete_on_server(pattern, 0, keeps_shared)) is not None:
            return count
        return await self.scan(pattern, page or SCAN_PAGE, partial(self.delete_found, keeps_shared=keeps_shared))

    async def repeat_pattern(self, group: Group, pattern: str, since: Since) -> None:
        """The server's own pass is faster than SCAN, but cannot spare keys."""
        await self.insist(partial(self.require_answer, pattern))
        spared, keeps_shared = partial(self.backlog.writes.spared_by, pattern, since), group in (CLEARS, VALUES)
        may_be_locks = group.kind == "matches" and self.backlog.markers is not None
        taken_after = -math.inf if group == VALUES else since.time if may_be_locks else math.inf
        needs_scan = group == VALUES or spared() or may_be_locks and not await self.is_region()
        if needs_scan or await self.delete_on_server(pattern, self.backlog.sweep_timeout, keeps_shared) is None:

            async def delete(names: list[str]) -> int:
                names = [it for it in names if group != VALUES or not names_session(os.fsdecode(it))]
                return await self.delete_found(names, keeps_shared, spared, taken_after)

            await self.scan(pattern, SCAN_PAGE, delete)

    async def is_region(self) -> bool:
        """In a region, SCAN misses the keys that only other regions hold."""
        [info] = await self.send([("INFO", "regions")])
        return isinstance(info, dict) and bool(info.get("regions_enabled"))

    async def scan(self, pattern: str, page: int, delete: Callable[[list[str]], Awaitable[int]]) -> int:
        count, names = 0, []
        async for name in self.runtime.scan(pattern, page):
            is_queue = (QUEUE_MARK if isinstance(name, str) else QUEUE_MARK.encode()) in name
            if not is_queue:
                names.append(name)
            if len(names) == SCAN_PAGE:
                count, names = count + await delete(names), []
        return count + await delete(names)

    async def require_answer(self, name: str) -> None:
        [reply] = await self.send([("EXISTS", name)], self.settings.deletion_timeout)
        if isinstance(reply, Exception) and self.is_outage(reply):
            raise reply

    async def delete_on_server(self, pattern: str, socket_timeout: float, keeps_shared: bool) -> int | None:
        """Returns None if the keys must be found by SCAN."""
        return await self.invalidate("MATCH", pattern, socket_timeout=socket_timeout)

    async def delete_found(
        self,
        names: list[str],
        keeps_shared: bool,
        spared: Callable[[], Collection[str]] = tuple,
        taken_after: float = math.inf,
    ) -> int:
        """The keys that `add` has taken after that time stay."""
        if keeps_shared:
            # A region refuses this command on a shared key.
            replies = await self.send([("CACHE.GET", name, "LEASE", 0) for name in names])
            names = [name for name, reply in zip(names, replies) if not says(reply, SHARED)]
        # The process goes on writing while the pass runs, so this is asked as late as possible.
        kept = {form for it in spared() for form in (it, it.encode())}
        names = [name for name in names if name not in kept]
        settled: dict[str, Any] = {}
        if taken_after < math.inf and self.backlog.markers:
            settled = await self.backlog.markers.delete(self, dict.fromkeys(map(os.fsdecode, names), taken_after))
        for error in (it for it in settled.values() if isinstance(it, Exception)):
            raise error
        await self.unlink([name for name in names if os.fsdecode(name) not in settled])
        return len(names)

    async def invalidate(self, *selection: str, socket_timeout: float = 0) -> int | None:
        """Returns the number of deleted keys, or None if the server lacks this kind of invalidation. A `socket_timeout` replaces that of the client."""
        command = ("CACHE.INVALIDATE", *selection)
        if socket_timeout:
            attempt = partial(ask_patiently, self.runtime.client, socket_timeout, *command)
        else:
            attempt = partial(self.runtime.send_to_any, command, self.settings.timeout)
        try:
            return int(await self.insist(attempt))
        except self.errors as error:
            if is_unknown(error):
                return None
            raise
