"""Clusters from the stage of the checks, which forms them with the real tools. `larder-checks serve` is the other end."""

import os
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

CHECKS = os.environ.get("LARDER_CHECKS") or str(Path(__file__).resolve().parents[2] / "target/debug/larder-checks")


class Stage:
    def __init__(self, process: "subprocess.Popen[str]") -> None:
        self.process = process
        # The primaries come first, in the order of their slots.
        self.nodes = [Node(self, int(port)) for port in self.ask("nodes").split()]

    def ask(self, request: str) -> str:
        assert self.process.stdout
        print(request, file=self.process.stdin, flush=True)
        verdict, _, reply = self.process.stdout.readline().strip().partition(" ")
        assert verdict == "ok", f"{request}: {reply or 'the stage has ended'}"
        return reply

    def owner(self, key: str) -> "Node":
        """Waits until a node serves the key, and returns it."""
        port = int(self.ask(f"owner {key}"))
        return next(node for node in self.nodes if node.port == port)

    def heal(self) -> None:
        """Waits until every node is in its place and in sync."""
        self.ask("heal")

    def tool(self, line: str) -> None:
        """Runs `larder` as the operator, and consents to its plan."""
        self.ask(f"tool {line}")


class Node:
    def __init__(self, stage: Stage, port: int) -> None:
        self.stage, self.port = stage, port
        self.address = f"127.0.0.1:{port}"
        self.forwarding, self.sentinel = map(int, stage.ask(f"ports {port}").split())

    def kill(self) -> None:
        self.stage.ask(f"kill {self.port}")

    def shut_down(self) -> None:
        self.stage.ask(f"shut-down {self.port}")

    def start(self) -> None:
        self.stage.ask(f"start {self.port}")

    def pause(self) -> None:
        self.stage.ask(f"pause {self.port}")

    def resume(self) -> None:
        self.stage.ask(f"resume {self.port}")


@contextmanager
def staged(shards: int, replicas: int, features: Sequence[str] = (), options: Sequence[str] = (), server: str = "") -> Iterator[Stage]:
    """The nodes run $LARDER, unless `server` names another program."""
    command = [CHECKS, "serve", f"--subject={os.environ['LARDER']}", f"--shards={shards}", f"--replicas={replicas}"]
    command += [f"--with={it}" for it in features] + [f"--option={it}" for it in options]
    command += [f"--server={server}"] if server else []
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        yield Stage(process)
    assert process.returncode == 0, "the stage has failed"
