"""Installs the packages outside the checkout, and runs Django's own tests. A git URL installs the last commit."""

import os
import subprocess
import sys
import unittest
from importlib.metadata import version

import test_manual
from stage import PATIENCE, ROOT, Server, folder, reserve_port, worker

DJANGO = f"django=={version('django')}"
JEST = """
const { Cache } = require("larder-cache");
test("a load", async () => {
  const [client, onWarning] = [new (require("ioredis"))(Number(process.env.PORT), { socketTimeout: 120000 }), jest.fn()];
  const value = await new Cache(client, "c", { onWarning, requestTimeout: 120 }).getOrLoad(1, () => structuredClone({ a: [1] }), { ttl: 60 });
  await client.quit();
  expect([value, onWarning.mock.calls]).toEqual([{ a: [1] }, []]);
});
test("fake timers", async () => {
  jest.useFakeTimers();
  const cache = new Cache(new (require("larder-cache/testing").MemoryClient)(), "c");
  const crowd = (value) => Promise.all([1, 2, 3].map(() => cache.getOrLoad(1, async () => value, { ttl: 60 })));
  expect([await crowd(1), await crowd(2)]).toEqual([[1, 1, 1], [1, 1, 1]]);
  jest.advanceTimersByTime(60000);
  expect(await crowd(3)).toEqual([3, 3, 3]);
  const saved = [];
  const queue = new (require("larder-cache").WriteBehind)(cache, (changes) => saved.push(...changes), { ttl: 60 });
  await queue.write(1, 4).then(() => queue.flush());
  expect(saved).toMatchObject([{ key: 1, value: 4 }]);
});
"""
COMPRESSION = """
import json, sys, types, redis, larder_cache
client, text = redis.Redis(port=int(sys.argv[1]), socket_timeout=120), "row," * 5000
cache = larder_cache.Cache(client, "c", compress_above=100)
cache.set("set", text, ttl=600)
assert cache.get_or_load("loaded", lambda _: text, ttl=600) == cache.get("loaded") == cache.get("set") == text
padded = types.SimpleNamespace(dumps=lambda value: json.dumps(value).encode().ljust(5000), loads=json.loads)
larder_cache.Cache(client, "c", compress_above=100, codec=padded).set("number", 7, ttl=600, tags=["t"])
assert client.strlen("c:number") < 1000
"""
FROZEN = """
import asyncio, freezegun, time_machine
from concurrent.futures import ThreadPoolExecutor
from larder_cache import AsyncCache, Cache
from larder_cache.testing import AsyncMemoryClient, MemoryClient
async def crowd(cache, value):
    return await asyncio.gather(*(cache.get_or_load(1, lambda _: asyncio.sleep(0, value), ttl=60) for _ in range(8)))
for freeze, move in [(freezegun.freeze_time("2020-01-01"), "tick"), (time_machine.travel(1e9, tick=False), "shift")]:
    with freeze as clock, ThreadPoolExecutor(8) as pool:
        blocking, awaited = Cache(MemoryClient(), "c"), AsyncCache(AsyncMemoryClient(), "c")
        for value, expected in [(1, 1), (2, 1), (3, 3)]:
            assert set(pool.map(lambda _: blocking.get_or_load(1, lambda _: value, ttl=60), range(8))) == {expected}
            assert set(asyncio.run(crowd(awaited, value))) == {expected}
            getattr(clock, move)(30)
"""
# As under `gunicorn --preload`, the caches exist before the threads are patched.
LATE_PATCH = """
import logging, sys, time, redis, larder_cache
logging.disable()
caches = [larder_cache.Cache(redis.Redis(port=int(port), socket_timeout=120, retry=None), "g", local_ttl=600) for port in sys.argv[1:]]
import gevent.monkey, gevent.util
gevent.monkey.patch_all(ssl=False)
def load(key):
    time.sleep(0.05)
    return 10 // key
for cache in caches * 2:
    calls = [gevent.spawn(gevent.util.wrap_errors(ZeroDivisionError, cache.get_or_load), number % 5, load, ttl=600) for number in range(50)]
    assert [it.get() for it in calls][1:5] == [10, 5, 3, 2]
"""


class Packages(unittest.TestCase):
    def test_each_way_to_install(self):
        guide, python, node = test_manual.blocks("sh")
        for commands in [guide, python + node]:
            project = folder()
            env = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "NODE_PATH")}
            script = f"python3 -m venv venv\n. venv/bin/activate\nnpm init --yes\n{commands}pip install --no-compile lz4 {DJANGO}\nnpm install redis ioredis"
            script = script.replace("/path/to/larder", str(ROOT))
            subprocess.run(["sh", "-ec", script], cwd=project, env=env, check=True, stdout=subprocess.DEVNULL)
            test_manual.run_examples(project / "venv/bin/python", project, env)

    def test_compression_a_preloaded_gevent_worker_and_frozen_clocks(self) -> None:
        place, server = folder(), Server()
        subprocess.run([sys.executable, "-m", "pip", "--quiet", "install", "--no-compile", "--target", place, f"{ROOT}/clients/python[lz4]", "gevent", "freezegun", "time-machine"], check=True)
        for script in [COMPRESSION, LATE_PATCH, FROZEN]:
            subprocess.run([sys.executable, "-c", script, str(server.port), str(reserve_port())], env={"PYTHONPATH": str(place)}, check=True, timeout=PATIENCE)
        assert 0 < server.client.strlen("c:loaded") == server.client.strlen("c:set") < 1000
        worker("ioredis").open("c", server.port).hits("number", 7)

    def test_jest(self) -> None:
        project = folder()
        (project / "package.json").write_text("{}")
        (project / "a.test.js").write_text(JEST)
        subprocess.run(["npm", "install", "--silent", "--install-links", ROOT / "clients/node", "jest@30", "ioredis@5"], cwd=project, check=True)
        subprocess.run(["npx", "jest", "--testTimeout=120000"], cwd=project, env={**os.environ, "PORT": str(Server().port)}, check=True)

    def test_django_rediss_own_tests(self) -> None:
        place, wanted = folder(), f"django-redis=={version('django-redis')}"
        pip = [sys.executable, "-m", "pip", "--quiet"]
        subprocess.run([*pip, "download", "--no-deps", "--no-binary", "django-redis", "--dest", place, wanted], check=True)
        subprocess.run(["tar", "-xf", next(place.iterdir()), "--strip-components=1"], cwd=place, check=True)
        subprocess.run([*pip, "install", "--no-compile", "--target", place / "tools", "pytest", "pytest-mock", "pytest-xdist", "msgpack"], check=True)
        # The suite has the address of its server in several files, and selects the back end by its name.
        port = Server().port
        for file in (place / "tests").rglob("*.py"):
            text = file.read_text().replace("127.0.0.1:6379", f"127.0.0.1:{port}")
            # Between its tests, the suite counts on `clear` to delete the keys of other prefixes too.
            text = text.replace("cache.clear()", "cache.client.get_client().flushdb()") if file.name == "conftest.py" else text
            file.write_text(text.replace('"BACKEND": "django_redis.cache.RedisCache"', '"BACKEND": "larder_cache.django.LarderCache"'))
        env = {**os.environ, "PYTHONPATH": os.pathsep.join([str(place / "tools"), os.environ["PYTHONPATH"]])}
        # The other variants of the settings need further servers and packages.
        command = [sys.executable, "-m", "pytest", "--quiet", "--override-ini", "addopts=", "-k", "not sqlite_"]
        run = subprocess.run(command, cwd=place, env=env, capture_output=True, text=True, check=False)
        assert run.returncode == 0, run.stdout[-5000:]
        print("django-redis:", run.stdout.splitlines()[-1])

    def test_djangos_own_tests(self):
        place = folder()
        download = ["download", "--quiet", "--no-deps", "--no-binary", "django", "--dest", place, DJANGO]
        subprocess.run([sys.executable, "-m", "pip", *download], check=True)
        [archive] = place.iterdir()
        subprocess.run(["tar", "-xf", archive, "--strip-components=1"], cwd=place, check=True)
        # The tests select their back end by its name.
        backend, tests = "larder_cache.django.LarderCache", place / "tests/cache/tests.py"
        tests.write_text(tests.read_text().replace('"django.core.cache.backends.redis.RedisCache"', repr(backend)))
        for kind in ["larder", "valkey"]:
            caches = {"default": {"BACKEND": backend, "LOCATION": f"redis://127.0.0.1:{Server(kind=kind).port}"}}
            (place / f"tests/on_{kind}.py").write_text(f"from test_sqlite import *\nCACHES = {caches}")
            command = [sys.executable, "runtests.py", f"--settings=on_{kind}", "--parallel=1", "-v2", "cache.tests.RedisCacheTests"]
            run = subprocess.run(command, cwd=place / "tests", capture_output=True, text=True, check=False)
            assert run.returncode == 0 and run.stderr.count("ok\n") > 50, run.stderr
            print(kind, *(line for line in run.stderr.splitlines() if "skipped" in line or line.startswith("Ran ")), sep="\n")
