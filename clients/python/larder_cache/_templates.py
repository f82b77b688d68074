"""Turns the arguments of a cached function into its key and tags, and refuses templates under which calls would share a key."""

import inspect
import logging
import re
from collections.abc import Callable, Sequence
from datetime import date
from enum import Enum
from numbers import Number
from string import Formatter
from typing import Any
from uuid import UUID
from weakref import WeakKeyDictionary

Scalar = str | Number | UUID | date | Enum | None
OWNERS_MAX = 10_000
AMBIGUOUS = "An argument contains the text that follows it in the key %r, so such calls are not cached. Put that argument last, or use another separator."
log = logging.getLogger("larder_cache")
# For each client, the function that has each template of each cache.
owners: WeakKeyDictionary[Any, dict[object, tuple[str, object]]] = WeakKeyDictionary()


class KeyFormatter(Formatter):
    def format_field(self, value: Any, format_spec: str) -> str:
        # The text of other objects may be an address or a title, which different objects share.
        if not isinstance(value, Scalar):
            raise TypeError(f"a key cannot contain a {type(value).__name__}: name one of its fields, as in {{user.id}}")
        return format(value, format_spec)


FORMATTER = KeyFormatter()


def identity(function: Any, ignore: Sequence[str]) -> object:
    """Is equal for a function that is defined again, unless it has captured other plain values or is bound to another object."""
    inner = inspect.unwrap(function)
    if not (code := getattr(inner, "__code__", None)):
        return id(inner)
    captured = inspect.getclosurevars(inner).nonlocals if all(map(is_filled, inner.__closure__ or ())) else {}
    values = {name: it for name, it in captured.items() if isinstance(it, Scalar) and name not in ignore}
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


class Template:
    def __init__(self, function: Callable[..., Any], key: str, tags: Sequence[str], ignore: Sequence[str]) -> None:
        if isinstance(tags, str) or isinstance(ignore, str):
            raise TypeError("tags and ignore must be lists of strings")
        self.function, self.key, self.tags, self.ignore = function, key, tags, ignore
        self.signature, self.name, self.has_warned = inspect.signature(function), getattr(function, "__qualname__", repr(function)), False
        # The texts before, between and after the fields.
        self.texts, self.fields = [""], list[str]()
        for text, field, _, _ in FORMATTER.parse(key):
            self.texts[-1] += text
            if field is not None:
                self.fields.append(field)
                self.texts.append("")
        self.check()

    def check(self) -> None:
        named, parameters = {re.split(r"[.\[]", it)[0] for it in self.fields}, self.signature.parameters
        if unknown := sorted(named - parameters.keys()):
            raise TypeError(f"the key {self.key!r} names {unknown}, which {self.name} does not take")
        # The fields of a key cannot cover any number of arguments.
        named -= {name for name, it in parameters.items() if it.kind in (it.VAR_POSITIONAL, it.VAR_KEYWORD)}
        if omitted := [name for name in parameters if name not in named and name not in self.ignore]:
            raise TypeError(
                f"the key {self.key!r} omits {omitted} of {self.name}, so a call could get the result of another. Name each in the key, "
                f"as in {{{omitted[0]}}} or {{{omitted[0]}.id}}. If the result does not depend on them, pass ignore={[*self.ignore, *omitted]}"
            )
        if "" in self.texts[1:-1]:
            raise ValueError(f"the key {self.key!r} needs a separator between its fields, such as a colon")

    def claim(self, client: Any, prefix: str) -> None:
        known, own = owners.setdefault(client, {}), (self.name, identity(self.function, self.ignore))
        if len(known) >= OWNERS_MAX:
            known.clear()
        name, other = known.setdefault((prefix + self.texts[0], *self.texts[1:]), own)
        if other != own[1]:
            raise ValueError(
                f"the key {self.key!r} of {self.name} is that of {name}, or of the same function with other captured values. Give each its own "
                "text in the key. If the result does not depend on a captured variable, name that in ignore=[...]"
            )

    def fill(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> list[str] | None:
        """Returns the key and the tags, or None if other arguments could have the same key."""
        bound = self.signature.bind(*args, **kwargs)
        bound.apply_defaults()
        for field, text in zip(self.fields[:-1], self.texts[1:]):
            value = FORMATTER.get_field(field, (), bound.arguments)[0]
            if isinstance(value, str) and (value + text).find(text) < len(value):
                if not self.has_warned:
                    self.has_warned = True
                    log.warning(AMBIGUOUS, self.key)
                return None
        return [FORMATTER.vformat(template, (), bound.arguments) for template in (self.key, *self.tags)]

    def key_for(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str:
        bound = self.signature.bind_partial(*args, **kwargs)
        bound.apply_defaults()
        try:
            return FORMATTER.vformat(self.key, (), bound.arguments)
        except KeyError as error:
            raise TypeError(f"the key {self.key!r} needs the argument {error}: pass it by name") from None
