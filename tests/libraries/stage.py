"""Servers and workers, which start on first use and end with the tests."""

import atexit
import itertools
import json
import os
import queue
import socket
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path

import redis
from clusters import staged
from larder_cache import _options

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
PATIENCE = 120
LIBRARIES = ["threads", "asyncio", "ioredis", "node-redis"]
LANGUAGES = [*LIBRARIES, "rust"]
# These workers use the libraries' clients in memory, and ignore the port.
DOUBLES = ["threads-memory", "asyncio-memory", "node-memory"]
WITH_DOUBLES = [*LIBRARIES, *DOUBLES]
# A busy machine must not look like an outage to the caches of this process.
DEFAULT_REQUEST_TIMEOUT, _options.REQUEST_TIMEOUT = _options.REQUEST_TIMEOUT, PATIENCE
# No hold-off ends during a test, not even that of an earlier test's tag.
DEFAULT_HOLDOFF, _options.HOLDOFF = _options.HOLDOFF, 3600
cleanup = ExitStack()
atexit.register(cleanup.close)
names = (f"c{number}" for number in itertools.count())


def until(condition):
    end = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < end, "the condition did not come true"
        time.sleep(0.02)


def folder():
    return Path(cleanup.enter_context(tempfile.TemporaryDirectory()))


def spawn(command, **options):
    process = cleanup.enter_context(subprocess.Popen(map(str, command), **options))
    cleanup.callback(process.kill)
    return process


def reserve_port(listens=False):
    """The socket stays bound, so that the system gives the port to no other test."""
    holder = cleanup.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    if listens:
        holder.listen(100)
    return holder.getsockname()[1]


class Server:
    def __init__(self, *options, kind="larder"):
        self.port = reserve_port()
        program = [os.environ["LARDER"], "server", "--cache-tags", "yes"] if kind == "larder" else [os.environ["VALKEY"]]
        self.command, self.folder = [*program, "--bind", "127.0.0.1", "--port", self.port, "--save", "", *options], folder()
        self.client = redis.Redis("127.0.0.1", self.port, socket_timeout=PATIENCE)
        self.ask = self.client.execute_command
        self.start()

    def start(self) -> None:
        self.process = spawn(self.command, cwd=self.folder, stdout=subprocess.DEVNULL)
        until(self.is_up)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def is_up(self):
        assert self.process.poll() is None, "the server has exited"
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.port)), suppress(redis.ConnectionError):
            return self.client.ping()
        return False


@cache
def server(kind="larder"):
    return Server(kind=kind)


class User:
    """A user of the shared server, whose invalidations can be made to fail."""

    def __init__(self) -> None:
        self.name = next(names)
        self.login = {"username": self.name, "password": self.name}
        server().ask("ACL", "SETUSER", self.name, "on", f">{self.name}", "~*", "&*", "+@all")

    def forbid(self, *further: str) -> None:
        server().ask("ACL", "SETUSER", self.name, *(f"-{it}" for it in ["del", "cache.invalidate", *further]))

    def allow(self) -> None:
        server().ask("ACL", "SETUSER", self.name, "+@all")


def new_cluster(shards, replicas, *options, features=(), kind="larder"):
    """Each of its nodes gets `client` and `ask`, as a Server has them."""
    if kind == "larder":
        stage = staged(shards, replicas, features, ["cache-tags yes", *options])
    else:
        stage = staged(shards, replicas, ["votes"], options, server=os.environ["VALKEY"])
    stage = cleanup.enter_context(stage)
    for node in stage.nodes:
        node.client = redis.Redis("127.0.0.1", node.port, socket_timeout=PATIENCE)
        node.ask = node.client.execute_command
    return stage


@cache
def cluster(kind="larder"):
    """Returns the first of two primaries. All tests share them, so neither a pause nor a busy machine may cause a failover."""
    nodes = new_cluster(2, 1, f"cluster-node-timeout {PATIENCE * 1000}", kind=kind).nodes
    nodes[0].primaries = nodes[:2]
    return nodes[0]


class Worker:
    def __init__(self, kind):
        python, node = [sys.executable, HERE / "worker.py", kind], ["node", HERE / "worker.mjs", kind]
        command = {"threads": python, "asyncio": python, "rust": [os.environ["RUST_WORKER"]]}.get(kind.removesuffix("-memory"), node)
        self.process = spawn(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.kind, self.replies, self.events, self.warnings = kind, queue.Queue(), queue.Queue(), []
        threading.Thread(target=self.listen, daemon=True).start()

    def listen(self):
        with suppress(ValueError):
            for line in self.process.stdout:
                sinks = {"load": self.events.put, "got": self.events.put, "warning": self.warnings.append}
                sinks.get(line.split()[0], self.replies.put)(line.strip())
        self.replies.put("exited")
        self.events.put("exited")

    def ask(self, line):
        print(line, file=self.process.stdin, flush=True)
        return self.replies.get(timeout=PATIENCE)

    def tell(self, line, expected="ok"):
        reply = self.ask(line)
        assert reply == expected, (self.kind, line, reply)

    def open(self, name=None, port=None, **options):
        self.name = name or next(names)
        self.warnings.clear()
        self.tell(f"open {self.name} {port or server().port} {json.dumps(options, separators=(',', ':'))}")
        return self

    def next(self):
        return self.events.get(timeout=PATIENCE)

    def expect(self, expected):
        event = self.next()
        assert event == expected, (self.kind, event, expected, self.warnings)

    def begin(self, key, tag=""):
        self.tell(f"get {key} 1 {tag}")
        self.expect("load")

    def loads(self, key, value, tag="", gets=None):
        self.begin(key, tag)
        self.tell(f"answer {value}")
        self.expect(f"got {gets or value}")

    def hits(self, key, value, tag=""):
        self.tell(f"get {key} 1 {tag}")
        self.expect(f"got {value}")

    def answer_all(self, answer):
        """Returns the number of further loads, and the callers' results."""
        loads = 0
        while (event := self.next()) == "load":
            loads += 1
            self.tell(f"answer {answer}")
        return loads, event.split()[1:]


@cache
def worker(kind, number=0):
    return Worker(kind)


def each(kinds):
    """Runs a test for the worker of each kind."""

    def decorate(scene):
        def test(self):
            for kind in kinds:
                with self.subTest(kind):
                    try:
                        scene(self, worker(kind))
                    except Exception:
                        worker.cache_clear()
                        raise

        return test

    return decorate
