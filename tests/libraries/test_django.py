"""Pages, fragments, transactions, and the move from other back ends."""

import asyncio
import itertools
import pickle
import sys
import time
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from importlib import import_module
from types import SimpleNamespace
from typing import Any
from unittest import mock

import django.conf
import redis
from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django.contrib.sessions.backends.cache import SessionStore as StoredSession
from django.contrib.sessions.backends.signed_cookies import SessionStore
from django.core.cache import cache, caches
from django.core.cache.backends.redis import RedisCache
from django.core.cache.utils import make_template_fragment_key
from django.core.exceptions import BadRequest, ImproperlyConfigured, PermissionDenied
from django.db import connection, connections, transaction
from django.http import Http404, HttpResponse
from django.middleware.csrf import get_token
from django.template import engines
from django.template.response import SimpleTemplateResponse
from django.test import RequestFactory
from django.utils.cache import get_cache_key
from django.utils.functional import SimpleLazyObject
from django.views.decorators.cache import cache_page as plain_cache_page
from django.views.decorators.http import etag
from django_redis import get_redis_connection
from django_redis.cache import RedisCache as DjangoRedis
from larder_cache import AsyncCache, Cache, CacheError, WriteBehind, add_tags
from larder_cache._django_reads import Reads
from larder_cache.django import LarderCache, cache_page
from larder_cache.testing import AsyncMemoryClient, MemoryClient
from stage import (
    HERE,
    Server,
    User,
    cluster,
    folder,
    names,
    reserve_port,
    server,
    until,
)
from test_manual import file_of, write_django_app

numbers = itertools.count()


def url(port: int = 0) -> str:
    return f"redis://127.0.0.1:{port or server().port}"


def setUpModule() -> None:
    server().ask("ACL", "SETUSER", "site", "on", ">site", "~site:*", "+@all", "-@dangerous", "+info", "+role")
    backend = {"BACKEND": "larder_cache.django.LarderCache", "LOCATION": url(), "KEY_PREFIX": "site"}
    write_django_app(place := folder())
    sys.path.append(str(place))
    loader = ("django.template.loaders.locmem.Loader", {"product.html": "{{ product.price }}"})
    django.conf.settings.configure(
        SECRET_KEY="test", ALLOWED_HOSTS=["*"], INSTALLED_APPS=["larder_cache", "store"], DEFAULT_AUTO_FIELD="django.db.models.AutoField",
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": place / "db", "OPTIONS": {"init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=OFF"}}},
        TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates", "OPTIONS": {"loaders": [loader]}}],
        CACHES={
            "default": {**backend, "OPTIONS": {"USERNAME": "site", "PASSWORD": "site"}},
            "plain": backend,
            "compressed": {**backend, "OPTIONS": {"COMPRESSOR": "django_redis.compressors.zlib.ZlibCompressor"}},
            "hasty": {**backend, "LARDER": {"max_wait": 0.05}},
            "resting": {**backend, "LARDER": {"refresh_pause": 600}},
            "down": {**backend, "LOCATION": url(reserve_port()), "OPTIONS": {"IGNORE_EXCEPTIONS": True}},
            "valkey": {**backend, "LOCATION": url(server("valkey").port)},
            "memory": {**backend, "BACKEND": "larder_cache.django_testing.LarderMemoryCache"},
            "local": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"},
        },
    )
    django.setup()


def page(change: Callable[[Any, Any], object] = lambda *_: None, timeout: float = 600, **options: Any) -> Callable[..., bytes]:
    """Returns a function that requests a new page, whose content differs with each render."""

    @cache_page(timeout, **{"key_prefix": next(names), **options})
    def view(request: Any) -> HttpResponse:
        response = HttpResponse(str(next(numbers)))
        change(request, response)
        return response

    def get(method: str = "GET", user: object = None, **headers: str) -> bytes:
        request = RequestFactory().generic(method, "/", headers=headers)
        request.session = SessionStore(request.COOKIES.get("sessionid"))
        if user is not None:
            request.user = user
        return view(request).content

    return get


def elsewhere(work: Callable[[], Any]) -> Any:
    """Runs the work as another request of this process does, outside the caller's transaction."""
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(work)
        pool.submit(connections.close_all)
        return result.result()


def restore(file: str) -> None:
    """Stores the entries of a file as if they had just been written. architecture/formats.md describes the times in their headers."""
    for key, value in (line.split() for line in (HERE / file).read_text().splitlines() if not line.startswith("#")):
        entry = bytearray.fromhex(value)
        age = int(time.time() * 1000) - int.from_bytes(entry[28:36], "big")
        for start, end in [(28, 36), (36, 44), (50, 56)]:
            if moment := int.from_bytes(entry[start:end], "big"):
                entry[start:end] = (moment + age).to_bytes(end - start, "big")
        server().client.set(key, bytes(entry))


class Pages(unittest.TestCase):
    def test_browsers_must_revalidate_a_page_with_tags_unless_its_view_asks_otherwise(self) -> None:
        def view(headers: dict[str, str] | None = None, *layers: list[str]) -> Any:
            cached = lambda _: HttpResponse(str(len(renders.append(1) or renders)), headers=headers)
            for tags in layers:
                cached = cache_page(600, tags=tags, key_prefix=next(names))(cached)
            return lambda **sent: cached(RequestFactory().get("/", headers=sent))

        renders, tag = list[int](), next(names)
        for get in [view(None, [tag]), view(None, [tag], [])]:
            miss, hit = get(), get()
            assert miss.content == hit.content and miss["ETag"] == hit["ETag"]
            assert [(it["Cache-Control"], it.get("Expires")) for it in (miss, hit)] == [("no-cache", None)] * 2
            assert get(if_none_match=hit["ETag"]).status_code == 304
            cache.invalidate_tags(tag)
            assert [get(if_none_match=hit["ETag"]).status_code for _ in range(2)] == [200, 200]
        assert view({"Cache-Control": "max-age=5"}, [tag])()["Cache-Control"] == "max-age=5"
        assert view(None, [])()["Cache-Control"] == "max-age=600"

    def test_a_304_of_the_view_gives_the_browsers_copy_no_lifetime(self) -> None:
        view = cache_page(600, key_prefix=next(names))(etag(lambda _: "same")(lambda _: HttpResponse("page")))
        response = view(RequestFactory().get("/", headers={"If-None-Match": '"same"'}))
        assert (response.status_code, response["Cache-Control"], response.get("Expires")) == (304, "no-cache", None)

    def test_the_guides_page_is_invalidated_again_at_the_commit(self) -> None:
        views = import_module("store.views")
        with connection.schema_editor() as editor:
            editor.create_model(views.Product)
        product = views.Product.objects.create(price=10)

        def visit() -> bytes:
            return elsewhere(lambda: views.product(RequestFactory().get("/7"), number=product.pk).content)

        assert visit() == b"10.00"
        with transaction.atomic():
            product.price = 20
            product.save()
            assert visit() == b"10.00"
        assert visit() == b"20.00"

    def test_a_page_varies_on_its_user(self) -> None:
        users = [SimpleNamespace(is_authenticated=False), *(SimpleNamespace(pk=it, is_authenticated=True) for it in "ab")]
        for order, wrap in itertools.product([users, users[::-1]], [lambda it: it, lambda it: SimpleLazyObject(lambda: it)]):
            get = page()
            first, second = ([get(user=wrap(it)) for it in order] for _ in range(2))
            assert first == second and len(set(first)) == 3
        get = page(lambda _, response: response.headers.setdefault("Cache-Control", "public"))
        assert len({get(user=it) for it in users}) == 1
        get, nameless = page(), SimpleNamespace(is_authenticated=True)
        assert len({get(user=nameless), get(user=nameless), get(user=users[0])}) == 3

    def test_a_page_is_not_stored_if_its_view_has_logged_a_user_in(self) -> None:
        get = page(lambda request, _: setattr(request, "user", SimpleNamespace(pk=next(numbers), is_authenticated=True)))
        assert get() != get()

    def test_an_outer_value_inherits_the_tags_of_its_parts(self) -> None:
        parts, tag = Cache(server().client, next(names), local_ttl=600), next(names)
        self.addCleanup(parts.close)
        fragment = engines["django"].from_string("{% load larder_cache %}{% cache 600 part tag tags=tag %}{{ it }}{% endcache %}")

        def part() -> object:
            return parts.get_or_load("k", lambda _: add_tags(tag) or next(numbers), ttl=600)

        def late(_: Any) -> SimpleTemplateResponse:
            return SimpleTemplateResponse(fragment, {"tag": tag, "it": part})

        late_page = cache_page(600, key_prefix=next(names))(late)
        reads = [
            lambda: fragment.render({"tag": tag, "it": part}),
            lambda: late_page(RequestFactory().get("/")).render().content,
            page(lambda *_: fragment.render({"tag": tag, "it": part})),
            lambda: cache.get_or_set(tag, lambda: fragment.render({"tag": tag, "it": part}) and next(numbers)),
        ]
        for invalidate in [parts.invalidate_tags, lambda it: (cache.invalidate_tags(it), parts.invalidate("k"))]:
            old = [read() for read in reads]
            assert old == [read() for read in reads]
            invalidate(tag)
            assert not {read() for read in reads} & set(old)

    def test_each_invalidation_of_a_commit_is_repeated(self) -> None:
        user = User()
        for options in [user.login, {"USERNAME": user.name, "PASSWORD": user.name}]:
            for order in [(0, 1, 2), (1, 2, 0), (2, 0, 1)]:
                with self.subTest(options=options, order=order):
                    self.commit_in_an_outage(LarderCache(url(), {"KEY_PREFIX": next(names), "OPTIONS": options}), user, order)

    def commit_in_an_outage(self, backend: LarderCache, user: User, order: tuple[int, ...]) -> None:
        """The application's own hook raises, which makes Django drop the later ones."""
        steps = [lambda: backend.delete_on_commit("k"), lambda: backend.invalidate_tags_on_commit("t"), lambda: transaction.on_commit(lambda: 1 / 0)]
        page = f"{backend.key_prefix}:page"
        backend.set_many({"k": "old", "other": 1})
        server().ask("CACHE.SET", page, 1, "TTL", 600_000, "TAGS", 1, f"{backend.key_prefix}:t")
        user.forbid()
        with self.assertLogs("larder_cache") as logs, self.assertRaises(ZeroDivisionError), transaction.atomic():
            connection.cursor().execute("SELECT 1")
            for at in order:
                steps[at]()
            with suppress(KeyError), transaction.atomic():
                backend.delete_on_commit("other")
                raise KeyError
        assert sum("repeated in the background" in it for it in logs.output) == 2
        assert (backend.get("k"), "k" in backend, backend.get_many(["k", "other"]), backend.get_or_set("k", "new")) == (None, False, {"other": 1}, "new")
        user.allow()
        until(lambda: not server().client.exists(page) and backend.get_or_set("k", "new") == backend.get("k") == "new")

    def test_the_guides_fragment(self) -> None:
        render = engines["django"].from_string(file_of("django", "{% load")).render
        for end in [lambda: cache.invalidate_tags("menu"), lambda: cache.delete(make_template_fragment_key("menu", [7])), cache.clear, str]:
            number = next(numbers)
            assert [render({"number": 7, "menu": it}).strip() for it in [f"<{number}", "other"]] == [f"&lt;{number}"] * 2
            end()

    def test_private_responses_are_neither_shared_nor_waited_for(self) -> None:
        waits = cache.stats()["waits"]
        for change in [
            lambda _, response: response.headers.setdefault("Cache-Control", "private"),
            lambda _, response: response.headers.setdefault("Vary", "*"),
            lambda _, response: response.set_cookie("a"),
            lambda _, response: setattr(response, "status_code", 500),
            lambda request, _: get_token(request),
            lambda request, _: request.session.update({"a": 1}),
        ]:
            is_private = [True]
            get = page(lambda request, response, change=change, is_private=is_private: is_private and change(request, response))
            assert len({get() for _ in range(3)}) == 3
            is_private.clear()
            until(lambda get=get: len({get(), get()}) == 1)
        assert cache.stats()["waits"] == waits

    def test_each_variant_has_its_own_page(self) -> None:
        for header, get in [
            ("accept", page(lambda _, response: response.headers.setdefault("Vary", "Accept"))),
            ("cookie", page(lambda request, _: request.headers.get("Cookie"))),
            ("cookie", page(lambda request, _: request.META.get("HTTP_COOKIE"))),
            ("cookie", page(lambda request, _: dict(request.COOKIES))),
            ("authorization", page()),
            ("x-api-key", page(lambda request, _: request.headers.get("X-Api-Key"))),
            ("x-api-key", page(lambda request, _: request.META.get("HTTP_X_API_KEY"))),
        ]:
            first, second = ([get(), get(**{header: "a"}), get(**{header: "b"})] for _ in range(2))
            assert first == second and len({*first, get("POST")}) == 4

    def test_a_cached_variant_does_not_depend_on_the_first_one(self) -> None:
        meanwhile, seen, prefix = [], [], next(names)

        def change(_: Any, response: Any) -> None:
            response.headers["Vary"] = "Accept"
            seen.extend([meanwhile.pop()()] if meanwhile else [])

        get = page(change, key_prefix=prefix)
        get(accept="first")
        [first] = [it for it in server().client.keys(f"*cache_page.{prefix}.*") if server().client.getrange(it, 0, 1) == b"L\1"]
        second, waits = get(accept="second"), cache.stats()["waits"]
        server().client.delete(first)
        assert get(accept="second") == second
        meanwhile.append(lambda: get(accept="second"))
        get(accept="first")
        assert seen == [second] and cache.stats()["waits"] == waits

    def test_a_stale_page_is_served_for_a_pause_after_a_failed_render(self) -> None:
        for fail in [lambda _: 1 / 0, lambda response: setattr(response, "status_code", 503)]:
            steps = [fail, id]
            get = page(lambda _, response, steps=steps: steps.pop()(response), timeout=0.001, stale=600, cache="resting")
            old = get()
            time.sleep(0.01)
            with mock.patch("larder_cache._pages.log"):
                get()
            assert not steps and {get(), get()} == {old}

    def test_a_failed_view_serves_its_old_page_unless_it_refuses_the_request(self) -> None:
        def fail(*_: Any) -> None:
            if errors:
                raise errors[0]

        for error in [OSError, Http404, PermissionDenied, BadRequest]:
            errors, get = [], page(fail, timeout=0.001, stale=600, cache="resting")
            old = get()
            time.sleep(0.002)
            errors.append(error)
            if error is OSError:
                with self.assertLogs("larder_cache", "ERROR"):
                    assert get() == old
            for _ in range(2 * (error is not OSError)):
                self.assertRaises(error, get)

    def test_the_back_end_in_memory_answers_as_the_real_one(self) -> None:
        def play(alias: str) -> list[object]:
            it, (a, b, c), get = caches[alias], (next(names) for _ in range(3)), page(cache=alias, tags=["t"])
            first, lock = get(), it.lock(c, timeout=600)
            log = [get() == first, it.invalidate_tags_on_commit("t"), get() == first, it.add(a, 1, 600), it.add(a, 2), it.incr(a, 2), it.ttl(a) > 400]
            log += [it.touch(a, None), it.ttl(a), it.get_or_set(b, lambda: it.has_key(b)), it.get_or_set(b, 1), it.delete(b), it.ttl(b), it.touch(b)]
            log += [it.set_many({a: "x", b: None}), list(it.get_many([a, b, c]).values()), it.delete_on_commit(a), it.get(a, 0), it.delete_pattern(b)]
            log += [lock.acquire(), it.lock(c).acquire(blocking=False), lock.extend(1), lock.release(), lock.locked(), it.set(a, 1), it.clear(), it.get(a)]
            self.assertRaises(ValueError, it.incr, a)
            return log

        self.assertEqual(play("memory"), play("plain"))

    def test_a_page_whose_invalidation_has_failed_is_not_served(self) -> None:
        get = page(tags=["t"])
        old = get()
        server().ask("ACL", "SETUSER", "site", "-cache.invalidate")
        try:
            self.assertRaises(CacheError, cache.invalidate_tags, "t")
            assert len({old, get(), get()}) == 3
        finally:
            server().ask("ACL", "SETUSER", "site", "+cache.invalidate")
        until(lambda: old != get() == get())

    def test_a_page_varies_only_on_the_cookies_that_it_reads(self) -> None:
        sessions = [SessionStore(), SessionStore()]
        for user, session in enumerate(sessions):
            session["user"] = user
            session.save()
        for name, get in [
            ("sessionid", page(lambda request, _: request.session.get("user"))),
            ("theme", page(lambda request, _: (request.session.get("user"), request.COOKIES.get("theme")))),
            ("theme", page(lambda request, _: "theme" in request.COOKIES)),
        ]:
            cookies = ["", *(f"{name}={it.session_key}" for it in sessions)]
            pages = [{get(cookie=f"visitor={next(numbers)}; {own}") for _ in range(3)} for own in cookies]
            assert list(map(len, pages)) == [1, 1, 1] and len(set().union(*pages)) == 3

    def test_a_page_varies_on_whatever_it_reads_of_its_visitor(self) -> None:
        for name, read in [
            ("REMOTE_ADDR", lambda it: it.META["REMOTE_ADDR"]),
            ("GEOIP_CITY", lambda it: it.META["GEOIP_CITY"]),
            ("HTTP_X_KEY", lambda it: it.environ["HTTP_X_KEY"]),
            ("HTTP_X_KEY", lambda it: dict(it.META.items())["HTTP_X_KEY"]),
        ]:
            view = cache_page(600, key_prefix=next(names))(lambda request, read=read: HttpResponse(f"{read(request)} {next(numbers)}"))
            responses = [view(RequestFactory().get("/", **{name: it})) for it in "abab"]
            assert [it.content[:1] for it in responses] == [b"a", b"b"] * 2 and len({it.content for it in responses}) == 2
            assert all("private" in it["Cache-Control"] or it["Vary"] == "X-Key" for it in responses)

    def test_a_page_follows_the_key_and_the_content_of_its_session(self) -> None:
        def visit(view: Any, session: Any) -> str:
            request = RequestFactory().get("/")
            request.session = StoredSession(session.session_key)
            return view(request).content.decode()

        by_key, by_content, shared = (
            cache_page(600, key_prefix=next(names))(lambda request, read=read: HttpResponse(f"{read(request.session)} {next(numbers)}"))
            for read in [lambda it: it.session_key, lambda it: it.get("team"), bool]
        )
        ann, bob = StoredSession(), StoredSession()
        for session in [ann, bob]:
            session.create()
            assert visit(by_key, session) == visit(by_key, session) and visit(by_key, session).startswith(session.session_key)
        assert visit(shared, ann) == visit(shared, bob)
        for team in ["red", "blue"]:
            ann["team"] = team
            ann.save()
            assert visit(by_content, ann) == visit(by_content, ann) and visit(by_content, ann).startswith(team)
        ann.delete()
        assert visit(by_content, ann).startswith("None")

    def test_a_hit_tells_other_caches_that_it_depends_on_cookies(self) -> None:
        view = cache_page(600, key_prefix=next(names))(lambda request: HttpResponse(request.COOKIES.get("theme")))
        assert [view(RequestFactory().get("/"))["Vary"] for _ in range(2)] == ["Cookie"] * 2

    def test_djangos_own_keys_purge_all_variants(self) -> None:
        for alias in ["default", "plain", "valkey"]:
            one, prefix = caches[alias], next(names)
            get = page(lambda _, response: response.headers.setdefault("Vary", "Accept"), cache=alias, key_prefix=prefix)
            for purge in [
                lambda one=one, prefix=prefix: one.delete(get_cache_key(RequestFactory().get("/"), prefix, cache=one)),
                lambda one=one, prefix=prefix: one.delete_pattern(f"views.decorators.cache.cache_header.{prefix}.*"),
            ]:
                old = {get(accept=it) for it in "abab"}
                assert purge()
                new = {get(accept=it) for it in "baba"}
                assert len(old) == len(new) == 2 and not old & new

    def test_both_decorators_run_side_by_side(self) -> None:
        for headers in [{}, {"Vary": "Accept"}]:
            prefix, renders = next(names), []
            views = [it(600, key_prefix=prefix)(lambda _, headers=headers, renders=renders: HttpResponse(renders.append(1), headers=headers)) for it in [cache_page, plain_cache_page]]
            for view in views * 5:
                view(RequestFactory().get("/"))
            assert len(renders) == 3
            cache.delete(get_cache_key(RequestFactory().get("/"), prefix))
            views[0](RequestFactory().get("/"))
            assert len(renders) == 4

    def test_head_uses_the_page_of_get(self) -> None:
        get = page()
        assert get() == get("HEAD")

    def test_a_fresh_page_is_not_refreshed_early(self) -> None:
        get = page(key_prefix=(prefix := next(names)))
        old = get()
        [key] = [it for it in server().client.keys(f"*cache_page.{prefix}.*") if server().client.getrange(it, 0, 1) == b"L\1"]
        # The page was stored long ago, by a very slow render.
        server().client.setrange(key, 28, (1).to_bytes(8))
        server().client.setrange(key, 44, b"\xff" * 4)
        assert {get() for _ in range(3)} == {old}

    def test_a_lease_ends_however_its_render_ends(self) -> None:
        def template(**context: object) -> SimpleTemplateResponse:
            return SimpleTemplateResponse(engines["django"].from_string("{{ it }}"), context)

        def unpicklable() -> HttpResponse:
            response = HttpResponse()
            response.extra = lambda: None
            return response

        def fail(*_: object) -> None:
            raise RuntimeError

        waits = cache.stats()["waits"]
        for respond, use in [
            (fail, lambda *_: None),
            (unpicklable, lambda *_: None),
            (lambda: template(it=fail), lambda _, response: response.render()),
            (template, lambda request, _: request.close()),  # A middleware has replaced the response.
        ]:
            view = cache_page(600, key_prefix=next(names))(lambda _, respond=respond: respond())
            for request in [RequestFactory().get("/"), RequestFactory().get("/")]:
                with suppress(RuntimeError, AttributeError, pickle.PicklingError):
                    use(request, view(request))
        assert cache.stats()["waits"] == waits

    def test_pages_and_fragments_use_the_compressor(self) -> None:
        prefix, text = next(names), "row " * 10_000
        view = cache_page(600, cache="compressed", key_prefix=prefix)(lambda _: HttpResponse(f"{next(numbers)} {text}"))
        fragment = engines["django"].from_string("{% load larder_cache %}{% cache 600 " + prefix + " using='compressed' %}{{ it }}{% endcache %}")
        assert len({view(RequestFactory().get("/")).content for _ in "ab"}) == len({fragment.render({"it": text + it}) for it in "ab"}) == 1
        assert 0 < sum(map(server().client.strlen, server().client.keys(f"*.{prefix}.*"))) < len(text) / 10

    def test_requests_and_invalidations_during_a_render(self) -> None:
        meanwhile, seen = [lambda: cache.invalidate_tags("t")], []

        def change(*_: object) -> None:
            seen.extend([meanwhile.pop()()] if meanwhile else [])

        get = page(change, tags=["t"])
        assert len({get(), get(), get()}) == 2
        meanwhile.append(get := page(change, cache="hasty"))
        assert get() != seen[-1] == get(), "the page is cached beside a hung render"
        old = (get := page(change, timeout=0.001, stale=600))()
        meanwhile.append(get)
        until(lambda: get() != old)
        assert seen[-1] == old

    def test_a_nested_page_gives_its_tags_to_the_outer_one(self) -> None:
        waits, prefix = cache.stats()["waits"], next(names)
        inner = cache_page(600, key_prefix=prefix, tags=["inner"])(lambda _: HttpResponse(str(next(numbers))))
        for view in [cache_page(600, key_prefix=it)(inner) for it in [prefix, next(names)]]:
            old = view(RequestFactory().get("/")).content
            assert view(RequestFactory().get("/")).content == old
            cache.invalidate_tags("inner")
            assert view(RequestFactory().get("/")).content != old
        assert cache.stats()["waits"] == waits

    def test_async_views_and_late_renders(self) -> None:
        @cache_page(600, key_prefix=next(names))
        async def view(request: Any) -> SimpleTemplateResponse:
            return SimpleTemplateResponse(engines["django"].from_string("{{ late }}"), {})

        response = asyncio.run(view(RequestFactory().get("/")))
        response.context_data["late"] = "added"
        response.render()
        assert asyncio.run(view(RequestFactory().get("/"))).content == b"added"

    def test_an_outage_and_other_servers(self) -> None:
        with self.assertLogs("larder_cache"):
            for alias, renders in [("down", 2), ("valkey", 1), ("local", 1)]:
                get = page(cache=alias)
                fragment = engines["django"].from_string("{% load larder_cache %}{% cache None f using=alias %}{{ it }}{% endcache %}")
                assert len({get(), get()}) == len({fragment.render({"alias": alias, "it": it}) for it in "ab"}) == renders
        assert (caches["down"].get("k", 1), caches["down"].get_many("k"), caches["down"].set("k", 1)) == (1, {}, None)


class Sessions(unittest.TestCase):
    def test_a_session_outlasts_a_short_outage_and_a_long_one_holds_only_the_first_read(self) -> None:
        own = Server("--appendonly", "yes", "--appendfsync", "always")
        # A busy machine may take longer to start a server than a failover takes.
        self.enterContext(mock.patch("larder_cache._django_reads.WAIT", 600))
        self.enterContext(mock.patch("larder_cache._store.log"))
        for options in [{}, {"SOCKET_TIMEOUT": 5}, {"IGNORE_EXCEPTIONS": True}, {"IGNORE_EXCEPTIONS": True, "parser_class": "redis.connection.DefaultParser"}]:
            backend = LarderCache(url(own.port), {"OPTIONS": options})

            def session(key: str | None = None, backend: Any = backend) -> StoredSession:
                store = StoredSession(key)
                store._cache = backend
                return store

            first = session()
            first["user"] = 7
            first.save()
            own.kill()
            with ThreadPoolExecutor(1) as pool:
                user = pool.submit(session(first.session_key).get, "user")
                time.sleep(0.3)
                own.start()
                assert user.result() == 7

            own.kill()
            with mock.patch("larder_cache._django_reads.WAIT", 0):
                assert session(first.session_key).get("user") is None
            assert session(first.session_key).get("user") is None
            own.start()
            assert session(first.session_key).get("user") == 7

    def test_reads_that_wait_for_their_timeouts_do_not_use_up_the_repetitions(self) -> None:
        outcomes = [TimeoutError(), TimeoutError(), "session"]

        def read() -> Any:
            clock.return_value += 10
            return mock.Mock(side_effect=[outcomes.pop(0)])()

        with mock.patch("larder_cache._django_reads.now", return_value=0) as clock:
            assert Reads(mock.Mock(errors=(TimeoutError,)), "").of_session(read) == "session"


def backends() -> list[tuple[Any, User]]:
    """New back ends of both kinds, with and without IGNORE_EXCEPTIONS."""
    user = User()
    upper = {"USERNAME": user.name, "PASSWORD": user.name}
    ignoring = {"IGNORE_EXCEPTIONS": True}
    kinds = [user.login, upper, upper | ignoring, user.login | ignoring | {"parser_class": "redis.connection.DefaultParser"}]
    return [(LarderCache(url(), {"KEY_PREFIX": next(names), "OPTIONS": it}), user) for it in kinds]


DELETIONS = [lambda it, key: it.delete(key), lambda it, key: it.delete_many([key]), lambda it, key: it.delete_pattern(f"{key}*"), lambda it, _: it.clear()]


class Deletions(unittest.TestCase):
    def setUp(self) -> None:
        self.enterContext(mock.patch("larder_cache._store.log"))

    def test_each_is_repeated_at_the_end_of_a_transaction(self) -> None:
        for (one, _), delete, fails in itertools.product(backends(), DELETIONS, [False, True]):
            with suppress(KeyError), transaction.atomic():
                one.set("k", "old")
                delete(one, "k")
                assert elsewhere(lambda one=one: one.get_or_set("k", "meanwhile")) == "meanwhile"
                if fails:
                    raise KeyError
            # After a rollback, the rows that others have read are still the current ones.
            with transaction.atomic():
                assert one.get("k") == ("meanwhile" if fails else None)

    def test_a_failing_hook_from_before_the_first_statement_cancels_no_repetition(self) -> None:
        key = next(names)
        with suppress(ZeroDivisionError), transaction.atomic():
            transaction.on_commit(lambda: 1 / 0)
            cache.delete(key)
            elsewhere(lambda: cache.get_or_set(key, "old"))
        until(lambda: cache.get(key) is None)

    def test_a_transaction_does_not_read_what_others_cache_after_its_deletion(self) -> None:
        key, rows = next(names), Cache(server().client, next(names))
        with transaction.atomic():
            cache.delete(key)
            rows.invalidate_tags("t")
            elsewhere(lambda: [cache.get_or_set(key, "old"), rows.get_or_load(key, lambda _: "old", ttl=600, tags=["t"])])
            assert (cache.get(key), cache.get_or_set(key, "new"), rows.get_or_load(key, lambda _: "new", ttl=600)) == (None, "new", "new")
            rows.write_through("written", lambda _: "uncommitted", ttl=600)
            assert elsewhere(lambda: [cache.get(key), rows.get(key), rows.get("written")]) == ["old", "old", None]
        assert cache.get_or_set(key, "new") == cache.get(key) == "new"

    def test_a_transaction_does_not_read_what_others_build_from_the_old_value(self) -> None:
        key = next(names)

        def outer(value: str) -> str:
            return cache.get_or_set(key + "outer", lambda: cache.get_or_set(key, value), tags=["t"])

        with transaction.atomic():
            cache.delete(key)
            assert [elsewhere(lambda: outer("old")), outer("new"), elsewhere(lambda: outer("other"))] == ["old", "new", "old"]

    def test_a_transaction_keeps_the_token_or_counter_that_it_makes_after_its_deletion(self) -> None:
        def from_rows() -> int:
            return connection.cursor().execute("SELECT 1").fetchone()[0]

        for (one, _), delete, fails in itertools.product(backends(), DELETIONS, [False, True]):
            with suppress(KeyError), transaction.atomic():
                delete(one, "token")
                assert [one.get_or_set("token", lambda it=it: it) for it in "ab"] == ["a", "a"]
                assert elsewhere(lambda one=one: one.get("token")) is None
                if fails:
                    raise KeyError
            assert one.get("token") == (None if fails else "a")
            with transaction.atomic():
                one.delete_many(["count", "row", "again"])
                one.get_or_set("again", 1)
                delete(one, "again")
                assert (one.get_or_set("count", 0), one.incr("count"), one.get_or_set("row", from_rows)) == (0, 1, 1)
            assert one.get_many(["count", "row", "again"]) == {"count": 1}

    def test_a_page_goes_with_the_key_of_a_value_that_it_has_read(self) -> None:
        for alias in ["default", "plain", "memory"]:
            one, key = caches[alias], next(names)
            get = page(lambda *_, one=one, key=key: one.get_or_set(key, lambda: one.get_or_set(key + "inner", 1)), cache=alias)
            for delete in [one.delete, lambda key, one=one: one.delete_many([key])]:
                before = get()
                assert one.get(key) == 1
                delete(key)
                assert get() != before

    def test_a_transaction_stores_nothing_that_was_invalidated_since_it_began(self) -> None:
        rows = Cache(server().client, next(names), ttl=600)
        with transaction.atomic():
            connection.cursor().execute("SELECT 1")
            elsewhere(lambda: rows.invalidate("k"))
            assert (rows.get_or_load("k", str), rows.get("k")) == ("k", None)
        assert rows.get_or_load("k", str) == "k" and rows.stats()["refused_stores"] == 1

    def test_a_transaction_caches_no_refreshed_value_and_saves_no_queue(self) -> None:
        rows, saved = Cache(server().client, next(names)), []
        queue = WriteBehind(Cache(server().client, next(names)), saved.extend, ttl=600)
        queue.write("k", 1)
        with transaction.atomic():
            assert rows.refresh("k", lambda _: "uncommitted", ttl=600) == "uncommitted"
            assert elsewhere(lambda: rows.get("k")) is None
            self.assertRaisesRegex(RuntimeError, "transaction", queue.flush)
        queue.flush()
        assert [it.value for it in saved] == [1]

    def test_a_cache_repeats_its_invalidations_too(self) -> None:
        one = Cache(server().client, next(names))
        for invalidate in [one.invalidate, one.invalidate_tags, one.invalidate_matching]:
            with transaction.atomic():
                invalidate("k")
                one.get_or_load("k", str, ttl=600, tags=["k"])
            assert one.get("k") is None

    def test_a_repetition_at_the_commit_spares_later_writes_and_locks(self) -> None:
        for (one, _), delete in itertools.product(backends(), DELETIONS):
            other = RedisCache(url(), {"KEY_PREFIX": one.key_prefix})
            for write in [one.set, one.add, lambda key, value, one=one: one.set_many({key: value})]:
                with transaction.atomic():
                    delete(one, key := next(names))
                    write(key, "new")
                assert one.get(key) == "new"
            key = next(names)
            with transaction.atomic():
                assert one.add(key, "mine") and one.delete(key) and other.add(key, "next")
            assert one.get(key) == "next"

    def test_a_repetition_at_the_commit_deletes_what_another_thread_has_set_before_it(self) -> None:
        for (one, _), delete in itertools.product(backends(), DELETIONS):
            with transaction.atomic():
                delete(one, "k")
                elsewhere(lambda one=one: one.set("k", "the old row"))
            assert one.get("k") is None

    def test_each_is_queued_after_a_failure_and_spares_the_same(self) -> None:
        cases = [(*backend, delete) for delete in DELETIONS for backend in backends()]
        for one, user, delete in cases:
            user.allow()
            one.set_many({"k": "old", "k-written": "old"})
            one.add("k-lock", "mine", None)
            user.forbid()
            for key in ["k", "k-written", "k-lock"]:
                with suppress(redis.ResponseError):
                    delete(one, key)
            one.set("k-written", "new")
            assert one.get_many(["k", "k-written", "k-lock"]) == {"k-written": "new", "k-lock": "mine"}
        for _, user, _ in cases:
            user.allow()
        for one, _, _ in cases:
            until(lambda one=one: not one.renders.store.backlog.groups)
            assert one.get_many(["k", "k-written", "k-lock"]) == {"k-written": "new", "k-lock": "mine"}

    def test_the_failed_deletion_of_an_added_key_is_repeated_unless_another_process_has_taken_it(self) -> None:
        cases = [(*backend, delete) for delete in DELETIONS for backend in backends()]
        for one, user, delete in cases:
            user.allow()
            assert one.add("k-switch", "on", 600) and one.add("k-lock", 1, 600)
            user.forbid()
            for key in ["k-switch", "k-lock"]:
                with suppress(redis.ResponseError):
                    delete(one, key)
            assert one.get("k-switch") is None
            server().client.set(one.make_key("k-lock"), 1, ex=601)
        for _, user, _ in cases:
            user.allow()
        for one, _, _ in cases:
            until(lambda one=one: not one.renders.store.backlog.groups)
            assert one.get_many(["k-switch", "k-lock"]) == {"k-lock": 1}

    def test_no_repetition_ends_the_lock_that_another_process_has_taken_since(self) -> None:
        for (one, user), delete in itertools.product(backends(), DELETIONS):
            user.allow()
            other = LarderCache(url(), {"KEY_PREFIX": one.key_prefix})
            lock, switch = next(names), next(names)
            assert other.add(lock, "first", 600)
            with transaction.atomic():
                delete(one, lock)
                assert other.add(lock, "second", 600)
            assert other.get(lock) == "second" and other.add(switch, "on", 600)
            server().client.set(one.renders.store.backlog.markers.of(one.make_key(switch)), 1)
            user.forbid()
            for key in [lock, switch]:
                with suppress(redis.ResponseError):
                    delete(one, key)
            assert other.delete(lock) and other.add(lock, "third", 600)
            user.allow()
            until(lambda one=one: not one.renders.store.backlog.groups)
            assert other.get_many([lock, switch]) == {lock: "third"}

    def test_an_overflow_ends_all_values_but_no_session_or_lock(self) -> None:
        session, ended = (StoredSession.cache_key_prefix + it for it in ["kept", "ended"])
        for one, user in backends():
            other = LarderCache(url(), {"KEY_PREFIX": one.key_prefix})
            other.set_many({"queued": 1, "dropped": 1, "untouched": 1, session: 1, ended: 1})
            other.get_or_set("tagged", 1, tags=["t"])
            lock = other.lock("token", timeout=600)
            assert other.add("lock", 1, 600) and lock.acquire()
            user.forbid()
            with mock.patch("larder_cache._backlog.BYTES_MAX", 220):
                for key in ["queued", ended, "dropped"]:
                    with suppress(redis.ResponseError):
                        one.delete(key)
                assert one.get_many(["dropped", "untouched", session, ended]) == {session: 1}
            user.allow()
            until(lambda one=one: not one.renders.store.backlog.groups)
            assert other.get_many(["queued", "dropped", "untouched", "lock", session, ended]) == {"lock": 1, session: 1}
            assert other.get_or_set("tagged", 2, tags=["t"]) == 2 and lock.owned()

    def test_a_session_and_an_overwritten_key_are_no_locks_although_add_has_created_them(self) -> None:
        cases = [(*backend, delete) for delete in DELETIONS for backend in backends()]
        keys = [StoredSession.cache_key_prefix + "key", "k"]
        for one, user, delete in cases:
            user.allow()
            assert one.add(keys[0], {"user": 7}) and one.add("k", 1)
            one.set("k", 5)
            user.forbid()
            for key in keys:
                with suppress(redis.ResponseError):
                    delete(one, key)
            assert one.get_many(keys) == {} and not one.touch("k")
            for count in [one.incr, one.decr]:
                self.assertRaises(ValueError, count, "k")
        for _, user, _ in cases:
            user.allow()
        for one, _, _ in cases:
            until(lambda one=one: not one.renders.store.backlog.groups)
            assert one.get_many(keys) == {}

    def test_a_repeated_pattern_spares_a_key_that_is_written_during_its_pass(self) -> None:
        one, user = backends()[0]
        one.set_many({"k": "old", "k-written": "old"})
        one.add("k-lock", "mine", None)
        store = one._engines.values.store
        delete_found = store.delete_found

        async def after_a_write(*arguments: Any) -> int:
            one.set("k-written", "new")
            user.allow()
            return await delete_found(*arguments)

        user.forbid()
        with self.assertRaises(redis.ResponseError):
            one.delete_pattern("k*")
        with mock.patch.object(store, "delete_found", after_a_write):
            until(lambda: not store.backlog.groups)
        assert one.get_many(["k", "k-written", "k-lock"]) == {"k-written": "new", "k-lock": "mine"}

    def test_clear_deletes_only_the_back_ends_keys(self) -> None:
        others = {"celery": 1, "blog:1:k": 1, "shop:eu:1:k": 1, ":other": 1}
        hashed = {"KEY_FUNCTION": lambda key, prefix, version: f"hashed:{version}:{hash(key)}"}
        for kind, params, options in itertools.product(["larder", "valkey"], [{}, {"KEY_PREFIX": "shop"}, {"KEY_PREFIX": "s*", "VERSION": "v2"}, hashed], [{}, {"SOCKET_TIMEOUT": 99}]):
            client = server(kind).client
            client.mset(others)
            one = LarderCache(url(server(kind).port), {**params, "OPTIONS": options})
            one.set("k", 1)
            one.set("k", 1, version=12)
            assert one.clear() and not one.get("k") and not one.get("k", version=12) and client.delete(*others) == len(others)
        self.assertRaisesRegex(ImproperlyConfigured, "fixed prefix", LarderCache(url(), {"KEY_FUNCTION": lambda key, *_: key}).clear)


class Refreshes(unittest.TestCase):
    def test_a_refresh_releases_its_own_connection_and_not_its_callers(self) -> None:
        opened = []

        def load(_: str) -> None:
            connection.ensure_connection()
            opened.append(connections["default"])

        def is_released() -> bool:
            return [bool(it.connection) for it in opened[-2:]] == [True, False]

        async def scene() -> None:
            async with ThreadSensitiveContext():
                async with AsyncCache(client := AsyncMemoryClient(), "c", background_refresh=True, max_wait=600) as one:
                    for _ in range(2):
                        await one.get_or_load("k", sync_to_async(load), ttl=1, stale=600)
                        client.advance(2)
                assert len(opened) == 4 and is_released()
                await sync_to_async(connections.close_all)()

        with Cache(client := MemoryClient(), "c", background_refresh=True, max_wait=600) as one:
            for _ in range(2):
                one.get_or_load("k", load, ttl=1, stale=600)
                client.advance(2)
        assert len(opened) == 2 and is_released()
        asyncio.run(scene())


class Moving(unittest.TestCase):
    def test_the_pages_and_fragments_of_release_0_5_are_served_until_invalidated(self) -> None:
        @cache_page(600, key_prefix="released", tags=["released"])
        def view(request: Any) -> HttpResponse:
            return HttpResponse("new", headers={"Vary": "Accept"})

        def get(accept: str) -> str:
            return view(RequestFactory().get("/", headers={"accept": accept})).content.decode()

        fragment = engines["django"].from_string('{% load larder_cache %}{% cache 600 released 7 tags="released" %}new{% endcache %}')
        restore("cached-pages-0.5.txt")
        assert [get("text/html"), get("text/plain")] == ["0.5 text/html", "0.5 text/plain"]
        # Later versions of Django give a fragment another key.
        assert fragment.render() == "0.5 fragment" or django.VERSION >= (6,)
        assert get("text/csv") == "new"
        cache.invalidate_tags("released")
        assert [get("text/html"), get("text/plain"), fragment.render()] == ["new"] * 3

    def test_each_step_of_the_switch_runs_beside_the_next(self) -> None:
        formats = {"COMPRESSOR": "django_redis.compressors.zlib.ZlibCompressor", "SERIALIZER": "django_redis.serializers.json.JSONSerializer"}
        for kind, options in [(RedisCache, {}), (DjangoRedis, {"CLIENT_CLASS": "django_redis.client.DefaultClient"}), (DjangoRedis, formats)]:
            params = {"KEY_PREFIX": next(names), "OPTIONS": options}
            old, first, second = kind(url(), params), LarderCache(url(), {**params, "LARDER": {"take_leases": False}}), LarderCache(url(), params)
            for (one, other), value in itertools.product([(old, first), (first, old), (first, second), (second, first)], [7, True, "long" * 50]):
                key = next(names)
                assert one.get_or_set(key, lambda other=other, key=key, value=value: other.get(key, value)) == other.get(key) == value
            second.get_or_set("k", lambda first=first: first.delete("k"))
            assert "k" not in second

    def test_the_methods_of_django_redis(self) -> None:
        for one in [caches["default"], caches["plain"], caches["valkey"]]:
            one.delete("b")
            one.set_many({"a1": 1, "a2": 2}, 600)
            assert one.set("b", 1, None, nx=True) and not one.set("b", 2, nx=True)
            assert 0 < one.ttl("a1") <= 600 and one.ttl("b") is None
            assert one.delete_pattern("a?") == 2 and one.ttl("a1") == 0 and "b" in one
            with one.lock("lock", timeout=600):
                assert not one.lock("lock").acquire(blocking=False)
            key = next(names)
            assert one.set(key, 1.5) is True and one.incr(key) == 2.5 and list(one.iter_keys(key)) == [key]
            assert one.persist(key) and one.ttl(key) is None and one.delete_many([key]) == 1
            assert not one.set(key, 1, xx=True) and one.incr(key, ignore_key_check=True) == 1 == one.delete(key)
            assert one.sadd(key, 7, "a") == 2 and one.smembers(key) == {7, "a"} and one.delete(key)
            assert isinstance(one, LarderCache)
        assert get_redis_connection().acl_whoami() == "site"

    def test_a_lock_keeps_fractions_of_a_second(self) -> None:
        for one in [cache, caches["plain"]]:
            key = next(names)
            assert one.set(key, 1, 600.9, nx=True)
            # A slow machine can only lower the time that is left.
            until(lambda one=one, key=key: one.delete(key) and one.set(key, 1, 600.9, nx=True) and one.pttl(key) > 600_000)

    def test_django_redis_takes_a_lease_for_a_missing_key(self) -> None:
        for one, (call, result, left) in itertools.product([cache, caches["plain"]], [
            (lambda it, key: (it.get(key, 0), it.get_many([key]), key in it, it.ttl(key), it.pttl(key)), (0, {}, False, 0, 0), "loaded"),
            (lambda it, key: it.add(key, "added"), True, "added"),
            (lambda it, key: it.set(key, "set", xx=True), False, None),
            (lambda it, key: it.touch(key, None), False, None),
            (lambda it, key: it.expire(key, 600), False, None),
            (lambda it, key: it.incr(key, ignore_key_check=True), 1, 1),
            (lambda it, key: self.assertRaises(ValueError, it.incr, key), None, None),
        ]):
            key, seen = next(names), []
            one.get_or_set(key, lambda one=one, key=key, call=call, seen=seen: seen.append(call(one, key)) or "loaded")
            assert (seen, one.get(key)) == ([result], left)

    def test_a_back_end_for_each_request_opens_no_connection(self) -> None:
        for options in [{}, {"socket_timeout": 99}, {"SOCKET_TIMEOUT": 99}]:
            ids = {LarderCache(url(), {"OPTIONS": options}).client.get_client().client_id() for _ in range(3)}
            assert len(ids) == 1

    def test_the_options_work_without_django_redis(self) -> None:
        with mock.patch("larder_cache.django.on_django_redis", lambda: None):
            one = LarderCache(url(), {"KEY_PREFIX": "site", "OPTIONS": {"USERNAME": "site", "PASSWORD": "site", "PICKLE_VERSION": 4}})
            key = next(names)
            assert one.get_or_set(key, [1]) == cache.get(key) == [1] and one.client.get_client().acl_whoami() == "site"
            self.assertRaisesRegex(ImproperlyConfigured, "CLOSE_CONNECTION", LarderCache, url(), {"OPTIONS": {"CLOSE_CONNECTION": True}})
            self.assertRaisesRegex(TypeError, "django-redis", one.set, key, 1, xx=True)

    def test_the_options_of_django_redis(self) -> None:
        options = {"SENTINELS": [("127.0.0.1", cluster().sentinel)], "SOCKET_TIMEOUT": 99, "CONNECTION_POOL_KWARGS": {"max_connections": 3}}
        one = LarderCache("redis://mymaster/0", {"OPTIONS": {"CLIENT_CLASS": "django_redis.client.SentinelClient", **options}})
        pool = one.client.get_client().connection_pool
        assert (one.get_or_set("k", 1), one.get("k"), pool.max_connections, pool.connection_kwargs["socket_timeout"]) == (1, 1, 3, 99)
        for name in ["ShardClient", "HerdClient"]:
            self.assertRaisesRegex(ImproperlyConfigured, name, LarderCache, url(), {"OPTIONS": {"CLIENT_CLASS": f"django_redis.client.{name}"}})
