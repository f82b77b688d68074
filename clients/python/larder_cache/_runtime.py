"""What differs between threads and asyncio.

The rest of the package is written once, as coroutines. With `Threads` they block instead of suspending, so `finish` runs
them without an event loop.

No code may block or start a thread while it holds a lock. gevent may patch the threads after the lock was created, and a
greenlet that waits for such a lock stops the whole process.
"""

import asyncio
import functools
import inspect
import logging
import os
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import suppress
from contextvars import Context
from typing import Any, TypeVar

from ._bounded import bounded, disconnect_copies
from ._options import Settings
from ._timers import Timer, Timers

T = TypeVar("T")
Work = Coroutine[Any, Any, T]
Alternative = Callable[[], Work[T | None]]
ALTERNATIVE_POLL = 0.1
DEADLINE_STEPS = 4
Command = tuple[str | bytes | int, ...]
# Deadlines and the order of events need a clock that runs, also in a test that has frozen those of `time`.
now = (
    functools.partial(time.clock_gettime, time.CLOCK_MONOTONIC)
    if hasattr(time, "CLOCK_MONOTONIC")
    else functools.partial(time.perf_counter)
)
log = logging.getLogger("larder_cache")
timers = Timers(now)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=timers.reset)


def finish(work: Work[T]) -> T:
    try:
        work.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise AssertionError("blocking code has suspended")


def pipeline(client: Any, commands: Sequence[Command]) -> Any:
    pipe = client.pipeline(transaction=False)
    for command in commands:
        pipe.execute_command(*command, NEVER_DECODE=True)
    return pipe.execute(raise_on_error=False)


class Threads:
    def __init__(self, client: Any, settings: Settings) -> None:
        if inspect.iscoroutinefunction(client.execute_command):
            raise TypeError("a client of redis.asyncio needs AsyncCache")
        self.client, self.request_timeout, self.clients = client, settings.request_timeout, dict[float | None, Any]()

    def client_for(self, patience: float | None) -> Any:
        """A patient request is repeated once, because after a failover a cluster's client needs one failure to learn the new primary."""
        if patience not in self.clients:
            self.clients[patience] = bounded(
                self.client, patience or self.request_timeout, cluster_retries=int(bool(patience))
            )
        return self.clients[patience]

    def disconnect(self) -> None:
        disconnect_copies(self.client)

    def event(self) -> Any:
        """Looks the class up each time, because gevent replaces it."""
        return threading.Event()

    def semaphore(self, permits: int) -> Any:
        return threading.Semaphore(permits)

    async def send(self, commands: Sequence[Command], patience: float | None) -> Any:
        client = self.clients.get(patience) or self.client_for(patience)
        if len(commands) > 1:
            return pipeline(client, commands)
        return [client.execute_command(*commands[0], NEVER_DECODE=True)]

    async def send_to_any(self, command: Command, patience: float) -> Any:
        client = self.client_for(patience)
        return client.execute_command(*command, **any_node(client, command))

    async def scan(self, pattern: str, count: int) -> AsyncIterator[Any]:
        for key in self.client_for(None).scan_iter(match=pattern, count=count):
            yield key

    async def call(self, loader: Callable[[Any], Any], argument: Any) -> Any:
        return loader(argument)

    async def receive(self, connection: Any, seconds: float) -> Any:
        """Returns None if nothing has arrived in time."""
        return connection.read_response() if connection.can_read(seconds) else None

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - there is no event loop

    async def wait(self, event: Any, deadline: float) -> bool:
        return bool(event.wait(min(deadline - now(), threading.TIMEOUT_MAX)))

    async def acquire(self, semaphore: Any, deadline: float) -> bool:
        return bool(semaphore.acquire(timeout=max(0, deadline - now())))

    async def try_acquire(self, semaphore: Any) -> bool:
        return bool(semaphore.acquire(blocking=False))

    def spawn(self, work: Work[None], context: Context | None = None) -> None:
        threading.Thread(
            target=lambda: context.run(finish, work) if context else finish(work), name="larder-cache", daemon=True
        ).start()

    def spawn_later(self, seconds: float, work: Callable[[], Work[None]]) -> Timer:
        return timers.start(seconds, lambda: self.spawn(work()))

    async def within(self, work: Work[T], deadline: float, alternative: Alternative[T] | None) -> T | None:
        """Runs to the end on this thread, because a loader may use the thread's database connection."""
        return await work

    def canceller(self) -> None:
        """A load ends together with its caller, so nothing is left to cancel."""


class Deadline:
    """Like `asyncio.timeout`, but it repeats its cancellation. On Python 3.11, redis-py can swallow one while it sends.

    Its time passes in several steps. A stall of the event loop uses up only one, so the replies that have arrived are still read.
    """

    # When a step last ended much too late.
    stalled_at = 0.0

    def __init__(self, seconds: float) -> None:
        task = asyncio.current_task()
        assert task
        self.task, self.others, self.own = task, task.cancelling(), 0
        self.step = seconds / DEADLINE_STEPS
        self.timer = task.get_loop().call_later(self.step, self.tick, DEADLINE_STEPS - 1)

    def tick(self, steps_left: int) -> None:
        loop = self.task.get_loop()
        due = self.timer.when() if hasattr(self.timer, "when") else loop.time()
        if loop.time() > due + self.step:
            Deadline.stalled_at = now()
        if steps_left:
            self.timer = loop.call_later(self.step, self.tick, steps_left - 1)
        else:
            self.cancel()

    def cancel(self) -> None:
        self.own += 1
        self.task.cancel()
        self.timer = self.task.get_loop().call_later(0.1, self.cancel)

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.timer.cancel()
        for _each in range(self.own):
            self.task.uncancel()
        if self.own and kind is asyncio.CancelledError and self.task.cancelling() <= self.others:
            raise TimeoutError
        # The caller's own cancellation may have been swallowed too, and the call would then go on waiting.
        if kind is not asyncio.CancelledError and self.task.cancelling() > self.others:
            raise asyncio.CancelledError


class PoolTimeout(TimeoutError):
    """A request has spent some or all of its time in the queue of a blocking pool. It may still have been sent."""


class Tasks:
    event = asyncio.Event
    semaphore = asyncio.Semaphore

    def __init__(self, client: Any, settings: Settings) -> None:
        if not hasattr(client, "__aenter__"):
            raise TypeError("AsyncCache needs a client of redis.asyncio")
        self.client, self.request_timeout = client, settings.request_timeout
        # The event loop holds tasks only weakly.
        self.tasks: set[asyncio.Task[Any]] = set()
        self.has_free_connection = getattr(getattr(client, "connection_pool", None), "can_get_connection", None)

    def disconnect(self) -> None:
        """Requests use only the application's connections."""

    async def send(self, commands: Sequence[Command], patience: float | None) -> Any:
        must_wait = self.has_free_connection and not self.has_free_connection()
        try:
            with Deadline(patience or self.request_timeout):
                if len(commands) > 1:
                    return await pipeline(self.client, commands)
                return [await self.client.execute_command(*commands[0], NEVER_DECODE=True)]
        except TimeoutError as error:
            if must_wait:
                raise PoolTimeout("the client's pool had no free connection in time") from error
            raise

    async def send_to_any(self, command: Command, patience: float) -> Any:
        with Deadline(patience):
            return await self.client.execute_command(*command, **any_node(self.client, command))

    async def scan(self, pattern: str, count: int) -> AsyncIterator[Any]:
        async for key in self.client.scan_iter(match=pattern, count=count):
            yield key

    async def call(self, loader: Callable[[Any], Any], argument: Any) -> Any:
        return await loader(argument)

    async def receive(self, connection: Any, seconds: float) -> Any:
        return await connection.read_response(timeout=seconds)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def wait(self, event: Any, deadline: float) -> bool:
        return await succeeds(event.wait(), deadline)

    async def acquire(self, semaphore: Any, deadline: float) -> bool:
        return await succeeds(semaphore.acquire(), deadline)

    async def try_acquire(self, semaphore: Any) -> bool:
        """Never suspends."""
        return not semaphore.locked() and bool(await semaphore.acquire())

    def spawn(self, work: Work[T], context: Context | None = None) -> asyncio.Task[T]:
        task = asyncio.create_task(work, context=context)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return task

    def spawn_later(self, seconds: float, work: Callable[[], Work[None]]) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(seconds, lambda: self.spawn(work()))

    async def within(self, work: Work[T], deadline: float, alternative: Alternative[T] | None) -> T | None:
        """Returns None at the deadline, or an earlier result of the alternative. The work outlives that and a cancellation, because others may wait for it."""
        task = self.spawn(work)
        # The error of an abandoned load is counted, and asyncio need not log it as lost.
        task.add_done_callback(lambda _: task.cancelled() or task.exception())
        while True:
            left = max(0, deadline - now())
            await asyncio.wait([task], timeout=min(left, ALTERNATIVE_POLL) if alternative else left)
            found = await alternative() if alternative and not task.done() else None
            if task.done():
                return task.result()
            if found or now() >= deadline:
                return found

    def canceller(self) -> Callable[[float], asyncio.TimerHandle]:
        """Returns a function that cancels the current task after some seconds."""
        task = asyncio.current_task()
        assert task
        return lambda seconds: task.get_loop().call_later(seconds, task.cancel)


async def succeeds(work: Work[Any], deadline: float) -> bool:
    with suppress(TimeoutError):
        async with asyncio.timeout(deadline - now()):
            await work
        return True
    return False


def any_node(client: Any, command: Command) -> dict[str, str]:
    """A cluster client must be told where to send a command without keys."""
    if not hasattr(client, "RANDOM"):
        return {}
    # redis-py 8.1 looks for keys unless the command is in this table too.
    client.command_flags[command[0]] = client.RANDOM
    return {"target_nodes": client.RANDOM}
