"""The server's glob patterns."""

import re
from collections.abc import Iterable
from functools import lru_cache

GLOB_PART = re.compile(rb"\\.|\[(?:\\.|[^\]])*\]?|.", re.DOTALL)
GLOB_RANGE = re.compile(rb"\\(.)|(.)-(.)|(.)", re.DOTALL)


def escaped(text: str) -> str:
    """Returns a glob pattern that matches only this text."""
    return re.sub(r"[*?\[\]\\]", r"\\\g<0>", text)


def translate(part: bytes) -> bytes:
    """Turns one part of a glob pattern into a regular expression."""
    if not part.startswith(b"["):
        return {b"*": b".*", b"?": b"."}.get(part) or re.escape(part[-1:])
    is_negated, members = part.startswith(b"[^"), set[int]()
    for escaped, first, last, single in GLOB_RANGE.findall(part[1 + is_negated :].removesuffix(b"]")):
        ends = escaped + first + last + single
        members.update(range(min(ends), max(ends) + 1))
    matching = bytes(byte for byte in range(256) if (byte in members) != is_negated)
    return b"[" + re.escape(matching) + b"]" if matching else b"(?!)"


@lru_cache(2048)
def compiled(pattern: bytes) -> re.Pattern[bytes]:
    return re.compile(b"".join(map(translate, GLOB_PART.findall(pattern))), re.DOTALL)


def matching(pattern: str, names: Iterable[str]) -> list[str]:
    start, whole = re.split(r"[*?\[\\]", pattern)[0], compiled(pattern.encode())
    return [name for name in names if name.startswith(start) and whole.fullmatch(name.encode())]
