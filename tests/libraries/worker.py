"""The Python worker of README.md. Its argument is `threads` or `asyncio`."""

import asyncio
import json
import logging
import os
import sys
from concurrent.futures import ThreadPoolExecutor

import redis
import redis.asyncio
from larder_cache import AsyncCache, Cache, CacheError, add_tags

IS_ASYNC = sys.argv[1] == "asyncio"
logging.basicConfig(stream=sys.stdout, format="warning %(message)s")
logging.getLogger("asyncio").disabled = True


def say(*words):
    os.write(1, (" ".join(map(str, words)) + "\n").encode())


def connect(port, mode, options):
    module = redis.asyncio if IS_ASYNC else redis
    options = {"socket_timeout": 120, "socket_connect_timeout": 120, **options}
    if mode == "cluster":
        return module.RedisCluster("127.0.0.1", port, **options)
    if mode == "sentinel":
        return module.Sentinel([("127.0.0.1", port)], **options).master_for("mymaster")
    return module.Redis.from_url(f"redis://127.0.0.1:{port}", max_connections=10, **options)


def result(keys, answer, *tags):
    if answer == "fail":
        raise LookupError
    add_tags(*tags)
    value = None if answer == "none" else int(answer)
    return {key: value for key in keys if key != "none"} if isinstance(keys, list) else value


class Worker:
    def __init__(self):
        self.loop, self.answers, self.tasks = asyncio.get_running_loop(), [], []
        self.loop.set_default_executor(ThreadPoolExecutor(200))
        self.loader = self.load_async if IS_ASYNC else self.load

    async def ask(self, keys):
        say("load", *(keys if isinstance(keys, list) else []))
        self.answers.append(self.loop.create_future())
        return await self.answers[-1]

    async def load_async(self, keys):
        return result(keys, *await self.ask(keys))

    def load(self, keys):
        return result(keys, *asyncio.run_coroutine_threadsafe(self.ask(keys), self.loop).result())

    def run(self, method, *args, **kwargs):
        return asyncio.ensure_future(method(*args, **kwargs) if IS_ASYNC else asyncio.to_thread(method, *args, **kwargs))

    async def report(self, calls):
        values = await asyncio.gather(*calls, return_exceptions=True)
        values = values[0].values() if isinstance(values[0], dict) else values
        shown = (type(it).__name__ if isinstance(it, Exception) else it for it in values)
        say("got", *({None: "none", "LookupError": "fail"}.get(it, it) for it in shown))

    def open(self, name, port, *, mode="", python=None, node=None, ttl=600, request_timeout=120, **options):
        self.policy = {"ttl": ttl, "stale": 600}
        client = connect(int(port), mode, {"socket_timeout": 120 if IS_ASYNC else request_timeout, **(python or {})})
        options = {"timeout": 120, "lease": 600, **options}
        self.cache = AsyncCache(client, name, request_timeout=request_timeout, **options) if IS_ASYNC else Cache(client, name, **options)

    async def obey(self, words):
        match words:
            case ["open", name, port, options]:
                self.open(name, port, **json.loads(options))
            case ["get", key, count, *tags]:
                keys = [key.replace("#", str(number)) for number in range(int(count))]
                calls = [self.run(self.cache.get_or_load, it, self.loader, tags=tags, **self.policy) for it in keys]
                self.tasks.append(asyncio.create_task(self.report(calls)))
                await asyncio.sleep(0.01)
            case ["many", *keys]:
                call = self.run(self.cache.get_many_or_load, keys, self.loader, **self.policy)
                self.tasks.append(asyncio.create_task(self.report([call])))
            case ["answer", *answer]:
                self.answers.pop(0).set_result(answer)
            case [verb, word]:
                method = {"invalidate": "invalidate", "tag": "invalidate_tags", "match": "invalidate_matching"}[verb]
                await self.run(getattr(self.cache, method), word)


async def main():
    worker = Worker()
    while line := await asyncio.to_thread(sys.stdin.readline):
        try:
            await worker.obey(line.split())
            say("ok")
        except CacheError as error:
            say(type(error).__name__)


asyncio.run(main())
