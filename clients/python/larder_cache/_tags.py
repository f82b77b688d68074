"""The names of tags on the server. Node's library and the Rust crate use the same.

A value has each of its tags in two scopes. That of its own cache is within the rights of every user of that cache, and the shared
one reaches the other caches. The key of each part is a tag too. The tags of PostgreSQL's rows and tables have no scope.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence

from ._postgres import is_followed, table_tag

TAGS_MAX = 1024
NAME_BYTES_MAX = 255


def shared_scope(name: str) -> str:
    """The first segment of a cache's name, or the whole database."""
    first, colon, _ = name.partition(":")
    return first if colon else ""


def scoped_tags(scopes: Iterable[str | None], tags: Iterable[str]) -> list[str]:
    distinct = dict.fromkeys(tags)
    names = [scope + ":" + tag for scope in scopes if scope is not None for tag in distinct if not is_followed(tag)]
    names += filter(is_followed, distinct)
    if any(len(name.encode()) > NAME_BYTES_MAX for name in names):
        raise ValueError("a tag with its scope may have at most 255 bytes")
    return names


def family(name: str) -> str:
    """A tag that is invalidated with each key or tag that differs from this one only after its last colon."""
    start = name.encode()[:NAME_BYTES_MAX]
    return start[: start.rfind(b":") + 1].decode() or start.decode(errors="ignore")


def tag_of_key(name: str) -> str:
    try:
        return name.encode()[:NAME_BYTES_MAX].decode()
    except UnicodeDecodeError:
        return family(name)


def with_families(tags: Sequence[str]) -> list[str]:
    return list(dict.fromkeys([*tags, *map(family, tags)]))


def fitted(tags: tuple[str, ...], kept: Collection[str]) -> tuple[str, ...]:
    """Replaces the largest groups of tags with their families, until an entry can hold them."""
    excess, replaced = len(tags) - TAGS_MAX, set()
    families = {tag: table_tag(tag) if is_followed(tag) else family(tag) for tag in tags if tag not in kept}
    for name, count in Counter(families.values()).most_common():
        if excess > 0:
            replaced.add(name)
            excess -= count - 1
    return tuple(dict.fromkeys(families[tag] if families.get(tag) in replaced else tag for tag in tags))
