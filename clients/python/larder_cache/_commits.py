"""Runs invalidations at the end of a transaction of Django or SQLAlchemy, even if another hook of that transaction raises."""

from collections.abc import Callable, Hashable
from contextlib import ExitStack
from importlib import import_module
from typing import Any

# A program may keep one application context for ever, and never commit in it.
EARLY_MAX = 1000
Repeat = Callable[[dict[str, Any]], None]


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


class Repetitions:
    """The invalidations that wait for the end of one transaction. Those of a kind are sent together."""

    def __init__(self) -> None:
        self.kinds: dict[Hashable, tuple[Repeat, dict[str, Any]]] = {}

    def __len__(self) -> int:
        return sum(len(items) for _, items in self.kinds.values())

    def add(self, kind: Hashable, repeat: Repeat, items: dict[str, Any]) -> None:
        self.kinds.setdefault(kind, (repeat, {}))[1].update(items)

    def run(self) -> None:
        while self.kinds:
            repeat, items = self.kinds.popitem()[1]
            repeat(items)


def after_django(connection: Any) -> Repetitions:
    """They also run after a rollback, because a load within the transaction may have cached rows that are now gone."""
    if not hasattr(connection, "_larder_pending"):
        connection._larder_pending = Repetitions()

        def ending(end: Callable[[], None]) -> Callable[[], None]:
            def run() -> None:
                try:
                    end()
                finally:
                    # Django refuses to end a transaction within `atomic`.
                    if not connection.in_atomic_block:
                        connection._larder_pending.run()

            return run

        connection.commit, connection.rollback = ending(connection.commit), ending(connection.rollback)
    pending: Repetitions = connection._larder_pending
    return pending


def after_sqlalchemy(session: Any) -> Repetitions:
    """A session begins its transaction only with its first statement. Those from before that run if the session commits later."""
    if "larder_repetitions" not in session.info:
        pending, early = session.info["larder_repetitions"] = Repetitions(), Repetitions()

        def after_commit(_: Any) -> None:
            # The later invalidation of a key stands for both.
            for kind, (repeat, items) in early.kinds.items():
                pending.add(kind, repeat, items | pending.kinds.get(kind, (repeat, {}))[1])
            early.kinds.clear()

        def after_end(_: Any, transaction: Any) -> None:
            if not transaction.parent:
                pending.run()

        listen = import_module("sqlalchemy.event").listen
        listen(session, "after_commit", after_commit)
        listen(session, "after_transaction_end", after_end)
    both: tuple[Repetitions, Repetitions] = session.info["larder_repetitions"]
    if session.in_transaction():
        return both[0]
    return both[1] if len(both[1]) < EARLY_MAX else Repetitions()
