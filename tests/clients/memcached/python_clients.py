"""Unmodified pymemcache, pylibmc and Django: arguments = an open port, and a port with the user app."""

import glob
import os
import sys

# The wheel of pylibmc brings a SASL library that does not know where this system has the mechanisms.
os.environ.setdefault("SASL_PATH", ":".join(glob.glob("/usr/lib*/sasl2") + glob.glob("/usr/lib/*/sasl2")))

import django
import pylibmc
from django.conf import settings
from pymemcache import serde
from pymemcache.client.base import Client

OPEN, CLOSED = (f"127.0.0.1:{port}" for port in sys.argv[1:3])
VALUES = {"int": 42, "text": "grün", "bytes": b"\r\nEND\r\n", "object": {"a": [1.5, None]}, "large": "x" * 500_000}


def common(client):
    client.flush_all()
    client.set_multi(VALUES)
    assert client.get_multi([*VALUES, "missing"]) == VALUES
    assert client.incr("int", 8) == 50 and client.decr("int", 60) == 0
    assert client.get("int") == 0
    _, token = client.gets("text")
    assert client.cas("text", "new", token) and not client.cas("text", "newer", token)
    client.append("bytes", b">")
    client.prepend("bytes", b"<")
    assert client.get("bytes") == b"<\r\nEND\r\n>"
    client.add("text", "ignored")
    client.touch("text", 100)
    assert client.get("text") == "new"
    client.delete("text")
    assert client.get("text") is None


def with_django():
    backends = {"default": "PyMemcacheCache", "c": "PyLibMCCache"}
    caches = {
        alias: {"BACKEND": f"django.core.cache.backends.memcached.{name}", "LOCATION": OPEN}
        for alias, name in backends.items()
    }
    settings.configure(CACHES=caches, SECRET_KEY="test", SESSION_ENGINE="django.contrib.sessions.backends.cache")
    django.setup()
    from django.contrib.sessions.backends.cache import SessionStore
    from django.core.cache import caches

    for cache in map(caches.__getitem__, backends):
        cache.clear()
        assert cache.set_many(VALUES) == [] and cache.get_many(list(VALUES)) == VALUES
        assert cache.add("new", 1) and not cache.add("new", 2) and cache.incr("new", 4) == 5
        assert cache.touch("new", None) and not cache.touch("missing")
        cache.set("gone", 1, timeout=0)
        cache.set("far", 1, timeout=60 * 24 * 3600)
        assert cache.get("gone") is None and cache.get("far") == 1
        assert cache.delete("far") and not cache.delete("far")
    session = SessionStore()
    session["user"] = 7
    session.create()
    session.cycle_key()
    session.save()
    assert SessionStore(session.session_key)["user"] == 7


plain = Client(OPEN, serde=serde.pickle_serde)
common(plain)
assert plain.stats()[b"curr_items"] == len(VALUES) - 1 and plain.stats("settings")[b"maxconns"] == 1024
for binary in (False, True):
    common(pylibmc.Client([OPEN], binary=binary, behaviors={"cas": True}))
for server in (CLOSED, OPEN):
    common(pylibmc.Client([server], binary=True, username="app", password="secret", behaviors={"cas": True}))
with_django()
print("pymemcache, pylibmc (text, binary, SASL), Django (both backends, sessions)")
