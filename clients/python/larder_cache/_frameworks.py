"""What the caches know of Django, Flask, Celery and uvicorn. A framework that the application has not imported is not imported here."""

import functools
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from contextvars import Context, copy_context
from typing import Any

from ._commits import after_django, after_sqlalchemy

# With these variables, a refresh would be part of its caller's load, or would use the thread of its caller's request.
CALLERS_OWN = {"larder_cache.load", "larder_cache.parts", "thread_sensitive_context", "deadlock_context"}
hooked_processes: set[int] = set()


def django_connections() -> Any:
    db = sys.modules.get("django.db")
    return db.connections if db and sys.modules["django.conf"].settings.configured else None


def flask_app() -> Any:
    flask = sys.modules.get("flask")
    return flask.current_app._get_current_object() if flask and flask.has_app_context() else None


def open_transactions() -> Sequence[Callable[[Callable[[], None]], None]]:
    """Returns a function for each transaction of this thread, which runs some work when that transaction has ended."""
    connections = django_connections()
    opened = [it for it in connections.all(initialized_only=True) if it.connection] if connections else []
    found = [functools.partial(after_django, it) for it in opened if it.in_atomic_block or not it.autocommit]
    if extension := (app := flask_app()) and app.extensions.get("sqlalchemy"):
        found.append(functools.partial(after_sqlalchemy, extension.session()))
    return found


def django_transaction() -> Callable[[], bool] | None:
    """Returns a function that tells whether this thread's transaction is still open. The one around a `TestCase` does not count."""
    connections = django_connections()
    opened = [it for it in connections.all(initialized_only=True) if it.connection] if connections else []

    def is_open() -> bool:
        return any(not getattr(block, "_from_testcase", False) for it in opened for block in it.atomic_blocks)

    return is_open if is_open() else None


def is_in_transaction() -> bool:
    connections, extension = django_connections(), (app := flask_app()) and app.extensions.get("sqlalchemy")
    is_manual = connections and any(
        it.connection and not it.autocommit and not it.in_atomic_block for it in connections.all(initialized_only=True)
    )
    return bool(is_manual or django_transaction() or extension and extension.session().in_transaction())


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


def after_uvicorn(work: Callable[[], Awaitable[None]]) -> None:
    """After its shutdown, uvicorn ends the process by the signal that it has received, so neither `atexit` nor a task gets a turn."""
    server = getattr(sys.modules.get("uvicorn.server"), "Server", None)
    if not server or hasattr(server, "_larder_shutdown"):
        return
    server._larder_shutdown = server.shutdown

    async def shutdown(self: Any, *args: Any, **options: Any) -> None:
        try:
            await self._larder_shutdown(*args, **options)
        finally:
            await work()

    server.shutdown = shutdown
