"""Cluster clients get no stale value while a no-loss cluster moves slots and loses a primary, and failed invalidations are not lost."""

import random
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

from clusters import Node
from stage import PATIENCE, new_cluster, until, worker

KEYS = 20
# A key in slot 0.
FIRST_SLOT = "06S"
# The cluster client of node-redis 5.9 keeps waiting for a crashed primary.
KINDS = ["threads", "asyncio", "ioredis", "node-redis-6"]


class Application:
    def __init__(self, kind, port):
        self.worker = worker(kind).open(port=port, mode="cluster", lease=1, request_timeout=2, timeout=20)
        self.version = self.hits = 0

    def read(self, key):
        self.worker.tell(f"get {key} 3 t{key}")
        return self.worker.answer_all(self.version)

    def run(self, stop):
        acknowledged = [0] * KEYS
        while not stop.is_set():
            self.version += 1
            key = self.version % KEYS
            if self.worker.ask([f"invalidate {key}", f"tag t{key}", f"match {key}"][self.version % 3]) == "ok":
                acknowledged[key] = self.version
            for read in [key, (key - 1) % KEYS]:
                loads, values = self.read(read)
                assert all(int(value) >= acknowledged[read] for value in values), (self.worker.kind, values, acknowledged[read])
                self.hits += not loads


class Writer:
    """Changes rows and invalidates each once, whatever the outcome."""

    def __init__(self, kind: str, port: int, seed: int) -> None:
        timeouts = {"python": {"socket_timeout": 1, "socket_connect_timeout": 1, "retry": None}, "node": {"socketTimeout": 2000} if kind == "ioredis" else {}}
        # In Python the socket's timeout ends an invalidation. Node's clients queue it until the call's deadline.
        timeout = PATIENCE if kind in ("threads", "asyncio") else 2
        self.worker = worker(kind).open(port=port, lease=1, request_timeout=0.3, timeout=timeout, max_wait=0.2, **timeouts)
        self.draw, self.rows, self.failures, self.writes = random.Random(seed), [0] * 10 * KEYS, 0, 0

    def read(self, key: int) -> None:
        self.worker.tell(f"get {key} 1 t{key}")
        [value] = self.worker.answer_all(self.rows[key])[1]
        assert value in (str(self.rows[key]), "CacheTimeout"), (self.worker.kind, key, value, self.rows[key])

    def run(self, stop: threading.Event) -> None:
        for key in range(len(self.rows)):
            self.read(key)
        while not stop.wait(0.05):
            key = self.draw.randrange(len(self.rows))
            self.read(key)
            self.rows[key] += 1
            line = self.draw.choice([f"invalidate {key}", f"tag t{key}", f"match {key}", f"set {key} {self.rows[key]} t{key}"])
            self.failures += self.worker.ask(line) != "ok"
            self.writes += 1
            if self.draw.random() < 0.3:
                self.read(key)

    def has_old_values(self, node: Node) -> bool:
        values = (node.ask("CACHE.GET", f"{self.worker.name}:{key}", "LEASE", 0)[1] for key in range(len(self.rows)))
        return any(value is not None and int(value) != row for value, row in zip(values, self.rows))


class Failover(unittest.TestCase):
    def test_writers_that_never_repeat_leave_no_old_value(self) -> None:
        options = ["cluster-node-timeout 3000", "appendonly yes", "forward-follow-primary no"]
        cluster = new_cluster(1, 2, *options, features=["no-loss"])
        writers, stop = [Writer(kind, cluster.nodes[seed % 3].forwarding, seed) for seed, kind in enumerate(KINDS)], threading.Event()
        with ThreadPoolExecutor(len(writers)) as pool:
            runs = [pool.submit(it.run, stop) for it in writers]
            try:
                for is_crash in [False, True, False]:
                    goals = [it.writes + KEYS for it in writers]
                    cluster.heal()
                    until(lambda goals=goals: all(it.writes >= goal or run.done() for it, goal, run in zip(writers, goals, runs)))
                    old = cluster.owner(FIRST_SLOT)
                    old.kill() if is_crash else old.pause()
                    assert cluster.owner(FIRST_SLOT) is not old
                    old.start() if is_crash else old.resume()
            finally:
                stop.set()
        for run in runs:
            run.result()
        cluster.heal()
        until(lambda: not any(it.has_old_values(cluster.owner(FIRST_SLOT)) for it in writers))
        print("failed invalidations and writes:", {it.worker.kind: (it.failures, it.writes) for it in writers})
        assert all(it.failures for it in writers)

    def test_a_slot_move_and_a_crash(self):
        cluster = new_cluster(2, 1, "cluster-node-timeout 3000", features=["no-loss"])
        source, target = cluster.nodes[:2]
        applications, stop = [Application(kind, source.port) for kind in KINDS], threading.Event()
        with ThreadPoolExecutor(len(applications)) as pool:
            runs = [pool.submit(it.run, stop) for it in applications]

            def work():
                goals = [it.hits + 2 * KEYS for it in applications]
                until(lambda: all(it.hits >= goal or run.done() for it, goal, run in zip(applications, goals, runs)))

            try:
                work()
                source.ask("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, 4095, "NODE", target.ask("CLUSTER", "MYID"))
                until(lambda: cluster.owner(FIRST_SLOT) is target)
                work()
                target.kill()
                assert cluster.owner(FIRST_SLOT) is not target
                work()
            finally:
                stop.set()
        for run in runs:
            run.result()
        print("hits and writes:", {it.worker.kind: (it.hits, it.version) for it in applications})
