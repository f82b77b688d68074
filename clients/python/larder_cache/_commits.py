"""Runs invalidations when a transaction of Django commits, even if an earlier hook of that transaction raises."""

from collections.abc import Callable
from contextlib import ExitStack
from importlib import import_module
from typing import Any


class Hook:
    """Runs its work at most once."""

    def __init__(self, work: Callable[[], None]) -> None:
        self.work, self.has_run = work, False

    def __call__(self) -> None:
        if not self.has_run:
            self.has_run = True
            self.work()


class Runner:
    """Wraps the method that runs a connection's hooks. Django drops the hooks after one that raises, such as a task for a broker that is down."""

    def __init__(self, connection: Any) -> None:
        self.connection, self.run_hooks = connection, connection.run_and_clear_commit_hooks

    def __call__(self) -> None:
        with ExitStack() as afterwards:
            for _, hook, *_ in reversed(self.connection.run_on_commit):
                if isinstance(hook, Hook):
                    afterwards.callback(hook)
            self.run_hooks()


def on_commit(work: Callable[[], None], using: str | None) -> None:
    connection = import_module("django.db.transaction").get_connection(using)
    if not isinstance(connection.run_and_clear_commit_hooks, Runner):
        connection.run_and_clear_commit_hooks = Runner(connection)
    connection.on_commit(Hook(work))
