"""Programs that need one shard run in an unsharded database, while the recommended set-up grows, fails and shrinks.

Usage: growth.py PROGRAM BULLMQ_SCRIPT. It needs a network namespace of its own, because it uses the usual ports.
"""

import itertools
import json
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import redis

PROGRAM, BULLMQ = sys.argv[1:]
WITH_WORKERS = ["celery", "rq", "dramatiq", "bullmq"]
NAMES = [*WITH_WORKERS, "channels", "locks", "django"]
MACHINES = [f"127.0.1.{number}={zone}" for number, zone in enumerate("abcabcabc", 1)]
KEYS = [f"key:{number}" for number in range(3000)]
# A planned failover closes connections, and answers no request with an error.
CLOSED = re.compile(r"ConnectionError|Connection (is )?closed|ECONNRESET")
SHARDED = re.compile(r"CROSSSLOT|CrossSlot|non local key|unsharded database|MOVED|\bASK\b")
PATIENCE = 120
cleanup = ExitStack()


def until(what: str, condition: Callable[[], object]) -> None:
    end = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < end, f"timeout: {what}"
        time.sleep(0.2)


def spawn(log: str, command: list[str], **options: Any) -> subprocess.Popen[bytes]:
    with Path(f"{log}.log").open("ab") as output:
        process = cleanup.enter_context(subprocess.Popen(command, stdout=output, stderr=output, **options))
    cleanup.callback(process.kill)
    return process


def larder(*words: str, fails: bool = False) -> str:
    run = subprocess.run([PROGRAM, *words], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    assert (run.returncode != 0) == fails, f"larder {' '.join(words)}:\n{run.stdout}"
    return run.stdout


class Site:
    """The nodes of a profile, behind its HAProxy file."""

    def __init__(self) -> None:
        self.nodes: dict[str, subprocess.Popen[bytes]] = {}
        self.proxy: subprocess.Popen[bytes] | None = None
        self.resize(*MACHINES[:3], "--bind-own-address")
        os.environ.update(LARDER_PROFILE="prod", SSL_CERT_FILE="prod/ca.crt", NODE_EXTRA_CA_CERTS="prod/ca.crt")
        self.url = Path("prod/application/url").read_text().strip().removesuffix("/0")
        larder("cluster", "apply", "--yes")

    def resize(self, *words: str) -> None:
        larder("init", "prod", *words)
        self.start([folder.name for folder in Path("prod/nodes").iterdir() if folder.name not in self.nodes])
        # A former HAProxy hands over and ends.
        takeover = ["-sf", str(self.proxy.pid)] if self.proxy else []
        self.proxy = spawn("haproxy", ["haproxy", "-f", "prod/application/haproxy.cfg", *takeover], env=os.environ | {"USER": "-"})

    def start(self, hosts: list[str]) -> None:
        for host in hosts:
            self.nodes[host] = spawn(host, [PROGRAM, "server", f"prod/nodes/{host}/larder.conf", "--workers", "1"])
        for host in hosts:
            until(f"{host} listens", lambda host=host: subprocess.run(["ss", "-Hlt", "src", f"{host}:7000"], capture_output=True, check=True).stdout)  # type: ignore[misc]

    def primaries(self) -> list[dict[str, Any]]:
        """The owners of slots, beginning with that of slot 0."""
        status = subprocess.run([PROGRAM, "cluster", "status", "--json"], capture_output=True, check=False).stdout
        return sorted((node for node in json.loads(status)["nodes"] if node["slots"]), key=lambda node: node["slots"])

    def await_health(self) -> None:
        until("the cluster is healthy", lambda: subprocess.run([PROGRAM, "cluster", "status"], capture_output=True, check=False).returncode == 0)

    def database(self, number: int) -> redis.Redis:
        return redis.Redis.from_url(f"{self.url}/{number}", decode_responses=True)


class Program:
    """A producer and its worker, which is restarted when it exits."""

    def __init__(self, name: str, url: str) -> None:
        self.name, self.journal, self.judged = name, Path(f"{name}.journal").resolve(), 0
        self.journal.touch()
        here, password = Path(__file__).resolve().parent, urlsplit(url).password or ""
        self.env = os.environ | {"APP_NAME": name, "APP_URL": url, "APP_JOURNAL": str(self.journal), "PYTHONPATH": str(here)}
        self.env |= {"APP_PASSWORD": password, "APP_PORTS": "6379", "APP_QUEUE": "jobs", "APP_CA": "yes", "APP_USER": "default", "C_FORCE_ROOT": "1"}
        self.command = ["node", BULLMQ] if name == "bullmq" else [sys.executable, str(here / "growth_programs.py"), name]
        self.worker: subprocess.Popen[bytes] | None = None
        if name == "bullmq":
            threading.Thread(target=self.feed_bullmq, daemon=True).start()
        else:
            spawn(name, self.command, env=self.env)

    def feed_bullmq(self) -> None:
        producer = subprocess.Popen(self.command, env=self.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        cleanup.callback(producer.kill)
        assert producer.stdin and producer.stdout and producer.stdout.readline()
        with suppress(BrokenPipeError):
            for number in itertools.count():
                print(f"push job-{number}", file=producer.stdin, flush=True)
                reply = producer.stdout.readline()
                self.record(f"accepted job-{number}" if reply.startswith("ok") else reply.strip())
                time.sleep(0.1)

    def record(self, line: str) -> None:
        with self.journal.open("a") as journal:
            print(line, file=journal)

    def lines(self, event: str, start: int = 0, end: int | None = None) -> list[str]:
        if self.name in WITH_WORKERS and (self.worker is None or self.worker.poll() is not None):
            self.worker = spawn(self.name, [*self.command, "worker"], env=self.env)
        lines = self.journal.read_text().splitlines()[start:end]
        return [line.removeprefix(f"{event} ") for line in lines if line.startswith(event)]

    def judge(self, is_planned: bool) -> str:
        """Waits until the program works again, and checks what has happened since the last call."""
        start, end = self.judged, len(self.lines(""))
        until(f"{self.name} works", lambda: set(self.lines("ran", end)) & set(self.lines("accepted", end)))
        self.judged, errors = end, self.lines("error", start, end)
        unexpected = [it for it in errors if SHARDED.search(it) or (is_planned and not CLOSED.search(it))]
        assert not unexpected, f"{self.name}: {Counter(unexpected)}"
        if is_planned:
            accepted = set(self.lines("accepted", start, end))
            until(f"{self.name} runs all accepted jobs", lambda: accepted <= set(self.lines("ran")))
        return f"{self.name} {len(errors)}"


def play(site: Site) -> None:
    programs = [Program(name, site.url) for name in NAMES]
    for number in 0, 1:
        site.database(number).mset({key: f"{number}:{key}" for key in KEYS})

    def passed(step: str, is_planned: bool = True) -> None:
        site.await_health()
        print(f"{step}. Errors: {', '.join(it.judge(is_planned) for it in programs)}", flush=True)
        for number in 0, 1:
            assert site.database(number).mget(KEYS) == [f"{number}:{key}" for key in KEYS], f"database {number} has lost keys"

    passed("One shard")
    primary = site.primaries()[0]["address"]
    larder("cluster", "failover", primary, "--from", primary, "--yes")
    passed("A planned failover")

    site.resize(*MACHINES[3:], "--shards", "3")
    # The former HAProxy closes its clients at any moment.
    time.sleep(6)
    passed("A reload of HAProxy", is_planned=False)
    refusal = larder("cluster", "apply", "--yes", fails=True)
    proposal = re.search(r"larder (cluster database unshard \S+ 0)$", refusal, re.MULTILINE)
    assert proposal, refusal
    larder(*proposal[1].split(), "--yes")
    larder("cluster", "apply", "--yes")
    passed("Three shards")
    sizes = [int(larder("cli", node["address"], "-n", "1", "dbsize").split()[0]) for node in site.primaries()]
    print(f"The shards have {sizes} keys of the cache.")
    assert min(sizes) > sum(sizes) * 0.3, "the cache is not spread"

    larder("cluster", "config", "set", "maxmemory", "100mb", "--yes")
    for number in range(30):
        site.database(0).setrange(f"large:{number}", 1_000_000, "x")
    until("the large keys are counted", lambda: int(larder("cli", site.primaries()[0]["address"], "info", "memory").split("unsharded_data:")[1].split()[0]) > 30_000_000)
    assert "Move" in larder("cluster", "rebalance", "--yes")
    passed("A rebalance")

    host = site.primaries()[0]["address"].split(":")[0]
    site.nodes[host].kill()
    until("a replica has taken over", lambda: not site.primaries()[0]["address"].startswith(f"{host}:"))
    site.start([host])
    passed("The crash of the home shard's primary", is_planned=False)

    larder("cluster", "shutdown", "--yes")
    for node in site.nodes.values():
        node.wait(PATIENCE)
    site.start(list(site.nodes))
    passed("A restart of all nodes", is_planned=False)

    # The home shard has to pass to other machines.
    larder("init", "prod", *(f"--remove={machine.split('=')[0]}" for machine in MACHINES[:6]), "--shards", "1")
    larder("cluster", "apply", "--yes")
    passed("One shard again")


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, cleanup:
        os.chdir(folder)
        try:
            play(Site())
        except AssertionError:
            for log in sorted(Path().glob("*.log")):
                print(f"--- {log}", *log.read_text(errors="replace").splitlines()[-8:], sep="\n")
            raise


main()
