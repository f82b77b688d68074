"""Gives the writes of a queue to the database.

A failed batch is split in two, until each bad row is alone. Such a row is then tried by itself, with growing pauses, and holds up no other.
"""

import inspect
import math
import secrets
from collections.abc import Callable
from contextlib import nullcontext, suppress
from typing import Any, NamedTuple

from ._backlog import KEYS
from ._engine import Engine
from ._frameworks import as_request
from ._options import CacheError
from ._runtime import Tasks, now
from ._write_queue import START, Change, Record, Undecodable, WriteQueue

PAUSE_MIN = 0.05
PAUSE_MAX = 1
ROW_PAUSE_MAX = 10
# Finding one bad row takes fewer failures in a row than this, so the database is taken to be down after them.
FAILURES_OF_SEARCH = 12
ERROR_LENGTH_MAX = 1000


class Plan(NamedTuple):
    save: Callable[[list[Change]], Any]
    refused: type[Exception] | tuple[type[Exception], ...]
    batch_size: int
    interval: float


class Retry(NamedTuple):
    due: float
    pause: float


class Worker:
    """One run of a worker. Of all workers of a queue, only the one with its lease saves."""

    def __init__(self, engine: Engine, queue: WriteQueue, plan: Plan, stopped: Any, deadline: float = math.inf) -> None:
        self.engine, self.queue, self.plan, self.stopped, self.deadline = engine, queue, plan, stopped, deadline
        self.runtime, self.lease, self.id = engine.runtime, engine.settings.lease, secrets.token_hex(8)
        self.held_until, self.failures = -math.inf, 0
        # The rows that have failed alone.
        self.retries: dict[str, Retry] = {}

    def goes_on(self) -> bool:
        return not self.stopped.is_set() and not self.engine.is_closed and now() < self.deadline

    async def run(self, until_empty: bool) -> bool:
        """Returns whether the queue was found empty."""
        try:
            while self.goes_on():
                try:
                    await self.make_pass(is_request=not until_empty)
                    if until_empty and not (await self.queue.stats())["pending"]:
                        return True
                except CacheError as error:
                    self.engine.store.warn("The write-behind worker waits for the cache", error)
                await self.runtime.wait(self.stopped, now() + self.plan.interval)
            return False
        finally:
            if now() < self.held_until:
                with suppress(CacheError):
                    await self.take(0)

    async def take(self, seconds: float, after: str = START, count: int = 0) -> list[Record]:
        sent = now()
        page = await self.queue.take(self.id, seconds, after, count)
        self.held_until = -math.inf if page is None else sent + seconds
        return page or []

    async def make_pass(self, is_request: bool) -> None:
        """Goes through the queue once, oldest first."""
        after, seen = START, set[str]()
        while self.goes_on() and (page := await self.take(self.lease, after, self.plan.batch_size)):
            after = page[-1].id
            due = [[it] for it in reversed(page) if it.id in self.retries and self.retries[it.id].due <= now()]
            batches = [*due, [it for it in page if it.id not in self.retries]]
            # After a pause of this process, another worker may have saved newer writes of these keys.
            while batches and self.goes_on() and now() < self.held_until:
                if (batch := batches.pop()) and not await self.attempt(batch, is_request):
                    batches += [batch[len(batch) // 2 :], batch[: len(batch) // 2]]
            seen.update(it.id for it in page if it.id in self.retries)
            if batches or len(page) < self.plan.batch_size:
                break
        self.retries = {number: self.retries[number] for number in seen}

    async def attempt(self, batch: list[Record], is_request: bool) -> bool:
        """Returns False if the batch must be split."""
        error, store = await self.save(batch, is_request), self.engine.store
        if error is None or isinstance(error, (Undecodable, self.plan.refused)):
            self.failures = 0
            if error and len(batch) > 1:
                return False
            # A reader that finds no pending write must find no older entry either. The deletion also reaches other regions.
            names = [self.engine.prefix + it.text for it in batch]
            try:
                await store.delete(names)
            except store.errors as failure:
                raise CacheError(f"saved keys were not invalidated: {failure}") from failure
            finally:
                self.engine.forget(KEYS, names)
            await self.queue.settle(batch, f"{type(error).__name__}: {error}"[:ERROR_LENGTH_MAX] if error else "")
            if error:
                store.warn("A write was refused, and is now a dead letter", error)
            return True
        store.warn("Queued writes were not saved, and are tried again", error)
        earlier = self.retries.get(batch[0].id)
        if len(batch) == 1:
            pause = min(2 * earlier.pause, ROW_PAUSE_MAX) if earlier else PAUSE_MIN
            self.retries[batch[0].id] = Retry(now() + pause, pause)
        self.failures += not earlier
        if not earlier and self.failures > FAILURES_OF_SEARCH:
            await self.runtime.wait(
                self.stopped, now() + min(PAUSE_MIN * (self.failures - FAILURES_OF_SEARCH), PAUSE_MAX)
            )
        return len(batch) == 1

    async def save(self, batch: list[Record], is_request: bool) -> Exception | None:
        """With `is_request`, each call gets its own connections of Django or session of Flask, so that it outlasts a restart of the database."""
        if now() > self.held_until - self.lease / 2:
            await self.take(self.lease)
            if now() >= self.held_until:
                raise CacheError("another worker has taken over")
        saved = self.runtime.event()
        self.runtime.spawn(self.renew(saved))
        try:
            async with as_request(None, isinstance(self.runtime, Tasks)) if is_request else nullcontext():
                result = await self.runtime.call(self.plan.save, list(map(self.queue.change, batch)))
        except Exception as error:  # noqa: BLE001 - the function and the codec may raise anything
            return error
        finally:
            saved.set()
        if inspect.isawaitable(result) or inspect.isgenerator(result):
            raise TypeError(
                f"save has returned a {type(result).__name__} instead of doing its work, so the writes stay queued"
            )
        return None

    async def renew(self, saved: Any) -> None:
        end = now() + self.engine.settings.max_load_time
        while not await self.runtime.wait(saved, now() + self.lease / 4) and now() < end:
            with suppress(CacheError):
                await self.take(self.lease)
