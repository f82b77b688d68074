"""Conversions between values and bytes."""

import dataclasses
import json
import math
from base64 import b64decode, b64encode
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property
from typing import Any, Protocol
from uuid import UUID
from zoneinfo import ZoneInfo

SCALARS = (str, int, float, bool, type(None))
MARK = "$larder"
OTHERS = "$attributes"
CLASSES = "dataclasses, enums, named tuples, and pydantic's models, URLs and secrets"
Conversion = tuple[Callable[[Any], Any], Callable[[Any], Any]]


class Codec(Protocol):
    """Converts values to bytes and back. The module `pickle` is an example."""

    def dumps(self, value: Any, /) -> bytes: ...
    def loads(self, data: bytes, /) -> Any: ...


class Json:
    def dumps(self, value: Any) -> bytes:
        # Other languages cannot read NaN.
        return json.dumps(value, separators=(",", ":"), allow_nan=False).encode()

    def loads(self, data: bytes) -> Any:
        return json.loads(data.decode())


def changed_by_json(value: Any) -> str | None:
    """Describes the first part of a value that JSON returns as another type."""
    if type(value) is dict:
        for key in value:
            if type(key) is not str:
                return f"a key of type {type(key).__name__}"
        value = list(value.values())
    if type(value) is list:
        return next(filter(None, map(changed_by_json, value)), None)
    return None if type(value) in SCALARS else f"a value of type {type(value).__name__}"


def write_datetime(value: datetime) -> str:
    return value.isoformat() + (f" {value.tzinfo.key}" if isinstance(value.tzinfo, ZoneInfo) and value.tzinfo.key else "")


def read_datetime(text: str) -> datetime:
    moment, _, zone = text.partition(" ")
    return datetime.fromisoformat(moment).astimezone(ZoneInfo(zone)) if zone else datetime.fromisoformat(moment)


BUILT_IN: dict[type, Conversion] = {
    datetime: (write_datetime, read_datetime),
    date: (date.isoformat, date.fromisoformat),
    time: (time.isoformat, time.fromisoformat),
    timedelta: (lambda it: [it.days, it.seconds, it.microseconds], lambda parts: timedelta(*parts)),
    Decimal: (str, Decimal),
    UUID: (str, UUID),
    float: (json.dumps, float),
    bytes: (lambda it: b64encode(it).decode(), b64decode),
    tuple: (list, tuple),
    set: (list, set),
    frozenset: (list, frozenset),
    dict: (lambda it: [list(pair) for pair in it.items()], dict),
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
        others = {name: it for name, it in getattr(value, "__dict__", {}).items() if name not in fields and not is_derived(kind, name)}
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
    """JSON that keeps dates, decimals, UUIDs, bytes, tuples, sets and keys of any of these types. It also reads plain JSON.

    The arguments are the further classes that values may contain, such as dataclasses. Reading creates no other classes.
    """

    def __init__(self, *classes: type) -> None:
        self._conversions = BUILT_IN | {kind: conversion_for(kind) for kind in classes}
        self._readers = {kind.__name__: read for kind, (_, read) in self._conversions.items()}
        if len(self._readers) < len(self._conversions):
            raise ValueError("the classes of a TypedJson need different names")
        self._decoder = json.JSONDecoder(object_hook=self._restore)

    def dumps(self, value: Any) -> bytes:
        return Json().dumps(self._mark(value))

    def loads(self, data: bytes) -> Any:
        return self._decoder.decode(data.decode())

    def _mark(self, value: Any) -> Any:
        kind = type(value)
        if kind in SCALARS and (kind is not float or math.isfinite(value)):
            return value
        if kind is list:
            return [self._mark(item) for item in value]
        if kind is dict and all(type(key) is str and key != MARK for key in value):
            return {key: self._mark(item) for key, item in value.items()}
        if kind not in self._conversions:
            raise TypeError(f"cannot store a {kind.__name__}: convert it, or pass its class to TypedJson, which takes {CLASSES}")
        return {MARK: kind.__name__, "value": self._mark(self._conversions[kind][0](value))}

    def _restore(self, fields: dict[str, Any]) -> Any:
        return self._readers[fields[MARK]](fields["value"]) if MARK in fields else fields
