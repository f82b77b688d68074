"""An invalidation within a transaction of SQLAlchemy is repeated at its end. test_django.py has Django's transactions."""

import asyncio
import sys
import unittest
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any
from unittest import mock

from larder_cache import AsyncCache, Cache
from larder_cache.testing import AsyncMemoryClient, MemoryClient
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session

INVALIDATIONS = ["invalidate", "invalidate_tags", "invalidate_matching"]


def begun_session() -> Session:
    session = Session(create_engine("sqlite://", connect_args={"check_same_thread": False}, pool_size=1))
    session.execute(text("SELECT 1"))
    return session


class Sessions(unittest.TestCase):
    def setUp(self) -> None:
        self.client = MemoryClient()
        self.cache = Cache(self.client, "c")

    def test_each_invalidation_is_repeated_at_the_end_on_any_thread(self) -> None:
        for method in INVALIDATIONS:
            for end in ["commit", "rollback", "close"]:
                session = begun_session()
                getattr(self.cache, method)("k")
                with ThreadPoolExecutor() as pool:
                    pool.submit(self.cache.get_or_load, "k", lambda _: "old", ttl=600, tags=["k"]).result()
                    assert self.cache.get("k") == "old"
                    pool.submit(getattr(session, end)).result()
                assert self.cache.get("k") is None

    def test_the_transactions_of_other_threads_repeat_nothing(self) -> None:
        with ThreadPoolExecutor() as pool, pool.submit(begun_session).result() as session:
            self.cache.invalidate("k")
            self.cache.get_or_load("k", str, ttl=600)
            session.commit()
        assert self.cache.get("k") == "k"

    def test_a_transaction_sends_its_tags_together(self) -> None:
        with begun_session() as session:
            for number in range(300):
                self.cache.invalidate_tags(str(number))
            with mock.patch.object(self.client, "execute_command", wraps=self.client.execute_command) as requests:
                session.commit()
        # Each tag has two scopes, and each scope a family.
        assert [(it.args[0], len(it.args)) for it in requests.call_args_list] == [("CACHE.INVALIDATE", 604)] * 2

    def test_a_task_repeats_them_and_close_waits_for_that(self) -> None:
        async def scene(client: AsyncMemoryClient, method: str) -> Any:
            async with AsyncCache(client, "c") as cache:
                with begun_session() as session:
                    await getattr(cache, method)("k")
                    await asyncio.create_task(cache.set("k", "the old row", ttl=600, tags=["k"]))
                    session.commit()
            return await AsyncCache(client, "c").get("k")

        assert [asyncio.run(scene(AsyncMemoryClient(), it)) for it in INVALIDATIONS] == [None] * 3

    def test_the_commit_of_an_async_session_waits_for_them(self) -> None:
        async def scene(method: str) -> Any:
            async with AsyncCache(AsyncMemoryClient(), "c") as cache:
                async with AsyncSession() as session, session.begin():
                    await getattr(cache, method)("k")
                    await asyncio.create_task(cache.set("k", "the old row", ttl=600, tags=["k"]))
                return await cache.get("k")

        assert [asyncio.run(scene(it)) for it in INVALIDATIONS] == [None] * 3

    def test_no_extension_of_flask_makes_an_invalidation_fail(self) -> None:
        session = begun_session()
        session.close()
        extensions = [SimpleNamespace(session=lambda: session), SimpleNamespace(db=SimpleNamespace(session=lambda: session)), SimpleNamespace(session=session)]
        for extension in [*extensions, object(), SimpleNamespace(session=lambda: 1 / 0), SimpleNamespace(session=7)]:
            app = SimpleNamespace(extensions={"sqlalchemy": extension})
            flask = SimpleNamespace(has_app_context=lambda: True, current_app=SimpleNamespace(_get_current_object=lambda app=app: app))
            with mock.patch.dict(sys.modules, flask=flask), mock.patch("logging.Logger.warning"):
                self.cache.set("k", 1, ttl=600)
                self.cache.invalidate("k")
                assert self.cache.get_or_load("k", str, ttl=600) == "k"
            session.execute(text("SELECT 1"))
            session.commit()
            assert (self.cache.get("k") is None) == any(extension is it for it in extensions)
