"""Runs functions after a delay, on one thread for the whole process. Most are cancelled first, and then cost no thread."""

import math
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

# The thread ends after this time without a timer.
IDLE = 30


class Timer:
    __slots__ = ("due", "function", "pending")

    def __init__(self, due: float, function: Callable[[], object], pending: set["Timer"]) -> None:
        self.due, self.function, self.pending = due, function, pending

    def cancel(self) -> None:
        self.pending.discard(self)


class Timers:
    def __init__(self, now: Callable[[], float]) -> None:
        self.now = now
        self.reset()

    def reset(self) -> None:
        """A forked child has neither the thread nor the loads whose timers these are."""
        self.lock = threading.Lock()
        self.pending: set[Timer] = set()
        # The thread sleeps on this event until `wakes_at`. Without an event, there is no thread.
        self.wakeup: Any = None
        self.wakes_at = math.inf

    def start(self, seconds: float, function: Callable[[], object]) -> Timer:
        timer = Timer(self.now() + seconds, function, self.pending)
        with self.lock:
            self.pending.add(timer)
            if timer.due >= self.wakes_at:
                return timer
            self.wakes_at, is_first = timer.due, self.wakeup is None
            wakeup = self.wakeup = self.wakeup or threading.Event()
        if not is_first:
            wakeup.set()
            return timer
        try:
            threading.Thread(target=self.run, args=[wakeup], name="larder-cache", daemon=True).start()
        except RuntimeError:
            with self.lock:
                self.wakeup, self.wakes_at = None, math.inf
            timer.cancel()
            raise
        return timer

    def run(self, wakeup: Any) -> None:
        is_idle = False
        # A greenlet survives a fork, after which the child starts another.
        while self.wakeup is wakeup:
            wakeup.clear()
            with self.lock:
                if is_idle and not self.pending:
                    self.wakeup, self.wakes_at = None, math.inf
                    return
                moment, timers = self.now(), self.pending.copy()
                due = [it for it in timers if it.due <= moment]
                self.pending.difference_update(due)
                self.wakes_at = wakes_at = min((it.due for it in timers if it.due > moment), default=moment + IDLE)
            for timer in due:
                # A function starts a thread, which fails at the process's limit or its end.
                with suppress(RuntimeError):
                    timer.function()
            is_idle = not wakeup.wait(max(0, wakes_at - self.now())) and not timers
