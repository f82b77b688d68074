"""Sends commands through the application's client, and tells an outage of the server from a mishap of this process."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from importlib import import_module
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

from ._backlog import backlog_of
from ._breaker import ONLY_SHARD
from ._connections import is_cluster, library_of
from ._options import Settings
from ._runtime import Command, Deadline, PoolTimeout, Tasks, Threads, Work, now

T = TypeVar("T")
POLL = 0.02
RETRY = 0.1
# Each further connection costs the event loop a handshake, and brings no more throughput.
CONCURRENT_MAX = 100
KNOWN_OUTAGE = "the server has not answered the last requests"
READS = {"GET", "CACHE.GET", "CACHE.MGET", "CACHE.PEEK"}
# The errors of a server that answers, but cannot take a write until a failover has ended.
FAILOVER_ERRORS = ("ClusterDownError", "MasterDownError", "ReadOnlyError", "TryAgainError")
# Tasks queue here for the connections of a client. Its pool would refuse them, or count their wait as the server's.
gates: WeakKeyDictionary[Any, asyncio.Semaphore] = WeakKeyDictionary()


def says(reply: object, *phrases: str) -> bool:
    return isinstance(reply, Exception) and any(phrase in str(reply) for phrase in phrases)


def is_unknown(reply: object) -> bool:
    return says(reply, "unknown command", "unsupported command", "command doesn't exist", "command called from script")


def key_of(command: Command) -> Any:
    return command[3 if command[0] == "EVAL" else 1]


class Requests:
    def __init__(self, runtime: Threads | Tasks, settings: Settings) -> None:
        self.runtime = runtime
        self.settings = settings
        self.backlog = backlog_of(runtime.client)
        self.breaker = self.backlog.breaker
        self.is_cluster = is_cluster(runtime.client)
        # The cache rides out an outage, and no read asks the server.
        self.is_out = False
        # When a read was last sent for a second time. The first may have taken a lease.
        self.repeated_at = 0.0
        self.gate = None
        if isinstance(runtime, Tasks) and (pool := getattr(runtime.client, "connection_pool", None)):
            limit = min(pool.max_connections, CONCURRENT_MAX)
            self.gate = gates.setdefault(runtime.client, asyncio.Semaphore(limit))
        library = library_of(runtime.client).title()
        self.exceptions: Any = import_module(f"{library.lower()}.exceptions")
        self.errors: tuple[type[Exception], ...] = (
            getattr(self.exceptions, f"{library}Error"),
            getattr(self.exceptions, f"{library}ClusterException"),
            OSError,
        )

    def is_forbidden(self, error: Exception) -> bool:
        return isinstance(error, (self.exceptions.NoPermissionError, self.exceptions.AuthenticationError))

    def is_pool_full(self, error: Exception) -> bool:
        phrases = ("Too many connections", "No connection available")
        return isinstance(error, (self.exceptions.MaxConnectionsError, PoolTimeout)) or says(error, *phrases)

    def is_outage(self, error: Exception) -> bool:
        """Whether the server has not answered."""
        is_answer = isinstance(error, (self.exceptions.ResponseError, self.exceptions.AuthenticationError))
        return not (is_answer or is_unknown(error) or self.is_pool_full(error))

    def shard_of(self, name: Any) -> str:
        if not self.is_cluster:
            return ONLY_SHARD
        # The client may have no map of the slots yet.
        with suppress(*self.errors, AttributeError):
            return str(self.runtime.client.get_node_from_key(name).name)
        return ONLY_SHARD

    def is_paused(self, name: str) -> bool:
        """Whether a read must leave the server alone."""
        return self.is_out or bool(self.breaker.streaks) and self.breaker.is_paused(self.shard_of(name))

    def is_failing(self, name: str) -> bool:
        return self.is_out or bool(self.breaker.streaks) and self.breaker.is_failing(self.shard_of(name))

    def is_known_down(self, names: Sequence[str] | None) -> bool:
        """Whether an invalidation would only wait for its timeout. None stands for a tag or a pattern, which need all shards."""
        if self.is_out or not self.breaker.streaks:
            return self.is_out

        def is_down(shard: str) -> bool:
            return self.breaker.is_down(shard, self.settings.deletion_timeout, is_probed=bool(self.backlog.groups))

        if names is None:
            return any(map(is_down, list(self.breaker.streaks)))
        return all(map(is_down, {self.shard_of(it) for it in names}))

    async def send(self, commands: Sequence[Command], patience: float | None = None) -> list[Any]:
        """Returns a reply or an error for each command."""
        if not commands:
            return []
        if self.is_cluster:
            return await self.send_to_shards(commands, patience)
        if not (gate := self.gate):
            return await self.send_to(ONLY_SHARD, commands, patience)
        must_wait = gate.locked()
        async with gate:
            # Those ahead in the queue may have found the server down.
            if must_wait and not patience and self.breaker.is_paused(ONLY_SHARD):
                return [self.exceptions.ConnectionError(KNOWN_OUTAGE)] * len(commands)
            return await self.send_to(ONLY_SHARD, commands, patience)

    async def send_to_shards(self, commands: Sequence[Command], patience: float | None) -> list[Any]:
        """A pipeline fails as a whole, so a shard that has been failing gets one of its own."""
        if len(commands) == 1:
            return await self.send_to(None, commands, patience)
        groups: dict[str | None, list[int]] = {}
        for at, command in enumerate(commands):
            shard = self.shard_of(key_of(command)) if self.breaker.streaks else None
            groups.setdefault(shard if shard in self.breaker.streaks else None, []).append(at)
        replies: dict[int, Any] = {}
        for shard, places in groups.items():
            replies.update(zip(places, await self.send_to(shard, [commands[at] for at in places], patience)))
        return [replies[at] for at in range(len(commands))]

    async def send_to(self, shard: str | None, commands: Sequence[Command], patience: float | None) -> list[Any]:
        """Without a shard, each command has that of its key."""
        sent = now()
        try:
            replies: list[Any] = await self.runtime.send(commands, patience)
        except self.errors as error:
            replies = await self.send_again(commands, patience, sent, error)
        if shard is not None:
            self.note(shard, sent, replies[0])
        elif self.breaker.streaks or any(isinstance(it, Exception) for it in replies):
            for each, reply in {self.shard_of(key_of(it)): reply for it, reply in zip(commands, replies)}.items():
                self.note(each, sent, reply)
        else:
            self.backlog.is_cut_off = False
        return replies

    def note(self, shard: str, sent: float, reply: object) -> None:
        """Records what has become of a request."""
        if not isinstance(reply, Exception) or not (self.is_outage(reply) or self.is_pool_full(reply)):
            self.backlog.is_cut_off = False
            self.breaker.note_answer(shard, sent)
        elif self.is_outage(reply):
            self.backlog.is_cut_off = True
            self.breaker.note_failure(shard, sent)

    async def send_again(
        self, commands: Sequence[Command], patience: float | None, sent: float, error: Exception
    ) -> Any:
        """Waits for a full pool, and repeats a read once after a closed connection or a stall of the event loop."""
        is_read = may_repeat = commands[0][0] in READS
        pause = POLL
        while True:
            is_mishap = now() < sent + self.settings.request_timeout / 2 or Deadline.stalled_at > sent
            if isinstance(error, PoolTimeout):
                if not is_read:
                    return [error] * len(commands)
                # A frozen server fills the pool too, with the application's own requests. The breaker must learn of that.
                if now() >= sent + self.settings.deletion_timeout:
                    return [TimeoutError(*error.args)] * len(commands)
                self.repeated_at = now()
            elif self.is_pool_full(error) and now() < sent + self.settings.deletion_timeout:
                await self.runtime.sleep(pause)
                pause = min(2 * pause, RETRY)
            elif may_repeat and is_mishap and self.is_outage(error) and not self.is_failing(key_of(commands[0])):
                may_repeat, self.repeated_at = False, now()
            else:
                return [error] * len(commands)
            try:
                return await self.runtime.send(commands, patience)
            except self.errors as further:
                error = further

    def is_passing(self, error: Exception) -> bool:
        """Whether the end of a failover could cure an error."""
        is_refused = type(error).__name__ in FAILOVER_ERRORS or says(error, "CLUSTERDOWN", "MASTERDOWN", "TRYAGAIN")
        return is_refused or self.is_outage(error) or self.is_pool_full(error)

    async def insist(self, attempt: Callable[[], Work[T]], began: float | None = None) -> T:
        """Repeats an invalidation for as long as a failover may take. If an earlier one waits in the backlog, that time is over."""
        deadline = (began or now()) + self.settings.deletion_timeout
        while True:
            started = now()
            try:
                return await attempt()
            except self.errors as error:
                if not self.is_passing(error) or self.backlog.groups or now() >= deadline:
                    raise
            await self.runtime.sleep(max(0, min(started + RETRY, deadline) - now()))
