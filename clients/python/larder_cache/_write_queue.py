"""The keys of a write-behind queue on the server, which architecture/formats.md describes. write-queue.js has the same scripts."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple
from uuid import UUID

from ._core import Key
from ._options import CacheError
from ._store import QUEUE_MARK, Store, millis

# KEYS are the stream, the index, the dead letters and the mark of a sole queue, which a region refuses. The worker's scripts run in a full cache too, because they make room.
APPEND = """-- append: limit sole key kind ['value' bytes]
local old = redis.call('HGET', KEYS[2], ':' .. ARGV[3])
if not old and redis.call('XLEN', KEYS[1]) + redis.call('XLEN', KEYS[3]) >= tonumber(ARGV[1]) then return 0 end
if ARGV[2] == '1' then redis.call('SET', KEYS[4], '', 'NX') end
local time, last = redis.call('TIME'), redis.call('HGET', KEYS[2], 'version') or 0
local version = string.format('%.0f', math.max(time[1] * 1e6 + time[2], last + 1))
redis.call('XADD', KEYS[1], version .. '-0', 'key', ARGV[3], 'kind', unpack(ARGV, 4))
redis.call('HSET', KEYS[2], 'version', version, ':' .. ARGV[3], version .. '-0')
if old then redis.call('XDEL', KEYS[1], old) end
if ARGV[2] == '0' then redis.call('DEL', KEYS[4]) end
return 1"""
FIND = """#!lua flags=no-writes
-- find: key...
local found = {}
for _, key in ipairs(ARGV) do
  local id = redis.call('HGET', KEYS[2], ':' .. key)
  if id then found[#found + 1] = redis.call('XRANGE', KEYS[1], id, id)[1] end
end
return found"""
TAKE = """#!lua flags=allow-oom
-- take: worker milliseconds after count
local time, held = redis.call('TIME'), redis.call('HMGET', KEYS[2], 'worker', 'until')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
if held[1] and held[1] ~= ARGV[1] and tonumber(held[2]) > now then return false end
redis.call('HSET', KEYS[2], 'worker', ARGV[1], 'until', string.format('%.0f', now + ARGV[2]))
if ARGV[4] == '0' then return {} end
return redis.call('XRANGE', KEYS[1], '(' .. ARGV[3], '+', 'COUNT', ARGV[4])"""
SETTLE = """#!lua flags=allow-oom
-- settle: error id...
for at = 2, #ARGV do
  local entry = redis.call('XRANGE', KEYS[1], ARGV[at], ARGV[at])[1]
  if entry then
    if ARGV[1] ~= '' then redis.call('XADD', KEYS[3], '*', 'version', ARGV[at], 'error', ARGV[1], unpack(entry[2])) end
    redis.call('XDEL', KEYS[1], ARGV[at])
    redis.call('HDEL', KEYS[2], ':' .. entry[2][2])
  end
end
return 1"""
INSPECT = """#!lua flags=no-writes
-- inspect: count
return {redis.call('XLEN', KEYS[1]), redis.call('XLEN', KEYS[3]), ARGV[1] == '0' and {} or redis.call('XRANGE', KEYS[3], '-', '+', 'COUNT', ARGV[1])}"""
DISCARD = """-- discard: id...
for _, id in ipairs(ARGV) do redis.call('XDEL', KEYS[3], id) end
return 1"""
START = "0-0"
KINDS: dict[bytes, Callable[[str], Key]] = {b"int": int, b"uuid": UUID}


@dataclass(frozen=True)
class Change:
    """The last write of a key. The value None stands for a deletion. `version` grows with each write to the queue."""

    key: Any
    value: Any
    version: int


@dataclass(frozen=True)
class DeadLetter(Change):
    """A write that the database has refused, or that cannot be decoded. The value of the latter is its bytes."""

    error: str
    id: str


class Undecodable(Exception):
    """The codec cannot read a queued write, which trying again does not fix."""


class Record(NamedTuple):
    """An entry of one of the streams."""

    id: str
    fields: dict[bytes, bytes]

    @property
    def text(self) -> str:
        return self.fields[b"key"].decode()


def records(reply: list[Any]) -> list[Record]:
    return [Record(number.decode(), dict(zip(fields[::2], fields[1::2]))) for number, fields in reply]


class WriteQueue:
    """Its methods raise `CacheError` if the server fails."""

    def __init__(self, store: Store, prefix: str) -> None:
        self.store, self.prefix, name = store, prefix, prefix[:-1]
        self.keys = [f"{name}{QUEUE_MARK}{name}}}:{part}" for part in ("stream", "index", "dead", "sole")]

    async def run(self, script: str, *arguments: str | bytes | int, patience: float | None = None) -> Any:
        [reply] = await self.store.send([("EVAL", script, len(self.keys), *self.keys, *arguments)], patience)
        if isinstance(reply, Exception):
            raise CacheError(
                f"a request to the write-behind queue failed, and may still take effect: {type(reply).__name__}: {reply}"
            ) from reply
        return reply

    async def append(self, key: Key, data: bytes | None, limit: int, is_sole: bool) -> None:
        kind = "int" if type(key) is int else "uuid" if isinstance(key, UUID) else "str"
        value: tuple[str | bytes, ...] = () if data is None else ("value", data)
        if not await self.run(
            APPEND, limit, int(is_sole), f"{key}", kind, *value, patience=self.store.settings.deletion_timeout
        ):
            raise CacheError(
                f"the write-behind queue has 'max_pending' ({limit}) keys and dead letters: check its worker and the database"
            )

    async def find(self, names: Sequence[str]) -> dict[str, bytes | None] | None:
        try:
            found = records(await self.run(FIND, *(name.removeprefix(self.prefix) for name in names)))
        except CacheError as error:
            self.store.warn("Loaded values may lack their pending writes, and are not stored", error)
            return None
        return {self.prefix + it.text: it.fields.get(b"value") for it in found}

    async def take(self, worker: str, seconds: float, after: str = START, count: int = 0) -> list[Record] | None:
        """Makes a worker the active one for some time, and returns writes. Returns None while another is active."""
        reply = await self.run(TAKE, worker, millis(seconds), after, count)
        return None if reply is None else records(reply)

    async def settle(self, done: Sequence[Record], error: str = "") -> None:
        """Removes writes, unless newer ones have replaced them. With an error, they become dead letters."""
        await self.run(SETTLE, error, *(it.id for it in done))

    async def stats(self) -> dict[str, int]:
        pending, dead, _ = await self.run(INSPECT, 0)
        return {"pending": pending, "dead_letters": dead}

    async def dead_letters(self, count: int) -> list[DeadLetter]:
        return [
            DeadLetter(**vars(self.change(it, keeps_bytes=True)), error=it.fields[b"error"].decode(), id=it.id)
            for it in records((await self.run(INSPECT, count))[2])
        ]

    async def discard(self, letters: Sequence[DeadLetter]) -> None:
        await self.run(DISCARD, *(it.id for it in letters))

    def change(self, record: Record, keeps_bytes: bool = False) -> Change:
        fields = record.fields
        version = fields[b"version"].decode() if b"version" in fields else record.id
        value = fields.get(b"value")
        try:
            value = self.store.decode_queued(value)
        except Exception as error:
            if not keeps_bytes:
                raise Undecodable(f"{type(error).__name__}: {error}") from error
        return Change(KINDS.get(fields[b"kind"], str)(record.text), value, int(version.partition("-")[0]))
