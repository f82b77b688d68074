"""Django's `cache_page` with one render per expiry.

The key of a URL holds one variant of its page, with the headers that it varies on. A request for another variant goes on to a key
that includes its values of those headers. No page is served unless the request matches the page's own headers.
"""

import functools
import hashlib
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, TypeVar, cast

from asgiref.sync import iscoroutinefunction, sync_to_async
from django.core.cache import caches
from django.http import Http404
from django.middleware.cache import CacheMiddleware
from django.utils import timezone, translation
from django.utils.cache import patch_vary_headers
from django.views.decorators.cache import cache_page as plain_cache_page

from ._runtime import finish, now
from ._store import Entry

View = TypeVar("View", bound=Callable[..., Any])
Tags = Sequence[str] | Callable[..., Sequence[str]]
LOOKUPS_MAX = 3


def digest(*parts: object) -> str:
    return hashlib.sha256(ascii(parts).encode()).hexdigest()[:32]


def variant(request: Any, headers: Sequence[str]) -> str:
    return digest([(header, request.META.get(header)) for header in headers])


class Verdict(CacheMiddleware):
    """Lets Django's middleware decide on a response, and records what it would store: the headers of `Vary`, and then the page."""

    headers: Sequence[str] = ()
    ttl: float = 0

    @property
    def cache(self) -> "Verdict":
        return self

    def set(self, key: str, value: Any, timeout: float) -> None:
        if isinstance(value, list):
            self.headers = value
        else:
            self.ttl = timeout

    def _should_update_cache(self, request: Any, response: Any) -> bool:
        # The middleware that adds cookies and `Vary` for these runs only after a view's decorators.
        session, messages = getattr(request, "session", None), getattr(request, "_messages", None)
        if getattr(session, "accessed", False):
            patch_vary_headers(response, ["Cookie"])
        has_messages = getattr(messages, "added_new", False) or getattr(messages, "used", False) and len(messages or ())
        return not (response.cookies or has_messages or getattr(session, "modified", False) or request.META.get("CSRF_COOKIE_NEEDS_UPDATE"))


class Visit:
    """One request for a cached view."""

    def __init__(self, request: Any, verdict: Verdict, tags: Sequence[str], stale: float) -> None:
        self.request, self.verdict, self.tags, self.stale = request, verdict, tags, stale
        self.cache = caches[verdict.cache_alias]
        self.renders, self.name, self.entry = self.cache.renders, "", Entry("down")
        self.key = ""
        self.outer: tuple[Visit, ...] = getattr(request, "_larder_visits", ())

    def cached_response(self) -> Any:
        request, began, suffix, store = self.request, now(), "", self.renders.store
        # The site-wide middleware would store a copy without the tags.
        getattr(request, "_request", request)._cache_update_cache = False
        language = getattr(request, "LANGUAGE_CODE", translation.get_language())
        url = digest(request.build_absolute_uri(), language, timezone.get_current_timezone_name())
        for outer in self.outer:
            # The outer page contains this one. It may also hold the lease of the same key, for which this request would wait.
            outer.tags = [*outer.tags, *self.tags]
        self.key = f"views.decorators.cache.cache_page.{self.verdict.key_prefix}.{request.method}.{url}"
        if any(outer.key == self.key for outer in self.outer):
            return None
        for _ in range(LOOKUPS_MAX):
            self.name = self.cache.make_key(self.key + suffix)
            entry = finish(self.renders.read(self.name, bool(self.tags), began))
            if entry.value:
                headers, own_variant, stored, response = entry.value
                if (wanted := variant(request, headers)) != own_variant:
                    finish(store.release({self.name: entry}))
                    suffix = f".{wanted}"
                    continue
                if not entry.token:
                    store.count("hits")
                    response["Age"] = max(0, int(time.time() - stored))
                    return response
            self.entry = entry
            break
        store.count("hits" if self.entry.value else "misses")
        store.count("loads")
        if not self.entry.owns_lease():
            store.count("fallbacks")
        return None

    @contextmanager
    def rendering(self) -> Iterator[None]:
        self.request._larder_visits = (*self.outer, self)
        try:
            yield
        except BaseException as error:
            self.renders.store.count("load_errors")
            # A thread does it, because an async view fails on the event loop.
            self.renders.engine.runtime.spawn(self.renders.decline(self.name, self.entry, isinstance(error, Http404)))
            raise
        finally:
            self.request._larder_visits = self.outer

    def finish(self, response: Any) -> Any:
        if callable(getattr(response, "render", None)):
            # Middleware and REST frameworks still change a response before they render it.
            response.add_post_render_callback(self.store)
        else:
            self.store(response)
        return response

    def store(self, response: Any) -> None:
        verdict = self.verdict
        verdict.process_response(self.request, response)
        if verdict.ttl <= 0:
            finish(self.renders.decline(self.name, self.entry, response.status_code in (301, 404, 410)))
            return
        headers = [*verdict.headers, *([] if "public" in response.get("Cache-Control", "").lower() else ["HTTP_AUTHORIZATION"])]
        page = (headers, variant(self.request, headers), time.time(), response)
        finish(self.renders.write(self.name, self.entry, page, verdict.ttl, self.stale, self.tags))


def cache_page(
    timeout: float | None, *, cache: str | None = None, key_prefix: str | None = None, tags: Tags = (), stale: float = 0,
) -> Callable[[View], View]:
    """`tags` are format strings for the view's arguments, or a function that takes the request and those arguments.

    For `stale` seconds after the timeout, one request renders the page while the others get the old one.
    """
    if stale < 0:
        raise ValueError("stale must be at least 0")

    def decorate(view: View) -> View:
        # With another back end, as in tests, no tag could invalidate a page.
        plain = view if tags else plain_cache_page(timeout, cache=cache, key_prefix=key_prefix)(view)

        def begin(request: Any, args: Any, kwargs: Any) -> Visit | None:
            verdict = Verdict(view, page_timeout=timeout, cache_alias=cache, key_prefix=key_prefix)
            if request.method not in ("GET", "HEAD") or not hasattr(caches[verdict.cache_alias], "renders"):
                return None
            names = tags(request, *args, **kwargs) if callable(tags) else [tag.format(*args, **kwargs) for tag in tags]
            if isinstance(tags, str) or isinstance(names, str):
                raise TypeError("tags must be a list of strings")
            return Visit(request, verdict, names, stale)

        def serve(request: Any, /, *args: Any, **kwargs: Any) -> Any:
            if not (visit := begin(request, args, kwargs)):
                return plain(request, *args, **kwargs)
            if (response := visit.cached_response()) is not None:
                return response
            with visit.rendering():
                return visit.finish(view(request, *args, **kwargs))

        async def serve_async(request: Any, /, *args: Any, **kwargs: Any) -> Any:
            if not (visit := begin(request, args, kwargs)):
                return await plain(request, *args, **kwargs)
            if (response := await sync_to_async(visit.cached_response)()) is not None:
                return response
            with visit.rendering():
                return await sync_to_async(visit.finish)(await view(request, *args, **kwargs))

        return cast(View, functools.wraps(view)(serve_async if iscoroutinefunction(view) else serve))

    return decorate
