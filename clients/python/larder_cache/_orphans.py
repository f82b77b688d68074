"""Releases the leases that a cancellation or a lost connection has left without a load."""

import threading
from dataclasses import dataclass, field

from ._runtime import Tasks, Threads, now

ORPHANS_MAX = 1000
RETRY = 0.25
# A request may reach the server this long after its caller has given up.
DELAY = 0.05


@dataclass(slots=True)
class Orphan:
    name: str
    token: bytes | None
    # Without a token: when the request was sent whose reply is lost.
    sent: float = 0
    lost: float = field(default_factory=now)


class Orphans:
    def __init__(self, runtime: Threads | Tasks, lease: float, failures: tuple[type[Exception], ...]) -> None:
        self.runtime, self.lease, self.failures = runtime, lease, failures
        self.reset()

    def reset(self) -> None:
        self.lock = threading.Lock()
        self.queue: list[Orphan] = []

    def add(self, orphan: Orphan) -> None:
        """A lease for which the queue has no room expires by itself."""
        with self.lock:
            is_first = not self.queue
            if len(self.queue) < ORPHANS_MAX:
                self.queue.append(orphan)
        if is_first:
            self.runtime.spawn(self.drain(self.queue))

    async def drain(self, queue: list[Orphan]) -> None:
        """A greenlet survives a fork, so it keeps the queue with which it began."""
        await self.runtime.sleep(DELAY)
        while True:
            orphan = queue[0]
            while now() < orphan.lost + self.lease and not await self.release(orphan):
                await self.runtime.sleep(RETRY)
            with self.lock:
                del queue[0]
                if not queue:
                    return

    async def release(self, orphan: Orphan) -> bool:
        try:
            if token := orphan.token or await self.find_token(orphan):
                await self.runtime.send([("CACHE.RELEASE", orphan.name, token)], None)
        except self.failures as error:
            return type(error).__name__ in ("ResponseError", "NoPermissionError")
        return True

    async def find_token(self, orphan: Orphan) -> bytes | None:
        """A lease that began during the lost request is taken to be its own. A wrong guess costs only another load."""
        asked = now()
        [(_, _, token, *lease)] = await self.runtime.send([("CACHE.GET", orphan.name, "LEASE", 1, "SHARE", 0)], None)
        is_own = lease and asked - orphan.lost - DELAY <= lease[0] / 1000 <= now() - orphan.sent + 0.001
        return bytes(token) if token and is_own else None
