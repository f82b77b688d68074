"""Translates the `OPTIONS` of django-redis, which are upper case, into those of Django's own back end.

This serves the settings that cannot run on django-redis itself: that package is missing, or they also have options of Django's.
"""

import pickle
from contextlib import suppress
from enum import Enum
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

import redis.sentinel
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

RENAMED = {
    name: name.lower() for name in ("USERNAME", "PASSWORD", "SOCKET_TIMEOUT", "SOCKET_CONNECT_TIMEOUT", "PARSER_CLASS")
}
RENAMED["CONNECTION_POOL_CLASS"] = "pool_class"
CLASSES = {
    "CLIENT_CLASS": ("DefaultClient", "SentinelClient"),
    "CONNECTION_FACTORY": ("ConnectionFactory", "SentinelConnectionFactory"),
}
FORMATS = {"SERIALIZER", "COMPRESSOR", "PICKLE_VERSION"}
KNOWN = {*RENAMED, *CLASSES, *FORMATS, "CONNECTION_POOL_KWARGS", "SENTINELS", "SENTINEL_KWARGS", "IGNORE_EXCEPTIONS"}


class Serializer:
    """Uses the classes that the settings name, so that both back ends read each other's values."""

    def __init__(self, options: dict[str, Any]) -> None:
        self.protocol = int(options.get("PICKLE_VERSION", pickle.DEFAULT_PROTOCOL))
        self.format, self.compressor = (
            options.get(name) and import_string(options[name])(options) for name in ("SERIALIZER", "COMPRESSOR")
        )

    def dumps(self, value: Any) -> Any:
        if isinstance(value, int) and not isinstance(value, bool | Enum):
            return value
        data = self.format.dumps(value) if self.format else pickle.dumps(value, self.protocol)
        return self.compressor.compress(data) if self.compressor else data

    def loads(self, data: bytes) -> Any:
        with suppress(ValueError):
            return int(data)
        if self.compressor:
            # Short values are not compressed.
            with suppress(import_string("django_redis.exceptions.CompressorError")):
                data = self.compressor.decompress(data)
        return (self.format or pickle).loads(data)


class SentinelPools:
    """Stands in for a pool class. The host of a URL is the name of the service."""

    def __init__(self, options: dict[str, Any]) -> None:
        self.options = options

    def from_url(self, url: str, **arguments: Any) -> Any:
        parts, options = urlsplit(url), self.options
        query = dict(parse_qsl(parts.query))
        is_master = query.pop("is_master", "1").lower() not in ("0", "false", "no")
        manager = redis.sentinel.Sentinel(
            options["SENTINELS"], sentinel_kwargs=options.get("SENTINEL_KWARGS"), **arguments
        )
        pool = import_string(options.get("CONNECTION_POOL_CLASS", "redis.sentinel.SentinelConnectionPool"))
        if parts.scheme == "rediss":
            arguments["ssl"] = True
        url = parts._replace(scheme="redis", query=urlencode(query)).geturl()
        return pool.from_url(
            url, service_name=parts.hostname, sentinel_manager=manager, is_master=is_master, **arguments
        )


def translate(options: dict[str, Any]) -> dict[str, Any]:
    for name, value in options.items():
        if name.isupper() and name not in KNOWN:
            raise ImproperlyConfigured(f"LarderCache does not support the option {name}: remove it")
        if name in CLASSES and not (value.startswith("django_redis.") and value.rpartition(".")[2] in CLASSES[name]):
            raise ImproperlyConfigured(f"LarderCache does not support {name} = {value!r}: remove the option")
        if name in CLASSES and "Sentinel" in value and not options.get("SENTINELS"):
            raise ImproperlyConfigured(f"{name} = {value!r} needs the option SENTINELS")
    result = {name: value for name, value in options.items() if not name.isupper()}
    result |= {new: options[old] for old, new in RENAMED.items() if options.get(old)} | options.get(
        "CONNECTION_POOL_KWARGS", {}
    )
    if options.keys() & FORMATS:
        result["serializer"] = Serializer(options)
    if options.get("SENTINELS"):
        result["pool_class"] = SentinelPools(options)
    return result
