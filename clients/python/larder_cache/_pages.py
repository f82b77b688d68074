"""Django's `cache_page` with one render per expiry.

The key of a URL holds one variant of its page, with the headers and cookies that it varies on. A request for another variant goes on
to a key that includes its values of those. No page is served unless the request matches the page's own list. A signpost keeps a copy
of that list, so that the other variants do not depend on the first one.
"""

import functools
import hashlib
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, TypeVar, cast

from asgiref.sync import iscoroutinefunction, sync_to_async
from django.core.cache import caches
from django.core.exceptions import BadRequest, PermissionDenied, SuspiciousOperation
from django.db import connections
from django.http import Http404
from django.http.multipartparser import MultiPartParserError
from django.middleware.cache import CacheMiddleware
from django.utils import timezone, translation
from django.utils.cache import (
    get_conditional_response,
    has_vary_header,
    patch_cache_control,
    patch_vary_headers,
    set_response_etag,
)
from django.views.decorators.cache import cache_page as plain_cache_page

from ._following import inherit_earlier, sqlalchemy_links, watch_queries
from ._frameworks import transaction_age
from ._inputs import AUTHORIZATION, NOBODY, USER, Inputs
from ._parts import Parts, bequeath, bequeath_keys
from ._runtime import finish, log, now
from ._stamps import Stamps
from ._store import Entry

View = TypeVar("View", bound=Callable[..., Any])
Tags = Sequence[str] | Callable[..., Sequence[str]]
LOOKUPS_MAX = 5
# A page's stamp follows the names that it varies on.
STAMPED = "stamp:"
# A stamp is renewed shortly before its page is stored, and must not expire first.
STAMP_MARGIN = 10


def digest(*parts: object) -> str:
    return hashlib.sha256(ascii(parts).encode()).hexdigest()[:32]


def variant(inputs: Inputs, names: Sequence[str]) -> str:
    return digest([(name, inputs.value(name)) for name in names if not name.startswith(STAMPED)])


def header_of(name: str) -> str:
    return name.removeprefix("HTTP_").replace("_", "-").title() if name.startswith("HTTP_") else "Cookie"


def is_refusal(error: BaseException) -> bool:
    """Whether Django or a REST framework answers this exception with a 4xx status."""
    status = getattr(error, "status_code", None)
    return (
        isinstance(error, (Http404, PermissionDenied, BadRequest, SuspiciousOperation, MultiPartParserError))
        or isinstance(status, int)
        and status < 500
    )


def without_directive(response: Any, name: str) -> None:
    directives = (it.strip() for it in response.get("Cache-Control", "").split(","))
    if kept := [it for it in directives if it and it.partition("=")[0].lower() != name]:
        response["Cache-Control"] = ", ".join(kept)
    else:
        del response["Cache-Control"]


def require_revalidation(response: Any) -> None:
    """No invalidation reaches a browser, so that must ask before each use. With an ETag, the answer is short."""
    without_directive(response, "max-age")
    del response["Expires"]
    patch_cache_control(response, no_cache=True)
    response._larder_revalidates = True
    if not response.has_header("ETag"):
        set_response_etag(response)
        response._larder_etag = response.get("ETag")


def undo_revalidation(response: Any) -> None:
    """An outer page must not take the headers of an inner one for the wishes of its view, which may also have changed the content."""
    if vars(response).pop("_larder_revalidates", False):
        without_directive(response, "no-cache")
        if response.get("ETag") == vars(response).pop("_larder_etag", None):
            del response["ETag"]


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
        # The first releases of Django 5.2 would store such a response.
        if has_vary_header(response, "*"):
            return False
        # The middleware that adds cookies for these runs only after a view's decorators.
        session, messages = getattr(request, "session", None), getattr(request, "_messages", None)
        has_messages = getattr(messages, "added_new", False) or getattr(messages, "used", False) and len(messages or ())
        return not (
            response.cookies
            or has_messages
            or getattr(session, "modified", False)
            or request.META.get("CSRF_COOKIE_NEEDS_UPDATE")
        )


class Visit:
    """One request for a cached view."""

    def __init__(
        self, request: Any, verdict: Verdict, tags: Sequence[str], stale: float, follow: bool | str | None
    ) -> None:
        # A REST framework wraps Django's request.
        self.request, self.verdict, self.stale = getattr(request, "_request", request), verdict, stale
        self.cache = caches[verdict.cache_alias]
        self.renders, self.name, self.entry = self.cache.renders, "", Entry("down")
        self.parts = Parts(tags, self.renders.engine.settings.follow if follow is None else follow)
        self.key, self.has_ended, self.began = "", False, now()
        self.age, self.leased_at = transaction_age(), self.began
        # The keys that led to this request's own, with what their pages vary on.
        self.path: dict[str, list[str]] = {}
        self.outer: tuple[Visit, ...] = getattr(self.request, "_larder_visits", ())
        self.inputs, self.stamps = Inputs(self.request), Stamps(self.cache, self.request, verdict.key_prefix)

    def cached_response(self) -> Any:
        request, store = self.request, self.renders.store
        # The site-wide middleware would store a copy without the tags.
        request._cache_update_cache = False
        language = getattr(request, "LANGUAGE_CODE", translation.get_language())
        url = digest(request.build_absolute_uri(), language, timezone.get_current_timezone_name())
        bequeath(self.renders.engine.scoped(self.parts.own))
        self.key, key_of_get = (
            f"views.decorators.cache.cache_page.{self.verdict.key_prefix}.{it}.{url}" for it in (request.method, "GET")
        )
        # An outer page may hold the lease of the same key, for which this request would wait.
        if self.inputs.user is None or any(outer.key == self.key for outer in self.outer):
            return None
        response = finish(self.look_up(key_of_get, may_render=False)) if request.method == "HEAD" else None
        if response is not None or (response := finish(self.look_up(self.key, may_render=True))) is not None:
            store.count("hits")
            # An outer page needs the content.
            if hasattr(response, "_larder_revalidates") and not self.outer:
                return get_conditional_response(request, etag=response.get("ETag"), response=response)
            return response
        self.age, self.leased_at = transaction_age(), now()
        if self.parts.follow:
            with self.parts:
                inherit_earlier(sqlalchemy_links(), True)
        store.count("hits" if self.entry.value else "misses")
        store.count("loads")
        if not self.entry.owns_lease():
            store.count("fallbacks")
        if self.has_ended:  # An async view was cancelled while this thread asked the server.
            finish(store.release({self.name: self.entry}))
        return None

    async def look_up(self, key: str, may_render: bool) -> Any:
        store, suffix = self.renders.store, ""
        self.path = {}
        for _ in range(LOOKUPS_MAX):
            name = self.cache.make_key(key + suffix)
            bequeath_keys([name])
            entry = await store.peek(name)
            if entry.state != "down" and not entry.value and (detour := await self.detour(key, name)):
                suffix = detour
                continue
            if may_render and self.is_due(name, entry):
                entry = await self.renders.read(name, bool(self.parts.own), self.began)
            if entry.value:
                names, own_variant, *_ = entry.value
                if (wanted := variant(self.inputs, names)) != own_variant:
                    await store.release({name: entry})
                    self.path[name], suffix = names, f".{wanted}"
                    continue
                try:
                    if (
                        names
                        and names[-1].startswith(STAMPED)
                        and names[-1] != f"{STAMPED}{await self.stamps.current()}"
                    ):
                        await self.stamps.delete_page(name)
                        continue
                except store.errors as error:
                    store.warn("The cache is unavailable, so pages are rendered", error)
                    await store.release({name: entry})
                    break
                if not entry.token and (may_render or not entry.is_stale):
                    return self.page_of(entry)
            if may_render:
                self.name, self.entry = name, entry
            break
        return None

    def page_of(self, entry: Entry) -> Any:
        names, _, stored, response = entry.value
        bequeath(entry.tags or (), entry.as_of)
        for outer in self.outer:
            outer.inputs.read.update(it for it in names if not it.startswith(STAMPED))
        if entry.is_stale:
            self.renders.store.count("stale_hits")
        response["Age"] = max(0, int(time.time() - stored))
        return response

    def old_page(self, error: Exception) -> Any:
        """Returns the stale page in place of a render that has failed, or else raises the error."""
        if not self.stale or not self.entry.value or is_refusal(error):
            raise error
        log.error("The view of %s failed, so its old page is served", self.request.path, exc_info=error)
        for connection in connections.all(initialized_only=True):
            # The exception would have rolled the request's transaction back.
            if connection.settings_dict["ATOMIC_REQUESTS"] and any(
                not it._from_testcase for it in connection.atomic_blocks
            ):
                connection.set_rollback(True)
        return self.page_of(self.entry)

    async def detour(self, key: str, name: str) -> str | None:
        """Returns the suffix of this request's variant if that is cached, although the page that leads to it is missing."""
        if (names := await self.renders.signpost(name)) is None:
            return None
        suffix = f".{variant(self.inputs, names)}"
        if (other := self.cache.make_key(key + suffix)) == name or not (await self.renders.store.peek(other)).value:
            return None
        self.path[name] = names
        return suffix

    def is_due(self, name: str, entry: Entry) -> bool:
        """Whether this request must render under that key, or wait for another that does."""
        if not entry.value:
            return entry.state != "down"
        names, own_variant, *_ = entry.value
        return entry.is_stale and variant(self.inputs, names) == own_variant and not self.renders.store.is_resting(name)

    @contextmanager
    def rendering(self) -> Iterator[None]:
        self.request._larder_visits = (*self.outer, self)
        self.inputs.watch()
        try:
            with self.parts:
                yield
        finally:
            self.request._larder_visits = self.outer

    @contextmanager
    def guarding(self, is_async: bool = False) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            self.renders.engine.hand_tags(self.parts.own)
            self.abandon(is_refusal(error), is_async)
            raise

    def abandon(self, is_gone: bool = False, is_async: bool = False) -> None:
        """Ends a render that has failed, or whose response nobody will render."""
        if self.has_ended:
            return
        self.has_ended = True
        self.renders.store.count("load_errors")
        # The event loop must not wait for the server.
        (self.renders.engine.runtime.spawn if is_async else finish)(
            self.renders.decline(self.name, self.entry, is_gone, has_failed=True)
        )

    def finish(self, response: Any) -> Any:
        if not callable(getattr(response, "render", None)) or getattr(response, "is_rendered", False):
            self.store(response)
            return response
        # Middleware and REST frameworks still change a response before they render it. They may also replace it.
        render, close, earlier = response.render, self.request.close, vars(response).get("render")

        def restore() -> None:
            # The page could not be pickled with our function in it.
            vars(response).pop("render", None)
            if earlier:
                response.render = earlier

        def guarded_render() -> Any:
            restore()
            try:
                with self.guarding(), self.parts:
                    return render()
            except Exception as error:  # noqa: BLE001 - it is raised again unless there is an old page
                return self.old_page(error)

        async def guarded_async_render() -> Any:
            restore()
            try:
                with self.guarding(is_async=True), self.parts:
                    return await render()
            except Exception as error:  # noqa: BLE001 - it is raised again unless there is an old page
                return self.old_page(error)

        def guarded_close() -> None:
            # Without this, the request would refer to itself until the next garbage collection.
            vars(self.request).pop("close", None)
            self.abandon()
            close()

        self.request.close = guarded_close
        # Django must still recognise a method that it has to await.
        response.render = guarded_async_render if iscoroutinefunction(render) else guarded_render
        response.add_post_render_callback(self.store)
        return response

    def stamp(self) -> str | None:
        """Returns None if the page cannot be stored."""
        try:
            if self.entry.token or self.entry.state == "miss":
                return finish(self.stamps.renew(self.verdict.ttl + self.stale + STAMP_MARGIN))
        except self.renders.store.errors as error:
            self.renders.store.warn("A page was not stored", error)
        return None

    def store(self, response: Any) -> None:
        verdict, used = self.verdict, self.inputs.used()
        bequeath(self.renders.engine.scoped(self.parts.own))
        undo_revalidation(response)
        has_lifetime = response.has_header("Expires") or "max-age" in response.get("Cache-Control", "").lower()
        verdict.process_response(self.request, response)
        has_parts = verdict.ttl > 0 and (self.parts.own or self.parts.inherited or self.parts.follow)
        # The headers of a 304 replace those of the browser's copy, and the view has not shown which parts that has.
        if not has_lifetime and (has_parts or response.status_code == 304):
            require_revalidation(response)
        is_public = "public" in response.get("Cache-Control", "").lower()
        # Caches downstream know only whole headers, and on a hit the session's middleware adds nothing.
        if headers := [header_of(it) for it in used if it.startswith(("HTTP_", "cookie:", "session"))]:
            patch_vary_headers(response, list(dict.fromkeys(headers)))
        is_hidden = not is_public and self.inputs.has_hidden_login()
        if not is_public and (is_hidden or self.inputs.user != NOBODY or len(headers) < len(used)):
            patch_cache_control(response, private=True)
        if verdict.ttl > 0 and not is_hidden and (stamp := self.stamp()):
            names = list(
                dict.fromkeys([*verdict.headers, *used, *([] if is_public else [AUTHORIZATION, USER]), STAMPED + stamp])
            )
            page = (names, variant(self.inputs, names), time.time(), response)
            age = max(self.age, self.leased_at - self.parts.as_of)
            finish(self.renders.write(self.name, self.entry, page, verdict.ttl, self.stale, self.parts, age))
            finish(self.renders.put_signposts(self.path, verdict.ttl + self.stale))
        else:
            finish(
                self.renders.decline(
                    self.name, self.entry, response.status_code in (301, 404, 410), response.status_code >= 500
                )
            )
        self.has_ended = True


def cache_page(
    timeout: float | None,
    *,
    cache: str | None = None,
    key_prefix: str | None = None,
    tags: Tags = (),
    stale: float = 0,
    follow: bool | str | None = None,
) -> Callable[[View], View]:
    """`tags` are format strings for the view's arguments, or a function that takes the request and those arguments.

    For `stale` seconds after the timeout, one request renders the page while the others get the old one. That request gets it too if its view raises.
    `follow` replaces the back end's option of that name.
    """
    if stale < 0:
        raise ValueError("stale must be at least 0")

    if follow:
        watch_queries()

    def decorate(view: View) -> View:
        # With another back end, as in tests, no tag could invalidate a page.
        plain = view if tags or follow else plain_cache_page(timeout, cache=cache, key_prefix=key_prefix)(view)

        def begin(request: Any, args: Any, kwargs: Any) -> Visit | None:
            verdict = Verdict(view, page_timeout=timeout, cache_alias=cache, key_prefix=key_prefix)
            if request.method not in ("GET", "HEAD") or not hasattr(caches[verdict.cache_alias], "renders"):
                return None
            names = tags(request, *args, **kwargs) if callable(tags) else [tag.format(*args, **kwargs) for tag in tags]
            if isinstance(tags, str) or isinstance(names, str):
                raise TypeError("tags must be a list of strings")
            return Visit(request, verdict, names, stale, follow)

        def serve(request: Any, /, *args: Any, **kwargs: Any) -> Any:
            if not (visit := begin(request, args, kwargs)):
                return plain(request, *args, **kwargs)
            try:
                with visit.guarding():
                    if (response := visit.cached_response()) is not None:
                        return response
                    with visit.rendering():
                        return visit.finish(view(request, *args, **kwargs))
            except Exception as error:  # noqa: BLE001 - it is raised again unless there is an old page
                return visit.old_page(error)

        async def serve_async(request: Any, /, *args: Any, **kwargs: Any) -> Any:
            if not (visit := begin(request, args, kwargs)):
                return await plain(request, *args, **kwargs)
            try:
                with visit.guarding(is_async=True):
                    if (response := await sync_to_async(visit.cached_response)()) is not None:
                        return response
                    with visit.rendering():
                        return await sync_to_async(visit.finish)(await view(request, *args, **kwargs))
            except Exception as error:  # noqa: BLE001 - it is raised again unless there is an old page
                return visit.old_page(error)

        return cast(View, functools.wraps(view)(serve_async if iscoroutinefunction(view) else serve))

    return decorate
