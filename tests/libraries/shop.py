"""A Django site for one region. Its database is a folder with a file for each page. Arguments: its port, the cache's port, that folder."""

import sys
from pathlib import Path
from socketserver import ThreadingMixIn
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer, make_server

from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path
from larder_cache.django import cache_page

PORT, CACHE_PORT, ROWS = int(sys.argv[1]), int(sys.argv[2]), Path(sys.argv[3])
settings.configure(
    SECRET_KEY="test", ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__,
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    CACHES={"default": {"BACKEND": "larder_cache.django.LarderCache", "LOCATION": f"redis://127.0.0.1:{CACHE_PORT}"}},
)


@cache_page(3600, tags=["page:{name}"])
def page(_request: HttpRequest, name: str) -> HttpResponse:
    return HttpResponse(str((ROWS / name).stat().st_size))


def change(_request: HttpRequest, name: str) -> HttpResponse:
    with (ROWS / name).open("a") as row:
        row.write("+")
    cache.invalidate_tags(f"page:{name}")
    return HttpResponse()


def log_in(request: HttpRequest, name: str) -> HttpResponse:
    request.session["user"] = name
    request.session.save()
    return HttpResponse(request.session.session_key)


def user(request: HttpRequest) -> HttpResponse:
    return HttpResponse(request.session.get("user", ""))


def lock(request: HttpRequest) -> HttpResponse:
    report = cache.lock("lock:report", timeout=600)
    is_taken = report.acquire(blocking=False)
    if is_taken and "release" in request.GET:
        report.release()
    return HttpResponse(str(is_taken))


urlpatterns = [path("page/<name>", page), path("change/<name>", change), path("log-in/<name>", log_in), path("user", user), path("lock", lock)]


class Server(ThreadingMixIn, WSGIServer):
    daemon_threads = True


class Quiet(WSGIRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


make_server("127.0.0.1", PORT, get_wsgi_application(), Server, Quiet).serve_forever()
