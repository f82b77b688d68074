"""Local copies with each kind of client and through faults. Four processes also read one hot key, on the recommended set-up."""

import os
import queue
import signal
import subprocess
import sys
import threading
import time
import unittest
from contextlib import suppress

import redis
from larder_cache import Cache, CacheError
from long_frameworks import Cluster
from sites import listens
from stage import (
    HERE,
    LIBRARIES,
    PATIENCE,
    Server,
    Worker,
    cluster,
    each,
    folder,
    names,
    reserve_port,
    server,
    spawn,
    until,
    worker,
)
from test_patterns import NEVER, hears_invalidations, keep

CHANGES = 100


class Reader:
    def __init__(self, kind: str, urls: list[str], mode: str) -> None:
        program = [sys.executable, HERE / "hot.py"] if kind in ("threads", "asyncio") else ["node", HERE / "hot.mjs"]
        self.process = spawn([*program, kind, mode, *urls], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        self.seen: dict[str, float] = {}
        self.answers: queue.Queue[tuple[int, int]] = queue.Queue()
        threading.Thread(target=self.listen, daemon=True).start()

    def listen(self) -> None:
        with suppress(ValueError):
            for word, first, second in map(str.split, self.process.stdout):
                if word == "value":
                    self.seen.setdefault(first, float(second))
                else:
                    self.answers.put((int(first), int(second)))

    def counts(self) -> tuple[int, int]:
        print(file=self.process.stdin, flush=True)
        return self.answers.get(timeout=PATIENCE)

    def has_copy(self) -> bool:
        before = self.counts()
        time.sleep(0.1)
        after = self.counts()
        return after[0] > before[0] + 1 and after[1] == before[1]


def behind_haproxy(cluster: Cluster) -> str:
    port, config = reserve_port(), folder() / "haproxy.cfg"
    servers = [f"server n{number} {url.rpartition('@')[2]} check inter 200 on-marked-down shutdown-sessions" for number, url in enumerate(cluster.urls)]
    timeouts = [f"timeout {it} 60s" for it in ["connect", "client", "server"]]
    config.write_text("\n".join(["listen cache", "mode tcp", f"bind 127.0.0.1:{port}", *timeouts, *servers, ""]))
    spawn(["haproxy", "-q", "-f", config])
    until(lambda: listens(port))
    return f"redis://default:test@127.0.0.1:{port}"


class Listening(unittest.TestCase):
    @each([*LIBRARIES, "node-redis-6"])
    def test_each_kind_of_client(self, one: Worker) -> None:
        for mode, port in [("", server().port), ("cluster", cluster().port), ("sentinel", cluster().sentinel)]:
            hears_invalidations(one, mode, port)

    def test_copies_go_with_a_lost_or_silent_connection(self) -> None:
        own = Server()
        workers = [worker(kind).open(port=own.port, local_ttl=NEVER) for kind in LIBRARIES]
        for one in workers:
            one.tell("set k 1")
            keep(one, "k", 1, own)
        # The notice of this change is lost.
        own.client.client_kill_filter(_type="pubsub")
        for one in workers:
            own.ask("CACHE.SET", f"{one.name}:k", 2, "TTL", 600_000)
        for one in workers:
            keep(one, "k", 2, own)
            assert "local cache is off" in one.warnings[0]
        hasty = Cache(redis.Redis(port=own.port, socket_timeout=0.5, retry=None), workers[0].name, local_ttl=NEVER)
        until(lambda: hasty.get("k") and hasty._engine.local.entries)
        node = worker("ioredis", 1).open(workers[0].name, own.port, local_ttl=NEVER, request_timeout=0.5)
        keep(node, "k", 2, own)
        own.process.send_signal(signal.SIGSTOP)
        with self.assertLogs("larder_cache"):
            until(lambda: hasty.get("k") is None and node.ask("read k") == "missing")
        own.process.send_signal(signal.SIGCONT)

    @each(["threads", "ioredis"])
    def test_a_user_that_may_not_listen_keeps_no_copies(self, one: Worker) -> None:
        name = next(names)
        server().ask("ACL", "SETUSER", name, "on", f">{name}", f"~{name}:*", "resetchannels", "+@all")
        login = {"username": name, "password": name}
        one.open(name, python=login, node=login, local_ttl=NEVER).tell("set k 1")
        until(lambda: one.ask("read k") == "1" and one.warnings)
        server().client.delete(f"{name}:k")
        one.tell("read k", "missing")
        server().ask("ACL", "SETUSER", name, "&__redis__:invalidate")
        one.tell("set k 1")
        keep(one, "k", 1, server())


class HotKey(unittest.TestCase):
    def test_behind_haproxy(self) -> None:
        self.play(cluster := Cluster(), [behind_haproxy(cluster)], "proxy")

    def test_cluster_clients(self) -> None:
        self.play(cluster := Cluster(), [f"redis://default:test@127.0.0.1:{port}" for port in cluster.nodes], "cluster")

    def play(self, cluster: Cluster, urls: list[str], mode: str) -> None:
        readers = [Reader(kind, urls, mode) for kind in ["threads", "asyncio", "ioredis", "node-redis-6"]]
        for reader in readers:
            self.addCleanup(reader.process.kill)
        self.addCleanup(cluster.stop)
        writers = [Cache(redis.Redis.from_url(it, socket_timeout=5), "hot") for it in cluster.urls]

        def change(value: int) -> float:
            """Returns when the change was sent, once all readers have a copy of it."""
            sent = 0.0

            def is_stored(writer: Cache) -> bool:
                nonlocal sent
                with suppress(CacheError):
                    sent = time.time()
                    writer.set("k", value, ttl=600)
                    return writer.get("k") == value
                return False

            until(lambda: any(map(is_stored, writers)))
            until(lambda: all(str(value) in it.seen for it in readers))
            return sent

        change(0)
        until(lambda: all(it.has_copy() for it in readers))
        before = [it.counts() for it in readers]
        time.sleep(5)
        reads, requests = (sum(it.counts()[at] - old[at] for it, old in zip(readers, before)) for at in (0, 1))
        delays = sorted(it.seen[str(value)] - sent for value in range(1, CHANGES + 1) for sent in [change(value)] for it in readers)
        slow = delays[len(delays) * 99 // 100 - 1]
        print(f"{mode}: {requests} of {reads} reads reach the server; 99 % of the copies go within {slow * 1000:.0f} ms", flush=True)
        assert requests < reads / 100 and slow < 0.1 or "QUIET_MACHINE" not in os.environ

        def crash() -> None:
            next(process for process, it in zip(cluster.processes, cluster.admins) if it.info("replication")["role"] == "master").kill()

        for value, failover in enumerate([cluster.fail_over, crash], CHANGES + 1):
            until(lambda: all(it.has_copy() for it in readers))
            before = [it.counts()[1] for it in readers]
            failover()
            until(lambda before=before: all(it.counts()[1] > old for it, old in zip(readers, before)))
            change(value)
        until(lambda: all(it.has_copy() for it in readers))
        change(-1)
