"""What the scripts of a write-behind queue do, for the clients in memory."""

from typing import Any

from redis.exceptions import ResponseError

from ._write_queue import APPEND, DISCARD, FIND, INSPECT, SETTLE, TAKE

NAMES = {APPEND: "append", FIND: "find", TAKE: "take", SETTLE: "settle", INSPECT: "inspect", DISCARD: "discard"}


def number(entry_id: bytes) -> int:
    return int(entry_id.partition(b"-")[0])


class MemoryQueue:
    def __init__(self) -> None:
        # For each key, the ID and the fields of its last write. The oldest comes first.
        self.pending: dict[bytes, tuple[bytes, list[bytes]]] = {}
        self.dead: dict[bytes, list[bytes]] = {}
        self.version, self.worker, self.until = 0, b"", 0.0

    def run(self, script: str, words: list[bytes], now: float) -> Any:
        match NAMES.get(script):
            case "append":
                limit, _, key, *rest = words
                if not self.pending.pop(key, None) and len(self.pending) + len(self.dead) >= int(limit):
                    return 0
                self.version = max(int(now * 1000), self.version + 1)
                self.pending[key] = b"%d-0" % self.version, [b"key", key, b"kind", *rest]
            case "find":
                return [self.pending[key] for key in words if key in self.pending]
            case "take":
                worker, millis, after, count = words
                if worker != self.worker and now < self.until:
                    return None
                self.worker, self.until = worker, now + int(millis)
                return [it for it in self.pending.values() if number(it[0]) > number(after)][: int(count)]
            case "settle":
                error, done = words[0], set(words[1:])
                for key, (entry_id, fields) in list(self.pending.items()):
                    if entry_id in done:
                        del self.pending[key]
                        if error:
                            self.dead[entry_id] = [b"version", entry_id, b"error", error, *fields]
            case "inspect":
                return [len(self.pending), len(self.dead), list(self.dead.items())[: int(words[0])]]
            case "discard":
                self.dead = {entry_id: fields for entry_id, fields in self.dead.items() if entry_id not in words}
            case _:
                raise ResponseError("the client in memory runs no scripts")
        return 1
