"""Answers DNS queries for the names of Services and pods."""

import socket
import struct
import threading
from collections.abc import Callable

from control_plane import HOST
from sandbox import Sandbox

HEADER_BYTES = 12
TYPE_A = 1


class NameServer(threading.Thread):
    """`look_up` gets a name without the cluster's domain, and returns its addresses."""

    def __init__(self, look_up: Callable[[str], list[str]]) -> None:
        super().__init__(daemon=True)
        self.look_up, self.socket = look_up, socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind((HOST, 53))

    def run(self) -> None:
        while True:
            query, peer = self.socket.recvfrom(4096)
            self.socket.sendto(self.answer(query), peer)

    def answer(self, query: bytes) -> bytes:
        labels, at = [], HEADER_BYTES
        while length := query[at]:
            labels.append(query[at + 1 : at + 1 + length].decode())
            at += 1 + length
        name, (kind,) = ".".join(labels), struct.unpack_from("!H", query, at + 1)
        addresses = self.look_up(name.removesuffix(".cluster.local")) if kind == TYPE_A else []
        # Each record points back at the name in the question.
        record = struct.pack("!HHHIH", 0xC000 | HEADER_BYTES, TYPE_A, 1, 5, 4)
        header = query[:2] + struct.pack("!5H", 0x8180, 1, len(addresses), 0, 0)
        return header + query[HEADER_BYTES : at + 5] + b"".join(record + socket.inet_aton(one) for one in addresses)


def serve_names(sandbox: Sandbox) -> None:
    """Answers for the running containers. HAProxy needs that, because it reads /etc/hosts only at its start."""
    (sandbox.root / "etc/resolv.conf").write_text(f"nameserver {HOST}\n")
    NameServer(lambda name: [one.address for one in sandbox.containers if one.process and name in one.names]).start()
