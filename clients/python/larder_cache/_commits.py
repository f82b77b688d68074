"""Runs invalidations at the end of a transaction of Django or SQLAlchemy, even if another hook of that transaction raises."""

from collections.abc import Callable
from contextlib import ExitStack
from importlib import import_module
from typing import Any

# A program may keep one application context for ever, and never commit in it.
EARLY_MAX = 1000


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


def run_all(pending: list[Callable[[], None]]) -> None:
    while pending:
        pending.pop()()


def after_django(connection: Any, work: Callable[[], None]) -> None:
    """The work also runs after a rollback, because a load within the transaction may have cached rows that are now gone."""
    if not hasattr(connection, "_larder_pending"):
        connection._larder_pending = []

        def ending(end: Callable[[], None]) -> Callable[[], None]:
            def run() -> None:
                try:
                    end()
                finally:
                    # Django refuses to end a transaction within `atomic`.
                    if not connection.in_atomic_block:
                        run_all(connection._larder_pending)

            return run

        connection.commit, connection.rollback = ending(connection.commit), ending(connection.rollback)
    connection._larder_pending.append(work)


def after_sqlalchemy(session: Any, work: Callable[[], None]) -> None:
    """A session begins its transaction only with its first statement. Work from before that runs if the session commits later."""
    if "larder_pending" not in session.info:
        pending: list[Callable[[], None]] = session.info.setdefault("larder_pending", [])
        early: list[Callable[[], None]] = session.info.setdefault("larder_early", [])

        def after_commit(_: Any) -> None:
            pending.extend(early)
            early.clear()

        def after_end(_: Any, transaction: Any) -> None:
            if not transaction.parent:
                run_all(pending)

        listen = import_module("sqlalchemy.event").listen
        listen(session, "after_commit", after_commit)
        listen(session, "after_transaction_end", after_end)
    if session.in_transaction():
        session.info["larder_pending"].append(work)
    elif len(session.info["larder_early"]) < EARLY_MAX:
        session.info["larder_early"].append(work)
