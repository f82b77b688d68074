"""The site that sites.py starts, with Larder's back end and `cache_page`, or with Django's own."""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from types import SimpleNamespace
from typing import Any
from urllib.request import urlopen

import redis
from django.conf import settings
from django.contrib import auth
from django.core.asgi import get_asgi_application
from django.core.cache import cache
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.db import transaction
from django.http import Http404, HttpResponse, HttpResponseRedirect
from django.middleware.csrf import get_token
from django.template.response import TemplateResponse
from django.urls import path
from django.utils.cache import get_cache_key
from django.views.decorators.cache import cache_page as own_cache_page
from larder_cache import Cache
from larder_cache.django import cache_page as larder_cache_page

IS_OWN = os.environ["SIDE"] == "own"
BACKEND = "django.core.cache.backends.redis.RedisCache" if IS_OWN else "larder_cache.django.LarderCache"
TEMPLATES = {"row.html": "{{ row }}", "visitor.html": "{% if user.is_authenticated %}user{% endif %} {{ row }}"}
LOADING = {"loaders": [("django.template.loaders.locmem.Loader", TEMPLATES)], "context_processors": ["django.contrib.auth.context_processors.auth"]}
cache_page = own_cache_page if IS_OWN else larder_cache_page

settings.configure(
    SECRET_KEY="test", ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__,
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions"],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        f"{__name__}.token_login",
    ],
    TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates", "OPTIONS": LOADING}],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}},
    CACHES={"default": {"BACKEND": BACKEND, "LOCATION": os.environ["LARDER_URL"], "LARDER": {"max_wait": 20, "request_timeout": 5}}},
)
rows = Cache(redis.Redis.from_url(os.environ["LARDER_URL"]), "row")
offers = Cache(redis.Redis.from_url(os.environ["LARDER_URL"]), "offer")


def token_login(respond: Any) -> Any:
    def middleware(request: Any) -> Any:
        if name := request.headers.get("X-Token"):
            request.user = SimpleNamespace(pk=name, username=name, is_authenticated=True)
        return respond(request)

    return middleware


application, asgi = get_wsgi_application(), get_asgi_application()


def read(row: str) -> str:
    with urlopen(f"{os.environ['ORIGIN']}/{row}") as response:
        return response.read().decode()


def log_in(request: Any, name: str) -> HttpResponse:
    auth.login(request, auth.get_user_model().objects.create(username=name))
    return HttpResponse(request.session.session_key)


def page(request: Any, row: str) -> HttpResponse:
    if row in ("missing", "moved", "private"):
        text = read(row)
        if row == "missing":
            raise Http404
        return HttpResponseRedirect("/") if row == "moved" else HttpResponse(f"user={request.COOKIES['user']}; {text}", headers={"Cache-Control": "private"})
    # The template reads the row, as with a lazy query.
    return TemplateResponse(request, "visitor.html" if row == "visitor" else "row.html", {"row": lambda: read(row)})


async def async_page(request: Any, row: str) -> HttpResponse:
    return HttpResponse(await asyncio.to_thread(read, row))


def value(request: Any, row: str) -> HttpResponse:
    """Larder's side uses the library with its default arguments."""

    def load(_: object = None) -> dict[object, Any]:
        return {"text": read(row), 7: (Decimal("1.10"), b"\xff")}

    ttl = 3 if row.startswith("short") else 600
    found = cache.get_or_set(row, load, ttl) if IS_OWN else rows.get_or_load(row, load, ttl=ttl, tags=[row])
    return HttpResponse(f"{found['text']} {found[7]}")


def save(request: Any, row: str) -> HttpResponse:
    """Another visitor comes between the invalidation and the commit."""
    with transaction.atomic(), ThreadPoolExecutor() as visitor:
        cache.delete(row) if IS_OWN else rows.invalidate_tags(row)
        visitor.submit(value, request, row).result()
        read(f"commit/{row}")
    return HttpResponse()


def offer(request: Any, row: str) -> HttpResponse:
    """A value in another cache, which is built from the row's."""

    def load(_: object = None) -> str:
        return value(request, row).content.decode()

    return HttpResponse(cache.get_or_set(f"offer:{row}", load, 600) if IS_OWN else offers.get_or_load(row, load, ttl=600))


def change(request: Any, row: str) -> HttpResponse:
    """Invalidates the row's key, or its tag through the other cache. With `late`, a visitor comes before a commit that no hook reports."""
    if "late" not in request.GET:
        read(f"commit/{row}")
    if IS_OWN:
        cache.delete(row)
    elif "tag" in request.GET:
        offers.invalidate_tags(row)
    else:
        rows.invalidate(row)
    if "late" in request.GET:
        offer(request, row)
        read(f"commit/{row}")
    return HttpResponse()


def purge(request: Any) -> HttpResponse:
    request.path, request.META["QUERY_STRING"] = request.GET["path"], ""
    return HttpResponse(cache.delete(get_cache_key(request)))


urlpatterns = [
    path("page/short<row>", cache_page(3)(lambda request, row: page(request, f"short{row}"))),
    path("page/<row>", cache_page(600)(page)),
    path("async/<row>", cache_page(600)(async_page)),
    path("purge", purge),
    path("value/<row>", value),
    path("outer/<row>", cache_page(600)(value)),
    path("save/<row>", save),
    path("offer/<row>", cache_page(600)(offer)),
    path("change/<row>", change),
    path("account", cache_page(600)(lambda request: HttpResponse(f"user={request.user.username};"))),
    path("item/<row>", larder_cache_page(600, tags=["{row}"], stale=600)(lambda request, row: HttpResponse(read(row)))),
    path("me", cache_page(600)(lambda request: HttpResponse(f"{request.user} {read('me')}"))),
    path("form", cache_page(600)(lambda request: HttpResponse(get_token(request)))),
    path("invalidate", lambda request: HttpResponse(cache.invalidate_tags(request.GET["tag"]))),
    path("login/<name>", log_in),
]

if __name__ == "__main__":
    call_command("migrate", verbosity=0)
