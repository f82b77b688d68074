"""Compares the cached results of seeded queries with the database after each seeded write. `long_follow.py` runs it."""

import os
import random
import unittest
import uuid
from collections import Counter
from functools import cache
from typing import Any
from unittest import mock

from following import Followed
from larder_cache import Cache
from larder_cache._plans import tags_of
from larder_cache._postgres import UNKNOWN
from sqlalchemy import create_engine, text
from stage import names

SEEDS = range(int(os.environ.get("SEEDS", "5")))
QUERIES, WRITES = 80, 25
COLUMNS = 'id integer, ref bigint, name varchar(20), code uuid, "Odd ""one" text, plain integer'
TABLES = ["item", "whole", '"Other.Schema".item', "parted"]
SCHEMA = f"""
CREATE SCHEMA "Other.Schema";
CREATE TABLE item ({COLUMNS}, PRIMARY KEY (id));
CREATE TABLE whole ({COLUMNS}, PRIMARY KEY (id));
CREATE TABLE "Other.Schema".item ({COLUMNS}, PRIMARY KEY (id));
CREATE TABLE parted ({COLUMNS}, PRIMARY KEY (id)) PARTITION BY RANGE (id);
CREATE TABLE low PARTITION OF parted FOR VALUES FROM (-100) TO (3);
CREATE TABLE "Other.Schema".high PARTITION OF parted FOR VALUES FROM (3) TO (100) PARTITION BY HASH (id);
CREATE TABLE even PARTITION OF "Other.Schema".high FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE odd PARTITION OF "Other.Schema".high FOR VALUES WITH (MODULUS 2, REMAINDER 1);
ALTER TABLE whole REPLICA IDENTITY FULL;
CREATE VIEW joined AS SELECT a.id, b.ref, b.name, a.code, a."Odd ""one", a.plain FROM item a JOIN whole b ON b.id = a.ref;
CREATE VIEW both_items AS SELECT * FROM item UNION ALL SELECT * FROM "Other.Schema".item;
CREATE VIEW first_rows AS SELECT * FROM whole ORDER BY plain, id LIMIT 4;
CREATE FUNCTION total() RETURNS bigint STABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT sum(plain) FROM whole); END';
CREATE FUNCTION "Rows"() RETURNS SETOF whole LANGUAGE plpgsql AS 'BEGIN RETURN QUERY SELECT * FROM whole; END';
CREATE FUNCTION mislabelled() RETURNS bigint IMMUTABLE LANGUAGE sql AS 'SELECT count(*) FROM whole';
CREATE FUNCTION among(a integer, b integer) RETURNS boolean LANGUAGE plpgsql AS 'BEGIN RETURN EXISTS (SELECT FROM whole WHERE id = a + b); END';
CREATE OPERATOR <~> (FUNCTION = among, LEFTARG = integer, RIGHTARG = integer);
CREATE VIEW hiding AS SELECT id, total(), id <~> 1 AS found FROM item;
""" + "".join(f"CREATE INDEX ON {table} ({column});" for table in TABLES for column in ["ref", "name", "code", '"Odd ""one"'])
SOURCES = [*TABLES, "low", "odd", "joined", "both_items", "first_rows"]
TEXTS = ["a", "A", "it's", "x AND y", "(", 'say "b", c', "back\\slash", "NULL", "é", "", "{1,2}", " OR "]
VALUES: dict[str, list[Any]] = {
    "id": list(range(-2, 8)),
    "ref": [*range(-1, 6), 2**40],
    "name": TEXTS,
    "code": [uuid.UUID(int=0xAB + it) for it in range(4)],
    '"Odd ""one"': TEXTS[:6],
    "plain": list(range(4)),
}
PLANNERS = ["SET enable_seqscan = off", "SET enable_indexscan = off", "SET enable_hashjoin = off", "SET enable_nestloop = off", "RESET ALL"]


@cache
def followed() -> Followed:
    stage = Followed()
    stage.db.execute(SCHEMA)
    stage.follow(", ".join(TABLES))
    return stage


def literal(value: object) -> str:
    return "NULL" if value is None else "'" + str(value).replace("'", "''") + "'"


class Queries:
    """Draws one query and its parameters."""

    def __init__(self, draw: random.Random) -> None:
        self.draw, self.parameters = draw, dict[str, Any]()

    def value(self, column: str) -> str:
        value, name = self.draw.choice(VALUES[column]), f"p{len(self.parameters)}"
        if self.draw.random() < 0.5:
            return str(value) if isinstance(value, int) else literal(value)
        self.parameters[name] = value
        return f":{name}"

    def condition(self, alias: str, depth: int = 0) -> str:
        column = self.draw.choice(["id", *VALUES])
        name, inner = f"{alias}.{column}", f"{alias}{depth}"
        simple = [
            *[lambda: f"{name} = {self.value(column)}"] * 5,
            lambda: f"{self.value(column)} = {name}",
            lambda: f"{name} IN ({self.value(column)}, {self.value(column)}, {self.draw.choice(['NULL', self.value(column)])})",
            lambda: f"{name} {self.draw.choice(['<>', '>', 'IS NOT DISTINCT FROM'])} {self.value(column)}",
            lambda: f"{name} IS NULL",
            lambda: self.draw.choice([f"{alias}.id::text = '3'", f"lower({alias}.name) = 'a'", f"{alias}.id = 3.0", f"{alias}.id + 1 = 3", f"{alias}.id = {alias}.ref"]),
        ]
        nested = [
            *[lambda: f"({self.condition(alias, depth + 1)} {self.draw.choice(['AND', 'OR'])} {self.condition(alias, depth + 1)})"] * 3,
            lambda: f"NOT ({self.condition(alias, depth + 1)})",
            lambda: f"CASE WHEN {self.condition(alias, depth + 1)} THEN {self.condition(alias, depth + 1)} ELSE {self.condition(alias, depth + 1)} END",
            lambda: f"{name} IN (SELECT {inner}.{column} FROM {self.source()} {inner} WHERE {self.condition(inner, 2)})",
            lambda: f"NOT EXISTS (SELECT FROM {self.source()} {inner} WHERE {inner}.ref = {alias}.id AND {self.condition(inner, 2)})",
        ]
        return self.draw.choice(simple + nested * (depth < 2))()

    def source(self) -> str:
        return self.draw.choice(SOURCES)

    def query(self) -> str:
        one, other, where = self.source(), self.source(), self.condition
        return self.draw.choice([
            *[lambda: f"SELECT * FROM {one} a WHERE {where('a')}"] * 3,
            lambda: f"SELECT count(*), max(a.id) FROM {one} a WHERE {where('a')}",
            lambda: f"SELECT a.id, b.name, b.plain FROM {one} a {self.draw.choice(['', 'LEFT', 'FULL'])} JOIN {other} b ON b.{self.draw.choice(['id', 'ref'])} = a.id WHERE {where('a')}",
            lambda: f"SELECT a.plain, b.plain FROM {one} a LEFT JOIN {other} b ON {where('b')} WHERE {where('a')}",
            lambda: f"SELECT a.id, (SELECT sum(b.plain) FROM {other} b WHERE b.ref = a.id) FROM {one} a WHERE {where('a')}",
            lambda: f"WITH c AS MATERIALIZED (SELECT * FROM {one} a WHERE {where('a')}) SELECT id FROM c WHERE {where('c')} UNION SELECT plain FROM {other} b WHERE {where('b')}",
            lambda: f"SELECT * FROM (SELECT *, rank() OVER (ORDER BY plain) FROM {one}) a WHERE {where('a')}",
        ])()


def random_write(draw: random.Random) -> str:
    table, (column, other) = draw.choice(TABLES), draw.sample(list(VALUES), 2)
    row = [draw.choice(values if name == "id" else [*values, None]) for name, values in VALUES.items()]
    where, free = f"{other} = {literal(draw.choice(VALUES[other]))}", f"NOT EXISTS (SELECT FROM {table} WHERE id = {row[0]})"
    if column == "id":
        return f"UPDATE {table} SET id = {row[0]} WHERE id = {draw.choice(VALUES['id'])} AND {free}"
    return draw.choice([
        *[f"INSERT INTO {table} VALUES ({', '.join(map(literal, row))}) ON CONFLICT DO NOTHING"] * 2,
        *[f"UPDATE {table} SET {column} = {literal(draw.choice([*VALUES[column], None]))} WHERE {where}"] * 2,
        f"DELETE FROM {table} WHERE {where}",
    ])


def play(seed: int, driver: str) -> Counter[str]:
    """Counts the results that were outdated, that have changed, and that have stayed cached across a write."""
    stage, draw, counts = followed(), random.Random(seed), Counter[str]()
    stage.write(f"TRUNCATE {', '.join(TABLES)};" + ";".join(random_write(draw) for _ in range(150)))
    results = Cache(stage.server.client, name := next(names), ttl=3600, follow=True)
    queries = [(it.query(), it.parameters) for it in (Queries(draw) for _ in range(QUERIES))]
    with create_engine(f"postgresql+{driver}:{stage.url}").connect() as db:
        db.exec_driver_sql(PLANNERS[seed % len(PLANNERS)])

        def ask(at: int) -> list[str]:
            rows = sorted(map(repr, db.execute(text(queries[at][0]), queries[at][1])))
            db.commit()
            return rows

        last = [results.get_or_load(at, ask) for at in range(QUERIES)]
        for _ in range(WRITES):
            stage.write(write := random_write(draw))
            for at, query in enumerate(queries):
                tags, truth = stage.tags(f"{name}:{at}"), ask(at)
                # Only the bound ends these.
                if tags and UNKNOWN in tags:
                    counts["unknown"] += 1
                    continue
                counts.update(changed=truth != last[at], kept=tags is not None, by_row=any("=" in it for it in tags or ()))
                last[at] = truth
                if results.get_or_load(at, ask) != truth:
                    counts["outdated"] += 1
                    counts[f"{query} after {write}, with {tags}"] = 0
                    results.invalidate(at)
    return counts


class Derived(unittest.TestCase):
    def test_no_result_is_outdated(self) -> None:
        for seed in SEEDS:
            counts = play(seed, ["psycopg", "psycopg2"][seed % 2])
            print(f"seed {seed}: {dict(counts)}")
            assert not counts["outdated"] and counts["changed"] > 30 and counts["by_row"] > 300 and counts["unknown"] < QUERIES * WRITES / 10

    def test_it_catches_a_variant_that_forgets_the_other_tables_of_a_join(self) -> None:
        def only_rows(*arguments: Any) -> set[str]:
            tags = tags_of(*arguments)
            return {it for it in tags if "=" in it} or tags

        with mock.patch("larder_cache._catalog.tags_of", only_rows):
            assert play(0, "psycopg")["outdated"]

    def test_a_query_whose_tables_cannot_be_known_gets_only_the_bound(self) -> None:
        stage = followed()
        results = Cache(stage.server.client, name := next(names), ttl=3600, follow=True)
        queries = [
            "SELECT id, total() FROM item WHERE id = 1", 'SELECT * FROM "Rows"(), item', "SELECT MISLABELLED() FROM item", "SELECT total FROM hiding",
            "SELECT found FROM hiding", "SELECT query_to_xml('TABLE whole', true, true, '') FROM item", "SELECT * FROM parted WHERE id = 500", "SELECT 1 FROM item; SELECT 2", "SHOW port",
        ]
        with create_engine(f"postgresql+psycopg:{stage.url}", isolation_level="AUTOCOMMIT").connect() as db:
            for at, query in enumerate(queries):
                results.get_or_load(at, lambda _, query=query: len(db.exec_driver_sql(query).all()))
                assert UNKNOWN in (stage.tags(f"{name}:{at}") or ()), query
