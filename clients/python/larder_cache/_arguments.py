"""Gives an argument with several parts, such as a list or query parameters, a text that no different argument has."""

import dataclasses
import hashlib
import re
from collections import OrderedDict
from collections.abc import Mapping
from datetime import date, datetime, time, timedelta
from enum import Enum
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from numbers import Number
from pathlib import PurePath
from typing import Any
from uuid import UUID

DIGEST = re.compile("#[0-9a-f]{32}")
DEPTH_MAX = 50
# The text of each of these tells it from all others of its type.
SELF_DESCRIBING = (Number, UUID, date, timedelta, PurePath, IPv4Address, IPv6Address, IPv4Network, IPv6Network)


def digest(value: object) -> str:
    """Its length is fixed and it contains no separator, so it cannot run into its neighbours in a key."""
    return "#" + hashlib.sha256(describe(value, 0).encode()).hexdigest()[:32]


def describe(value: Any, depth: int) -> str:
    if depth > DEPTH_MAX:
        raise TypeError("a key cannot contain an argument that contains itself")
    kind = type(value)
    if isinstance(value, Enum):
        return f"{kind.__module__}.{kind.__qualname__}({describe(value.value, depth + 1)})"
    if isinstance(value, str):
        return ascii(str.__str__(value))
    if value is None or kind is bytes or kind is bytearray or kind is range:
        return repr(value)
    if isinstance(value, datetime | time):
        return f"{kind.__name__}({value.isoformat()} {str(value.tzinfo)!a} {value.fold})"
    if isinstance(value, SELF_DESCRIBING):
        return f"{kind.__name__}({str(value)!a})"
    return f"{kind.__module__}.{kind.__qualname__}({','.join(parts(value, depth + 1))})"


def parts(value: Any, depth: int) -> list[str]:
    """Equal sets and mappings have the same parts, whatever their order is."""
    if (pairs := pairs_of(value)) is not None:
        described = [(describe(name, depth), describe(it, depth)) for name, it in pairs]
        # The values of a repeated query parameter keep their order.
        ordered = described if isinstance(value, OrderedDict) else sorted(described, key=lambda it: it[0])
        return [f"{name}:{it}" for name, it in ordered]
    # A subclass may have more than its items.
    if isinstance(value, list | tuple | set | frozenset) and not getattr(value, "__dict__", None):
        items = [describe(it, depth) for it in value]
        return sorted(items) if isinstance(value, set | frozenset) else items
    # The text of other objects may be an address or a title, which different objects share.
    raise TypeError(f"a key cannot contain a {type(value).__name__}: name one of its fields, as in {{user.id}}")


def pairs_of(value: Any) -> list[tuple[Any, Any]] | None:
    kind = type(value)
    # As mappings, query parameters hide all but one value of each name.
    if hasattr(kind, "multi_items"):  # Starlette and httpx
        return list(value.multi_items())
    if hasattr(kind, "lists"):  # Django and Werkzeug
        return list(value.lists())
    if hasattr(kind, "model_fields"):  # pydantic
        state = value.__getstate__()
        parts = ("__dict__", "__pydantic_extra__", "__pydantic_private__", "__pydantic_fields_set__")
        return [(name, state.get(name)) for name in parts]
    if dataclasses.is_dataclass(kind):
        fields = {it.name: getattr(value, it.name) for it in dataclasses.fields(kind)}
        return list((getattr(value, "__dict__", {}) | fields).items())
    if isinstance(value, Mapping):
        # A mapping of another class keeps its items in attributes, but a subclass of dict may have more than its items.
        return None if isinstance(value, dict) and getattr(value, "__dict__", None) else list(value.items())
    return None
