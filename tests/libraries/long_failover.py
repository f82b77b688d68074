"""Cluster clients get no stale value while a no-loss cluster moves slots and loses a primary."""

import os
import subprocess
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

from stage import Server, reserve_port, until, worker

KEYS = 20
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


class Failover(unittest.TestCase):
    def test_a_slot_move_and_a_crash(self):
        options = ["--cluster-enabled", "yes", "--cluster-node-timeout", 3000]
        nodes = [Server(*options, "--cluster-port", reserve_port()) for _ in range(4)]
        create = [os.environ["LARDER"], "cluster", "create", "--no-loss", "--replicas", "1", "--allow-risk", "--yes"]
        subprocess.run(create + [f"127.0.0.1:{node.port}" for node in nodes], check=True, stdout=subprocess.DEVNULL)
        by_port = {node.port: node for node in nodes}

        def owner(slot, asked=nodes[0]):
            return next(by_port[primary[1]] for first, last, primary, *_ in asked.ask("CLUSTER", "SLOTS") if first <= slot <= last)

        source, target = owner(0), owner(16383)
        applications, stop = [Application(kind, source.port) for kind in KINDS], threading.Event()
        with ThreadPoolExecutor(len(applications)) as pool:
            runs = [pool.submit(it.run, stop) for it in applications]

            def work():
                goals = [it.hits + 2 * KEYS for it in applications]
                until(lambda: all(it.hits >= goal or run.done() for it, goal, run in zip(applications, goals, runs)))

            try:
                work()
                source.ask("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, 4095, "NODE", target.ask("CLUSTER", "MYID"))
                until(lambda: owner(0) is target)
                work()
                target.process.kill()
                until(lambda: owner(0, source) is not target)
                work()
            finally:
                stop.set()
        for run in runs:
            run.result()
        print("hits and writes:", {it.worker.kind: (it.hits, it.version) for it in applications})
