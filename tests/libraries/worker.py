"""The Python worker of README.md. Its argument is `threads` or `asyncio`, either of which may end in `-memory`."""

import asyncio
import json
import logging
import os
import sys
from concurrent.futures import ThreadPoolExecutor

import redis
import redis.asyncio
from larder_cache import AsyncCache, Cache, CacheError, add_tags
from larder_cache.testing import AsyncMemoryClient, MemoryClient

IS_ASYNC = sys.argv[1].startswith("asyncio")
MEMORY = (AsyncMemoryClient if IS_ASYNC else MemoryClient)() if sys.argv[1].endswith("-memory") else None
logging.basicConfig(stream=sys.stdout, format="warning %(message)s")
logging.getLogger("asyncio").disabled = True


def say(*words):
    os.write(1, (" ".join(map(str, words)) + "\n").encode())


def connect(port, mode, options):
    if MEMORY:
        return MEMORY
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
        self.loop.set_default_executor(ThreadPoolExecutor(256))
        self.calls, self.named_answers = {}, {}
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

    async def call(self, name: str, keys: list[str]) -> None:
        cache, policy = self.cache, {**self.policy, "tags": ["t"]}

        async def ask() -> str:
            say("load", name)
            self.named_answers[name] = self.loop.create_future()
            return await self.named_answers[name]

        def load(wanted: object) -> object:
            answer = asyncio.run_coroutine_threadsafe(ask(), self.loop).result()
            if answer == "cancel":
                raise GeneratorExit  # Like gevent's kill, this is no Exception.
            return result(wanted, cache.get_or_load(answer[1:], lambda _: 0, **policy) if answer[0] == "@" else answer)

        async def load_async(wanted: object) -> object:
            answer = await ask()
            return result(wanted, await cache.get_or_load(answer[1:], lambda _: asyncio.sleep(0, 0), **policy) if answer[0] == "@" else answer)

        method, wanted = (cache.get_many_or_load, keys) if len(keys) > 1 else (cache.get_or_load, keys[0])
        try:
            value = await self.run(method, wanted, load_async if IS_ASYNC else load, **policy)
            say("got", name, value[keys[0]] if len(keys) > 1 else value)
        except (LookupError, ValueError, CacheError):
            say("got", name, "fail")

    def open(self, name, port, *, mode="", python=None, node=None, ttl=600, stale=600, request_timeout=120, **options):
        chosen = (lambda value: ttl.get(str(value).lower(), 600)) if isinstance(ttl, dict) else ttl
        self.policy = {"ttl": chosen, "stale": stale}
        client = connect(int(port), mode, python or {})
        options = {"timeout": 120, "holdoff": 3600, "max_wait": 600, "lease": 600, "request_timeout": request_timeout, **options}
        options = {name: value for name, value in options.items() if value is not None}
        self.cache = (AsyncCache if IS_ASYNC else Cache)(client, name, **options)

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
            case ["warm", *keys]:
                call = self.run(self.cache.warm, iter(keys), self.loader, batch_size=2, **self.policy)
                self.tasks.append(asyncio.create_task(self.report([call])))
            case ["close"]:
                await self.run(self.cache.close)
            case ["forget"]:
                self.answers.clear()
            case ["call", name, *keys]:
                self.calls[name] = asyncio.create_task(self.call(name, keys))
            case ["finish", name, answer]:
                # A load is cancelled once its caller has taken the value of another.
                if not (awaited := self.named_answers.pop(name)).cancelled():
                    awaited.set_result(answer)
            case ["cancel", name]:
                self.calls[name].cancel()
                await asyncio.wait([self.calls[name]])
                # A load that no other caller waits for has been cancelled together with its caller.
                if not (answer := self.named_answers.pop(name)).cancelled():
                    answer.set_result("cancel")
            case ["read", key]:
                return str(await self.run(self.cache.get, key, "missing")).lower()
            case ["set", key, value, *tags]:
                await self.run(self.cache.set, key, json.loads(value), tags=tags, **self.policy)
            case ["copy", source, target]:
                if (value := await self.run(self.cache.get, source, self)) is self:
                    return "missing"
                await self.run(self.cache.set, target, value, **self.policy)
            case ["waits"]:
                return str(self.cache.stats()["waits"])
            case ["answer", *answer]:
                if not (awaited := self.answers.pop(0)).cancelled():
                    awaited.set_result(answer)
            case [verb, word]:
                method = {"invalidate": "invalidate", "tag": "invalidate_tags", "match": "invalidate_matching"}[verb]
                await self.run(getattr(self.cache, method), word)


async def main():
    worker = Worker()
    while line := await asyncio.to_thread(sys.stdin.readline):
        try:
            say(await worker.obey(line.split()) or "ok")
        except CacheError as error:
            say(type(error).__name__)


asyncio.run(main())
