"""Saves the loopback packets from or to some addresses, until its input closes. Arguments: the addresses' prefix, and a file."""

import select
import socket
import struct
import sys

IPV4, SOL_PACKET, PACKET_STATISTICS = 0x0800, 263, 6


def capture(prefix: str, path: str) -> None:
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as tap, open(path, "wb") as file:
        tap.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 20)
        tap.bind(("lo", IPV4))
        print(flush=True)
        while sys.stdin not in select.select([tap, sys.stdin], [], [])[0]:
            packet = tap.recv(1 << 17)
            if any(socket.inet_ntoa(packet[at : at + 4]).startswith(prefix) for at in (12, 16)):
                file.write(packet)
        seen, dropped = struct.unpack("II", tap.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))
        print(f"The capture has missed {dropped} of {seen} packets.", file=sys.stderr)


capture(*sys.argv[1:])
