"""redis-py in `cargo xtask check endpoint`, which describes the arguments and the output."""

import itertools
import os
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import redis
from redis.cache import CacheConfig

NAME, ROUTE, PAUSE_MS, *PORTS = sys.argv[1:]
ROUNDS = itertools.count()


def connect(job: str, **options: Any) -> Any:
    options["client_name"] = f"{NAME}:{job}"
    if ROUTE == "sentinel":
        sentinels = redis.Sentinel([("127.0.0.1", int(port)) for port in PORTS])
        return sentinels.master_for("mymaster", **options)
    return redis.Redis("127.0.0.1", int(PORTS[0]), **options)


def say(*words: object) -> None:
    os.write(1, (" ".join(map(str, words)) + "\n").encode())


def count(client: Any) -> None:
    number, keys = next(ROUNDS), [f"{NAME}:{at}" for at in range(4)]
    pipeline = client.pipeline(transaction=False)
    for key in keys:
        pipeline.hincrby(key, number, 1)
    try:
        replies = pipeline.execute(raise_on_error=False)
    except redis.RedisError as error:
        replies = [error] * len(keys)
    for key, reply in zip(keys, replies, strict=True):
        say("count", key, number, "ok" if isinstance(reply, int) else reply)


def pop(client: Any) -> None:
    while job := client.blpop(f"{{{NAME}}}jobs", 2):
        say("pop", int(job[1]))


def subscribe(client: Any) -> None:
    with client.pubsub(ignore_subscribe_messages=True) as channel:
        channel.subscribe(NAME)
        for message in channel.listen():
            say("subscribe", int(message["data"]))


def cache(client: Any) -> None:
    say("cache", int(client.get(NAME) or 0))


def repeat(job: Callable[[Any], None], **options: Any) -> None:
    client = connect(job.__name__, **options)
    while True:
        try:
            job(client)
        except redis.RedisError as error:
            say("error", job.__name__, error)
        time.sleep(int(PAUSE_MS) / 1000)


for each in count, pop, subscribe:
    threading.Thread(target=repeat, args=(each,), daemon=True).start()
repeat(cache, protocol=3, cache_config=CacheConfig())
