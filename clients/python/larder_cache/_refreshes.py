"""Decides what becomes of a token that arrives with a usable value: the caller refreshes it, the background does, or nobody does yet."""

from dataclasses import replace
from typing import Any

from ._core import Core
from ._frameworks import refresh_context
from ._loading import Call, Load
from ._runtime import now
from ._store import Entry

CROWDED = "'max_refreshes' (%d) refreshes are running, so further stale values are served without one. Check the source, or raise that option."


class Refreshes:
    def __init__(self, engine: Core) -> None:
        self.engine, self.store, self.settings = engine, engine.store, engine.settings
        self.running: set[Load] = set()

    async def take_over(self, entries: dict[str, Entry], keys: dict[str, Any], call: Call) -> dict[str, Entry]:
        """Returns the entries without the tokens that the caller need not use."""
        due = {name: it for name, it in entries.items() if it.state == "hit" and it.token}
        if not due or call.is_warming:
            return entries
        # A reply may have been on its way when the pause began.
        unused = {name: it for name, it in due.items() if self.store.is_resting(name)}
        wanted = (
            {name: it for name, it in due.items() if name not in unused} if self.settings.background_refresh else {}
        )
        if wanted and not self.start(wanted, keys, call):
            self.store.warn_once(CROWDED, self.settings.max_refreshes)
            self.store.rest(wanted)
            unused |= wanted
        await self.store.release(unused)
        return entries | {name: replace(it, token=None) for name, it in (unused | wanted).items()}

    def start(self, entries: dict[str, Entry], keys: dict[str, Any], call: Call) -> bool:
        engine, context = self.engine, refresh_context()
        with engine.lock:
            if len(self.running) >= self.settings.max_refreshes or engine.is_closed:
                return False
            load = context.run(Load, engine, call, keys, entries, {name: engine.crowd(name) for name in entries})
            load.is_background, load.shares_error = True, False
            self.running.add(load)
        engine.runtime.spawn(self.run(load), context)
        return True

    async def run(self, load: Load) -> None:
        try:
            await load.run()
        except Exception as error:  # noqa: BLE001 - a loader may raise anything, and no caller waits for it
            self.store.warn("A refresh failed, so the cached value is served", error)
        finally:
            self.running.discard(load)

    async def finish(self, deadline: float) -> None:
        """Waits for the running refreshes, and then cancels them. A thread cannot be cancelled, and goes on."""
        runtime, loads = self.engine.runtime, list(self.running)
        for load in loads:
            await runtime.wait(load.end_event(), deadline)
        for load in [it for it in loads if it.cancel()]:
            await runtime.wait(load.end_event(), now() + self.settings.timeout)
