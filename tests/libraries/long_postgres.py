"""The guide's Django and Flask examples on PostgreSQL with a pool of four, and the shutdown of their servers."""

import glob
import itertools
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
import unittest
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from urllib.parse import urlencode
from urllib.request import HTTPCookieProcessor, build_opener

from sites import DJANGO, listens, stop
from stage import (
    PATIENCE,
    ROOT,
    Server,
    User,
    cleanup,
    folder,
    names,
    reserve_port,
    server,
    spawn,
    until,
)
from test_manual import file_of, write_django_app

SECONDS = 300
PRODUCTS = 8
# With the guide's TTL, five minutes would see too few refreshes.
SHORT_TTL = "ttl=1,"
SITE = """
import os, redis
from django.conf import settings
from django.core.wsgi import get_wsgi_application
contrib = ["admin", "auth", "contenttypes", "sessions", "messages"]
settings.configure(
    SECRET_KEY="test", ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__, STATIC_URL="/static/", DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    INSTALLED_APPS=[*(f"django.contrib.{it}" for it in contrib), "store"],
    MIDDLEWARE=[f"django.contrib.{it}" for it in ["sessions.middleware.SessionMiddleware", "auth.middleware.AuthenticationMiddleware", "messages.middleware.MessageMiddleware"]],
    TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates", "DIRS": ["."], "APP_DIRS": True, "OPTIONS": {"context_processors": [
        "django.template.context_processors.request", "django.contrib.auth.context_processors.auth", "django.contrib.messages.context_processors.messages"]}}],
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "test", "HOST": "127.0.0.1", "PORT": os.environ["PGPORT"],
                           "OPTIONS": {"pool": {"min_size": 4, "max_size": 4}}}},
    CACHES={"default": {"BACKEND": "larder_cache.django.LarderCache", "LOCATION": os.environ["LARDER_URL"]}},
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    LOGGING={"version": 1, "disable_existing_loggers": False, "handlers": {"all": {"class": "logging.StreamHandler"}}, "root": {"handlers": ["all"]}},
)
application = get_wsgi_application()
from django.contrib import admin, auth
from django.core.management import call_command
from django.db.models.signals import post_save
from django.http import HttpResponse
from django.urls import path
from larder_cache import Cache
from store.views import Product, product

rows = Cache(redis.Redis.from_url(os.environ["LARDER_URL"]), "row", background_refresh=True)
row = rows.cached("{number}", ttl=1, stale=30)(lambda number: Product.objects.values().get(pk=number))
post_save.connect(lambda instance, **_: row.invalidate(instance.pk), Product, weak=False)
admin.site.register(Product)
urlpatterns = [path("admin/", admin.site.urls), path("<int:number>", product), path("row/<int:number>", lambda _, number: HttpResponse(row(number)["price"]))]

if __name__ == "__main__":
    call_command("migrate", run_syncdb=True, verbosity=0)
    auth.get_user_model().objects.create_superuser("admin", password="test")
    Product.objects.bulk_create(Product(pk=it, price=0) for it in range(1, 100))
"""
FLASK_TABLE = """
from app import *
with app.app_context():
    db.create_all()
    db.session.add_all(Product(id=it, price=0) for it in range(1, 100))
    db.session.commit()
"""
FLASK_EARLY = """
from concurrent.futures import ThreadPoolExecutor

def visit(number):
    return ThreadPoolExecutor().submit(lambda: app.test_client().get(f"/{number}").text).result()

with app.app_context():
    price.invalidate(1)
    db.get_or_404(Product, 1).price = 2
    assert visit(1) == "0.00"
    db.session.commit()
assert visit(1) == "2.00"
"""
ENDING = """
import contextlib, os, redis.asyncio
from larder_cache import AsyncCache, Cache, CacheError
blocking, awaited = Cache(redis.Redis.from_url(os.environ["URL"]), os.environ["NAME"]), AsyncCache(redis.asyncio.Redis.from_url(os.environ["URL"]), os.environ["NAME"])

def wsgi(_, respond):
    with contextlib.suppress(CacheError):
        blocking.invalidate("a", "b")
    respond("200 OK", [])
    return []

async def asgi(scope, receive, send):
    with contextlib.suppress(CacheError):
        blocking.invalidate("a")
    with contextlib.suppress(CacheError):
        await awaited.invalidate("b")
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body"})
"""
# Django opens its cache on a thread that cannot set a handler, and this request fails only after the signal.
LATE = """
import contextlib, os, time, django.conf, django.core.asgi, django.core.cache, django.http, django.urls
backend = {"BACKEND": "larder_cache.django.LarderCache", "LOCATION": os.environ["URL"], "KEY_FUNCTION": lambda key, *_: os.environ["NAME"] + ":" + key}
django.conf.settings.configure(ROOT_URLCONF="late", ALLOWED_HOSTS=["*"], CACHES={"default": backend})

def view(_):
    django.core.cache.cache.get("a")
    os.kill(os.getpid(), 15)
    time.sleep(0.5)
    with contextlib.suppress(Exception):
        django.core.cache.cache.delete_many(["a", "b"])
    return django.http.HttpResponse()

urlpatterns, asgi = [django.urls.path("", view)], django.core.asgi.get_asgi_application()
"""


@cache
def project():
    place = folder()
    packages = [*DJANGO.split(), "flask==3.1.*", "flask-sqlalchemy==3.1.*", "psycopg[binary,pool]==3.*", ROOT / "clients/python"]
    subprocess.run([sys.executable, "-m", "pip", "--quiet", "install", "--no-compile", "--target", place / "packages", *packages], check=True)
    write_django_app(place)
    flask = file_of("python", "# app.py")
    assert "ttl=60," in flask
    for name, text in {"website.py": SITE, "app.py": flask.replace("ttl=60,", SHORT_TTL), "product.html": "{{ product.price }}", "ending.py": ENDING, "late.py": LATE}.items():
        (place / name).write_text(text)
    return place


def postgres(*settings: str):
    """Returns the port of a new server, which refuses to run as root."""
    initdb = shutil.which("initdb") or max(glob.glob("/usr/lib/postgresql/*/bin/initdb"), default=None)
    assert initdb, "install PostgreSQL (Debian: postgresql)"
    place, port, user = folder(), reserve_port(), "nobody" if os.geteuid() == 0 else None
    if user:
        shutil.chown(place, user)
    options, programs = {"user": user, "cwd": place, "stdout": subprocess.DEVNULL}, os.path.dirname(os.path.realpath(initdb))
    subprocess.run([f"{programs}/initdb", "--no-sync", "--auth=trust", "--username=test", "--encoding=UTF8", "data"], check=True, **options)
    process = spawn([f"{programs}/postgres", "-F", "-D", "data", "-h", "127.0.0.1", "-p", port, "-k", place, *settings], stderr=subprocess.DEVNULL, **options)
    cleanup.callback(lambda: (process.send_signal(signal.SIGINT), process.wait(PATIENCE)))
    until(lambda: subprocess.run([f"{programs}/pg_isready", "-h", "127.0.0.1", "-p", str(port)], check=False, **options).returncode == 0)
    return port


def serve(command, env, log):
    port = reserve_port()
    with log.open("w") as file:
        process = spawn([sys.executable, "-m", *f"{command}{port}".split()], cwd=project(), env=env, stdout=subprocess.DEVNULL, stderr=file)
    cleanup.callback(stop, process)
    until(lambda: listens(port))
    return process, f"http://127.0.0.1:{port}"


class Browser:
    """Any status but a success raises."""

    def __init__(self, site):
        self.site, self.opener = site, build_opener(HTTPCookieProcessor())

    def open(self, path, form=None):
        with self.opener.open(self.site + path, form and urlencode(form).encode(), PATIENCE) as response:
            return response.read().decode()

    def submit(self, path, **form):
        token = re.search(r'name="csrfmiddlewaretoken" value="(\w+)"', self.open(path))[1]
        self.open(path, {**form, "csrfmiddlewaretoken": token})


class Traffic:
    """A response is stale if its price is lower than the one whose save had been answered when its request began."""

    def __init__(self, name, site, paths):
        self.name, self.site, self.paths, self.prices, self.counts = name, site, paths, Counter(), Counter()

    def read(self, has_ended, seed):
        draw, browser = random.Random(seed), Browser(self.site)
        while not has_ended.wait(0.02):
            saved = self.prices[number := 1 + draw.randrange(PRODUCTS)]
            price = float(browser.open(draw.choice(self.paths).format(number)))
            assert price >= saved, (self.name, number, price, saved)
            self.counts[seed] += 1

    def write(self, has_ended, save):
        # The other half is never saved, so it expires and is refreshed.
        for number in itertools.cycle(range(1, 1 + PRODUCTS // 2)):
            if has_ended.wait(0.3):
                return
            save(number, self.prices[number] + 1)
            self.prices[number] += 1


class Postgres(unittest.TestCase):
    def test_the_guides_examples_with_a_pool_of_four(self):
        place, port, larder = project(), postgres(), Server()
        env = {
            "PYTHONPATH": str(place / "packages"), "PGPORT": str(port), "LARDER_URL": f"redis://127.0.0.1:{larder.port}",
            "FLASK_SQLALCHEMY_DATABASE_URI": f"postgresql+psycopg://test@127.0.0.1:{port}/postgres",
            "FLASK_SQLALCHEMY_ENGINE_OPTIONS": json.dumps({"pool_size": 4, "max_overflow": 0}),
        }
        for arguments in [["website.py"], ["-c", FLASK_TABLE]]:
            subprocess.run([sys.executable, *arguments], cwd=place, env=env, check=True)
        logs = [place / "django.log", place / "flask.log"]
        sites = [serve(f"gunicorn {it} --workers 2 --threads 6 --log-level warning --bind 127.0.0.1:", env, log)[1] for it, log in zip(["website", "app:app"], logs)]
        admin, clerk = map(Browser, sites)
        admin.submit("/admin/login/", username="admin", password="test", next="/admin/")
        traffic = {
            Traffic("Django", sites[0], ["/{}", "/row/{}"]): lambda number, price: admin.submit(f"/admin/store/product/{number}/change/", price=price),
            Traffic("Flask", sites[1], ["/{}"]): lambda number, price: clerk.open(f"/{number}", {"price": price}),
        }
        has_ended = threading.Event()
        with ThreadPoolExecutor(20) as pool:
            runs = [pool.submit(it.read, has_ended, seed) for it in traffic for seed in range(6)] + [pool.submit(it.write, has_ended, save) for it, save in traffic.items()]
            for run in runs:
                run.add_done_callback(lambda _: has_ended.set())
            has_ended.wait(SECONDS)
            has_ended.set()
        # A failed refresh shows only in the log.
        assert [line for log in logs for line in log.read_text().splitlines() if "max_wait" not in line][:40] == []
        for run in runs:
            run.result()
        for it in traffic:
            print(f"{it.name}: {it.counts.total()} reads and {it.prices.total()} saves in {SECONDS} s, none failed and none stale")
            assert it.counts.total() > SECONDS and it.prices.total() > SECONDS / 10
        print(f"{larder.client.info('stats')['cache_loads']} loads")

    def test_an_invalidation_before_a_sessions_first_statement_is_repeated_at_its_commit(self):
        env = {
            "PYTHONPATH": str(project() / "packages"), "LARDER_URL": f"redis://127.0.0.1:{Server().port}",
            "FLASK_SQLALCHEMY_DATABASE_URI": f"postgresql+psycopg://test@127.0.0.1:{postgres()}/postgres",
        }
        subprocess.run([sys.executable, "-c", FLASK_TABLE + FLASK_EARLY], cwd=project(), env=env, check=True)

    def test_a_shutdown_sends_the_queued_invalidations_or_logs_their_loss(self):
        commands = ["gunicorn ending:wsgi --bind 127.0.0.1:", "gunicorn ending:wsgi -k gevent --preload --bind 127.0.0.1:", *(f"uvicorn {it}:asgi --lifespan off --port " for it in ["ending", "late"])]
        for command, is_back in itertools.product(commands, [True, False]):
            with self.subTest(command, is_back=is_back):
                user, name, log = User(), next(names), project() / "ending.log"
                env = {"PYTHONPATH": str(project() / "packages"), "NAME": name, "URL": f"redis://{user.name}:{user.name}@127.0.0.1:{server().port}"}
                server().client.mset({f"{name}:a": 1, f"{name}:b": 1})
                user.forbid()
                process, site = serve(command, env, log)
                Browser(site).open("/")
                if "late" not in command:
                    process.terminate()
                time.sleep(2)
                if is_back:
                    user.allow()
                process.wait(PATIENCE)
                left = server().client.exists(f"{name}:a", f"{name}:b")
                assert (left, "invalidations are lost" in log.read_text()) == ((0, False) if is_back else (2, True)), log.read_text()
