"""Records which cookies a view reads, so that its page varies on those and on no others.

An input is named like a key of `request.META`, or `cookie:NAME`, or `session`.
"""

from collections.abc import Callable
from typing import Any

from django.conf import settings
from django.http.request import HttpHeaders

ALL_COOKIES = "HTTP_COOKIE"


class Watched(dict[str, Any]):
    """A copy of a dictionary that reports each key that is read, and None when all of them are."""

    def __init__(self, content: dict[str, Any], report: Callable[[str | None], None]) -> None:
        super().__init__(dict.items(content))
        # With nested pages, the outer one must also learn what the inner view reads.
        self.reports: list[Callable[[str | None], None]] = [*getattr(content, "reports", ()), report]

    def __reduce__(self) -> Any:
        return dict, (list(self.items()),)


def watch(method: str, takes_key: bool) -> None:
    def watched(self: Watched, *args: Any, **kwargs: Any) -> Any:
        for report in self.reports:
            report(args[0] if takes_key else None)
        return getattr(dict, method)(self, *args, **kwargs)

    setattr(Watched, method, watched)


for _method in ("__getitem__", "__contains__", "get", "pop", "setdefault"):
    watch(_method, True)
for _method in ("__iter__", "__len__", "__repr__", "__eq__", "__or__", "__ror__", "keys", "values", "items", "copy"):
    watch(_method, False)


class WatchedHeaders(HttpHeaders):
    def __init__(self, headers: Any, read: set[str]) -> None:
        self._store, self.sets = headers._store, [*getattr(headers, "sets", ()), read]

    def __getitem__(self, name: str) -> Any:
        if name.lower() == "cookie":
            for read in self.sets:
                read.add(ALL_COOKIES)
        return super().__getitem__(name)


class Inputs:
    """The inputs of a request as they were before its view ran."""

    def __init__(self, request: Any) -> None:
        self.request = request
        self.read: set[str] = set()
        # Copying a watched dictionary in this way is no read.
        self.meta, self.cookies = dict(dict.items(request.META)), dict(dict.items(request.COOKIES))
        # The key also covers a middleware that takes it from another cookie or from a header.
        self.session = getattr(getattr(request, "session", None), "session_key", None), self.cookies.get(settings.SESSION_COOKIE_NAME)

    def value(self, name: str) -> Any:
        """The new kinds of input are never None, which version 0.5 would take for an absent header and so for a match."""
        if name.startswith("cookie:"):
            return [self.cookies.get(name.removeprefix("cookie:"))]
        return self.session if name == "session" else self.meta.get(name)

    def watch(self) -> None:
        request, read = self.request, self.read
        request.headers = WatchedHeaders(request.headers, read)
        request.COOKIES = Watched(request.COOKIES, lambda name: read.add(ALL_COOKIES if name is None else f"cookie:{name}"))
        request.META = Watched(request.META, lambda name: read.add(ALL_COOKIES) if name in (None, ALL_COOKIES) else None)

    def used(self) -> list[str]:
        session = ["session"] if getattr(getattr(self.request, "session", None), "accessed", False) else []
        return [*session, *([ALL_COOKIES] if ALL_COOKIES in self.read else sorted(self.read))]
