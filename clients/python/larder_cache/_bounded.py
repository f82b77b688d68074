"""Derives a blocking client whose requests end in time, whatever the timeouts and retries of the application's client are.

A blocked socket cannot be interrupted, and a helper thread would double the cost of a hit. So the derived client is a copy with
connections of its own. It shares the address, the login and TLS with the original, which stays as it is.
"""

import copy
import math
import time
from collections.abc import Callable
from importlib import import_module
from types import SimpleNamespace
from typing import Any

from ._connections import is_cluster, library_of, new_connection, plain_options

# The attribute of a pool or a cluster's client that holds its copies, so that they live as long as it does.
COPIES = "_larder_copies"


class TimedRetry:
    """Follows a client's rules for retries, but starts none after some seconds."""

    def __init__(self, retry: Any, seconds: float) -> None:
        self.retry, self.seconds = retry, seconds

    def __deepcopy__(self, memo: dict[int, Any]) -> "TimedRetry":
        return TimedRetry(copy.deepcopy(self.retry, memo), self.seconds)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.retry, name)

    def call_with_retry(self, do: Callable[[], Any], fail: Callable[..., Any], *args: Any, **options: Any) -> Any:
        end = time.monotonic() + self.seconds

        def give_up_in_time(error: Exception, *details: Any) -> None:
            fail(error, *details)
            if time.monotonic() >= end:
                raise error

        return self.retry.call_with_retry(do, give_up_in_time, *args, **options)


def bounded(client: Any, seconds: float, cluster_retries: int = 0) -> Any:
    """Returns the client itself if it keeps the bound, or is not built on the connections of redis-py or valkey-py."""
    if not is_cluster(client) and not hasattr(client, "connection_pool"):
        return client
    # A cluster's client may have no connection to sample, and leaves the retries of its nodes off.
    sample = SimpleNamespace(**client.nodes_manager.connection_kwargs) if is_cluster(client) else new_connection(client)
    timeouts = {
        name: min(getattr(sample, name, None) or math.inf, seconds)
        for name in ("socket_timeout", "socket_connect_timeout")
    }
    if is_cluster(client):
        return copy_of(client, (seconds, cluster_retries), lambda: bounded_cluster(client, timeouts, cluster_retries))
    if not sample.retry._retries and all(getattr(sample, name, None) == it for name, it in timeouts.items()):
        return client
    options = {**timeouts, "retry": TimedRetry(sample.retry, seconds)}
    twin = copy.copy(client)
    twin.connection, twin._single_connection_client, twin.auto_close_connection_pool = None, False, False
    twin.connection_pool = copy_of(client.connection_pool, seconds, lambda: bounded_pool(client, options, seconds))
    return twin


def copy_of(owner: Any, key: object, create: Callable[[], Any]) -> Any:
    copies = vars(owner).setdefault(COPIES, {})
    return copies.get(key) or copies.setdefault(key, create())


def bounded_pool(client: Any, changes: dict[str, Any], seconds: float) -> Any:
    pool = client.connection_pool
    options = (
        plain_options(pool.connection_kwargs)
        | changes
        | {"connection_class": pool.connection_class, "max_connections": pool.max_connections}
    )
    if not hasattr(pool, "sentinel_manager"):
        return import_module(library_of(client)).ConnectionPool(**options)
    manager = copy.copy(pool.sentinel_manager)
    manager.sentinels = [bounded(it, seconds) for it in manager.sentinels]
    options.pop("connection_pool", None)
    return type(pool)(
        pool.service_name, manager, is_master=pool.is_master, check_connection=pool.check_connection, **options
    )


def bounded_cluster(client: Any, timeouts: dict[str, float], retries: int) -> Any:
    """Asks the cluster for its slots, and raises if no node answers."""
    library, known = library_of(client), client.nodes_manager
    module, nodes = import_module(f"{library}.cluster"), client.get_nodes() or list(known.startup_nodes.values())
    options = (
        plain_options(known.connection_kwargs) | timeouts | {f"{library}_connect_func": client.user_on_connect_func}
    )
    options["retry"] = import_module(f"{library}.retry").Retry(import_module(f"{library}.backoff").NoBackoff(), retries)
    if hasattr(client, "cluster_error_retry_attempts"):
        options["cluster_error_retry_attempts"] = retries
    # Only a client from a URL passes its class of connections on to its pools.
    if known.from_url:
        options |= {"url": f"redis://{nodes[0].name}"}
    startup = [module.ClusterNode(it.host, it.port) for it in nodes]
    return getattr(module, f"{library.title()}Cluster")(
        startup_nodes=startup, require_full_coverage=False, address_remap=known.address_remap, **options
    )


def disconnect_copies(client: Any) -> None:
    """Closes the idle connections of the derived clients. They open again on demand."""
    for twin in vars(getattr(client, "connection_pool", client)).get(COPIES, {}).copy().values():
        nodes = [getattr(it, f"{library_of(client)}_connection") for it in twin.get_nodes()] if is_cluster(twin) else []
        for pool in [it.connection_pool for it in nodes if it] if is_cluster(twin) else [twin]:
            pool.disconnect(inuse_connections=False)
