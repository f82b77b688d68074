"""What the caches know of Django, Flask, SQLAlchemy, Celery and uvicorn. A framework that the application has not imported is not imported here."""

import functools
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from contextvars import Context, copy_context
from typing import Any, TypeVar
from weakref import ref

from ._commits import Repetitions, after_sqlalchemy, known_transaction, transaction_of, watch_connection, watch_django
from ._runtime import now
from ._sessions import open_sessions, session_beginnings, watch_sessions

# With these variables, a refresh would be part of its caller's load, or would use the thread of its caller's request.
CALLERS_OWN = {"larder_cache.load", "larder_cache.parts", "thread_sensitive_context", "deadlock_context"}
hooked_processes: set[int] = set()
BROKEN_PROBE = "The library cannot see the transactions of this version of a framework, so invalidate after the commit."
T = TypeVar("T")


def probe(look: Callable[[], T]) -> Callable[[], T | None]:
    """A framework that differs from the known versions must not make an invalidation fail."""
    has_warned = False

    @functools.wraps(look)
    def guarded() -> T | None:
        nonlocal has_warned
        try:
            return look()
        except Exception:
            if not has_warned:
                has_warned = True
                logging.getLogger("larder_cache").warning(BROKEN_PROBE, exc_info=True)
            return None

    return guarded


def django_connections() -> Any:
    db = sys.modules.get("django.db")
    return db.connections if db and sys.modules["django.conf"].settings.configured else None


def flask_app() -> Any:
    flask = sys.modules.get("flask")
    return flask.current_app._get_current_object() if flask and flask.has_app_context() else None


def opened_connections() -> list[Any]:
    connections = django_connections()
    return [it for it in connections.all(initialized_only=True) if it.connection] if connections else []


@probe
def flask_session() -> Any:
    """Flask-SQLAlchemy has a function that returns the session, and before version 3 within its `db`. Its Lite has the session itself."""
    extension = (app := flask_app()) and app.extensions.get("sqlalchemy")
    session = getattr(getattr(extension, "db", extension), "session", None)
    return session() if callable(session) else session


@probe
def django_repetitions() -> list[Repetitions]:
    return [it.repetitions for it in map(transaction_of, opened_connections()) if it]


@probe
def django_statements() -> dict[str, int]:
    """For each database with a transaction of this thread, the number of its statements so far."""
    return {it.alias: known.statements for it in opened_connections() if (known := transaction_of(it))}


@probe
def sqlalchemy_repetitions() -> list[Repetitions]:
    return [after_sqlalchemy(it) for it in {*open_sessions(), flask_session()} if it is not None]


def open_transactions(has_threads: bool) -> list[Repetitions]:
    """Returns what runs at the end of each transaction of this thread or task. Django has transactions only on threads."""
    return [*(has_threads and django_repetitions() or ()), *(sqlalchemy_repetitions() or ())]


@probe
def django_transaction() -> Callable[[], bool] | None:
    """Returns a function that tells whether this thread's transaction is still open. The one around a `TestCase` does not count."""
    opened = opened_connections()
    # These tell this transaction from the next one.
    known = [ref(it) for it in map(transaction_of, opened) if it]

    def is_open() -> bool:
        if known:
            return any(it and it.is_open for it in (reference() for reference in known))
        return any(not getattr(block, "_from_testcase", False) for it in opened for block in it.atomic_blocks)

    return is_open if is_open() else None


@probe
def is_in_transaction() -> bool:
    is_manual = any(not it.autocommit and not it.in_atomic_block for it in opened_connections())
    return bool(is_manual or django_transaction() or (session := flask_session()) and session.in_transaction())


@probe
def watch_transactions() -> None:
    watch_sessions()
    if django_connections():
        watch_django(opened_connections())


@probe
def transaction_beginnings() -> list[float]:
    connections = opened_connections()
    # Another thread may have opened its connection before the first cache.
    for connection in connections:
        watch_connection(connection)
    return [*session_beginnings(), *(it.began for it in map(known_transaction, connections) if it)]


def transaction_age() -> float:
    """For how long the oldest transaction of this thread or task has been open. It may still see the rows of its start."""
    beginnings = transaction_beginnings()
    return now() - min(beginnings) if beginnings else 0


def refresh_context() -> Context:
    """The loader keeps the caller's other context variables, such as its tenant or trace."""
    context = Context()
    for variable, value in copy_context().items():
        if variable.name not in CALLERS_OWN:
            context.run(variable.set, value)
    return context


@asynccontextmanager
async def as_request(hook: Callable[[], Any] | None, is_async: bool) -> AsyncIterator[None]:
    """Gives a loader in the background what a request of its framework has, and releases that afterwards."""
    async with AsyncExitStack() as stack:
        if (connections := django_connections()) and is_async:
            sync = sys.modules["asgiref.sync"]
            # Behind a synchronous middleware, this is the thread of the caller's request.
            sync.AsyncToSync.executors.current = None
            await stack.enter_async_context(sync.ThreadSensitiveContext())
            stack.push_async_callback(sync.sync_to_async(connections.close_all))
        elif connections:
            stack.callback(connections.close_all)
        if app := flask_app():
            stack.enter_context(app.app_context())
        if hook and hasattr(manager := hook(), "__aenter__") and is_async:
            await stack.enter_async_context(manager)
        elif hook:
            stack.enter_context(manager)
        yield


def before_child_exit(work: Callable[..., None]) -> None:
    """The children of multiprocessing and of Celery's pool end with `os._exit`, which skips `atexit`. A fork drops their finalizers."""
    if os.getpid() in hooked_processes:
        return
    hooked_processes.add(os.getpid())
    if (util := sys.modules.get("multiprocessing.util")) and sys.modules["multiprocessing"].parent_process():
        util.Finalize(None, work, exitpriority=0)
    if signals := sys.modules.get("celery.signals"):
        signals.worker_process_shutdown.connect(work)


def before_sigterm(has_work: Callable[[], bool], work: Callable[[], None]) -> None:
    """Without a handler, SIGTERM ends the process at once. It still ends by that signal, but after the work."""

    def finish() -> None:
        try:
            work()
        finally:
            os.kill(os.getpid(), signal.SIGTERM)

    def handle(*_: object) -> None:
        # A later handler of the application may call the one that it has replaced, and then decides about the end itself.
        if signal.getsignal(signal.SIGTERM) is not handle:
            return
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        if has_work():
            # The interrupted code may hold a lock that the work needs, or be the event loop that does it.
            threading.Thread(target=finish, name="larder-cache").start()
        else:
            os.kill(os.getpid(), signal.SIGTERM)

    def install() -> None:
        # Only the main thread may set a handler.
        with suppress(ValueError):
            if (previous := signal.getsignal(signal.SIGTERM)) == signal.SIG_DFL:
                signal.signal(signal.SIGTERM, handle)
            elif is_uvicorns(previous):
                signal.signal(signal.SIGTERM, around_uvicorn(previous, finish))

    install()
    if is_uvicorns(signal.getsignal(signal.SIGTERM)):
        on_event_loop(install)


def is_uvicorns(handler: object) -> bool:
    return getattr(handler, "__module__", None) == "uvicorn.server" and hasattr(signal, "pthread_sigmask")


def around_uvicorn(previous: Any, finish: Callable[[], None]) -> Callable[..., None]:
    """After its shutdown, uvicorn restores the earlier handler and raises the signal again, so neither `atexit` nor a task gets a turn.

    The main thread therefore blocks that signal, and another thread sends it after the work.
    """

    def wait_for_shutdown() -> None:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
        while signal.getsignal(signal.SIGTERM) is handle:
            time.sleep(0.02)
        finish()

    def handle(*arguments: object) -> None:
        is_current = signal.getsignal(signal.SIGTERM) is handle
        if is_current and signal.SIGTERM not in signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM]):
            threading.Thread(target=wait_for_shutdown, name="larder-cache").start()
        previous(*arguments)

    return handle


def on_event_loop(work: Callable[[], None]) -> None:
    """Runs the work on the loop that has started this thread's call, if that came from Starlette or Django."""

    async def run() -> None:
        work()

    if anyio := sys.modules.get("anyio.from_thread"):
        with suppress(RuntimeError):
            anyio.run(run)
            return
    if asgiref := sys.modules.get("asgiref.sync"):
        with suppress(RuntimeError):
            asgiref.async_to_sync(run)()
