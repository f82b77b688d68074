"""Lets a writer wait until the follower has invalidated what its commits have outdated."""

import inspect
import secrets
from importlib import import_module
from typing import Any

from ._changes import changes
from ._connections import is_in_memory
from ._core import Core
from ._lifetime import Seconds, seconds
from ._local import tag_changes
from ._options import CacheError
from ._postgres import source_of
from ._requests import POLL
from ._runtime import now

# The server's default bound, after which no outdated value is served even without a follower.
WAIT = 10
# The follower gets this message after all earlier commits, and answers it in a list.
EMIT = "SELECT current_database()::text, pg_logical_emit_message(true, 'larder', 'wait {}'::text)::text"
IN_TRANSACTION = "the follower hears of a transaction only at its commit: call wait_for_follower after the atomic block"


async def result(call: Any) -> Any:
    return await call if inspect.isawaitable(call) else call


async def emit(connection: Any, statement: str) -> str:
    """Commits the statement, and returns the database's name."""
    if hasattr(connection, "fetchval"):
        if connection.is_in_transaction():
            raise RuntimeError(IN_TRANSACTION)
        return str(await connection.fetchval(statement))
    if getattr(connection, "in_atomic_block", False):
        raise RuntimeError(IN_TRANSACTION)
    if hasattr(connection, "scalar"):
        database = await result(connection.scalar(import_module("sqlalchemy").text(statement)))
    else:
        cursor = connection.cursor()
        await result(cursor.execute(statement))
        database, _ = await result(cursor.fetchone())
        await result(cursor.close())
    await result(connection.commit())
    return str(database)


async def wait_for_follower(engine: Core, connection: Any, timeout: Seconds) -> bool:
    engine.check_open()
    store, follow, word = engine.store, engine.settings.follow, secrets.token_hex(16)
    if is_in_memory(engine.runtime.client):
        engine.runtime.client.drop_followed()
        return True
    database = await emit(connection, EMIT.format(word))
    key, deadline = (
        f"{source_of(follow if isinstance(follow, str) else database)}/wait/{word}",
        now() + seconds(timeout, "timeout"),
    )
    while (left := deadline - now()) > 0:
        # A longer request would count as an outage.
        [reply] = await store.send(
            [("BLPOP", key, f"{max(0.001, min(left, engine.settings.request_timeout / 2, 1)):.3f}")]
        )
        if isinstance(reply, Exception):
            if store.is_forbidden(reply):
                raise CacheError(f"the wait needs the right to BLPOP on {key.rpartition('/')[0]}/*: {reply}") from reply
            await engine.runtime.sleep(10 * POLL)
        elif reply:
            # The notices for local copies, and the deletions for replicas, may still be on their way.
            tag_changes.followed_at = now()
            changes.note("followed", [""])
            return True
    return False
