"""Reads one key about a thousand times a second, for long_local.py. The arguments are `threads` or `asyncio`, `cluster` or `proxy`, and URLs.

It prints each new value with the time. A line on its input makes it print the number of its reads, and of those that reached the server.
"""

import asyncio
import inspect
import sys
import threading
import time
from typing import Any

import redis
import redis.asyncio
from larder_cache import AsyncCache, Cache

kind, mode, url, *_ = sys.argv[1:]
counts = {"reads": 0, "requests": 0}


def report() -> None:
    for _ in sys.stdin:
        sys.stdout.write(f"counts {counts['reads']} {counts['requests']}\n")


async def main() -> None:
    module = redis.asyncio if kind == "asyncio" else redis
    client = (module.RedisCluster if mode == "cluster" else module.Redis).from_url(url, socket_timeout=5)
    cache, send, last = (AsyncCache if kind == "asyncio" else Cache)(client, "hot", local_ttl=600), type(client).execute_command, None

    def counting(own: Any, *words: Any, **options: Any) -> Any:
        counts["requests"] += words[0] == "CACHE.GET"
        return send(own, *words, **options)

    # The library sends its requests through a copy of the client.
    type(client).execute_command = counting
    while True:
        value = await value if inspect.isawaitable(value := cache.get("k")) else value
        counts["reads"] += 1
        if value != last:
            sys.stdout.write(f"value {(last := value)} {time.time()}\n")
        await asyncio.sleep(0.001)


sys.stdout.reconfigure(line_buffering=True)
threading.Thread(target=report, daemon=True).start()
asyncio.run(main())
