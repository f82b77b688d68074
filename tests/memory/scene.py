"""A full cache, and connections to it that behave as they do over Ethernet."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import signal
import socket
import ssl
import subprocess
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

MIB = 1 << 20
VALUE_BYTES = 8000
# Loopback's packets of 64 KiB make the kernel buffer megabytes for each connection, which hides slow readers.
ETHERNET_SEGMENT = 1460

Word = bytes | str | int


class ReplyError(Exception):
    """The server has answered with an error, or with something unexpected."""


CLOSED = (ConnectionError, asyncio.IncompleteReadError, ssl.SSLError)


def wire(*words: Word) -> bytes:
    parts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)


def expect(found: object, wanted: object) -> None:
    if found != wanted:
        raise ReplyError(f"{str(found)[:60]} instead of {str(wanted)[:60]}")


@dataclass
class Client:
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def send(self, data: bytes) -> None:
        view = memoryview(data)
        for start in range(0, len(view), MIB // 4):
            self.writer.write(view[start : start + MIB // 4])
            await self.writer.drain()

    async def read(self) -> Any:
        line = await self.reader.readuntil(b"\r\n")
        kind, rest = line[:1], line[1:-2]
        if kind == b"-":
            raise ReplyError(rest.decode())
        if kind in b"$=" and rest != b"-1":
            return (await self.reader.readexactly(int(rest) + 2))[:-2]
        if kind in b"*>%":
            return [await self.read() for _ in range(int(rest) * (2 if kind == b"%" else 1))]
        return int(rest) if kind == b":" else rest if kind == b"+" else None

    async def ask(self, *words: Word) -> Any:
        await self.send(wire(*words))
        return await self.read()

    async def store(self, requests: Iterable[bytes], depth: int = 100) -> None:
        """Sends requests that answer OK, so many at a time."""
        rest = iter(requests)
        while batch := [request for _, request in zip(range(depth), rest, strict=False)]:
            await self.send(b"".join(batch))
            expect(await self.reader.readexactly(5 * len(batch)), b"+OK\r\n" * len(batch))

    async def info(self) -> dict[str, str]:
        lines = (await self.ask("INFO")).decode().splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    async def pause(self, seconds: float) -> None:
        """Leaves what arrives in the kernel's buffers."""
        transport: Any = self.writer.transport
        transport.pause_reading()
        await asyncio.sleep(seconds)
        if not transport.is_closing():
            transport.resume_reading()


# A port stays free until its server starts, so none may be drawn twice.
_PORTS = iter(random.sample(range(11_000, 21_000), 10_000))


def free_port() -> int:
    """A port below those of outgoing connections, whose port for the cluster bus is free too."""
    while True:
        port = next(_PORTS)
        with contextlib.suppress(OSError), socket.socket() as own, socket.socket() as bus:
            own.bind(("127.0.0.1", port))
            bus.bind(("127.0.0.1", port + 10_000))
            return port


@dataclass
class Scene:
    """One server with `maxmemory` at 70 % of `limit`, and whatever a workload starts beside it."""

    program: list[str]
    limit: int
    folder: Path
    ports: dict[str, int] = field(default_factory=dict)
    processes: list[subprocess.Popen[bytes]] = field(default_factory=list)
    clients: list[Client] = field(default_factory=list)
    written: int = 0

    @property
    def maxmemory(self) -> int:
        return self.limit * 7 // 10

    def spawn(self, words: list[str], folder: Path) -> subprocess.Popen[bytes]:
        self.processes.append(subprocess.Popen(words, cwd=folder, stdout=subprocess.DEVNULL, process_group=0))
        return self.processes[-1]

    async def start(self, name: str, *options: Word) -> Client:
        """Starts a server, whose port then has this name."""
        port = self.ports[name] = free_port()
        (self.folder / name).mkdir()
        common: list[Word] = ["--bind", "127.0.0.1", "--port", port, "--save", "", "--logfile", "log"]
        limits: list[Word] = ["--maxmemory", self.maxmemory, "--maxmemory-policy", "allkeys-lru"]
        words = [str(word) for word in [*self.program, *common, *limits, *options]]
        process = self.spawn(words, self.folder / name)
        while process.poll() is None:
            with contextlib.suppress(ConnectionError, ReplyError):
                client = await self.connect(name, is_remote=False)
                await client.ask("DBSIZE")
                return client
            await asyncio.sleep(0.05)
        raise ReplyError(f"{words[0]} does not start")

    async def connect(self, name: str = "main", is_remote: bool = True) -> Client:
        sock = socket.socket()
        if is_remote:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, ETHERNET_SEGMENT)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setblocking(False)
        await asyncio.get_running_loop().sock_connect(sock, ("127.0.0.1", self.ports[name]))
        if name == "tls-port":
            context = ssl.create_default_context(cafile=self.folder / "tls.crt")
            streams = await asyncio.open_connection(sock=sock, ssl=context, server_hostname="localhost")
        else:
            streams = await asyncio.open_connection(sock=sock)
        self.clients.append(Client(*streams))
        return self.clients[-1]

    async def write(self, total: int, size: int = VALUE_BYTES) -> None:
        """Stores so many bytes under new keys."""
        client, value = await self.connect(is_remote=False), os.urandom(size)
        first, self.written = self.written, self.written + total // size
        requests = (wire("SET", f"key:{number}", value) for number in range(first, self.written))
        await client.store(requests, max(1, MIB // 2 // size))

    def peak(self) -> int:
        """The most resident memory that the first server has had."""
        status = Path(f"/proc/{self.processes[0].pid}/status").read_text()
        return int(status.split("VmHWM:")[1].split()[0]) * 1024

    def end(self) -> None:
        for client in self.clients:
            client.writer.transport.abort()
        for process in self.processes:
            # Valkey's child would go on writing its snapshot into the folder.
            if process.returncode is None:
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
