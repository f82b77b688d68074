"""The public classes for write-behind. They differ only in how they run their work."""

import inspect
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, TypedDict, Unpack

from ._api import AsyncCache, Cache
from ._core import Key
from ._engine import Engine
from ._frameworks import is_in_transaction
from ._lifetime import Lifetime, Seconds, Ttl, seconds
from ._options import CacheError, CacheTimeout, TagsUnsupported
from ._runtime import Threads, finish, now
from ._write_queue import Change, DeadLetter, WriteQueue
from ._write_worker import Plan, Worker

Errors = type[Exception] | tuple[type[Exception], ...]


class QueueOptions(TypedDict, total=False):
    """The keyword arguments of a queue, which the README describes."""

    stale: Seconds
    refused: Errors
    batch_size: int
    interval: Seconds
    max_pending: int
    several_regions: bool


class Base:
    def __init__(
        self,
        engine: Engine,
        save: Callable[[list[Change]], Any],
        ttl: Ttl | None,
        stale: Seconds | None = None,
        refused: Errors = (),
        batch_size: int = 500,
        interval: Seconds = 0.1,
        max_pending: int = 100_000,
        several_regions: bool = False,
    ) -> None:
        self._plan = Plan(save, refused, batch_size, seconds(interval, "interval"))
        if not (batch_size >= 1 and max_pending >= 1 and self._plan.interval > 0):
            raise ValueError("batch_size and max_pending must be at least 1, and interval above 0")
        if not all(isinstance(it, type) for it in (refused if isinstance(refused, tuple) else [refused])):
            raise TypeError("refused must be a class of exceptions, or a tuple of them")
        if ttl is not None:
            Lifetime(ttl, stale)
        self._engine = engine
        self._times = ttl, stale
        self._max_pending = max_pending
        self._is_sole = not several_regions
        self._queue, self._stopped = WriteQueue(engine.store, engine.prefix), engine.runtime.event()
        engine.refuse_writes()
        engine.pending = self._queue.find

    def stop(self) -> None:
        """Lets `run` return after its current batch, for good. The remaining writes wait for another worker."""
        self._stopped.set()

    async def _write(self, key: Key, value: Any, tags: Sequence[str]) -> None:
        engine = self._engine
        name = engine.name(key)
        lifetime = engine.lifetime([key], *self._times)
        # An error in a tag must not follow a write that has been queued.
        scoped = engine.tags_of({name: key}, tags)(name)
        data = engine.store.encode(value)
        token = await engine.reserve(name)
        try:
            await self._queue.append(key, data, self._max_pending, self._is_sole)
        except BaseException as error:
            await engine.withdraw(name, error)
            raise
        # The write is safe, and a failed invalidation is repeated.
        with suppress(CacheError):
            try:
                await engine.fill(name, token, value, lifetime, lambda _: scoped)
            except TagsUnsupported as error:
                engine.store.warn("A queued write was not cached", error)

    def _check_transaction(self) -> None:
        if isinstance(self._engine.runtime, Threads) and is_in_transaction():
            raise RuntimeError(
                "the queue cannot be saved within a transaction, whose rollback would lose the writes: call it after the commit"
            )

    async def _run(self) -> None:
        self._check_transaction()
        await Worker(self._engine, self._queue, self._plan, self._stopped).run(until_empty=False)

    async def _flush(self, timeout: Seconds) -> None:
        self._engine.check_open()
        self._check_transaction()
        worker = Worker(
            self._engine, self._queue, self._plan, self._engine.runtime.event(), now() + seconds(timeout, "timeout")
        )
        if not await worker.run(until_empty=True):
            raise CacheTimeout(
                "the write-behind queue has not become empty in time: the log has the errors of the database or the cache"
            )


class WriteBehind(Base):
    """A queue of writes on the server, which a worker gives to `save` in batches. From now on, the cache's loads return the pending writes."""

    def __init__(
        self,
        cache: Cache,
        save: Callable[[list[Change]], object],
        *,
        ttl: Ttl | None = None,
        **options: Unpack[QueueOptions],
    ) -> None:
        if not isinstance(cache, Cache):
            raise TypeError("WriteBehind needs a Cache, and AsyncWriteBehind an AsyncCache")
        if inspect.iscoroutinefunction(save):
            raise TypeError("an async function for save needs AsyncWriteBehind")
        super().__init__(cache._engine, save, ttl, **options)

    def write(self, key: Key, value: Any, *, tags: Sequence[str] = ()) -> None:
        """Queues a key's new value, or None for its deletion. After a `CacheError`, the write may or may not be queued."""
        finish(self._write(key, value, tags))

    def run(self) -> None:
        """Saves writes until `stop` is called or the cache is closed. One worker of a queue is active, and the others stand by."""
        finish(self._run())

    def flush(self, timeout: Seconds = 30) -> None:
        """Saves writes, or waits for the active worker, until the queue is empty. It raises `CacheTimeout` if writes remain."""
        finish(self._flush(timeout))

    def stats(self) -> dict[str, int]:
        """Asks the server for the numbers of `pending` keys and of `dead_letters`."""
        return finish(self._queue.stats())

    def dead_letters(self, count: int = 100) -> list[DeadLetter]:
        """Returns the oldest refused writes, which stay until they are discarded."""
        return finish(self._queue.dead_letters(count))

    def discard(self, *letters: DeadLetter) -> None:
        finish(self._queue.discard(letters))


class AsyncWriteBehind(Base):
    """A `WriteBehind` for an `AsyncCache`."""

    def __init__(
        self,
        cache: AsyncCache,
        save: Callable[[list[Change]], Awaitable[object]],
        *,
        ttl: Ttl | None = None,
        **options: Unpack[QueueOptions],
    ) -> None:
        if not isinstance(cache, AsyncCache):
            raise TypeError("WriteBehind needs a Cache, and AsyncWriteBehind an AsyncCache")
        super().__init__(cache._engine, save, ttl, **options)

    async def write(self, key: Key, value: Any, *, tags: Sequence[str] = ()) -> None:
        """Queues a key's new value, or None for its deletion. After a `CacheError`, the write may or may not be queued."""
        await self._write(key, value, tags)

    async def run(self) -> None:
        """Saves writes until `stop` is called or the cache is closed. One worker of a queue is active, and the others stand by."""
        await self._run()

    async def flush(self, timeout: Seconds = 30) -> None:
        """Saves writes, or waits for the active worker, until the queue is empty. It raises `CacheTimeout` if writes remain."""
        await self._flush(timeout)

    async def stats(self) -> dict[str, int]:
        """Asks the server for the numbers of `pending` keys and of `dead_letters`."""
        return await self._queue.stats()

    async def dead_letters(self, count: int = 100) -> list[DeadLetter]:
        """Returns the oldest refused writes, which stay until they are discarded."""
        return await self._queue.dead_letters(count)

    async def discard(self, *letters: DeadLetter) -> None:
        await self._queue.discard(letters)
