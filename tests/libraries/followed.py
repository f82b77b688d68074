"""Django, SQLAlchemy and the guide's examples with `follow=True`, while another program writes. `long_follow.py` runs it."""

import asyncio
import glob
import os
import shutil
import subprocess
import sys
import time
import unittest
from typing import Any

import asyncpg
import django
import redis.asyncio
from django.conf import settings
from following import Followed
from larder_cache import AsyncCache, Cache, Table, add_tags
from larder_cache._postgres import UNKNOWN
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from stage import ROOT, cleanup, folder, names, reserve_port, spawn, until
from test_manual import file_of

stage = Followed()
stage.db.execute("CREATE TABLE item (id integer PRIMARY KEY, price integer); INSERT INTO item SELECT it, 0 FROM generate_series(1, 99) it")
stage.follow("item")
FRAGMENT = "{% load larder_cache %}{% cache 3600 price item.pk %}{{ item.price }}{% endcache %}"
settings.configure(
    SECRET_KEY="test", ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__, INSTALLED_APPS=["larder_cache"], DATABASES={"default": stage.django},
    TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates"}], CACHES={"default": {**stage.backend, "LARDER": {"follow": True}}},
)
django.setup()

from django.core.cache import cache
from django.db import connection, models, transaction
from django.http import HttpResponse
from django.template import engines
from django.test import AsyncClient, Client
from django.urls import path
from larder_cache.django import cache_page

loads: list[int] = []


class Item(models.Model):
    price = models.IntegerField()

    class Meta:
        app_label, db_table = "shop", "item"


class Base(DeclarativeBase):
    pass


class Row(Base):
    __tablename__ = "item"
    id: Mapped[int] = mapped_column(primary_key=True)
    price: Mapped[int]


def price(number: int) -> int:
    loads.append(number)
    return int(Item.objects.get(pk=number).price)


def value(number: int) -> int:
    return int(cache.get_or_set(f"price:{number}", lambda: price(number), 3600))


@cache_page(3600)
async def awaited(_: Any, number: int) -> HttpResponse:
    loads.append(number)
    return HttpResponse((await Item.objects.aget(pk=number)).price)


def with_fragment(_: Any, number: int) -> HttpResponse:
    """The row is read before the fragment."""
    return HttpResponse(engines["django"].from_string(FRAGMENT).render({"item": Item.objects.get(pk=number)}))


urlpatterns = [
    path("page/<int:number>", cache_page(3600)(lambda _, number: HttpResponse(price(number)))),
    path("nested/<int:number>", cache_page(3600)(lambda _, number: HttpResponse(value(number)))),
    path("async/<int:number>", awaited),
    path("fragment/<int:number>", with_fragment),
    path("both/<int:number>", cache_page(3600)(with_fragment)),
]


def new_cache(**options: Any) -> tuple[Cache, str]:
    return Cache(stage.server.client, name := next(names), ttl=3600, follow=True, **options), name


def set_price(number: int, new: int) -> None:
    stage.write(f"UPDATE item SET price = {new} WHERE id = {number}")


class Django(unittest.TestCase):
    def test_pages_fragments_and_values_go_with_their_row_and_no_other(self) -> None:
        cache.get("opening")
        for number, kind in enumerate(["page", "nested", "async", "fragment", "both"], 1):
            get = (lambda url: asyncio.run(AsyncClient().get(url))) if kind == "async" else Client().get
            for new in [1, 2]:
                set_price(number, new)
                # A load just after a change may be refused, because the age of its data is known only roughly.
                assert [get(f"/{kind}/{number}").content for _ in range(3)] == [b"%d" % new] * 3, kind
            stored = stage.server.client.info("stats")["cache_loads"]
            set_price(99, number)
            assert get(f"/{kind}/{number}").content == b"2" and stage.server.client.info("stats")["cache_loads"] == stored, kind
        assert "no-cache" in Client().get("/page/1")["Cache-Control"]
        tags = [stage.tags(it.decode()) for it in stage.server.client.keys(":1:template.cache.*")]
        assert sorted(map(sorted, filter(None, tags))) == [["public.item/id=4"], ["public.item/id=5"]], tags

    def test_a_writer_reads_its_own_write(self) -> None:
        for new in range(20):
            Item.objects.filter(pk=10).update(price=new)
            assert cache.wait_for_follower() and value(10) == new
        with transaction.atomic():
            self.assertRaisesRegex(RuntimeError, "atomic", cache.wait_for_follower)

    def test_rows_that_may_be_rolled_back_are_not_served(self) -> None:
        with transaction.atomic():
            Item.objects.filter(pk=11).update(price=5)
            assert value(11) == 5
            assert cache.get_or_set("written", lambda: Item.objects.filter(pk=12).update(price=5), 3600) == 1
            transaction.set_rollback(True)
        assert value(11) == 0 and stage.tags(":1:written") is None

    def test_the_applications_count_of_queries_stays(self) -> None:
        connection.force_debug_cursor = True
        self.addCleanup(setattr, connection, "force_debug_cursor", False)
        before = len(connection.queries)
        assert value(13) == 0 and len(connection.queries) == before + 1


class SqlAlchemy(unittest.TestCase):
    def test_a_row_that_the_session_has_kept_gives_its_tag(self) -> None:
        prices, name = new_cache()
        with Session(create_engine(f"postgresql+psycopg:{stage.url}")) as session:
            for new in [1, 2]:
                row = session.get_one(Row, 20)
                assert prices.get_or_load(20, lambda it: session.get_one(Row, it).price) == new - 1
                assert stage.tags(f"{name}:20") == {"public.item/id=20"}
                row.price = new
                assert prices.wait_for_follower(session)
                time.sleep(0.01)

    def test_a_row_that_was_changed_after_the_caller_has_read_it_is_not_stored(self) -> None:
        prices, name = new_cache()
        with Session(create_engine(f"postgresql+psycopg:{stage.url}")) as session:
            row = session.get_one(Row, 21)
            set_price(21, 1)
            assert prices.get_or_load(21, lambda _: row.price) == 0 and stage.tags(f"{name}:21") is None

    def test_async_sessions(self) -> None:
        async def scene(driver: str, number: int) -> None:
            prices = AsyncCache(redis.asyncio.Redis(port=stage.server.port), name := next(names), ttl=3600, follow=True)
            database = create_async_engine(f"postgresql+{driver}:{stage.url}")
            async with AsyncSession(database) as session:

                async def load(key: int) -> int:
                    return (await session.get_one(Row, key)).price

                row = await session.get_one(Row, number)
                assert await prices.get_or_load(number + 1, load) == 0
                assert stage.tags(f"{name}:{number + 1}") == {f"public.item/id={it}" for it in [number, number + 1]}
                row.price = 1
                assert await prices.wait_for_follower(session) and stage.tags(f"{name}:{number + 1}") is None
            await database.dispose()
            plain = await asyncpg.connect(f"postgres:{stage.url}")
            assert await prices.wait_for_follower(plain)
            await plain.close()

        asyncio.run(scene("asyncpg", 30))
        asyncio.run(scene("psycopg", 32))

    def test_a_standby_that_lags_stores_no_old_row(self) -> None:
        programs, place, port = os.path.dirname(os.path.realpath(shutil.which("initdb") or max(glob.glob("/usr/lib/postgresql/*/bin/initdb")))), folder(), reserve_port()
        options: dict[str, Any] = {"user": "nobody" if os.geteuid() == 0 else None, "cwd": place, "stderr": subprocess.DEVNULL}
        if options["user"]:
            shutil.chown(place, options["user"])
        subprocess.run([f"{programs}/pg_basebackup", "-NR", "-cfast", "-Ddata", f"-dpostgres:{stage.url}"], check=True, **options)
        cleanup.callback(spawn([f"{programs}/postgres", "-F", "-D", "data", "-h", "127.0.0.1", "-p", port, "-k", place], **options).terminate)
        until(lambda: subprocess.run([f"{programs}/pg_isready", "-q", "-h", "127.0.0.1", "-p", str(port)], check=False).returncode == 0)
        prices, name = new_cache()
        with create_engine(f"postgresql+psycopg://test@127.0.0.1:{port}/postgres").connect() as db:

            def load(number: int) -> int:
                with db.begin():
                    return int(db.scalar(text("SELECT price FROM item WHERE id = :id"), {"id": number}))

            set_price(41, 1)
            until(lambda: load(41) == 1)
            (standby := stage.connect(port)).execute("SELECT pg_wal_replay_pause()")
            until(lambda: standby.execute("SELECT pg_get_wal_replay_pause_state()").fetchone() == ("paused",))
            set_price(40, 1)
            assert [prices.get_or_load(it, load) for it in [40, 42]] == [0, 0]
            assert [stage.tags(f"{name}:{it}") for it in [40, 42]] == [None, {"public.item/id=42"}]


class OtherDrivers(unittest.TestCase):
    def test_a_loader_without_tags_gets_the_bound_and_one_with_tags_outlives_it(self) -> None:
        stage.server.client.config_set("cache-follow-bound", 2000)
        self.addCleanup(stage.server.client.config_set, "cache-follow-bound", 10_000)
        prices, name = new_cache(local_ttl=3600)

        def load(number: int) -> int:
            if number != 50:
                add_tags(Table("postgres", "item").row("id", number))
            return int(stage.db.execute("SELECT price FROM item WHERE id = %s", [number]).fetchone()[0])

        assert [prices.get_or_load(it, load) for it in [51, 50]] == [0, 0] and stage.tags(f"{name}:50") == {UNKNOWN}
        until(lambda: stage.tags(f"{name}:50") is None)
        until(lambda: stage.tags(f"{name}:51") == {"public.item/id=51"})
        for new in range(1, 20):
            stage.db.execute("UPDATE item SET price = %s WHERE id = 51", [new])
            assert prices.wait_for_follower(stage.db) and [prices.get_or_load(51, load) for _ in range(3)] == [new] * 3

    def test_the_guides_examples(self) -> None:
        place, env = folder(), {**os.environ, "LARDER_URL": stage.backend["LOCATION"], "DATABASE_URL": f"postgresql:{stage.url}"}
        subprocess.run(["npm", "install", "--silent", "--prefix", place, "pg@8", "ioredis", ROOT / "clients/node"], check=True)
        for command, language, name in [(sys.executable, "python", "# prices.py"), ("node", "js", "// prices.mjs")]:
            (program := place / name.split()[1]).write_text(file_of(language, name).replace('"shop"', '"postgres"'))
            set_price(7, 0)
            stage.server.client.delete("price:7")
            assert subprocess.check_output([command, program], env=env, text=True).split() == ["0", "1"]
