"""Today's libraries open what those of a release have stored. README.md says how to add a release."""

import subprocess
import sys
import unittest
from collections import OrderedDict
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from ipaddress import ip_network
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock
from urllib.parse import quote, unquote_to_bytes
from uuid import UUID
from zoneinfo import ZoneInfo

import larder_cache
import pydantic
from larder_cache import Cache, Change, TypedJson, WriteBehind
from stage import HERE, Server

TTL = timedelta(days=99 * 365)
NODE_LIBRARY = Path(larder_cache.__file__).parents[2] / "node"


class Color(Enum):
    RED = "red"


class Pair(NamedTuple):
    left: int
    right: Color


@dataclass
class Price:
    amount: Decimal


class Product(pydantic.BaseModel):
    id: UUID
    price: Price
    note: str = ""


CODEC = TypedJson(Color, Pair, Price, Product)
PRODUCT = Product(id=UUID(int=7), price=Price(Decimal("1.10")))
SHARED = {"when": datetime.fromtimestamp(86_400.25, UTC), "large": 2**70, "bytes": b"\0\xff", "set": {1}, "map": {7: "a"}}
VALUES = {
    "shared": SHARED,
    "plain": {"a": [1, None, "é"]},
    "absent": None,
    "times": [date(2020, 2, 29), time(1, 2), timedelta(-1, 2, 3), datetime(2020, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))],
    "own": (frozenset([1]), bytearray(b"a"), OrderedDict(a=float("inf")), ip_network("::/64"), {"$larder": "set", "value": 1}),
    "classes": [Pair(1, Color.RED), [PRODUCT, PRODUCT]],
    "compressed": [Decimal(1)] * 500,
}
WRITES = [(7, PRODUCT), (UUID(int=1), SHARED), ("deleted", None)]


def run_node(action: str, server: Server) -> None:
    subprocess.run(["node", HERE / "released.js", action, str(server.port), NODE_LIBRARY], check=True)


def open_queue(server: Server, saved: list[tuple[Any, Any]]) -> tuple[Cache, WriteBehind]:
    def save(changes: list[Change]) -> None:
        if any(it.key == "refused" for it in changes):
            raise LookupError("no such row")
        saved.extend((it.key, it.value) for it in changes)

    cache = Cache(server.client, "python-queue", codec=CODEC)
    return cache, WriteBehind(cache, save, ttl=1, refused=LookupError)


def write(path: Path) -> None:
    """Each line has a key, and its DUMP in hexadecimal."""
    server = Server()
    Cache(server.client, "python", codec=CODEC, compress_above=2000).set_many(VALUES, ttl=TTL, tags=["t"])
    _, queue = open_queue(server, [])
    queue.write("refused", PRODUCT)
    queue.flush()
    for key, value in WRITES:
        queue.write(key, value)
    run_node("write", server)
    # Without their entries, the queues have the only copies of their writes.
    keys = sorted(key for key in server.client.scan_iter() if b"-queue:" not in key)
    path.write_text("".join(f"{quote(key, safe=':{}')} {server.client.dump(key).hex()}\n" for key in keys))


class Released(unittest.TestCase):
    def test_entries_and_queues_open(self) -> None:
        paths = list(HERE.glob("released/*.txt"))
        assert paths
        for path in paths:
            server, saved = Server(), []
            for key, dump in map(str.split, path.read_text().splitlines()):
                server.client.restore(unquote_to_bytes(key), 0, bytes.fromhex(dump))
            run_node("read", server)
            cache = Cache(server.client, "python", codec=CODEC)
            self.assertEqual({key: repr(cache.get(key, "missing")) for key in VALUES}, {key: repr(it) for key, it in VALUES.items()})
            assert Cache(server.client, "node").get("shared") == SHARED
            cache.invalidate_tags("t")
            assert cache.get("plain") is None

            queued, queue = open_queue(server, saved)
            assert queued.get_or_load(7, mock.Mock(side_effect=AssertionError), ttl=600) == PRODUCT
            queue.flush()
            assert saved == WRITES and [(it.key, it.value) for it in queue.dead_letters()] == [("refused", PRODUCT)]


if __name__ == "__main__":
    write(Path(sys.argv[1]))
