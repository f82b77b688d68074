"""A cluster on the files of `larder init`, with its proxy."""

import contextlib
import socket
import time
from collections.abc import Callable, Iterator
from typing import Any

from clusters import Stage, staged

PATIENCE = 60


class Refusal(str):
    """An error reply."""


def eventually(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while True:
        with contextlib.suppress(OSError):
            if holds():
                return
        assert time.monotonic() < deadline, f"in vain: {what}"
        time.sleep(0.05)


class Wire:
    """A connection that sends only what it is given. Errors are returned like other replies."""

    def __init__(self, port: int, *greeting: str):
        self.socket = socket.create_connection(("127.0.0.1", port), PATIENCE)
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

    def __init__(self, stage: Stage):
        self.stage, self.nodes = stage, stage.nodes
        self.proxy_port = int(stage.ask("proxy"))
        self.passwords = {user: stage.ask(f"password {user}") for user in ("default", "larder")}

    def connect(self, port: int = 0, *greeting: str) -> Wire:
        """To a node's forwarding port, or else to the proxy."""
        return Wire(port or self.proxy_port, f"AUTH {self.passwords['default']}", *greeting)

    def configure(self, option_and_value: str) -> None:
        self.stage.tool(f"cluster config set {self.nodes[0].address} {option_and_value}")


@contextlib.contextmanager
def deployed(shards: int) -> Iterator[Cluster]:
    with staged(shards, 2 if shards == 1 else 1, ["init-files", "plain-clients"]) as stage:
        yield Cluster(stage)
