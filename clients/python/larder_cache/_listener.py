"""Receives the server's notices of changed keys, without which the local cache serves nothing.

A listener has one connection to each primary, and one that watches for a failover. Any failure ends it, and a later hit starts the next.
"""

import inspect
import math
from collections.abc import Sequence
from typing import Any, Protocol

from ._connections import ask, is_cluster, new_connection, settled
from ._runtime import Work, now
from ._store import Store

CHANNEL = "__redis__:invalidate"
HEARTBEAT = 0.5
# A connection that has not answered for this long may have lost notices.
SILENCE = 3
IDLE = 60


class Copies(Protocol):
    """The local cache, as far as its listener knows it."""

    ttl: float
    read_at: float

    def forget(self, names: Sequence[str] | None) -> None: ...
    def stop(self, listener: "Listener") -> None: ...


class Listener:
    def __init__(self, local: Copies, store: Store, prefix: str) -> None:
        self.local, self.store, self.runtime, self.prefix = local, store, store.runtime, prefix
        self.ended = self.runtime.event()
        self.connections: list[Any] = []
        # For each thread or task, an event that is set once it has closed its connection.
        self.exits: list[Any] = []
        # For each primary, the time until which all notices have arrived.
        self.heard: list[float] = []
        self.heard_until = -math.inf

    def connection(self, **address: Any) -> Any:
        # A connection that reopens by itself would have lost its subscription.
        options: dict[str, Any] = {
            "socket_timeout": SILENCE,
            "socket_connect_timeout": SILENCE,
            "retry": None,
            "retry_on_error": [],
            "retry_on_timeout": False,
        }
        self.connections.append(new_connection(self.runtime.client, **options, **address))
        return self.connections[-1]

    def spawn(self, work: Work[None]) -> None:
        self.exits.append(has_exited := self.runtime.event())

        async def run() -> None:
            try:
                await work
            finally:
                has_exited.set()

        self.runtime.spawn(run())

    async def close(self) -> None:
        self.end()
        deadline = now() + SILENCE
        # The list may still grow.
        for has_exited in self.exits:
            await self.runtime.wait(has_exited, deadline)

    def leave_to_parent(self) -> None:
        """Greenlets survive a fork, and would take the parent's notices. In a child, redis-py closes only its own descriptors."""
        for connection in self.connections:
            if not inspect.iscoroutinefunction(connection.disconnect):
                connection.disconnect()

    def end(self, error: Exception | None = None) -> None:
        if not self.ended.is_set():
            self.ended.set()
            self.local.stop(self)
            if error:
                self.store.warn("The local cache is off until it can receive invalidations", error)

    async def run(self) -> None:
        connection = None
        try:
            connection = self.connection()
            # Only an explicit call makes a Sentinel connection ask for its address.
            await settled(connection.connect())
            view = await self.view(connection)
            addresses = self.addresses(view, connection.host) if is_cluster(self.runtime.client) else [{}]
            self.heard = [-math.inf] * len(addresses)
            for number, address in enumerate(addresses):
                self.spawn(self.listen(number, self.connection(**address)))
            while not await self.runtime.wait(self.ended, now() + HEARTBEAT):
                if now() > self.local.read_at + max(IDLE, self.local.ttl) or await self.view(connection) != view:
                    break
        except Exception as error:  # noqa: BLE001 - no failure here may reach a caller
            self.end(error)
        finally:
            self.end()
            if connection:
                await settled(connection.disconnect())

    async def view(self, connection: Any) -> Any:
        """Returns something that a failover changes. Behind a forwarding port, the server sends a notice instead."""
        if is_cluster(self.runtime.client):
            return sorted(
                (first, last, primary[0] or b"", primary[1])
                for first, last, primary, *_ in await ask(connection, "CLUSTER", "SLOTS")
            )
        try:
            return (await ask(connection, "ROLE"))[0]
        except self.store.exceptions.ResponseError:
            return None

    def addresses(self, slots: list[tuple[int, int, bytes, int]], own_host: str) -> list[dict[str, Any]]:
        remap = self.runtime.client.nodes_manager.remap_host_port
        return [
            {"host": host, "port": port}
            for host, port in {remap(host.decode() or own_host, port) for *_, host, port in slots}
        ]

    async def listen(self, number: int, connection: Any) -> None:
        try:
            await settled(connection.connect())
            await ask(
                connection,
                "CLIENT",
                "TRACKING",
                "ON",
                "REDIRECT",
                await ask(connection, "CLIENT", "ID"),
                "BCAST",
                "PREFIX",
                self.prefix,
            )
            sent, is_answered = now(), True
            await ask(connection, "SUBSCRIBE", CHANNEL)
            # The replies to earlier reads may be outdated, and no notice would say so.
            self.local.forget(None)
            self.confirm(number, sent)
            while not self.ended.is_set():
                if is_answered and now() >= sent + HEARTBEAT:
                    sent, is_answered = now(), False
                    await settled(connection.send_command("PING"))
                match await self.runtime.receive(connection, HEARTBEAT):
                    case [b"message", _, keys]:
                        self.local.forget(keys and [key.decode(errors="replace") for key in keys])
                    case [b"pong", *_]:
                        is_answered = True
                        self.confirm(number, sent)
                    case None if not is_answered and now() > sent + SILENCE:
                        raise TimeoutError("the server has stopped answering")
        except Exception as error:  # noqa: BLE001 - no failure here may reach a caller
            self.end(error)
        finally:
            self.end()
            await settled(connection.disconnect())

    def confirm(self, number: int, sent: float) -> None:
        """A reply follows all notices from before its request."""
        self.heard[number] = sent
        self.heard_until = min(self.heard) + SILENCE
