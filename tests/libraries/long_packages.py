"""Installs the packages outside the checkout, and runs Django's own tests. A git URL installs the last commit."""

import os
import subprocess
import sys
import unittest
from importlib.metadata import version

import test_manual
from stage import ROOT, Server, folder

DJANGO = f"django=={version('django')}"
JEST = """
const { Cache } = require("larder-cache");
test("a load", async () => {
  const [client, onWarning] = [new (require("ioredis"))(Number(process.env.PORT)), jest.fn()];
  const value = await new Cache(client, "c", { onWarning, requestTimeout: 120 }).getOrLoad(1, () => structuredClone({ a: [1] }), { ttl: 60 });
  await client.quit();
  expect([value, onWarning.mock.calls]).toEqual([{ a: [1] }, []]);
});
"""


class Packages(unittest.TestCase):
    def test_each_way_to_install(self):
        guide, python, node = test_manual.blocks("sh")
        for commands in [guide, python + node]:
            project = folder()
            env = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "NODE_PATH")}
            script = f"python3 -m venv venv\n. venv/bin/activate\nnpm init --yes\n{commands}pip install --no-compile {DJANGO}\nnpm install redis ioredis"
            script = script.replace("/path/to/larder", str(ROOT))
            subprocess.run(["sh", "-ec", script], cwd=project, env=env, check=True, stdout=subprocess.DEVNULL)
            test_manual.run_examples(project / "venv/bin/python", project, env)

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
