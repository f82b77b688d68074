"""Unmodified redis-py, and Django's cache and sessions, on a forwarding port. They work until the key `changed` exists."""

import sys

import django
import redis
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache
from redis.backoff import NoBackoff
from redis.retry import Retry

PORT = int(sys.argv[1])
settings.configure(
    CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": f"redis://127.0.0.1:{PORT}"}},
    SECRET_KEY="test",
)
django.setup()


def expect(found, wanted):
    assert found == wanted, f"{found!r} instead of {wanted!r}"


def use_cache(n):
    values = {f"page:{n}:{i}": [n, i] for i in range(10)}
    expect(cache.set_many(values, timeout=600), [])
    expect(cache.get_many([*values, "absent"]), values)
    expect((cache.add(f"count:{n}", 1), cache.add(f"count:{n}", 5), cache.incr(f"count:{n}")), (True, False, 2))
    cache.delete_many(list(values))
    expect(cache.get_many(list(values)), {})


def use_session(n):
    session = SessionStore()
    session["user"] = n
    session.save()
    old = session.session_key
    session.cycle_key()
    expect((SessionStore(session.session_key)["user"], session.exists(old)), (n, False))
    session.flush()


def use_redis_py(client, n):
    names = [f"{client.get_connection_kwargs()['protocol']}:counter:{i}" for i in range(20)]
    with client.pipeline(transaction=False) as pipe:
        for name in names:
            pipe.incr(name)
        expect(pipe.execute(), [n] * len(names))
    expect(client.mget(names), [b"%d" % n] * len(names))
    watched = f"{names[n % len(names)]}:watched"
    expect(client.transaction(lambda pipe: pipe.multi() or pipe.set(watched, n), watched), [True])
    with client.lock(f"lock:{n}", timeout=600):
        client.rpush(f"queue:{n}", n)
        expect(client.blpop(f"queue:{n}")[1], b"%d" % n)
    return names


# Without retries, a closed connection would show.
clients = [redis.Redis(port=PORT, protocol=protocol, retry=Retry(NoBackoff(), 0)) for protocol in (2, 3)]
rounds, is_last = 0, False
while not is_last:
    rounds, is_last = rounds + 1, clients[0].exists("changed")
    use_cache(rounds)
    use_session(rounds)
    counters = {name.encode() for client in clients for name in use_redis_py(client, rounds)}
    expect(counters - set(clients[0].scan_iter("?:counter:*", count=1000)), set())
cache.clear()
expect(clients[0].dbsize(), 0)
print(f"Django {django.__version__} and redis-py {redis.__version__}: {rounds} rounds")
