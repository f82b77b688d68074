"""The conversions of the application's own classes, which `TypedJson` takes as its arguments.

Objects are restored without their validators and `__post_init__`, which could change a value for a second time.
"""

import dataclasses
from collections.abc import Callable, Collection, Sequence
from enum import Enum
from functools import cached_property
from typing import Any

OTHERS = "$attributes"
CLASSES = "dataclasses, enums, named tuples, and pydantic's models, URLs and secrets"
FIELDS_SET = "__pydantic_fields_set__"
Conversion = tuple[Callable[[Any], Any], Callable[[Any], Any]]


def is_derived(kind: type, name: str) -> bool:
    return name == "__orig_class__" or isinstance(getattr(kind, name, None), cached_property)


def is_model(kind: type) -> bool:
    return hasattr(kind, "model_fields")


def is_named_tuple(kind: type) -> bool:
    return issubclass(kind, tuple) and hasattr(kind, "_fields")


def conversion_for(kind: Any, adapts: bool = False) -> Conversion | None:
    """With `adapts`, an object is restored although its class has gained fields with defaults, or has lost fields."""
    if issubclass(kind, Enum):
        return (lambda it: it.value), kind
    if hasattr(kind, "get_secret_value"):
        return (lambda it: it.get_secret_value()), kind
    if hasattr(kind, "unicode_string"):  # pydantic's URLs
        return str, kind
    if not (is_named_tuple(kind) or is_model(kind) or dataclasses.is_dataclass(kind)):
        return None
    shape = Shape(kind, adapts)
    if is_named_tuple(kind):
        return (lambda it: it._asdict()), (lambda fields: tuple.__new__(kind, shape.fit(fields).values()))
    return (shape.write_model, shape.read_model) if is_model(kind) else (shape.write_dataclass, shape.read_dataclass)


class Shape:
    """The fields of a class."""

    def __init__(self, kind: Any, adapts: bool) -> None:
        self.kind, self.adapts = kind, adapts
        if is_named_tuple(kind):
            self.names = list(kind._fields)
        else:
            self.names = list(kind.model_fields) if is_model(kind) else [it.name for it in dataclasses.fields(kind)]

    def check(self, stored: Collection[str]) -> None:
        gained, lost = set(self.names).difference(stored), set(stored).difference(self.names)
        # A default must not take the place of a field that has been renamed.
        if gained and lost or (gained or lost) and not self.adapts:
            raise ValueError(f"the fields of {self.kind.__name__} have changed")

    def fit(self, fields: dict[str, Any]) -> dict[str, Any]:
        if list(fields) == self.names:
            return fields
        self.check(fields)
        return {name: fields[name] if name in fields else self.default(name, fields) for name in self.names}

    def default(self, name: str, others: dict[str, Any]) -> Any:
        kind = self.kind
        if is_named_tuple(kind):
            if name in kind._field_defaults:
                return kind._field_defaults[name]
        elif is_model(kind):
            if not (field := kind.model_fields[name]).is_required():
                needs_others = getattr(field, "default_factory_takes_validated_data", False)
                return field.default_factory(others) if needs_others else field.get_default(call_default_factory=True)
        elif (field := kind.__dataclass_fields__[name]).default is not dataclasses.MISSING:
            return field.default
        elif field.default_factory is not dataclasses.MISSING:
            return field.default_factory()
        raise ValueError(f"{kind.__name__} has gained the field {name!r}, which has no default")

    def write_dataclass(self, value: Any) -> dict[str, Any]:
        fields = {name: getattr(value, name) for name in self.names}
        # `__post_init__` may have set attributes that are no fields.
        attributes = getattr(value, "__dict__", {}).items()
        others = {name: it for name, it in attributes if name not in fields and not is_derived(self.kind, name)}
        return {**fields, OTHERS: others} if others else fields

    def read_dataclass(self, state: dict[str, Any]) -> Any:
        others = state.pop(OTHERS, {})
        value = object.__new__(self.kind)
        for name, it in (self.fit(state) | others).items():
            object.__setattr__(value, name, it)
        return value

    def write_model(self, value: Any) -> dict[str, Any]:
        return {**value.__getstate__(), "__dict__": {name: getattr(value, name) for name in self.names}}

    def read_model(self, state: dict[str, Any]) -> Any:
        fields = self.fit(state["__dict__"])
        if fields is not state["__dict__"] and FIELDS_SET in state:
            state[FIELDS_SET] -= state["__dict__"].keys() - fields.keys()
        value = object.__new__(self.kind)
        value.__setstate__(state | {"__dict__": fields})
        return value


def has_only_fields(models: Sequence[Any]) -> bool:
    """Whether these models can be stored as a table. A root model, or one with a state of its own, cannot."""
    kind = type(models[0])
    is_usual = (
        kind.__setstate__.__qualname__ == "BaseModel.__setstate__"
        and kind.__getstate__.__qualname__ == "BaseModel.__getstate__"
    )
    return is_usual and all(it.__pydantic_extra__ is None and it.__pydantic_private__ is None for it in models)


def write_table(models: Sequence[Any]) -> tuple[list[str], list[int], list[list[Any]]]:
    """Returns the names of the fields, a mask of the fields that each model has set, and a column for each field."""
    names = list(type(models[0]).model_fields)
    masks = [sum(1 << at for at, name in enumerate(names) if name in it.__pydantic_fields_set__) for it in models]
    return names, masks, [[getattr(it, name) for it in models] for name in names]


def read_table(shape: Shape, names: list[str], masks: list[int], columns: list[list[Any]]) -> list[Any]:
    kind, new, set_attribute = shape.kind, object.__new__, object.__setattr__
    rows = [dict(zip(names, it)) for it in zip(*columns, strict=True)] if names else [{} for _ in masks]
    if names != shape.names:
        rows = list(map(shape.fit, rows))
    sets = {
        mask: {name for at, name in enumerate(names) if mask >> at & 1 and name in shape.names} for mask in set(masks)
    }
    # The descriptors of pydantic's slots are much faster than its `__setstate__`.
    set_fields, set_extra, set_private = (
        slot_of(kind, name).__set__ for name in (FIELDS_SET, "__pydantic_extra__", "__pydantic_private__")
    )
    models = []
    for fields, mask in zip(rows, masks, strict=True):
        model = new(kind)
        set_attribute(model, "__dict__", fields)
        set_fields(model, sets[mask].copy())
        set_extra(model, None)
        set_private(model, None)
        models.append(model)
    return models


def slot_of(kind: type, name: str) -> Any:
    return next(vars(it)[name] for it in reversed(kind.__mro__) if name in vars(it))
