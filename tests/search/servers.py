"""The servers that measure.py compares, and the commands that each of them needs."""

import contextlib
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from typing import Any

import numpy as np
import redis

K = 10
M = 16
EF_CONSTRUCTION = 200
DIMENSIONS = 384
PATIENCE_SECONDS = 1800


class Server:
    """A server process that holds the vectors as hashes, with an HNSW index over them."""

    def __init__(self, name: str, program: str, folder: str) -> None:
        self.name = name
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            self.port = probe.getsockname()[1]
        self.command = [program, "--port", str(self.port), "--dir", folder, "--save", ""]
        self.command += ["--bind", "127.0.0.1"]
        self.connection = redis.Connection(
            host="127.0.0.1", port=self.port, protocol=2, socket_timeout=PATIENCE_SECONDS
        )

    def start(self) -> None:
        """Returns as soon as the server has loaded its data."""
        self.process = subprocess.Popen(self.command, stdout=subprocess.DEVNULL)
        while self.process.poll() is None:
            with contextlib.suppress(redis.ConnectionError):
                self.call("DBSIZE")
                return
            time.sleep(0.005)
        sys.exit(f"{self.name} has exited: {' '.join(self.command)}")

    def stop(self) -> None:
        self.connection.disconnect()
        self.process.kill()
        self.process.wait()

    def call(self, *words: Any) -> Any:
        self.connection.send_command(*words)
        return self.connection.read_response()

    def pipeline(self, commands: list[tuple[Any, ...]]) -> list[Any]:
        self.connection.send_packed_command(self.connection.pack_commands(commands))
        return [self.connection.read_response() for _ in commands]

    def info(self, section: str, *names: str) -> float:
        """Returns the sum of some figures of INFO."""
        lines = (line.partition(":") for line in self.call("INFO", section).decode().splitlines())
        figures = {name: value for name, _, value in lines}
        return sum(float(figures[name]) for name in names)

    def cpu_seconds(self) -> float:
        return self.info("cpu", "used_cpu_sys", "used_cpu_user")

    def create(self) -> None:
        options = f"TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE"
        options += f" M {M} EF_CONSTRUCTION {EF_CONSTRUCTION}"
        self.call(*f"FT.CREATE i ON HASH PREFIX 1 v: SCHEMA v VECTOR HNSW 10 {options}".split())

    def write_command(self, number: int, vector: bytes) -> tuple[Any, ...]:
        return ("HSET", f"v:{number}", "v", vector)

    def write(self, numbers: range, vectors: np.ndarray) -> None:
        """Writes a key for each number. The vectors repeat when the numbers outrun them."""
        for start in range(0, len(numbers), 50):
            batch = numbers[start : start + 50]
            self.pipeline([self.write_command(n, vectors[n % len(vectors)].tobytes()) for n in batch])

    def wait_for_links(self, unlinked_max: int = 0) -> None:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while True:
            reply = self.call("FT.INFO", "i")
            info = dict(zip(reply[::2], reply[1::2], strict=True))
            unlinked = int(info.get(b"unlinked_vectors", 0))
            if unlinked <= unlinked_max and float(info[b"percent_indexed"]) == 1:
                return
            if time.monotonic() > deadline:
                sys.exit(f"{self.name} does not finish its index.")
            time.sleep(0.02)

    def nearest(self, query: np.ndarray, ef: int | None) -> list[int]:
        clause = f"*=>[KNN {K} @v $q {f'EF_RUNTIME {ef} ' if ef else ''}AS d]"
        options = ("SORTBY", "d", "NOCONTENT", "TIMEOUT", 60_000, "DIALECT", 2)
        reply = self.call("FT.SEARCH", "i", clause, "PARAMS", 2, "q", query.tobytes(), *options)
        return numbers_of(reply[1:])


class VectorSet(Server):
    """A Redis 8 that holds the vectors in one vector set, at its default of 8 bits."""

    def create(self) -> None:
        """The first VADD creates the set."""

    def write_command(self, number: int, vector: bytes) -> tuple[Any, ...]:
        return ("VADD", "i", "FP32", vector, f"v:{number}", "M", M, "EF", EF_CONSTRUCTION)

    def wait_for_links(self, unlinked_max: int = 0) -> None:
        """VADD links a vector before it replies."""

    def nearest(self, query: np.ndarray, ef: int | None) -> list[int]:
        # A thread for each query would cost further CPU.
        options = ("COUNT", K, "NOTHREAD", *(("EF", ef) if ef else ()))
        return numbers_of(self.call("VSIM", "i", "FP32", query.tobytes(), *options))


def numbers_of(keys: Iterable[bytes]) -> list[int]:
    return [int(key.removeprefix(b"v:")) for key in keys]


@contextlib.contextmanager
def running(name: str, program: str, kind: type[Server] = Server) -> Iterator[Server]:
    """Runs a server in a temporary folder."""
    with tempfile.TemporaryDirectory() as folder:
        # The program may be a script that switches to another user.
        os.chmod(folder, 0o1777)
        server = kind(name, program, folder)
        try:
            server.start()
            yield server
        finally:
            if hasattr(server, "process"):
                server.stop()
