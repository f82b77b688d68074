"""Asks a PostgreSQL database for the plan of a statement, and for what its catalog says about that plan's tables and functions."""

import json
import re
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from ._plans import TYPES, Column, Description, Relation, called, relations, tags_of
from ._postgres import UNKNOWN, Table
from ._runtime import now

# Runs a statement beside the application's own, and returns its rows.
Ask = Callable[..., Sequence[Sequence[Any]]]
# An outdated list of columns costs only hits, because the server checks each name.
KEPT = 10
NAMES_MAX = 10_000
TABLES = """
SELECT n.nspname::text, c.relname::text, c.relispartition, rn.nspname::text, r.relname::text,
    NOT EXISTS (SELECT FROM pg_collation WHERE NOT collisdeterministic), k.attname::text, k.type, k.indisunique
FROM pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
JOIN pg_class r ON r.oid = coalesce(pg_partition_root(c.oid), c.oid)
JOIN pg_namespace rn ON rn.oid = r.relnamespace
LEFT JOIN LATERAL (
    SELECT a.attname, replace(format_type(a.atttypid, NULL), 'character varying', 'text') AS type, i.indisunique
    FROM pg_index i
    JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[0]
    LEFT JOIN pg_collation l ON l.oid = a.attcollation
    WHERE i.indrelid = c.oid AND a.attgenerated = '' AND coalesce(l.collisdeterministic, true)
) k ON true
WHERE c.relname = ANY ({})
ORDER BY k.indisunique"""
# Any function may read tables, apart from PostgreSQL's own and the immutable ones in C. Objects from 16384 on are not built in.
READERS = """
WITH reader AS (
    SELECT p.oid, p.proname FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang
    WHERE p.oid >= 16384 AND NOT (l.lanname IN ('c', 'internal') AND p.provolatile = 'i')
)
SELECT proname::text FROM reader WHERE proname = ANY ({0})
UNION SELECT oprname::text FROM pg_operator JOIN reader ON reader.oid = oprcode WHERE oprname = ANY ({0})"""
BUILT_IN_READERS = re.compile(r"pg_.*|lo_.*|.*_to_xml.*|ts_stat|ts_rewrite|nextval|currval|lastval")


def names_array(names: Iterable[str]) -> str:
    """Drivers differ in their placeholders, and in this form a name needs no escapes."""
    items = ", ".join(f"convert_from(decode('{it.encode().hex()}', 'hex'), 'UTF8')" for it in names)
    return f"ARRAY[{items}]::name[]"


class Catalog:
    """What is known of one database. Threads may ask for the same names at once, which does no harm."""

    def __init__(self, source: str) -> None:
        self.source, self.kept_until = source, now() + KEPT
        self.tables: dict[Relation, Description] = {}
        self.readers: dict[str, bool] = {}

    def is_current(self) -> bool:
        return now() < self.kept_until and len(self.tables) + len(self.readers) < NAMES_MAX

    def tags(self, ask: Ask, statement: str, parameters: Any) -> set[str]:
        [[reply]] = ask(f"EXPLAIN (VERBOSE, COSTS OFF, FORMAT JSON) {statement}", parameters)
        plan = (json.loads(reply) if isinstance(reply, str) else reply)[0]["Plan"]
        tags = tags_of(plan, self.describe(ask, relations(plan)))
        return tags | {UNKNOWN} if self.may_read(ask, called(plan, statement)) else tags

    def describe(self, ask: Ask, wanted: set[Relation]) -> dict[Relation, Description]:
        found: dict[Relation, Description] = {}
        columns: dict[Relation, dict[str, Column]] = {}
        partitions = set()
        missing = wanted - self.tables.keys()
        rows = ask(TABLES.format(names_array({name for _, name in missing}))) if missing else ()
        for schema, name, is_partition, root_schema, root, trusts_casts, column, kind, is_unique in rows:
            own = columns.setdefault((schema, name), {})
            found[schema, name] = Description(Table(self.source, root, root_schema), own, trusts_casts)
            if kind in TYPES:
                own[column] = Column(TYPES[kind], is_unique)
            if is_partition:
                partitions.add((schema, name))
        # The root of a detached partition would be a known name that no change of it invalidates.
        self.tables.update({name: it for name, it in found.items() if name not in partitions})
        return {name: it for name in wanted if (it := found.get(name) or self.tables.get(name))}

    def may_read(self, ask: Ask, words: set[str]) -> bool:
        if missing := words - self.readers.keys():
            readers = {name for (name,) in ask(READERS.format(names_array(missing)))}
            self.readers.update({it: it in readers or bool(BUILT_IN_READERS.fullmatch(it)) for it in missing})
        return any(self.readers[it] for it in words)
