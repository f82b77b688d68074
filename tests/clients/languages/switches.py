"""Planned failovers under two Sentinel clients with the habit of go-redis: on learning of another primary, they close all
connections, and send the unanswered requests again. One learns it from +switch-master, the other whenever it opens a connection.
"""

import contextlib
import random
import socket
import threading
import time

from cluster import Cluster, Wire, eventually

THREADS = 32
INCREMENTS_A_SECOND = 900


class SentinelClient:
    def __init__(self, name: str, cluster: Cluster):
        self.name, self.cluster = name, cluster
        self.lock, self.is_over = threading.Lock(), threading.Event()
        self.primary, self.pool = look_up(cluster), set[Wire]()
        self.acknowledged, self.switches = [0] * THREADS, 0
        self.threads = [threading.Thread(target=self.count, args=[it], daemon=True) for it in range(THREADS)]

    def switch(self, primary: int) -> None:
        with self.lock:
            if primary != self.primary:
                self.primary, self.switches = primary, self.switches + 1
                while self.pool:
                    with contextlib.suppress(OSError):
                        self.pool.pop().socket.shutdown(socket.SHUT_RDWR)

    def listen(self, subscriber: Wire) -> None:
        with contextlib.suppress(OSError):
            while True:
                self.switch(int(subscriber.read()[2].split()[4]))

    def dial(self) -> Wire:
        if self.name == "asking":
            self.switch(look_up(self.cluster))
        port = self.primary
        wire = self.cluster.connect(port)
        with self.lock:
            if port != self.primary:
                raise ConnectionError("replaced")
            self.pool.add(wire)
        return wire

    def count(self, number: int) -> None:
        wire, due, is_open = None, time.monotonic(), False
        while is_open or not self.is_over.is_set():
            try:
                # A pool grows and shrinks, so some connection is always new.
                wire, is_open = wire or self.dial(), True
                reply = wire.ask(f"INCR {self.name}:{number}")
                assert isinstance(reply, int), reply
                self.acknowledged[number], is_open = self.acknowledged[number] + 1, False
                is_retired = number == 0
            except OSError:
                is_retired = True
            if wire and is_retired:
                with self.lock:
                    self.pool.discard(wire)
                wire = None
            due = max(due + THREADS / INCREMENTS_A_SECOND, time.monotonic() - 5)
            time.sleep(max(0.001, due - time.monotonic()))


def look_up(cluster: Cluster) -> int:
    """The forwarding port of the primary."""
    return int(Wire(random.choice(cluster.nodes).sentinel).ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")[1])


def fail_over(cluster: Cluster, clients: list[SentinelClient]) -> None:
    former = clients[0].primary
    sentinel = next(node.sentinel for node in cluster.nodes if node.forwarding == former)
    operator = Wire(sentinel, f"AUTH larder {cluster.passwords['larder']}")
    eventually("a failover begins", lambda: operator.ask("SENTINEL FAILOVER mymaster") == "OK")
    eventually("the clients follow", lambda: all(it.primary != former for it in clients))
    time.sleep(0.3)


def play(cluster: Cluster, failovers: int) -> None:
    for follows in "yes", "no":
        cluster.configure(f"forward-follow-primary {follows}")
        cluster.stage.heal()
        cluster.connect().ask("FLUSHDB")
        clients = [SentinelClient(name, cluster) for name in ("listening", "asking")]
        subscriber = Wire(random.choice(cluster.nodes).sentinel, "SUBSCRIBE +switch-master")
        threading.Thread(target=clients[0].listen, args=[subscriber], daemon=True).start()
        threads, begun = [thread for it in clients for thread in it.threads], time.monotonic()
        for thread in threads:
            thread.start()
        for _ in range(failovers):
            fail_over(cluster, clients)
        assert all(it.is_alive() for it in threads), "a client has had an error"
        for client in clients:
            client.is_over.set()
        for thread in threads:
            thread.join()
        subscriber.socket.shutdown(socket.SHUT_RDWR)
        for client in clients:
            values = [int(cluster.connect().ask(f"GET {client.name}:{it}")) for it in range(THREADS)]
            rate = sum(client.acknowledged) / (time.monotonic() - begun)
            doubled = sum(values) - sum(client.acknowledged)
            print(f"forward-follow-primary {follows}, {client.name}: {client.switches} switches, {rate:.0f} increments a second, {doubled} doubled")
            assert values == client.acknowledged
