"""What database drivers return can be cached, and a queued write survives a change of its class."""

import asyncio
import pickle
import sqlite3
import unittest
from collections import Counter, OrderedDict, defaultdict, namedtuple
from dataclasses import field, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any
from unittest import mock
from uuid import UUID

import pydantic
import sqlalchemy
from asyncpg.pgproto.pgproto import UUID as AsyncpgUUID
from asyncpg.protocol.protocol import _create_record
from larder_cache import AsyncCache, Cache, Change, TypedJson, WriteBehind
from larder_cache._codecs import DefaultCodec
from larder_cache.testing import AsyncMemoryClient, MemoryClient


class Part(pydantic.BaseModel):
    name: str


class Product(pydantic.BaseModel):
    id: UUID
    price: Decimal | None = None
    part: Part | None = None

    @pydantic.field_validator("price")
    @classmethod
    def add_tax(cls, price: Decimal) -> Decimal:
        return 2 * price


def copy_of(value: Any, codec: Any = None) -> Any:
    codec = codec or DefaultCodec()
    return codec.loads(codec.dumps(value))


class Rows(unittest.TestCase):
    def test_an_object_of_a_subclass_comes_back_as_its_built_in_type(self) -> None:
        samples = [(str, "a"), (int, 7), (float, 0.5), (Decimal, "1.10"), (bytes, b"a"), (list, [1]), (tuple, [1]), (set, [1]), (dict, {1: 2})]
        samples += [(OrderedDict, {"a": 1}), (date, 2020, 1, 2), (datetime, 2020, 1, 2, 3, 4, 5, 6, UTC), (timedelta, 1, 2)]
        for base, *arguments in samples:
            subclass = type("Subclass", (base,), {})
            for codec in [DefaultCodec(), TypedJson(subclass)]:
                assert repr(copy_of([subclass(*arguments)], codec)) == repr([base(*arguments)])
        assert repr(copy_of(AsyncpgUUID(str(UUID(int=7))))) == repr(UUID(int=7))
        assert DefaultCodec().dumps({"a": type("Name", (str,), {})("b")}) == b'{"a":"b"}'

    def test_what_would_come_back_changed_is_refused(self) -> None:
        money = type("Money", (Decimal,), {"__slots__": ("currency",)})(1)
        no_time = type("NoTime", (datetime,), {"__ne__": lambda *_: True})(1, 1, 1)
        with sqlite3.connect(":memory:") as connection:
            connection.row_factory = sqlite3.Row
            joined = connection.execute("SELECT 1 AS id, 77 AS id").fetchone()
        for value in [money, no_time, joined]:
            with self.assertRaisesRegex(TypeError, "cannot store"):
                copy_of([value])

    def test_pickle_is_no_cure_for_a_row_that_it_cannot_store(self) -> None:
        with self.assertRaisesRegex(TypeError, "cannot store a range.*dict or str$"):
            copy_of(_create_record({"a": 0}, (range(3),)))

    def test_dictionaries_with_defaults_keep_them(self) -> None:
        for value in [Counter("aab"), defaultdict(list, {1: [2]})]:
            assert repr(copy_of(value)) == repr(value)

    def test_the_rows_of_sqlalchemy(self) -> None:
        with sqlalchemy.create_engine("sqlite://").connect() as connection:
            [row] = connection.execute(sqlalchemy.text("SELECT 7 AS count, x'ff' AS 'the data'")).all()
        [copy], mapping = copy_of([row]), copy_of(row._mapping)
        assert copy == row and (copy.count, copy[1], copy._fields) == (7, b"\xff", row._fields)
        assert copy._asdict() == copy._mapping == mapping == row._mapping
        assert copy_of(copy).count == pickle.loads(pickle.dumps(copy)).count == 7

    def test_records_and_named_tuples(self) -> None:
        with sqlite3.connect(":memory:") as connection:
            connection.row_factory = sqlite3.Row
            row = connection.execute("SELECT 7 AS id, 'Tea' AS name").fetchone()
        connection.close()
        for record in [row, _create_record({"id": 0, "name": 1}, (7, "Tea"))]:
            copy = copy_of(copy_of(record))
            assert copy == record and dict(copy) == dict(record) and (copy[0], copy["name"], list(copy)) == (7, "Tea", [7, "Tea"])
        # psycopg creates such a class for each query.
        assert copy_of(namedtuple("Row", "id name")(7, "Tea")).name == "Tea"

    def test_a_list_of_models_is_a_table_and_is_not_validated_again(self) -> None:
        codec = TypedJson(Product, Part)
        full = [Product(id=UUID(int=it), price=Decimal(it), part=Part(name="a")) for it in range(100)]
        for models in [full, [*full, Product(id=UUID(int=1))]]:
            copies = copy_of(models, codec)
            assert copies == models and [it.model_fields_set for it in copies] == [it.model_fields_set for it in models]
        assert len(codec.dumps(full)) < len(pydantic.TypeAdapter(list[Product]).dump_json(full))
        changed = pydantic.create_model("Part", name=str, size=(int, 0))
        self.assertRaisesRegex(ValueError, "have changed", TypedJson(Product, changed).loads, codec.dumps(full))

    def test_each_cure_that_an_error_names_works(self) -> None:
        with_attribute = type("Labelled", (str,), {})("a")
        with_attribute.label = "b"
        values = [Part(name="a"), Product(id=UUID(int=1), part=Part(name="a")), with_attribute, defaultdict(lambda: 1), range(3), pydantic.SecretStr("a")]
        for value in values:
            with self.assertRaises(TypeError) as caught:
                TypedJson(Product).dumps(value)
            message = str(caught.exception)
            if "TypedJson(" in message:
                named = message.partition("TypedJson(")[2].partition(")")[0].split(", ")
                assert copy_of(value, TypedJson(*(globals().get(it) or getattr(pydantic, it) for it in named))) == value
            if "pickle" in message:
                assert copy_of(value, pickle) == value

    def test_the_first_caller_gets_what_later_ones_get(self) -> None:
        async def load(_: str) -> Any:
            return _create_record({"id": 0}, (AsyncpgUUID(str(UUID(int=7))),))

        cache = AsyncCache(AsyncMemoryClient(), "c")
        first, second = (asyncio.run(cache.get_or_load("k", load, ttl=600)) for _ in range(2))
        assert repr(first) == repr(second) == f"<Record id={UUID(int=7)!r}>"


def dataclass_with(**fields: Any) -> Any:
    return make_dataclass("Score", [(name, int) if it is ... else (name, int, field(default=it)) for name, it in fields.items()])


def model_with(**fields: Any) -> Any:
    return pydantic.create_model("Score", **{name: (int, it) for name, it in fields.items()})


def tuple_with(**fields: Any) -> Any:
    return namedtuple("Score", fields, defaults=[it for it in fields.values() if it is not ...])


class QueuedWrites(unittest.TestCase):
    def deploy(self, client: MemoryClient, kind: type, saved: list[Change]) -> tuple[Cache, WriteBehind]:
        cache = Cache(client, "c", codec=TypedJson(kind))
        return cache, WriteBehind(cache, saved.extend, ttl=600)

    def test_a_write_is_saved_or_becomes_a_dead_letter_after_its_class_has_changed(self) -> None:
        self.enterContext(mock.patch("larder_cache._store.log"))
        changes = [
            ({"a": ..., "b": ..., "c": 3}, {"a": 1, "b": 2, "c": 3}),
            ({"a": ...}, {"a": 1}),
            ({"a": ..., "b": ..., "c": ...}, None),
            ({"a": ..., "renamed": 0}, None),
        ]
        for create in [dataclass_with, model_with, tuple_with]:
            for fields, expected in changes:
                client, saved = MemoryClient(), list[Change]()
                old, new = create(a=..., b=...), create(**fields)
                self.deploy(client, old, saved)[1].write("k", [old(a=1, b=2)] * 2)
                cache, queue = self.deploy(client, new, saved)
                wanted = [new(**expected)] * 2 if expected else "the row"
                assert cache.get_or_load("k", lambda _: "the row", ttl=600) == wanted
                queue.flush()
                assert [it.value for it in saved] == ([wanted] if expected else [])
                assert [type(it.value) for it in queue.dead_letters()] == ([] if expected else [bytes])
