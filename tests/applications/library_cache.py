"""The Python library in front of a dictionary. A write invalidates by key or, on Larder, every other time by tag."""

from importlib.metadata import version

import redis
from driven import CA, PASSWORD, PORTS, SERVICE, serve
from larder_cache import Cache, TagsUnsupported

if SERVICE:
    client = redis.Sentinel([("127.0.0.1", port) for port in PORTS]).master_for(SERVICE, password=PASSWORD)
else:
    client = redis.Redis("127.0.0.1", PORTS[0], password=PASSWORD, ssl=bool(CA))
cache, database, has_tags = Cache(client, "library"), {}, True


def write(key, value):
    global has_tags
    database[key] = value
    if has_tags and int(value) % 2:
        try:
            return cache.invalidate_tags(key)
        except TagsUnsupported:
            has_tags = False
    return cache.invalidate(key)


def read(key):
    return cache.get_or_load(key, database.get, ttl=3600, tags=[key] if has_tags else [])


serve(f"larder-cache with redis-py {version('redis')}", get=read, set=write)
