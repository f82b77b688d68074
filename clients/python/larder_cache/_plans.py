"""Derives tags from the plan of `EXPLAIN (VERBOSE, FORMAT JSON)`. It knows no driver.

A scan whose condition fixes a tagged column can return only rows with that value, whatever the rest of the plan does. Every other
scan may read any row of its table. Text that is not understood therefore only makes a tag wider.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple
from uuid import UUID

from ._postgres import UNKNOWN, Table

Value = int | UUID | str
Node = dict[str, Any]
Relation = tuple[str, str]
STRING, QUOTED = r"'(?:[^']|'')*'", r'"(?:[^"]|"")*"'
NAME = rf"{QUOTED}|[^\W\d][\w$]*"
COLUMN = rf"(?P<cast>\()?(?P<alias>{NAME})\.(?P<column>{NAME})(?(cast)\)::text)"
CONSTANT = rf"(?P<number>\d+)|(?P<text>{STRING})::(?P<type>[a-z ]+)"
COMPARISONS = [
    re.compile(rf"\({COLUMN} = (?:{CONSTANT})\)"),
    re.compile(rf"\((?:{CONSTANT}) = {COLUMN}\)"),
    re.compile(rf"\({COLUMN} = ANY \((?P<list>{STRING})::(?P<type>[a-z ]+)\[\]\)\)"),
]
TYPES: dict[str, type[Value]] = {"smallint": int, "integer": int, "bigint": int, "uuid": UUID, "text": str}
CONDITIONS = ("Index Cond", "Recheck Cond", "Filter")
# These nodes read what the plan does not show.
OPAQUE = ("Foreign Scan", "Custom Scan", "ModifyTable")


class Column(NamedTuple):
    type: type[Value]
    is_unique: bool


class Description(NamedTuple):
    """A table as the follower sees it. A partition has the name of its root."""

    table: Table
    columns: Mapping[str, Column]
    # A cast in a plan may hide a collation under which different strings are equal.
    trusts_casts: bool


class Rows(NamedTuple):
    """The rows that have any of these values. With the usual replica identity, only the tags of a key are exact."""

    is_shared: bool
    values: list[tuple[str, Value]]


def nodes(node: Node) -> Iterator[Node]:
    yield node
    for child in node.get("Plans", ()):
        yield from nodes(child)


def relations(plan: Node) -> set[Relation]:
    return {(it["Schema"], it["Relation Name"]) for it in nodes(plan) if "Relation Name" in it}


def unquoted(name: str) -> str:
    return name[1:-1].replace(name[0] * 2, name[0]) if name[0] in "\"'" else name


def called(plan: Node, statement: str) -> set[str]:
    """The words that may name a function or an operator. The plan lacks a call that was replaced by its result."""
    texts = [statement]
    for node in nodes(plan):
        for value in node.values():
            texts += [it for it in (value if isinstance(value, list) else [value]) if isinstance(it, str)]
    calls = (it for text in texts for it in re.findall(rf"{STRING}|({NAME})\s*\(|([-+*/<>=~!@#%^&|`?]+)", text))
    return {unquoted(name) if name[:1] == '"' else name.lower() or operator for name, operator in calls} - {""}


def tags_of(plan: Node, tables: Mapping[Relation, Description]) -> set[str]:
    tags = set()
    for node in nodes(plan):
        # The planner may have left out all partitions of a table, to which one can be attached later.
        is_pruned = node.get("One-Time Filter") == "false" or node.get("Subplans Removed") and not node.get("Plans")
        if is_pruned or node["Node Type"] in OPAQUE:
            tags.add(UNKNOWN)
        elif "Relation Name" in node:
            described = tables.get((node["Schema"], node["Relation Name"]))
            tags |= tags_of_scan(node, described) if described else {UNKNOWN}
    return tags


def tags_of_scan(node: Node, described: Description) -> set[str]:
    rows = narrowest([rows_of(node[it], node["Alias"], described) for it in CONDITIONS if it in node])
    return {described.table.row(*it) for it in rows.values} if rows else {described.table.all()}


def narrowest(choices: list[Rows | None]) -> Rows | None:
    return min(filter(None, choices), key=lambda it: (it.is_shared, len(it.values)), default=None)


def rows_of(condition: str, alias: str, described: Description) -> Rows | None:
    """Returns None if the condition may hold for any row."""
    if len(terms := operands(condition, " AND ")) > 1:
        return narrowest([rows_of(it, alias, described) for it in terms])
    if len(terms := operands(condition, " OR ")) > 1:
        known = [rows for it in terms if (rows := rows_of(it, alias, described))]
        union = Rows(any(it.is_shared for it in known), [value for it in known for value in it.values])
        return union if len(known) == len(terms) else None
    match = next(filter(None, (it.fullmatch(condition) for it in COMPARISONS)), None)
    # The meaning of a backslash depends on a setting.
    if not match or unquoted(match["alias"]) != alias or "\\" in condition:
        return None
    name = unquoted(match["column"])
    column, kind = described.columns.get(name), TYPES.get(match["type"] or "integer")
    if not column or column.type is not kind or match["cast"] and not described.trusts_casts:
        return None
    texts = constants(match.groupdict())
    return Rows(not column.is_unique, [(name, column.type(it)) for it in texts]) if texts else None


def operands(condition: str, operator: str) -> list[str]:
    """Splits `(a AND b)`. PostgreSQL prints each operation in parentheses."""
    depth, start, found = 0, 1, []
    for token in re.finditer(rf"{STRING}|{QUOTED}|[()]|\bCASE\b|\bEND\b|{operator}", condition):
        depth += (token[0] in ("(", "CASE")) - (token[0] in (")", "END"))
        if depth == 0 and token.end() < len(condition) or not condition.startswith("("):
            return [condition]
        if depth == 1 and token[0] == operator:
            found.append(condition[start : token.start()])
            start = token.end()
    return [*found, condition[start:-1]] if found else [condition]


def constants(groups: Mapping[str, str | None]) -> list[str]:
    if not (array := groups.get("list")):
        return [groups["number"] or unquoted(groups["text"] or "")]
    if not (items := re.fullmatch(r'\{((?:"[^"]*"|[^"{}])*)\}', unquoted(array))):
        return []
    return [it.strip('"') for it in re.findall(r'"[^"]*"|[^",]+', items[1]) if it != "NULL"]
