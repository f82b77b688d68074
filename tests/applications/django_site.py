"""Django's cache and sessions, on django-redis because the built-in back end cannot use Sentinels."""

from importlib.metadata import version

from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache
from driven import PASSWORD, PORTS, SERVICE, URL, serve

backend = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": URL}
if SERVICE:
    backend["LOCATION"] = f"redis://:{PASSWORD}@{SERVICE}/0"
    backend["OPTIONS"] = {
        # Its SentinelClient would read from replicas, which may be stale on any server.
        "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
        "CONNECTION_POOL_CLASS": "redis.sentinel.SentinelConnectionPool",
        "SENTINELS": [("127.0.0.1", port) for port in PORTS],
    }
settings.configure(SECRET_KEY="test", CACHES={"default": backend})


def login(user):
    session = SessionStore()
    session["user"] = user
    session.save()
    return session.session_key


def visit(key):
    session = SessionStore(key)
    user = session.get("user")
    if user is None and session.exists(key):
        raise ConnectionError("Django took a failed read for an empty session")
    return user


serve(
    f"Django {version('django')} with django-redis {version('django-redis')} and redis-py {version('redis')}",
    get=cache.get,
    set=lambda key, value: cache.set(key, value, 3600),
    login=login,
    visit=visit,
)
