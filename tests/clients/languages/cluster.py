"""A cluster on the files of `larder init`, with its proxy."""

import contextlib
import os
import random
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

PATIENCE = 60


class Refusal(str):
    """An error reply."""


def eventually(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while True:
        with contextlib.suppress(OSError, subprocess.CalledProcessError):
            if holds():
                return
        assert time.monotonic() < deadline, f"in vain: {what}"
        time.sleep(0.05)


class Wire:
    """A connection that sends only what it is given. Errors are returned like other replies."""

    def __init__(self, host: str, port: int, *greeting: str):
        self.socket = socket.create_connection((host, port), PATIENCE)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        for line in greeting:
            reply = self.ask(line)
            assert not isinstance(reply, Refusal), f"{line}: {reply}"

    def send(self, lines: str) -> None:
        """Takes inline commands, separated by `; `."""
        self.socket.sendall(lines.replace("; ", "\r\n").encode() + b"\r\n")

    def read(self) -> Any:
        line = self.input.readline().decode()
        if not line:
            raise ConnectionError("closed")
        kind, text = line[0], line[1:-2]
        if kind == "_" or text == "-1" and kind in "$*":
            return None
        if kind in "$=":
            return self.input.read(int(text) + 2)[:-2].decode()
        if kind in "*>~%":
            return [self.read() for _ in range(int(text) * (2 if kind == "%" else 1))]
        return int(text) if kind == ":" else Refusal(text) if kind == "-" else text

    def ask(self, lines: str) -> Any:
        """Returns the last reply."""
        self.send(lines)
        return [self.read() for _ in lines.split("; ")][-1]


class Cluster:
    """The clients' ports have no TLS, so that the replays can use bare sockets. The nodes and the proxy use it."""

    def __init__(self, program: str, folder: Path, count: int):
        self.program, self.folder = program, folder
        network = f"127.{random.randrange(130, 250)}.{random.randrange(256)}"
        self.hosts = [f"{network}.{number + 1}" for number in range(count)]
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.proxy_port: int = probe.getsockname()[1]

    def run(self, line: str) -> str:
        environment = {**os.environ, "LARDER_PROFILE": "prod"}
        return subprocess.run([self.program, *line.split()], cwd=self.folder, env=environment, check=True, capture_output=True, text=True).stdout

    def start(self, name: str, line: str) -> None:
        with open(self.folder / f"{name}.log", "a") as log:
            self.processes[name] = subprocess.Popen([self.program, *line.split()], cwd=self.folder, stdout=log, stderr=log)

    def start_node(self, host: str) -> None:
        self.start(host, f"server prod/nodes/{host}/larder.conf")
        eventually(f"{host} answers", lambda: self.run(f"cli {host}:7000 ping"))

    def password(self, user: str = "default") -> str:
        return (self.folder / "prod/passwords" / user).read_text().strip()

    def connect(self, host: str = "", *greeting: str) -> Wire:
        """To a node's forwarding port, or else to the proxy."""
        return Wire(host or "127.0.0.1", 6379 if host else self.proxy_port, f"AUTH {self.password()}", *greeting)

    def owner(self, key: str) -> str:
        host = next(it for it in self.hosts if self.processes[it].poll() is None)
        slot = int(self.run(f"cli {host}:7000 cluster keyslot {key}"))
        for line in self.run(f"cli {host}:7000 cluster nodes").splitlines():
            ranges = [[int(it) for it in word.split("-")] for word in line.split()[8:]]
            if any(it[0] <= slot <= it[-1] for it in ranges):
                return line.split()[1].split(":")[0]
        raise AssertionError(f"{key} has no owner")

    def settle(self) -> None:
        eventually("the cluster is healthy", lambda: self.run("cluster status"))


@contextlib.contextmanager
def deployed(program: str, shards: int) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(program, Path(folder), 3 if shards == 1 else 2 * shards)
        machines = " ".join(f"{host}=zone-{number}" for number, host in enumerate(cluster.hosts))
        cluster.run(f"init prod --bind-own-address --plain-clients --shards {shards} {machines}")
        try:
            for host in cluster.hosts:
                cluster.start_node(host)
            cluster.run("cluster apply --yes")
            cluster.start("proxy", f"proxy prod/proxy --dir . --port {cluster.proxy_port} --reader-port 0")
            eventually("the proxy serves", lambda: cluster.connect().ask("PING") == "PONG")
            yield cluster
        finally:
            for process in cluster.processes.values():
                process.kill()
                process.wait()
