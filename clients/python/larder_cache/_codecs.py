"""Conversions between values and bytes.

A value that JSON keeps is plain JSON. In any other, `{"$larder": type, "value": ...}` stands for each part that JSON would change, and
the text follows a prefix that is no JSON. A reader that does not know the format therefore has a miss. codecs.js has the same format.
"""

import copy
import json
import math
import pickle
from base64 import b64decode, b64encode
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from inspect import ismemberdescriptor
from ipaddress import (
    IPv4Address,
    IPv4Interface,
    IPv4Network,
    IPv6Address,
    IPv6Interface,
    IPv6Network,
)
from typing import Any, Protocol
from uuid import UUID, SafeUUID
from zoneinfo import ZoneInfo

from ._classes import CLASSES, Conversion, Shape, conversion_for, has_only_fields, is_model, read_table, write_table
from ._rows import RECORD, ROW, classes_of, kind_of_row, read_record, read_row, write_record, write_row

MARK = "$larder"
MARKER_KEYS = {MARK, "value"}
TYPED = b"\0typed"
# JavaScript rounds larger integers.
INTEGER_MAX = 2**53 - 1
EPOCH = datetime.fromtimestamp(0, UTC)
# In the place of a zone's key: the name of a fixed offset follows, or a time without a zone is the second of that name on its day.
NAMED, REPEATED = "=", "*"
# A list of models of one class, and a column of such a table whose values have one type.
TABLE, COLUMN = "$table", "$column"
SET_UUID_INT, SET_UUID_SAFETY = (vars(UUID)[it].__set__ for it in ("int", "is_safe"))
UNKNOWN_SAFETY = SafeUUID.unknown
ENCODER = json.JSONEncoder(separators=(",", ":"))
DECODER = json.JSONDecoder()


class Codec(Protocol):
    """Converts values to bytes and back. The module `pickle` is an example."""

    def dumps(self, value: Any, /) -> bytes: ...
    def loads(self, data: bytes, /) -> Any: ...


def write_datetime(value: datetime) -> str:
    if isinstance(zone := value.tzinfo, ZoneInfo) and zone.key:
        return f"{value.isoformat()} {zone.key}"
    # With a fixed offset in place of such a zone, adding days would give another time.
    if zone and zone.utcoffset(None) is None:
        raise TypeError(
            f"cannot store a datetime whose zone is a {type(zone).__name__}: convert it with astimezone(UTC) or astimezone(ZoneInfo(name))"
        )
    if isinstance(zone, timezone) and (name := zone.tzname(None)) != timezone(zone.utcoffset(None)).tzname(None):
        return f"{value.isoformat()} {NAMED}{name}"
    return value.isoformat() + (f" {REPEATED}" if value.fold and not zone else "")


def read_datetime(text: str) -> datetime:
    moment, _, zone = text.partition(" ")
    value = datetime.fromisoformat(moment)
    if not zone:
        return value
    if zone == REPEATED:
        return value.replace(fold=1)
    if zone.startswith(NAMED):
        return value.replace(tzinfo=timezone(value.utcoffset() or timedelta(), zone.removeprefix(NAMED)))
    # Converting would move a time of day that the clocks skip.
    readings = (value.replace(tzinfo=ZoneInfo(zone), fold=fold) for fold in (0, 1))
    return next((it for it in readings if it.utcoffset() == value.utcoffset()), None) or value.astimezone(
        ZoneInfo(zone)
    )


def write_time(value: time) -> str:
    if value.tzinfo and value.utcoffset() is None:
        raise TypeError("cannot store a time whose zone has no fixed offset: use a datetime")
    return value.isoformat()


def lossless(kind: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Keys that differ in JavaScript, such as 1 and true, may be equal in Python."""

    def read(items: list[Any]) -> Any:
        if len(value := kind(items)) < len(items):
            raise ValueError("some keys are equal in Python")
        return value

    return read


def read_uuid(text: str) -> UUID:
    """The constructor takes three times as long, because it accepts many forms."""
    if len(text) != 36:
        return UUID(text)
    value = object.__new__(UUID)
    SET_UUID_INT(value, int(text.replace("-", ""), 16))
    SET_UUID_SAFETY(value, UNKNOWN_SAFETY)
    return value


def write_bytes(value: Any) -> str:
    return b64encode(bytes(value)).decode()


def write_pairs(value: dict[Any, Any]) -> list[list[Any]]:
    return [list(pair) for pair in value.items()]


BUILT_IN: dict[type, Conversion] = {
    datetime: (write_datetime, read_datetime),
    date: (date.isoformat, date.fromisoformat),
    time: (write_time, time.fromisoformat),
    timedelta: (lambda it: [it.days, it.seconds, it.microseconds], lambda parts: timedelta(*parts)),
    Decimal: (str, Decimal),
    UUID: (str, read_uuid),
    float: (json.dumps, float),
    int: (str, int),
    bytes: (write_bytes, b64decode),
    bytearray: (write_bytes, lambda text: bytearray(b64decode(text))),
    # psycopg2 returns binary columns in this form.
    memoryview: (write_bytes, lambda text: memoryview(b64decode(text))),
    tuple: (list, tuple),
    set: (list, set),
    frozenset: (list, frozenset),
    dict: (write_pairs, dict),
    OrderedDict: (write_pairs, OrderedDict),
    **{
        kind: (str, kind) for kind in (IPv4Address, IPv6Address, IPv4Network, IPv6Network, IPv4Interface, IPv6Interface)
    },
}
# The types of the Node library that Python can represent.
FROM_NODE: dict[str, Callable[[Any], Any]] = {
    "Date": lambda millis: EPOCH + timedelta(milliseconds=millis),
    "Set": lossless(set),
    "Map": lossless(dict),
    "Object": dict,
    "dictionary": dict,
    "Buffer": b64decode,
    "Uint8Array": bytes,
    "bigint": int,
    "number": float,
}
FACTORIES: dict[str, Any] = {it.__name__: it for it in (list, set, dict, int, float, str)}
# The names of these begin with a sign that no class of the application has.
FURTHER: dict[str, Conversion] = {
    ROW: (write_row, read_row),
    RECORD: (write_record, read_record),
    "$Counter": (dict, Counter),
    "$defaultdict": (
        lambda it: [it.default_factory.__name__, dict(it)],
        lambda parts: defaultdict(FACTORIES[parts[0]], parts[1]),
    ),
}
# What an object of a subclass is as its built-in type. The subclass's own methods may give something else.
AS_BUILT_IN: dict[type, Callable[[Any], Any]] = {
    str: str.__str__,
    int: int.__int__,
    float: float.__float__,
    datetime: lambda it: datetime.combine(datetime.date(it), datetime.timetz(it)),
    date: lambda it: date(it.year, it.month, it.day),
    time: lambda it: time(it.hour, it.minute, it.second, it.microsecond, it.tzinfo, fold=it.fold),
    timedelta: lambda it: timedelta.__add__(timedelta(), it),
    UUID: lambda it: UUID(int=it.int),
    **{kind: kind for kind in (Decimal, bytes, bytearray, list, tuple, set, frozenset, dict, OrderedDict)},
}


def built_in_base(kind: type) -> type | None:
    """Returns the type as which a class is stored. An enum would lose its name, and query parameters their repeated values."""
    if ("sqlalchemy", "RowMapping") in classes_of(kind):
        return dict
    if issubclass(kind, Enum) or hasattr(kind, "getlist") or hasattr(kind, "__missing__"):
        return None
    return next((it for it in kind.__mro__ if it in AS_BUILT_IN), None)


def has_public_attributes(value: Any) -> bool:
    """They are data that the built-in type would lose."""
    own = (it for it in type(value).__mro__ if it not in AS_BUILT_IN)
    slots = [
        name for kind in own for name, it in vars(kind).items() if "__slots__" in vars(kind) and ismemberdescriptor(it)
    ]
    return any(not name.startswith("_") for name in (*getattr(value, "__dict__", ()), *slots))


def further_name(value: Any) -> str | None:
    kind = type(value)
    if kind is Counter or kind is defaultdict and value.default_factory in FACTORIES.values():
        return f"${kind.__name__}"
    return kind_of_row(kind)


def is_plain(value: Any) -> bool:
    """Whether JSON keeps a value. Finding that out is much faster than making a marked copy."""
    kind = type(value)
    if kind is dict:
        for key, item in value.items():
            if type(key) is not str or type(item) is not str and not is_plain(item):
                return False
        return MARK not in value
    if kind is list:
        return all(map(is_plain, value))
    if kind is int:
        return bool(-INTEGER_MAX <= value <= INTEGER_MAX)
    return kind is str or kind is bool or value is None or kind is float and math.isfinite(value)


def marker(name: str, content: Any) -> dict[str, Any]:
    return {MARK: name, "value": content}


class Unsupported(Exception):
    def __init__(self, kind: type) -> None:
        self.kind = kind


class TypedJson:
    """The default codec, with further classes. It keeps dates, times, decimals, UUIDs, bytes, tuples, sets and keys of any of these types.

    The arguments are the further classes that values may contain, such as dataclasses. Reading creates no other classes.
    """

    def __init__(self, *classes: type) -> None:
        self._configure(classes, adapts=False)
        self._adapting: TypedJson | None = None

    def _configure(self, classes: tuple[type, ...], adapts: bool) -> None:
        self._classes, self._conversions = classes, dict(BUILT_IN)
        for kind in classes:
            if conversion := conversion_for(kind, adapts):
                self._conversions[kind] = conversion
            elif kind not in BUILT_IN and not built_in_base(kind) and not kind_of_row(kind):
                raise TypeError(f"TypedJson takes {CLASSES}, not {kind.__name__}")
        readers = {kind.__name__: read for kind, (_, read) in self._conversions.items()}
        if len(readers) < len(self._conversions):
            raise ValueError("the classes of a TypedJson need different names")
        self._shapes = {kind.__name__: Shape(kind, adapts) for kind in classes if is_model(kind)}
        self._readers = FROM_NODE | readers | {name: read for name, (_, read) in FURTHER.items()}
        self._readers[TABLE] = lambda parts: read_table(self._shapes[parts[0]], *parts[1:])
        self._readers[COLUMN] = lambda parts: list(map(self._readers[parts[0]], parts[1]))
        self._decoder = json.JSONDecoder(object_hook=self._restore)

    def adapting(self) -> "TypedJson":
        """Returns a codec that also reads the objects of a class that has since gained fields with defaults, or has lost fields."""
        if not self._adapting:
            twin = copy.copy(self)
            twin._configure(self._classes, adapts=True)
            self._adapting = twin
        return self._adapting

    def dumps(self, value: Any) -> bytes:
        if is_plain(value):
            return ENCODER.encode(value).encode()
        try:
            marked = self._mark(value)
        except Unsupported as part:
            raise self._refusal(part.kind, value) from None
        data = ENCODER.encode(marked).encode()
        # Subclasses of JSON's own types need no markers.
        return TYPED + data if has_marker(marked) else data

    def loads(self, data: bytes) -> Any:
        # This codec has also stored markers without the prefix.
        return self._decoder.decode(data.removeprefix(TYPED).decode())

    def _mark(self, value: Any) -> Any:
        kind = type(value)
        if kind is list:
            return self._mark_list(value)
        if kind is dict:
            if all(type(key) is str for key in value) and value.keys() != MARKER_KEYS:
                return {key: self._mark(item) for key, item in value.items()}
        elif is_plain(value):
            return value
        if conversion := self._conversions.get(kind):
            return marker(kind.__name__, self._mark(conversion[0](value)))
        if name := further_name(value):
            return marker(name, self._mark(FURTHER[name][0](value)))
        if has_public_attributes(value) or conversion_for(kind) or not (base := built_in_base(kind)):
            raise Unsupported(kind)
        plain = AS_BUILT_IN[base](value)
        # The times of pandas can have nanoseconds, or stand for no time at all.
        if isinstance(plain, date | timedelta) and value != plain:
            raise Unsupported(kind)
        return self._mark(plain)

    def _mark_list(self, items: list[Any], is_column: bool = False) -> Any:
        """Models are stored by column, so that a hit neither reads nor parses the names of their fields and types for each."""
        kind = type(items[0]) if len(items) > 1 else None
        if kind and kind in self._conversions and all(type(it) is kind for it in items):
            if is_model(kind) and has_only_fields(items):
                names, masks, columns = write_table(items)
                marked = [self._mark_list(it, is_column=True) for it in columns]
                return marker(TABLE, [kind.__name__, names, self._mark(masks), marked])
            if is_column and kind not in (int, float, dict):
                return marker(COLUMN, [kind.__name__, self._mark(list(map(self._conversions[kind][0], items)))])
        return [self._mark(item) for item in items]

    def _restore(self, fields: dict[str, Any]) -> Any:
        if MARK in fields and fields.keys() == MARKER_KEYS:
            return self._readers[fields[MARK]](fields["value"])
        return fields

    def _refusal(self, kind: type, value: Any) -> TypeError:
        """Names only the cures that work for the whole value, which has a part of this kind."""
        cures = ["convert it to a built-in type such as dict or str"]
        if conversion_for(kind):
            cures.append(f"give the cache codec=TypedJson({', '.join(it.__name__ for it in (*self._classes, kind))})")
        with suppress(Exception):
            pickle.loads(pickle.dumps(value))
            cures.append("give the cache codec=pickle")
        return TypeError(f"cannot store a {kind.__name__} so that it comes back unchanged: {', or '.join(cures)}")


def has_marker(marked: Any) -> bool:
    if type(marked) is dict:
        return marked.keys() == MARKER_KEYS or any(map(has_marker, marked.values()))
    return type(marked) is list and any(map(has_marker, marked))


class DefaultCodec(TypedJson):
    def loads(self, data: bytes) -> Any:
        if data.startswith(TYPED):
            return super().loads(data)
        text = data.decode()
        if "$" in text and MARK in text:
            return json.loads(text, object_hook=refuse_marker)
        try:
            value, end = DECODER.raw_decode(text)
            if end == len(text):
                return value
        except ValueError:
            pass
        # Only another program's text has white space around it, and looking for that takes as long as parsing a small value.
        return DECODER.decode(text)


def refuse_marker(fields: dict[str, Any]) -> dict[str, Any]:
    if fields.keys() == MARKER_KEYS:
        raise ValueError("a marker without the prefix may be a typed value or plain data")
    return fields
