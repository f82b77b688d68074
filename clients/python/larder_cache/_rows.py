"""The rows of database drivers. Their own classes cannot be created without a query, so a cached row comes back as one of these."""

import functools
from collections.abc import Iterator, Mapping, Sequence
from operator import itemgetter
from typing import Any

ROW, RECORD = "$row", "$record"


class Row(tuple[Any, ...]):
    """A tuple whose columns are attributes too, like a named tuple or SQLAlchemy's `Row`."""

    __slots__ = ()
    _fields: tuple[str, ...] = ()

    def _asdict(self) -> dict[str, Any]:
        return dict(zip(self._fields, self))

    _mapping = property(_asdict)

    def __reduce__(self) -> Any:
        return read_row, ([self._fields, tuple(self)],)


@functools.lru_cache(1000)
def row_class(fields: tuple[str, ...]) -> type[Row]:
    """A column hides a method of its name, such as `count`."""
    free = {name: at for at, name in enumerate(fields) if not name.startswith("__") and name not in vars(Row)}
    columns = {name: property(itemgetter(at)) for name, at in free.items()}
    return type("Row", (Row,), {**columns, "_fields": fields, "__slots__": ()})


class Record:
    """A sequence of values that is a mapping too, like asyncpg's `Record` or psycopg2's `DictRow`."""

    __slots__ = ("_names", "_values")

    def __init__(self, names: Sequence[str], values: Sequence[Any]) -> None:
        self._names, self._values = tuple(names), tuple(values)

    def __getitem__(self, key: str | int | slice) -> Any:
        return dict(self.items())[key] if isinstance(key, str) else self._values[key]

    def __iter__(self) -> Iterator[Any]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

    def __contains__(self, name: object) -> bool:
        return name in self._names

    def __eq__(self, other: object) -> bool:
        is_row = isinstance(other, tuple | list) or kind_of_row(type(other))
        return self._values == tuple(other) if is_row else NotImplemented  # type: ignore[arg-type]

    def __hash__(self) -> int:
        return hash(self._values)

    def __repr__(self) -> str:
        return f"<Record {' '.join(f'{name}={it!r}' for name, it in self.items())}>"

    def get(self, name: str, default: Any = None) -> Any:
        return dict(self.items()).get(name, default)

    def keys(self) -> Iterator[str]:
        return iter(self._names)

    def values(self) -> Iterator[Any]:
        return iter(self._values)

    def items(self) -> Iterator[tuple[str, Any]]:
        return zip(self._names, self._values)


# pydantic and FastAPI take asyncpg's class for a mapping too.
Mapping.register(Record)


def classes_of(kind: type) -> set[tuple[str, str]]:
    """Names a class and its bases without importing their packages."""
    return {(it.__module__.partition(".")[0], it.__name__) for it in kind.__mro__}


def kind_of_row(kind: type) -> str | None:
    if kind is Record or classes_of(kind) & {("asyncpg", "Record"), ("psycopg2", "DictRow"), ("sqlite3", "Row")}:
        return RECORD
    is_named_tuple = issubclass(kind, tuple) and hasattr(kind, "_fields")
    return ROW if is_named_tuple or ("sqlalchemy", "Row") in classes_of(kind) else None


def write_row(row: Any) -> list[Any]:
    return [list(row._fields), list(row)]


def read_row(parts: list[Any]) -> Row:
    fields, values = parts
    return row_class(tuple(fields))(values)


def write_record(record: Any) -> list[Any]:
    names, values = list(record.keys()), list(record)
    # Drivers disagree on the column that a repeated name stands for, and psycopg2 lists that name only once.
    columns = dict(zip(names, values))
    if (
        len(names) < len(values)
        or len(columns) < len(names)
        and any(record[name] is not it for name, it in columns.items())
    ):
        raise TypeError("cannot store a row in which two columns have the same name: rename one in the query, with AS")
    return [names, values]


def read_record(parts: list[Any]) -> Record:
    return Record(*parts)
