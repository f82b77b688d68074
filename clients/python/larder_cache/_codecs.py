"""Conversions between values and bytes.

A value that JSON keeps is plain JSON. In any other, `{"$larder": type, "value": ...}` stands for each part that JSON would change, and
the text follows a prefix that is no JSON. A reader that does not know the format therefore has a miss. codecs.js has the same format.
"""

import dataclasses
import json
import math
from base64 import b64decode, b64encode
from collections import OrderedDict
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from functools import cached_property
from ipaddress import (
    IPv4Address,
    IPv4Interface,
    IPv4Network,
    IPv6Address,
    IPv6Interface,
    IPv6Network,
)
from typing import Any, Protocol
from uuid import UUID
from zoneinfo import ZoneInfo

MARK = "$larder"
MARKER_KEYS = {MARK, "value"}
TYPED = b"\0typed"
# JavaScript rounds larger integers.
INTEGER_MAX = 2**53 - 1
EPOCH = datetime.fromtimestamp(0, UTC)
# In the place of a zone's key: the name of a fixed offset follows, or a time without a zone is the second of that name on its day.
NAMED, REPEATED = "=", "*"
OTHERS = "$attributes"
CLASSES = "dataclasses, enums, named tuples, and pydantic's models, URLs and secrets"
Conversion = tuple[Callable[[Any], Any], Callable[[Any], Any]]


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
    UUID: (str, UUID),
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


def is_derived(kind: type, name: str) -> bool:
    return name == "__orig_class__" or isinstance(getattr(kind, name, None), cached_property)


def conversion_for(kind: Any) -> Conversion:
    """Objects are restored without their validators and `__post_init__`, which could change a value for a second time."""
    if issubclass(kind, Enum):
        return (lambda it: it.value), kind
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return (lambda it: it._asdict()), (lambda fields: kind(**fields))
    if hasattr(kind, "get_secret_value"):
        return (lambda it: it.get_secret_value()), kind
    if hasattr(kind, "unicode_string"):  # pydantic's URLs
        return str, kind
    is_model = hasattr(kind, "model_fields")
    if not is_model and not hasattr(kind, "__dataclass_fields__"):
        raise TypeError(f"TypedJson takes {CLASSES}, not {kind.__name__}")
    names = list(kind.model_fields) if is_model else [field.name for field in dataclasses.fields(kind)]

    def write(value: Any) -> dict[str, Any]:
        fields = {name: getattr(value, name) for name in names}
        if is_model:
            return {**value.__getstate__(), "__dict__": fields}
        # `__post_init__` may have set attributes that are no fields.
        others = {
            name: it
            for name, it in getattr(value, "__dict__", {}).items()
            if name not in fields and not is_derived(kind, name)
        }
        return {**fields, OTHERS: others} if others else fields

    def read(state: dict[str, Any]) -> Any:
        others = state.pop(OTHERS, {})
        if set(state["__dict__"] if is_model else state) != set(names):
            raise ValueError(f"the fields of {kind.__name__} have changed")
        value = object.__new__(kind)
        if is_model:
            value.__setstate__(state)
        else:
            for name, it in (state | others).items():
                object.__setattr__(value, name, it)
        return value

    return write, read


class TypedJson:
    """The default codec, with further classes. It keeps dates, times, decimals, UUIDs, bytes, tuples, sets and keys of any of these types.

    The arguments are the further classes that values may contain, such as dataclasses. Reading creates no other classes.
    """

    def __init__(self, *classes: type) -> None:
        self._conversions = BUILT_IN | {kind: conversion_for(kind) for kind in classes}
        readers = {kind.__name__: read for kind, (_, read) in self._conversions.items()}
        if len(readers) < len(self._conversions):
            raise ValueError("the classes of a TypedJson need different names")
        self._readers = FROM_NODE | readers
        self._decoder = json.JSONDecoder(object_hook=self._restore)

    def dumps(self, value: Any) -> bytes:
        types: set[type] = set()
        data = json.dumps(self._mark(value, types), separators=(",", ":")).encode()
        return TYPED + data if types else data

    def loads(self, data: bytes) -> Any:
        # This codec has also stored markers without the prefix.
        return self._decoder.decode(data.removeprefix(TYPED).decode())

    def _mark(self, value: Any, types: set[type]) -> Any:
        kind = type(value)
        if (
            kind is str
            or kind is bool
            or value is None
            or kind is int
            and abs(value) <= INTEGER_MAX
            or kind is float
            and math.isfinite(value)
        ):
            return value
        if kind is list:
            return [self._mark(item, types) for item in value]
        if kind is dict and all(type(key) is str for key in value) and value.keys() != MARKER_KEYS:
            return {key: self._mark(item, types) for key, item in value.items()}
        if kind not in self._conversions:
            raise TypeError(
                f"cannot store a {kind.__name__} so that it comes back unchanged: convert it to a built-in type such as dict or str. "
                f"Or give the cache codec=TypedJson({kind.__name__}), which takes {CLASSES}, or codec=pickle"
            )
        types.add(kind)
        return {MARK: kind.__name__, "value": self._mark(self._conversions[kind][0](value), types)}

    def _restore(self, fields: dict[str, Any]) -> Any:
        return (
            self._readers[fields[MARK]](fields["value"]) if MARK in fields and fields.keys() == MARKER_KEYS else fields
        )


class DefaultCodec(TypedJson):
    def loads(self, data: bytes) -> Any:
        if data.startswith(TYPED):
            return super().loads(data)
        text = data.decode()
        return json.loads(text, object_hook=refuse_marker) if "$" in text and MARK in text else json.loads(text)


def refuse_marker(fields: dict[str, Any]) -> dict[str, Any]:
    if fields.keys() == MARKER_KEYS:
        raise ValueError("a marker without the prefix may be a typed value or plain data")
    return fields
