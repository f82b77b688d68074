"""Turns the arguments of a cached function into its key and tags, and refuses templates under which calls would share a key."""

import inspect
import logging
import re
from collections.abc import Callable, Sequence
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from numbers import Number
from string import Formatter
from typing import Any
from uuid import UUID
from weakref import WeakKeyDictionary

from ._arguments import DIGEST, digest
from ._names import Names

Scalar = str | Number | UUID | date | Enum | None
OWNERS_MAX = 10_000
TEXT_OF_SCALAR = re.compile(r"True|False|-?\d[\d .:eE+-]*|[0-9a-f-]{36}")
UNCACHED = "Some calls with the key %r are not cached, because %s"
RUNS_ON = "an argument contains the text that follows it. Put that argument last, or use another separator."
LOOKS_LIKE_NONE = "the string 'None' would share its key with None."
MIXED = "an argument is sometimes a number, UUID or date, and sometimes the text of one. Convert it to one type."
LOOKS_LIKE_DIGEST = "a string has the form in which a key contains a list or a mapping."
IN_OTHER_CACHE = "their key falls under another cache of this process."
OVERLAPS = "their key could also be that of another function. Begin each function's key with a text of its own."
SUBCLASS = "objects of different subclasses could share it. Add {self.__class__.__name__} to the key, or pass ignore=['self.__class__'] if they may."
log = logging.getLogger("larder_cache")
# For each client, the function that has each template of each cache.
owners: WeakKeyDictionary[Any, "Owners"] = WeakKeyDictionary()
# The fixed texts of a template, of which the first begins with the cache's prefix.
Shape = tuple[str, ...]
Owners = dict[Shape, tuple[str, object]]


class KeyFormatter(Formatter):
    def format_field(self, value: Any, format_spec: str) -> str:
        # The text of a time has only its zone's present offset, which other zones share.
        if isinstance(value, datetime) and not format_spec and value.tzinfo and value.tzinfo.utcoffset(None) is None:
            return digest(value)
        if isinstance(value, Scalar):
            return format(value, format_spec)
        if format_spec:
            raise TypeError(f"a key takes no format for a {type(value).__name__}: remove ':{format_spec}'")
        return digest(value)


class TagFormatter(Formatter):
    def format_field(self, value: Any, format_spec: str) -> str:
        # Nobody could name a digest to invalidate it.
        if not isinstance(value, Scalar):
            raise TypeError(f"a tag cannot contain a {type(value).__name__}: name one of its fields, or call add_tags")
        return format(value, format_spec)


FORMATTER = KeyFormatter()
TAG_FORMATTER = TagFormatter()


class Captured:
    """Is equal for the same object. It keeps that alive, so that no other gets its address."""

    def __init__(self, value: object) -> None:
        self.value = value

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Captured) and other.value is self.value


def identity(function: Any, ignore: Sequence[str], outer: tuple[object, ...] = ()) -> object:
    """Is equal for a function that is defined again, unless it has captured other values or objects, or is bound to another object."""
    inner = inspect.unwrap(function)
    if not (code := getattr(inner, "__code__", None)):
        return id(inner)
    captured = inspect.getclosurevars(inner).nonlocals if all(map(is_filled, inner.__closure__ or ())) else {}
    values = {
        name: it
        if isinstance(it, Scalar)
        else identity(it, ignore, (*outer, inner))
        if inspect.isroutine(it) and hasattr(it, "__code__")
        else Captured(it)
        for name, it in captured.items()
        if name not in ignore and inner not in outer
    }
    # A reloaded module may have changed its named functions. Lambdas differ only in their code.
    place = (code.co_filename, code.co_qualname, code if code.co_name == "<lambda>" else None)
    return place, values, id(getattr(function, "__self__", None))


def is_filled(cell: Any) -> bool:
    """The cell of a function that calls itself is empty during its decoration."""
    try:
        _ = cell.cell_contents
    except ValueError:
        return False
    return True


def fields_in(name: str, shape: Shape) -> list[str] | None:
    """Returns the texts of the fields with which a template would have this key, if there are any."""
    if len(shape) == 1 or not name.startswith(shape[0]):
        return [] if (name,) == shape else None
    at, fields = len(shape[0]), []
    for text in shape[1:-1]:
        if (found := name.find(text, at)) < 0:
            return None
        fields.append(name[at:found])
        at = found + len(text)
    return [*fields, name[at : len(name) - len(shape[-1])]] if name.endswith(shape[-1], at) else None


def runs_on(value: object, text: str) -> bool:
    """Whether the text that follows an argument in a key could also be found within it. The sign of a number is no separator."""
    if isinstance(value, float | Decimal):
        value = str(value).removeprefix("-")
    return isinstance(value, str) and (value + text).find(text) < len(value)


def rank(shape: Shape) -> tuple[int, bool]:
    """A key that fits several templates belongs to the one with the most fixed text, and to none in a tie."""
    return sum(map(len, shape)), len(shape) == 1


class Template:
    def __init__(self, function: Callable[..., Any], key: str, tags: Sequence[str], ignore: Sequence[str]) -> None:
        if isinstance(tags, str) or isinstance(ignore, str):
            raise TypeError("tags and ignore must be lists of strings")
        self.function, self.key, self.tags, self.ignore = function, key, tags, ignore
        self.signature, self.name = inspect.signature(function), getattr(function, "__qualname__", repr(function))
        self.warned: set[str] = set()
        # Whether each field first came as a text, among the values that could have the other form too.
        self.is_text: dict[str, bool] = {}
        self.prefix, self.shape, self.known = "", Shape(), Owners()
        # The templates that may own some of this one's keys, and the number of known templates when they were chosen.
        self.rivals: tuple[list[Shape], int] = [], 0
        # The texts before, between and after the fields.
        self.texts, self.fields = [""], list[str]()
        for text, field, _, _ in FORMATTER.parse(key):
            self.texts[-1] += text
            if field is not None:
                self.fields.append(field)
                self.texts.append("")
        self.check()
        # The class that defines the method, unless the key may be shared with subclasses or tells them apart.
        roots, owner = {it.partition(".")[0] for it in self.fields}, self.name.rpartition(".")[0]
        is_covered = any(it.startswith("self.__class__") for it in (*self.fields, *ignore))
        self.owner = owner if "self" in roots and owner and not owner.endswith("<locals>") and not is_covered else None

    def check(self) -> None:
        named, parameters = {re.split(r"[.\[]", it)[0] for it in self.fields}, self.signature.parameters
        if unknown := sorted(named - parameters.keys()):
            raise TypeError(f"the key {self.key!r} names {unknown}, which {self.name} does not take")
        # A field such as {args[0]} cannot cover any number of arguments.
        variadic = {name for name, it in parameters.items() if it.kind in (it.VAR_POSITIONAL, it.VAR_KEYWORD)}
        named -= variadic.difference(self.fields)
        if omitted := [name for name in parameters if name not in named and name not in self.ignore]:
            first = omitted[0]
            example = f"{{{first}}}" if first in variadic else f"{{{first}}} or {{{first}.id}}"
            raise TypeError(
                f"the key {self.key!r} omits {omitted} of {self.name}, so a call could get the result of another. Name each in the key, "
                f"as in {example}. If the result does not depend on them, pass ignore={[*self.ignore, *omitted]}"
            )
        if "" in self.texts[1:-1]:
            raise ValueError(f"the key {self.key!r} needs a separator between its fields, such as a colon")

    def claim(self, client: Any, prefix: str, names: Names) -> None:
        self.names = names
        known, own = owners.setdefault(client, {}), (self.name, identity(self.function, self.ignore))
        if len(known) >= OWNERS_MAX:
            known.clear()
        self.prefix, self.shape, self.known = prefix, (prefix + self.texts[0], *self.texts[1:]), known
        name, other = known.setdefault(self.shape, own)
        if other != own[1]:
            raise ValueError(
                f"the key {self.key!r} of {self.name} is that of {name}, or of the same function with other captured values. Give each its own "
                "text in the key. If the result does not depend on a captured variable, name that in ignore=[...]"
            )

    def fill(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[str | int | UUID, list[str], bool]:
        """Returns the key, the tags, and whether another call could have that key too."""
        bound = self.signature.bind(*args, **kwargs)
        bound.apply_defaults()
        key = FORMATTER.vformat(self.key, (), bound.arguments)
        tags = [TAG_FORMATTER.vformat(it, (), bound.arguments) for it in self.tags]
        reason = self.ambiguity(key, bound.arguments)
        if reason and reason not in self.warned:
            self.warned.add(reason)
            log.warning(UNCACHED, self.key, reason)
        # The cache's function for tags gets such a key as `get_or_load` would pass it.
        argument = FORMATTER.get_field(self.fields[0], (), bound.arguments)[0] if self.texts == ["", ""] else None
        return argument if isinstance(argument, int | UUID) and f"{argument}" == key else key, tags, bool(reason)

    def ambiguity(self, key: str, arguments: dict[str, Any]) -> str | None:
        if self.owner and arguments["self"].__class__.__qualname__ != self.owner:
            return SUBCLASS
        values = [FORMATTER.get_field(field, (), arguments)[0] for field in self.fields]
        if any(map(runs_on, values[:-1], self.texts[1:])):
            return RUNS_ON
        if any(isinstance(value, str) and value == "None" for value in values):
            return LOOKS_LIKE_NONE
        if any(isinstance(value, str) and DIGEST.fullmatch(value) for value in values):
            return LOOKS_LIKE_DIGEST
        if any(map(self.has_changed_form, self.fields, values)):
            return MIXED
        if self.is_in_other_cache(key):
            return IN_OTHER_CACHE
        if self.rivals[1] != len(self.known):
            shapes, start = list(self.known), self.shape[0]
            related = [it for it in shapes if it != self.shape and (it[0].startswith(start) or start.startswith(it[0]))]
            self.rivals = [it for it in related if rank(it) >= rank(self.shape)], len(shapes)
        return OVERLAPS if any(fields_in(self.prefix + key, it) is not None for it in self.rivals[0]) else None

    def has_changed_form(self, field: str, value: object) -> bool:
        """Stored keys have the same text for 1 and "1", so only the form that this process has met first is cached."""
        is_text = isinstance(value, str)
        has_twin = TEXT_OF_SCALAR.fullmatch(str(value)) if is_text else isinstance(value, Number | UUID | date)
        return bool(has_twin) and self.is_text.setdefault(field, is_text) != is_text

    def is_in_other_cache(self, key: str) -> bool:
        return bool(self.names.inner and self.names.other_cache(self.prefix + key))

    def keys_for(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> list[str]:
        """Returns the key to invalidate, unless that is another cache's."""
        bound = self.signature.bind_partial(*args, **kwargs)
        bound.apply_defaults()
        try:
            key = FORMATTER.vformat(self.key, (), bound.arguments)
        except KeyError as error:
            raise TypeError(f"the key {self.key!r} needs the argument {error}: pass it by name") from None
        return [] if self.is_in_other_cache(key) else [key]
