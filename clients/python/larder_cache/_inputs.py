"""Records which cookies and headers a view reads, so that its page varies on those, on its user, and on nothing else.

An input is named like a key of `request.META`, or `cookie:NAME`, or `session`, or `user`, or `meta` for all keys of `request.META`.
"""

from collections.abc import Callable
from functools import cached_property
from typing import Any

from django.conf import settings
from django.contrib.sessions.backends.base import SessionBase
from django.http.request import HttpHeaders
from django.utils.functional import SimpleLazyObject

ALL_COOKIES = "HTTP_COOKIE"
AUTHORIZATION = "HTTP_AUTHORIZATION"
USER = "user"
ALL_META = "meta"
# These keys of `request.META` describe the URL, which is part of a page's key, or the server, or something that no stored page depends on.
IMPERSONAL = ("SERVER_", "SCRIPT_", "PATH_", "QUERY_STRING", "REQUEST_METHOD", "CONTENT_", "CSRF_")
NOBODY = ("nobody",)


def is_credential(name: object) -> bool:
    """Whether a key of `request.META` may tell visitors apart, as a header, an address or a variable of the web server does."""
    return isinstance(name, str) and name != "HTTP_HOST" and name.isupper() and not name.startswith(IMPERSONAL)


def identity(user: Any, token: Any) -> tuple[str, ...] | None:
    """Returns None for a visitor that has logged in, but cannot be told from others."""
    # Django's own user comes from the session, so a page that depends on it varies on that. Loading it would cost each hit a query.
    if type(user) is SimpleLazyObject and user._setupfunc.__module__ == "django.contrib.auth.middleware":
        user = None
    if user is None or not getattr(user, "is_authenticated", user):
        return NOBODY if token is None else None
    names = (getattr(user, it, None) for it in ("pk", "id", "username"))
    name = user if isinstance(user, str | int) else next((it for it in names if it is not None), None)
    return None if name is None else (user.__class__.__name__, str(name))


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


def watched_session_key(session: Any) -> Any:
    """Django does not count a read of the key as an access, but a view may look a visitor's rows up by it."""
    for read in getattr(session, "_larder_reads", ()):
        read.add("session")
    return session._session_key


SessionBase.session_key = property(watched_session_key)


class WatchedHeaders(HttpHeaders):
    def __init__(self, headers: Any, read: set[str]) -> None:
        self._store, self.sets = headers._store, [*getattr(headers, "sets", ()), read]

    def __getitem__(self, name: str) -> Any:
        if is_credential(key := self.to_wsgi_name(name)):
            for read in self.sets:
                read.add(key)
        return super().__getitem__(name)


class Inputs:
    """The inputs of a request as they were before its view ran."""

    def __init__(self, request: Any) -> None:
        self.request = request
        self.read: set[str] = set()
        # Copying a watched dictionary in this way is no read.
        self.meta, self.cookies = dict(dict.items(request.META)), dict(dict.items(request.COOKIES))
        # The key also covers a middleware that takes it from another cookie or from a header.
        session = getattr(request, "session", None)
        key = session._session_key if isinstance(session, SessionBase) else getattr(session, "session_key", None)
        self.session = key, self.cookies.get(settings.SESSION_COOKIE_NAME)
        self.login = getattr(request, "user", None), getattr(request, "auth", None)

    @cached_property
    def user(self) -> tuple[str, ...] | None:
        return identity(*self.login)

    @cached_property
    def session_content(self) -> list[Any]:
        """A session keeps its key when it changes or ends. Loading it for this comparison is no access by the view."""
        if not self.session[0] or not isinstance(session := self.request.session, SessionBase):
            return []
        accessed, reads = session.accessed, vars(session).pop("_larder_reads", [])
        try:
            return list(session.items())
        finally:
            session.accessed, session._larder_reads = accessed, reads

    def has_hidden_login(self) -> bool:
        """Whether the view has logged a user in by something that the next look-up will not compare."""
        user = identity(getattr(self.request, "user", None), getattr(self.request, "auth", None))
        if user in (self.user, NOBODY) or AUTHORIZATION in self.read and self.value(AUTHORIZATION):
            return False
        # Django notes the user that it has loaded from the session.
        return "session" not in self.used() or getattr(self.request, "_cached_user", None) != self.request.user

    def value(self, name: str) -> Any:
        """The inputs that are no headers are never None, which stands for an absent header in stored pages."""
        if name == USER:
            return self.user
        if name.startswith("cookie:"):
            return [self.cookies.get(name.removeprefix("cookie:"))]
        if name == ALL_META:
            return sorted(it for it in self.meta.items() if is_credential(it[0]) and it[0] != "REMOTE_PORT")
        return (*self.session, *self.session_content) if name == "session" else self.meta.get(name)

    def watch(self) -> None:
        request, read = self.request, self.read
        request.headers = WatchedHeaders(request.headers, read)
        request.COOKIES = Watched(
            request.COOKIES, lambda name: read.add(ALL_COOKIES if name is None else f"cookie:{name}")
        )
        is_environ = getattr(request, "environ", None) is request.META
        request.META = Watched(
            request.META,
            lambda name: read.update([ALL_META, ALL_COOKIES] if name is None else filter(is_credential, [name])),
        )
        if is_environ:
            request.environ = request.META
        if isinstance(session := getattr(request, "session", None), SessionBase):
            session._larder_reads = [*getattr(session, "_larder_reads", ()), read]

    def used(self) -> list[str]:
        session = ["session"] if getattr(getattr(self.request, "session", None), "accessed", False) else []
        return [
            *session,
            *sorted(
                it
                for it in self.read.difference(session)
                if ALL_COOKIES not in self.read or not it.startswith("cookie:")
            ),
        ]
