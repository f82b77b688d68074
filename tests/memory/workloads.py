"""What clients do to a full cache. A workload raises an error if a client that behaves well does not get its replies."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from scene import CLOSED, MIB, VALUE_BYTES, Client, Scene, expect, wire

PAGE = os.urandom(500_000)
# How long a slow reader takes before it reads.
PAUSE = 1.0

Run = Callable[[Scene], Awaitable[None]]


@dataclass
class Workload:
    run: Run
    # The option for a further port that it needs.
    port: str | None = None
    options: tuple[str, ...] = ()
    is_for_valkey: bool = True
    # It stores other data, which may evict any number of keys.
    replaces_data: bool = False


async def crowd(scene: Scene, count: int, act: Callable[[Client, int], Awaitable[None]], port: str = "main") -> None:
    clients = [await scene.connect(port) for _ in range(count)]
    await asyncio.gather(*(act(client, number) for number, client in enumerate(clients)))


async def read_slowly(scene: Scene, count: int, request: bytes, reply: bytes, port: str = "main") -> None:
    async def act(client: Client, _: int) -> None:
        await client.send(request)
        await client.pause(PAUSE)
        # The reply is short if the key was evicted.
        for part in (reply[:3], reply[3:]):
            expect(await client.reader.readexactly(len(part)), part)

    await crowd(scene, count, act, port)


def bulk(value: bytes) -> bytes:
    return b"$%d\r\n%s\r\n" % (len(value), value)


async def one_value(scene: Scene, port: str = "main") -> None:
    await (await scene.connect(port)).ask("SET", "page", PAGE)
    await read_slowly(scene, 800, wire("GET", "page"), bulk(PAGE), port)


async def one_value_by_tls(scene: Scene) -> None:
    await one_value(scene, "tls-port")


async def one_value_by_memcached(scene: Scene) -> None:
    await (await scene.connect()).ask("SET", "item", PAGE)
    reply = b"VALUE item 0 %d\r\n%s\r\nEND\r\n" % (len(PAGE), PAGE)
    await read_slowly(scene, 800, b"get item\r\n", reply, "memcached-port")


async def one_value_of_another_node(scene: Scene) -> None:
    entry, owner = await scene.connect(), await scene.start("owner", "--cluster-enabled", "yes")
    await entry.ask("CLUSTER", "MEET", "127.0.0.1", scene.ports["owner"])
    slot, name = await entry.ask("CLUSTER", "KEYSLOT", "page"), await owner.ask("CLUSTER", "MYID")
    while name not in await entry.ask("CLUSTER", "NODES") or b"state:ok" not in await owner.ask("CLUSTER", "INFO"):
        await asyncio.sleep(0.1)
    await entry.ask("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", name)
    while len(await entry.ask("CLUSTER", "SLOTS")) == 1:
        await asyncio.sleep(0.1)
    await one_value(scene, "forward-port")


async def one_hash(scene: Scene) -> None:
    await (await scene.connect()).ask("HSET", "hash", "body", PAGE)
    await read_slowly(scene, 800, wire("HGETALL", "hash"), b"*2\r\n" + bulk(b"body") + bulk(PAGE))


async def overwritten_value(scene: Scene) -> None:
    """Each reader keeps another version alive."""
    writer, turn = await scene.connect(is_remote=False), asyncio.Lock()

    async def act(client: Client, number: int) -> None:
        async with turn:
            await writer.ask("SET", "versions", PAGE + b"%04d" % number)
            await client.send(wire("GET", "versions"))
        await client.pause(PAUSE)
        expect((await client.read())[:-4], PAGE)

    await crowd(scene, 400, act)


async def different_replies(scene: Scene, *head: str | int) -> None:
    await (await scene.connect()).ask("SET", "text", PAGE)

    async def act(client: Client, number: int) -> None:
        await client.send(wire(*(head or ["GETRANGE"]), "text", 0, -2 - number))
        await client.pause(PAUSE)
        expect(await client.read(), PAGE[: -1 - number])

    await crowd(scene, 300, act)


async def different_script_replies(scene: Scene) -> None:
    await different_replies(scene, "EVAL", "return redis.call('GETRANGE', KEYS[1], ARGV[1], ARGV[2])", 1)


async def unread_pipelines(scene: Scene) -> None:
    """400 pipelines of 1.2 MB, each in another order."""
    values = [os.urandom(VALUE_BYTES) for _ in range(150)]
    await (await scene.connect()).store(wire("SET", f"row:{at}", value) for at, value in enumerate(values))

    async def act(client: Client, number: int) -> None:
        order = [(number + at * (1 + number // 150)) % 150 for at in range(150)]
        await client.send(b"".join(wire("GET", f"row:{at}") for at in order))
        await client.pause(3 * PAUSE)
        for at in order:
            # Another workload may evict the key.
            expect(await client.read() or values[at], values[at])

    await crowd(scene, 400, act)


async def long_pipeline(scene: Scene) -> None:
    """Written whole before its first reply is read."""
    client, count, text = await scene.connect(), 100_000, os.urandom(100)
    await client.send(wire("ECHO", text) * count)
    expect(await client.reader.readexactly(len(bulk(text)) * count), bulk(text) * count)


async def uploads(scene: Scene) -> None:
    request = wire("SET", "upload", PAGE * 4)

    async def act(client: Client, _: int) -> None:
        await client.send(request[:-1000])
        await asyncio.sleep(PAUSE / 4)
        await client.send(request[-1000:])
        expect(await client.read(), b"OK")

    await crowd(scene, 200, act)


async def abandoned_uploads(scene: Scene) -> None:
    """A client with a large value is served although others never finish theirs."""
    request = wire("SET", "abandoned", PAGE * 4)[:-1000]
    for _ in range(200):
        (await scene.connect()).writer.write(request)
    await asyncio.sleep(2 * PAUSE)
    expect(await (await scene.connect()).ask("SET", "finished", PAGE), b"OK")


async def transactions(scene: Scene) -> None:
    queue = wire("MULTI") + b"".join(wire("SET", f"queued:{at}", PAGE[:10_000]) for at in range(200))

    async def act(client: Client, _: int) -> None:
        await client.send(queue)
        await asyncio.sleep(PAUSE / 4)
        await client.send(wire("EXEC"))
        expect([await client.read() for _ in range(202)][-1], [b"OK"] * 200)

    await crowd(scene, 200, act)


async def large_transaction(scene: Scene) -> None:
    """It stores a quarter of maxmemory."""
    client, count = await scene.connect(), scene.maxmemory // 4 // VALUE_BYTES
    queue = b"".join(wire("SET", f"bulk:{at}", PAGE[:VALUE_BYTES]) for at in range(count))
    await client.send(wire("MULTI") + queue + wire("EXEC"))
    expect([await client.read() for _ in range(count + 2)][-1], [b"OK"] * count)


async def broadcast(scene: Scene) -> None:
    subscribers = [await scene.connect() for _ in range(400)]
    for subscriber in subscribers:
        await subscriber.ask("SUBSCRIBE", "pages")
    pauses = asyncio.gather(*(subscriber.pause(PAUSE) for subscriber in subscribers))
    await (await scene.connect()).ask("PUBLISH", "pages", PAGE * 2)
    await pauses
    for subscriber in subscribers:
        expect((await subscriber.read())[2], PAGE * 2)


async def woken_readers(scene: Scene) -> None:
    writer, readers = await scene.connect(), [await scene.connect() for _ in range(200)]
    for reader in readers:
        await reader.send(wire("XREAD", "BLOCK", 0, "STREAMS", "events", 0))
    await asyncio.sleep(PAUSE)
    await writer.ask("XADD", "events", "*", "body", PAGE * 4)
    for reader in readers:
        # A reader waits for ever if the stream was evicted before it was served.
        expect((await asyncio.wait_for(reader.read(), 20 * PAUSE))[0][1][0][1][1], PAGE * 4)


async def stalled_subscribers(scene: Scene) -> None:
    """Twenty channels get 20 MB each. A subscriber that reads misses nothing."""
    for channel in range(20):
        await (await scene.connect()).ask("SUBSCRIBE", f"news:{channel}")
    reader, publisher = await scene.connect(), await scene.connect(is_remote=False)
    await reader.ask("SUBSCRIBE", "news:0")
    for _ in range(1000):
        texts = [PAGE[:20_000] + os.urandom(8) for _ in range(20)]
        await publisher.send(b"".join(wire("PUBLISH", f"news:{at}", text) for at, text in enumerate(texts)))
        for _ in texts:
            await publisher.read()
        expect((await reader.read())[2], texts[0])


async def stalled_monitor(scene: Scene) -> None:
    await (await scene.connect()).ask("MONITOR")
    writer = await scene.connect(is_remote=False)
    await writer.store(wire("SET", "shown", b"x" * VALUE_BYTES + b"%d" % at) for at in range(30_000))


async def tracked_keys(scene: Scene) -> None:
    client = await scene.connect(is_remote=False)
    await client.ask("HELLO", 3)
    await client.ask("CLIENT", "TRACKING", "ON")
    for first in range(0, 900_000, 500):
        await client.send(wire("EXISTS", *(f"tracked:session:{at:032}" for at in range(first, first + 500))))
        received = b""
        while b":0\r\n" not in received:
            received = received[-3:] + (await client.reader.read(MIB) or await client.reader.readexactly(1))


async def generated_scripts(scene: Scene) -> None:
    """An application writes its values into the source."""
    client = await scene.connect(is_remote=False)
    for number in range(500):
        await client.ask("EVAL", f"return #'{'x' * 200_000}{number}'", 0)


async def start_replica(scene: Scene) -> None:
    await (await scene.connect()).ask("CONFIG", "SET", "repl-diskless-sync-delay", 0)
    replica = await scene.start("replica", "--replicaof", "127.0.0.1", scene.ports["main"])
    while (await replica.info()).get("master_link_status") != "up":
        await asyncio.sleep(0.1)


async def stalled_replica(scene: Scene) -> None:
    await start_replica(scene)
    primary = await scene.connect()
    while "state=online" not in (await primary.info()).get("slave0", ""):
        await asyncio.sleep(0.1)
    scene.processes[-1].send_signal(signal.SIGSTOP)
    await scene.write(300 * MIB)


async def full_sync(scene: Scene) -> None:
    await asyncio.gather(start_replica(scene), scene.write(scene.maxmemory))


async def snapshot(scene: Scene) -> None:
    await (await scene.connect()).ask("BGSAVE")
    await scene.write(scene.maxmemory)


async def larger_values(scene: Scene) -> None:
    await scene.write(2 * scene.maxmemory, 100_000)


async def growing_values(scene: Scene) -> None:
    """A crowd of writers replaces all data with larger values, step by step."""
    clients = [await scene.connect(is_remote=False) for _ in range(64)]
    for size in (500, 50_000, 1_000_000):
        value, count = os.urandom(size), 1 + scene.maxmemory // len(clients) // size
        await asyncio.gather(
            *(
                client.store([wire("SET", f"{size}:{number}:{at}", value) for at in range(count)], count)
                for number, client in enumerate(clients)
            )
        )


async def flush_and_refill(scene: Scene) -> None:
    await (await scene.connect()).ask("FLUSHALL", "ASYNC")
    await larger_values(scene)


async def half_huge_pages(scene: Scene) -> None:
    """An emptied cache gets values of which no two fit into one huge page."""
    await (await scene.connect()).ask("FLUSHALL", "SYNC")
    await asyncio.sleep(PAUSE)
    await scene.write(2 * scene.maxmemory, MIB)


async def endless_pipelines(scene: Scene) -> None:
    """Clients that never read, and write until the server holds them back."""

    async def act(client: Client, _: int) -> None:
        with contextlib.suppress(TimeoutError, *CLOSED):
            for _ in range(100):
                await asyncio.wait_for(client.send(wire("ECHO", os.urandom(1000)) * 1000), PAUSE)

    await crowd(scene, 20, act)


async def many_workers(scene: Scene) -> None:
    async def act(client: Client, number: int) -> None:
        await client.store([wire("SET", f"worker:{number}", PAGE[:1000])] * 500)

    await crowd(scene, 256, act)


WORKLOADS = {
    workload.run.__name__.replace("_", "-"): workload
    for workload in [
        Workload(one_value),
        Workload(one_value_by_tls, "tls-port"),
        Workload(one_value_by_memcached, "memcached-port", is_for_valkey=False),
        Workload(one_value_of_another_node, "forward-port", ("--cluster-enabled", "yes"), is_for_valkey=False),
        Workload(one_hash),
        Workload(overwritten_value),
        Workload(different_replies),
        Workload(different_script_replies),
        Workload(unread_pipelines),
        Workload(long_pipeline),
        Workload(endless_pipelines),
        Workload(uploads),
        Workload(abandoned_uploads),
        Workload(transactions),
        Workload(large_transaction, replaces_data=True),
        Workload(broadcast),
        Workload(woken_readers),
        Workload(stalled_subscribers),
        Workload(stalled_monitor),
        Workload(tracked_keys),
        Workload(generated_scripts),
        Workload(stalled_replica),
        Workload(full_sync),
        Workload(snapshot),
        Workload(larger_values, replaces_data=True),
        Workload(half_huge_pages, replaces_data=True),
        Workload(growing_values, replaces_data=True),
        Workload(flush_and_refill, replaces_data=True),
        Workload(many_workers, options=("--workers", "64", "--spread-connections", "yes"), is_for_valkey=False),
    ]
}

# Each pair draws on two different accounts.
PAIRS = [
    "snapshot+unread-pipelines",
    "snapshot+stalled-subscribers",
    "stalled-replica+uploads",
    "stalled-replica+stalled-monitor",
    "full-sync+broadcast",
    "tracked-keys+different-replies",
    "transactions+one-hash",
    "long-pipeline+stalled-subscribers",
    "larger-values+uploads",
    "many-workers+unread-pipelines",
    "many-workers+growing-values",
    "many-workers+stalled-subscribers",
]
