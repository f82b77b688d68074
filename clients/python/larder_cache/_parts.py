"""Collects the tags of a value or a page while it is being built, so that it inherits the keys and tags of what it reads."""

import math
from collections.abc import Iterable
from contextvars import ContextVar

from ._tags import tag_of_key


class Parts:
    """`own` tags get the scope of their cache. `inherited` ones have that of the part's."""

    def __init__(self, own: Iterable[str], follow: bool | str = False) -> None:
        self.own, self.follow = list(own), follow
        # The time of its oldest data, if that is known to precede its start.
        self.as_of = math.inf
        # With `follow`, the source of each connection that it has used, or None if that cannot be followed.
        self.sources: dict[int, str | None] = {}
        self.inherited: set[str] = set()
        # Those of the inherited tags that stand for keys.
        self.keys: set[str] = set()
        self.is_open = False

    def __enter__(self) -> None:
        """Collects the tags of what is read within the block."""
        self.context = stack.set((self, *builders()))
        self.is_open = True

    def __exit__(self, *_: object) -> None:
        # A task that a loader has started keeps the context.
        self.is_open = False
        stack.reset(self.context)


stack: ContextVar[tuple[Parts, ...]] = ContextVar("larder_cache.parts", default=())


def builders() -> tuple[Parts, ...]:
    """The running loads and renders on whose behalf this code runs, innermost first."""
    parts = stack.get()
    return parts and tuple(it for it in parts if it.is_open)


def bequeath(tags: Iterable[str], as_of: float = math.inf, heirs: Iterable[Parts] | None = None) -> None:
    for parts in builders() if heirs is None else heirs:
        parts.inherited.update(tags)
        parts.as_of = min(parts.as_of, as_of)


def bequeath_keys(names: Iterable[str]) -> None:
    """Precedes a read, because even a miss or an error may shape the outer value."""
    tags = set(map(tag_of_key, names))
    for parts in builders():
        parts.keys |= tags
        parts.inherited |= tags


def add_tags(*tags: str) -> None:
    """Adds tags to what the running loader or cached view returns."""
    if not (running := builders()):
        raise RuntimeError("add_tags must be called by a loader, in its own thread or task")
    running[0].own.extend(tags)
