"""Finds the open transactions of SQLAlchemy's sessions, through its public events. It is never imported here first."""

import asyncio
import sys
import threading
from typing import Any
from weakref import WeakKeyDictionary

from ._runtime import now

# The thread or task that has last used each session with an open transaction.
users: WeakKeyDictionary[Any, int] = WeakKeyDictionary()
# When each of those transactions began.
beginnings: WeakKeyDictionary[Any, float] = WeakKeyDictionary()
watched: set[type] = set()


def caller() -> int:
    """An `AsyncSession` runs its events in a greenlet of its caller's task."""
    try:
        task = asyncio.current_task()
    except RuntimeError:
        task = None
    return id(task) if task else threading.get_ident()


def note_use(session: Any, *_: object) -> None:
    users[session] = caller()
    beginnings.setdefault(session, now())


def note_end(session: Any, transaction: Any) -> None:
    if not transaction.parent:
        users.pop(session, None)
        beginnings.pop(session, None)


def watch_sessions() -> None:
    """A transaction that is already open is found with its next statement."""
    session_class = getattr(sys.modules.get("sqlalchemy.orm"), "Session", None)
    if not session_class or session_class in watched:
        return
    watched.add(session_class)
    listen = sys.modules["sqlalchemy.event"].listen
    listen(session_class, "after_transaction_create", note_use)
    listen(session_class, "after_flush", note_use)
    listen(session_class, "do_orm_execute", lambda state: note_use(state.session))
    listen(session_class, "after_transaction_end", note_end)


def open_sessions() -> list[Any]:
    watch_sessions()
    own = caller()
    # Unlike the items, the list of references can be taken while other threads change the dictionary.
    sessions = [it() for it in users.keyrefs()]
    return [it for it in sessions if it is not None and users.get(it) == own and it.in_transaction()]


def session_beginnings() -> list[float]:
    watch_sessions()
    return [began for it in open_sessions() if (began := beginnings.get(it))] if users else []
