"""The site that long_frameworks.py runs under gunicorn."""

import os
from typing import Any
from urllib.request import urlopen

from django.conf import settings
from django.contrib import auth
from django.core.cache import cache
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.middleware.csrf import get_token
from django.urls import path
from larder_cache.django import cache_page

settings.configure(
    SECRET_KEY="test", ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__,
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions"],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
    ],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}},
    CACHES={"default": {"BACKEND": "larder_cache.django.LarderCache", "LOCATION": os.environ["LARDER_URL"], "LARDER": {"max_wait": 20}}},
)
application = get_wsgi_application()
call_command("migrate", verbosity=0)
connection.close()


def read(row: str) -> str:
    with urlopen(f"{os.environ['ORIGIN']}/{row}") as response:
        return response.read().decode()


def log_in(request: Any, name: str) -> HttpResponse:
    auth.login(request, auth.get_user_model().objects.create(username=name))
    return HttpResponse(request.session.session_key)


urlpatterns = [
    path("item/<row>", cache_page(600, tags=["{row}"], stale=600)(lambda request, row: HttpResponse(read(row)))),
    path("me", cache_page(600)(lambda request: HttpResponse(f"{request.user} {read('me')}"))),
    path("form", cache_page(600)(lambda request: HttpResponse(get_token(request)))),
    path("invalidate", lambda request: HttpResponse(cache.invalidate_tags(request.GET["tag"]))),
    path("login/<name>", log_in),
]
