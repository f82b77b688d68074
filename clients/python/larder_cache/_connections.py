"""Derives further connections from the application's client, for one server, Sentinel or a cluster."""

import inspect
import random
from typing import Any


def is_cluster(client: Any) -> bool:
    return hasattr(client, "nodes_manager")


def is_in_memory(client: Any) -> bool:
    """Whether it is a client of the module `testing`."""
    return getattr(client, "is_in_memory", False) is True


def library_of(client: Any) -> str:
    """valkey-py has its own copies of redis-py's classes."""
    return "valkey" if any(kind.__module__.startswith("valkey.") for kind in type(client).__mro__) else "redis"


def plain_options(options: dict[str, Any]) -> dict[str, Any]:
    """Notifications of maintenance need RESP3, and their handlers would act on the application's pool."""
    return {
        name: value
        for name, value in options.items()
        if "maint_notifications" not in name and not name.startswith("orig_")
    }


def new_connection(client: Any, **changes: Any) -> Any:
    """Returns an unopened RESP2 connection with the client's address, login, TLS and timeouts. It belongs to no pool."""
    # A retry must not always go to the same dead node.
    source = random.choice(client.get_nodes()) if is_cluster(client) else client
    if hasattr(source, "redis_connection"):
        source = client.get_redis_connection(source)
    elif hasattr(source, "valkey_connection"):
        source = client.get_valkey_connection(source)
    source = getattr(source, "connection_pool", source)
    options = plain_options(source.connection_kwargs)
    return source.connection_class(
        **options | {"protocol": 2, "health_check_interval": 0, "decode_responses": False} | changes
    )


async def settled(result: Any) -> Any:
    """The connections for threads and for asyncio have the same methods."""
    return await result if inspect.isawaitable(result) else result


async def ask(connection: Any, *words: object) -> Any:
    await settled(connection.send_command(*words))
    return await settled(connection.read_response())


async def ask_patiently(client: Any, timeout: float, *words: object) -> Any:
    """Sends a request that may outlast the client's socket timeout, on a connection of its own."""
    connection = new_connection(client, socket_timeout=timeout, retry=None)
    try:
        # Only an explicit call makes a Sentinel connection ask for its address.
        await settled(connection.connect())
        return await ask(connection, *words)
    finally:
        await settled(connection.disconnect())
