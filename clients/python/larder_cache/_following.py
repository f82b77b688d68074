"""Gives a load with `follow` the tags of its queries, through the public hooks of Django and SQLAlchemy.

A loader may use rows that its caller has read before. So the statements of a request of Django, and of a transaction of SQLAlchemy,
are recorded. They are explained only when a load begins.
"""

import math
import re
import sys
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from importlib import import_module
from typing import Any
from weakref import WeakKeyDictionary

from ._catalog import Catalog
from ._commits import observers
from ._frameworks import django_connections, opened_connections, probe, transaction_age
from ._parts import Parts, bequeath, builders
from ._postgres import UNKNOWN
from ._runtime import log, now
from ._sessions import caller

STATEMENTS_MAX = 200
# For this long after the first cache, a request may be running whose start was missed.
FIRST_REQUESTS = 10
START = r"(?:\s|\(|--[^\n]*\n|/\*.*?\*/)*+"
QUERY = re.compile(START + r"(?:select|with|values|table)\b", re.IGNORECASE | re.DOTALL)
WITHOUT_ROWS = re.compile(START + r"(?:begin|commit|rollback|savepoint|release|set)\b", re.IGNORECASE | re.DOTALL)
STATE = """
SELECT current_database()::text, pg_current_xact_id_if_assigned() IS NOT NULL, CASE WHEN pg_is_in_recovery()
    THEN coalesce(extract(epoch FROM clock_timestamp() - pg_last_xact_replay_timestamp())::float8, 'Infinity') END"""
UNEXPLAINED = "A query could not be explained, so its value is cached only for the server's bound: %s"


@dataclass(slots=True)
class Statement:
    text: str
    parameters: Any
    # It concerns a later load only while all of these are running.
    builders: tuple[Parts, ...]
    time: float = field(default_factory=now)
    tags: set[str] | None = None

    def counts(self) -> bool:
        return all(it.is_open for it in self.builders)


@dataclass(slots=True)
class History:
    """The statements of one connection."""

    is_recording: bool = False
    # The start or the end of a request has been seen.
    is_complete: bool = False
    user: int = 0
    statements: list[Statement] = field(default_factory=list)

    def add(self, statement: Statement) -> None:
        if not self.is_recording and not statement.builders:
            return
        if len(self.statements) >= STATEMENTS_MAX or not self.is_recording:
            self.statements = [it for it in self.statements if it.counts()]
        if len(self.statements) >= STATEMENTS_MAX:
            first = self.statements[0]
            self.statements = [Statement("", None, first.builders, first.time, {UNKNOWN})]
        self.statements.append(statement)


histories: WeakKeyDictionary[Any, History] = WeakKeyDictionary()
catalogs: dict[tuple[object, str], Catalog] = {}
watched: dict[str, float] = {}
warned: set[type] = set()


class Link:
    """A connection of Django or SQLAlchemy, for statements that their hooks and logs do not see."""

    def __init__(self, connection: Any) -> None:
        self.connection, self.is_django = connection, hasattr(connection, "vendor")
        self.is_postgres = (connection.vendor if self.is_django else connection.dialect.name) == "postgresql"
        self.history = histories.get(connection) or histories.setdefault(connection, History(not self.is_django))

    def ask(self, text: str, parameters: Any = None) -> Sequence[Sequence[Any]]:
        raw = self.connection.cursor().cursor if self.is_django else self.connection.connection.cursor()
        with closing(raw) as cursor:
            cursor.execute(text, *([] if parameters is None else [parameters]))
            return list(cursor.fetchall())

    def catalog(self, source: str) -> Catalog:
        key = self.connection.alias if self.is_django else self.connection.engine.url, source
        if not (catalog := catalogs.get(key)) or not catalog.is_current():
            for other in [other for other, it in catalogs.copy().items() if not it.is_current()]:
                catalogs.pop(other, None)
            catalog = catalogs[key] = Catalog(source)
        return catalog

    def prepare(self, heirs: Sequence[Parts]) -> None:
        """Precedes a load's first statement on this connection, because a standby's lag must be that of before the statement."""
        if id(self.connection) in heirs[0].sources:
            return
        heirs[0].sources[id(self.connection)] = None
        state = self.guarded(lambda: self.ask(STATE)[0]) if self.is_postgres else None
        earlier = [it for it in self.history.statements if it.counts()]
        times = [it.time for it in earlier]
        if state:
            database, has_written, lag = state
            heirs[0].sources[id(self.connection)] = follow if isinstance(follow := heirs[0].follow, str) else database
            if has_written:
                give_up(heirs)
            if lag is not None:
                times.append(min([*times, now() - transaction_age()]) - max(0, lag))
                # The lag may have been longer when the earlier statements ran.
                bequeath([UNKNOWN] if earlier else [], heirs=heirs)
        bequeath([], min(times, default=math.inf), heirs)
        for statement in earlier:
            self.explain(statement, heirs)

    def explain(self, statement: Statement, heirs: Sequence[Parts]) -> None:
        source = heirs[0].sources.get(id(self.connection))
        # EXPLAIN would run the statements after the first.
        if statement.tags is None and source and ";" not in statement.text.rstrip("; \n"):
            catalog = self.catalog(source)
            statement.tags = self.guarded(lambda: catalog.tags(self.ask, statement.text, statement.parameters))
        bequeath([UNKNOWN] if statement.tags is None else statement.tags, heirs=heirs)

    def guarded(self, work: Callable[[], Any]) -> Any:
        try:
            return work()
        except Exception as error:  # noqa: BLE001 - each driver has errors of its own
            if type(error) not in warned:
                warned.add(type(error))
                # The message may quote a parameter.
                log.warning(UNEXPLAINED, type(error).__name__)
            return None

    def before(self, text: object) -> None:
        if (heirs := followers()) and not WITHOUT_ROWS.match(str(text)):
            self.prepare(heirs)

    def after(self, text: object, parameters: Any, is_many: bool) -> None:
        heirs = followers()
        if not (heirs or self.history.is_recording):
            return
        if isinstance(text, str) and not is_many and QUERY.match(text):
            self.history.add(statement := Statement(text, parameters, builders()))
            if heirs:
                self.explain(statement, heirs)
        elif not isinstance(text, str) or heirs and not WITHOUT_ROWS.match(text):
            self.history.add(Statement("", None, builders(), tags={UNKNOWN}))
            bequeath([UNKNOWN], heirs=heirs)
            # A write may still be rolled back.
            for parts in heirs[:1]:
                del parts.sources[id(self.connection)]
                self.prepare(heirs)


def followers() -> tuple[Parts, ...]:
    """The innermost running load with `follow`, and those around it."""
    running = builders()
    return next((running[at:] for at, it in enumerate(running) if it.follow), ())


def give_up(heirs: Sequence[Parts]) -> None:
    """No follower hears of a rollback, so a value from uncommitted rows counts as too old to be served."""
    bequeath([UNKNOWN], -math.inf, heirs)


def observe_django(execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: dict[str, Any]) -> Any:
    link = Link(context["connection"])
    link.before(sql)
    result = execute(sql, params, many, context)
    link.after(sql, params, many)
    return result


def begin_request(**_: object) -> None:
    histories.update({it: History(is_recording=True, is_complete=True) for it in django_connections().all()})


def end_request(**_: object) -> None:
    histories.update({it: History(is_complete=True) for it in django_connections().all(initialized_only=True)})


def before_sqlalchemy(connection: Any, _cursor: Any, text: str, *_: object) -> None:
    Link(connection).before(text)


def after_sqlalchemy(connection: Any, _cursor: Any, text: str, parameters: Any, _context: Any, is_many: bool) -> None:
    link = Link(connection)
    link.history.user = caller()
    link.after(text, parameters, is_many)


def end_transaction(connection: Any) -> None:
    histories.pop(connection, None)


@probe
def watch_queries() -> None:
    if "django" not in watched and django_connections():
        watched["django"] = now()
        signals = import_module("django.core.signals")
        signals.request_started.connect(begin_request)
        signals.request_finished.connect(end_request)
        observers.append(observe_django)
    if "sqlalchemy" not in watched and (engine := getattr(sys.modules.get("sqlalchemy.engine"), "Engine", None)):
        watched["sqlalchemy"] = now()
        listen = import_module("sqlalchemy.event").listen
        listen(engine, "before_cursor_execute", before_sqlalchemy)
        listen(engine, "after_cursor_execute", after_sqlalchemy)
        listen(engine, "commit", end_transaction)
        listen(engine, "rollback", end_transaction)


def sqlalchemy_links() -> list[Link]:
    """The connections on which this thread or task has an open transaction."""
    own, connections = caller(), (it() for it in histories.keyrefs())
    return [Link(it) for it in connections if it is not None and getattr(histories.get(it), "user", 0) == own]


def inherit_earlier(links: Sequence[Link], has_django: bool) -> None:
    """Gives the load that has just begun the tags of its caller's statements."""
    heirs, own = followers(), [Link(it) for it in opened_connections()] if has_django else []
    is_early = now() < watched.get("django", -math.inf) + FIRST_REQUESTS and "django.core.handlers.base" in sys.modules
    if is_early and not all(it.history.is_complete for it in own):
        bequeath([UNKNOWN], heirs=heirs)
    for link in (*links, *own):
        if heirs and any(it.counts() for it in link.history.statements):
            link.prepare(heirs)


async def inherit_earlier_in_task(links: Sequence[Link]) -> None:
    """Django's connections belong to another thread, and those of SQLAlchemy need its greenlet."""
    if django_connections():
        await import_module("asgiref.sync").sync_to_async(inherit_earlier)((), True)
    if links:
        await import_module("sqlalchemy.util").greenlet_spawn(inherit_earlier, links, False)
