"""Knows which caches of this process lie within another, as `user:email` does within `user`."""

from typing import Any
from weakref import WeakValueDictionary

# An application may create a cache for each of its tenants.
INNER_MAX = 100_000


class Space:
    """The keys with one prefix on one server. It lives as long as a cache of that prefix or of a longer one."""

    def __init__(self) -> None:
        self.inner: set[str] = set()


spaces: WeakValueDictionary[tuple[object, str], Space] = WeakValueDictionary()


def server_of(client: Any) -> object:
    """Is equal for clients that are known to reach the same database."""
    if manager := getattr(client, "nodes_manager", None):
        return frozenset(manager.startup_nodes)
    pool = getattr(client, "connection_pool", None)
    options = getattr(pool, "connection_kwargs", {})
    host = getattr(pool, "service_name", None) or options.get("path") or options.get("host")
    if not host:
        return id(client)
    return "127.0.0.1" if host == "localhost" else host, int(options.get("port", 6379)), int(options.get("db") or 0)


def prefixes(name: str) -> list[str]:
    return [name[: at + 1] for at, letter in enumerate(name) if letter == ":"]


class Names:
    def __init__(self, client: Any, prefix: str) -> None:
        server = server_of(client)
        self.spaces = [spaces.setdefault((server, it), Space()) for it in prefixes(prefix)]
        for outer in self.spaces[:-1]:
            if len(outer.inner) < INNER_MAX:
                outer.inner.add(prefix)
        # Django's cache has no prefix of its own.
        self.inner = self.spaces[-1].inner if self.spaces else set()

    def other_cache(self, name: str) -> str | None:
        """Returns the name of the inner cache to which a key belongs."""
        return next((it[:-1] for it in prefixes(name) if it in self.inner), None)
