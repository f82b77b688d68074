"""Runs invalidations at the end of a transaction of Django or SQLAlchemy, through their public hooks."""

import sys
import threading
from collections.abc import Callable, Hashable
from contextlib import ExitStack, suppress
from functools import partial
from importlib import import_module
from typing import Any
from weakref import WeakKeyDictionary, finalize, ref

from ._runtime import now

# A program may keep one application context for ever, and never commit in it.
EARLY_MAX = 1000
# One that runs in a task returns the event of its end.
Repeat = Callable[[dict[str, Any]], Any]


class Hook:
    """Runs its work at most once."""

    def __init__(self, work: Callable[[], None]) -> None:
        self.work, self.has_run = work, False

    def __call__(self) -> None:
        if not self.has_run:
            self.has_run = True
            self.work()


class Repetitions:
    """The invalidations that wait for the end of one transaction. Those of a kind are sent together."""

    def __init__(self) -> None:
        self.kinds: dict[Hashable, tuple[Repeat, dict[str, Any]]] = {}

    def __len__(self) -> int:
        return sum(len(items) for _, items in self.kinds.values())

    def add(self, kind: Hashable, repeat: Repeat, items: dict[str, Any]) -> None:
        self.kinds.setdefault(kind, (repeat, {}))[1].update(items)

    def run(self) -> list[Any]:
        """Returns the events of those that are still running."""
        events = []
        while self.kinds:
            repeat, items = self.kinds.popitem()[1]
            events.append(repeat(items))
        return [it for it in events if it]


class Transaction:
    """A hook that stands for one transaction of Django, which drops it at the commit or the rollback.

    It is registered with the first statement, so that it precedes the application's hooks. Django skips the hooks after one that
    raises, such as a task for a broker that is down.
    """

    def __init__(self) -> None:
        self.began, self.is_open = now(), True
        self.statements = 0
        self.repetitions = Repetitions()
        # The rollback of a savepoint drops its hooks.
        self.hooks: list[ref[Hook]] = []

    def __call__(self) -> None:
        self.is_open = False
        with ExitStack() as afterwards:
            for hook in filter(None, (it() for it in reversed(self.hooks))):
                afterwards.callback(hook)
            self.repetitions.run()


transactions: WeakKeyDictionary[Any, ref[Transaction]] = WeakKeyDictionary()
# Further wrappers of Django's statements.
observers: list[Callable[..., Any]] = []


def known_transaction(connection: Any) -> Transaction | None:
    transaction = transactions[connection]() if connection in transactions else None
    return transaction if transaction and transaction.is_open and connection.in_atomic_block else None


def transaction_of(connection: Any) -> Transaction | None:
    """The transaction of a `TestCase` does not count, because it never commits, and the test may count its hooks."""
    blocks = getattr(connection, "atomic_blocks", ())
    if not blocks or getattr(blocks[0], "_from_testcase", False):
        return None
    if not (transaction := known_transaction(connection)):
        is_late = bool(getattr(connection, "run_on_commit", ()))
        connection.on_commit(transaction := Transaction())
        if is_late:
            finalize(transaction, run_skipped, transaction.repetitions).atexit = False
        transactions[connection] = ref(transaction)
    return transaction


def run_skipped(repetitions: Repetitions) -> None:
    """A hook from before the first statement may have raised. The garbage collector's thread may hold any lock."""
    if repetitions:
        threading.Thread(target=repetitions.run, name="larder-cache").start()


def on_commit(work: Callable[[], None], using: str | None) -> None:
    connection, hook = import_module("django.db.transaction").get_connection(using), Hook(work)
    if transaction := transaction_of(connection):
        transaction.hooks.append(ref(hook))
    connection.on_commit(hook)


def note_statement(execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: dict[str, Any]) -> Any:
    if transaction := transaction_of(context["connection"]):
        transaction.statements += 1
    for observer in observers:
        execute = partial(observer, execute)
    return execute(sql, params, many, context)


def watch_connection(connection: Any, **_: object) -> None:
    # The end of an `execute_wrapper` block removes the last wrapper.
    if note_statement not in connection.execute_wrappers:
        connection.execute_wrappers.insert(0, note_statement)


def watch_django(opened: list[Any]) -> None:
    import_module("django.db.backends.signals").connection_created.connect(watch_connection)
    for connection in opened:
        watch_connection(connection)


def wait_in(session: Any, events: list[Any]) -> None:
    """A writer must not read the old value after its commit. Only the session of an `AsyncSession` can wait for a task."""
    extension = sys.modules.get("sqlalchemy.ext.asyncio")
    if extension and extension.async_session(session):
        with suppress(import_module("sqlalchemy.exc").MissingGreenlet):
            for ended in events:
                import_module("sqlalchemy.util").await_only(ended.wait())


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
                wait_in(session, pending.run())

        listen = import_module("sqlalchemy.event").listen
        listen(session, "after_commit", after_commit)
        listen(session, "after_transaction_end", after_end)
    both: tuple[Repetitions, Repetitions] = session.info["larder_repetitions"]
    if session.in_transaction():
        return both[0]
    return both[1] if len(both[1]) < EARLY_MAX else Repetitions()
