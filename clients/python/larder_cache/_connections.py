"""Derives further connections from the application's client, for one server, Sentinel or a cluster."""

import random
from typing import Any


def is_cluster(client: Any) -> bool:
    return hasattr(client, "nodes_manager")


def new_connection(client: Any, **changes: Any) -> Any:
    """Returns an unopened RESP2 connection with the client's address, login, TLS and timeouts. It belongs to no pool."""
    # A retry must not always go to the same dead node.
    source = random.choice(client.get_nodes()) if is_cluster(client) else client
    if hasattr(source, "redis_connection"):
        source = client.get_redis_connection(source)
    source = getattr(source, "connection_pool", source)
    # Notifications of maintenance need RESP3, and their handlers would act on the application's pool.
    options = {name: value for name, value in source.connection_kwargs.items() if "maint_notifications" not in name}
    return source.connection_class(**options | {"protocol": 2, "health_check_interval": 0, "decode_responses": False} | changes)


def lacks_timeout(client: Any) -> bool:
    """The default differs among the versions of redis-py, so only a connection knows the value."""
    try:
        return new_connection(client).socket_timeout is None
    except Exception:  # noqa: BLE001 - a client of another kind gets no advice
        return False
