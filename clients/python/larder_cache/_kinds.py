"""The times and tags that a cache or its functions declare for a key. Every way to store that key gets them."""

from collections.abc import Sequence
from string import Formatter
from typing import Any, NamedTuple

from ._lifetime import Lifetime, Seconds, Ttl
from ._options import Settings
from ._templates import Shape, Template, fields_in, rank

NO_TTL = "the call needs a ttl, because neither the cache nor one of its functions declares one for all of its keys"
UNKNOWN_TAGS = "A value is not stored, because its key is that of a cached function whose tags need more than the key. Pass its tags."
# An application may decorate a function for each of its tenants.
FUNCTIONS_MAX = 1000


class Function(NamedTuple):
    template: Template
    lifetime: Lifetime


class Kinds:
    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.functions: dict[Shape, Function] = {}
        self.has_tags = bool(settings.tags)

    def declare(self, template: Template, ttl: Ttl | None, stale: Seconds | None) -> Lifetime:
        lifetime = self.own_lifetime(ttl, stale)
        if len(self.functions) < FUNCTIONS_MAX:
            self.functions[template.shape] = Function(template, lifetime)
        self.has_tags |= bool(template.tags)
        return lifetime

    def function_of(self, name: str) -> Function | None:
        fitting = [it for shape, it in self.functions.copy().items() if fields_in(name, shape) is not None]
        return max(fitting, key=lambda it: rank(it.template.shape), default=None)

    def own_lifetime(self, ttl: Ttl | None, stale: Seconds | None) -> Lifetime:
        if (ttl := self.settings.ttl if ttl is None else ttl) is None:
            raise TypeError(NO_TTL)
        return Lifetime(ttl, self.settings.stale if stale is None else stale)

    def lifetime(self, names: Sequence[str], ttl: Ttl | None, stale: Seconds | None) -> Lifetime:
        """The call's times come first, then those of the function that has all these keys, and then the cache's."""
        if ttl is None and self.functions and names:
            first, *others = map(self.function_of, names)
            if first and all(it is first for it in others):
                own = first.lifetime
                return Lifetime(own.choose or own.ttl, own.stale if stale is None else stale)
        return self.own_lifetime(ttl, stale)

    def tags(self, key: Any, name: str, has_own: bool) -> list[str] | None:
        """Returns None if they cannot be derived from the key, and the call that stores it has none of its own."""
        declared = self.settings.tags
        tags = declared(key) if callable(declared) else [it.format(key=key) for it in declared]
        if isinstance(tags, str):
            raise TypeError("the function 'tags' must return a list of strings")
        function = self.function_of(name)
        derived = tags_from_key(function.template, name) if function else []
        return None if derived is None and not has_own else [*tags, *(derived or ())]


def tags_from_key(template: Template, name: str) -> list[str] | None:
    """Fills the tags of a function with the parts of one of its keys."""
    fields = [tuple(field) for _, *field in Formatter().parse(template.key) if field[0] is not None]
    texts: dict[tuple[Any, ...], str] = dict(zip(fields, fields_in(name, template.shape) or ()))
    texts[None, None, None] = ""
    try:
        return ["".join(text + texts[tuple(field)] for text, *field in Formatter().parse(it)) for it in template.tags]
    except KeyError:
        return None
