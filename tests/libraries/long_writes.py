"""Write-through, write-behind and the guide's FastAPI application on PostgreSQL, with writers in Python and Node."""

import logging
import os
import random
import subprocess
import sys
import threading
import time
import unittest
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from importlib import import_module

import redis
from larder_cache import Cache, CacheError, WriteBehind
from long_postgres import postgres
from stage import HERE, PATIENCE, folder, new_cluster, server, spawn, until
from test_manual import file_of

RACES = 1000
KILLS = 20
KEYS = 100
LEASE = 1
PACKAGES = ["psycopg[binary]", "fastapi", "httpx", "sqlalchemy[asyncio]", "opentelemetry-sdk"]
FASTAPI = """
from fastapi.testclient import TestClient
from opentelemetry.metrics import set_meter_provider
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
import main, metrics

set_meter_provider(MeterProvider([reader := InMemoryMetricReader()]))
metrics.export(main.products, "product")
with TestClient(main.app) as browser:
    assert browser.get("/products/7").status_code == 404
    assert browser.put("/products/7?price=1.104").json() == browser.get("/products/7").json() == {"id": 7, "price": "1.10"}
[scope] = [it for it in reader.get_metrics_data().resource_metrics[0].scope_metrics if it.scope.name == "larder_cache.product"]
found = {it.name: it.data.data_points[0].value for it in scope.metrics}
assert (found["cache.hits"], found["cache.loads"], found["cache.queued_invalidations"]) == (1, 1, 0) and found["cache.load_seconds"] > 0, found
"""


@cache
def setting():
    """Returns the environment with the further packages, the database's port, and a connection to it."""
    place, port = folder(), postgres()
    subprocess.run([sys.executable, "-m", "pip", "--quiet", "install", "--no-compile", "--target", place, *PACKAGES], check=True)
    subprocess.run(["npm", "install", "--silent", "--prefix", place, "pg"], check=True)
    sys.path.append(str(place))
    paths = {"PYTHONPATH": place, "NODE_PATH": place / "node_modules"}
    env = {**os.environ, **{name: f"{os.environ[name]}{os.pathsep}{path}" for name, path in paths.items()}}
    return env, port, import_module("psycopg").connect(host="127.0.0.1", port=port, user="test", dbname="postgres", autocommit=True)


def writer(number, role, port, lease):
    env, database_port, _ = setting()
    program = [sys.executable, HERE / "writer.py"] if number % 2 else ["node", HERE / "writer.js"]
    return spawn([*program, role, port, database_port, role, lease], env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


class Writes(unittest.TestCase):
    def test_races_of_writers_leave_no_older_row(self):
        database, rows = setting()[2], Cache(server().client, "through")
        database.execute("CREATE TABLE counters AS SELECT generate_series(0, 9) AS id, 0 AS count")
        writers = [writer(number, "through", server().port, 10) for number in range(3)]

        def load(key):
            return database.execute("SELECT count FROM counters WHERE id = %s", [key]).fetchone()[0]

        for kind in ["plain", "versioned"]:
            outcomes = Counter()
            for race in range(RACES):
                key, racers = race % 10, random.sample(writers, 2 + race % 2)
                for it in racers:
                    print(key, kind, file=it.stdin, flush=True)
                rows.get_or_load(key, load, ttl=600)
                newest = max(int(it.stdout.readline()) for it in racers)
                outcomes[{None: "invalidated", newest: "newest"}.get(rows.get(key), "older")] += 1
            print(f"{RACES} races, {kind}:", dict(outcomes))
            assert outcomes.keys() == {"invalidated", "newest"}

    def test_write_behind_through_kills_and_a_failover(self):
        database = setting()[2]
        database.execute("CREATE TABLE saves (number serial, key int, value int CHECK (value >= 0))")
        options = ["cluster-node-timeout 3000", "appendonly yes", "forward-follow-primary no"]
        cluster = new_cluster(1, 2, *options, features=["no-loss"])
        primary, port = cluster.nodes[0], cluster.nodes[1].forwarding
        scores = Cache(redis.Redis(port=port), "behind")
        queue, stop, acknowledged, counts = WriteBehind(scores, print, ttl=600), threading.Event(), {}, Counter()
        logging.disable()
        self.addCleanup(logging.disable, logging.NOTSET)

        def saved():
            return database.execute("SELECT key, value FROM saves ORDER BY number").fetchall()

        def load(key):
            return database.execute("SELECT max(value) FROM saves WHERE key = %s", [key]).fetchone()[0]

        def write():
            while not stop.wait(0.005):
                # Half of the writes have a key of their own, so that no later write hides their loss.
                value = counts.total()
                key = random.randrange(KEYS) if value % 2 else KEYS + value
                try:
                    queue.write(key, value)
                    acknowledged[key] = value
                    counts["acknowledged"] += 1
                except CacheError:
                    counts["failed"] += 1

        def progress():
            before = len(saved())
            until(lambda: len(saved()) > before + 10)

        queue.write(-1, -1)
        with ThreadPoolExecutor(1) as pool:
            writing, workers = pool.submit(write), [writer(number, "behind", port, LEASE) for number in range(2)]
            try:
                for kill in range(KILLS):
                    progress()
                    if kill == KILLS // 2:
                        primary.kill()
                        assert cluster.owner("any") is not primary
                        progress()
                    time.sleep(random.random() / 5)
                    # Either worker may be the active one.
                    for it in workers:
                        it.kill()
                        it.wait()
                    workers = [writer(number, "behind", port, LEASE) for number in range(2)]
                    key, value = random.choice(list(acknowledged.copy().items()))
                    scores.invalidate(key)
                    assert scores.get_or_load(key, load, ttl=600) >= value
            finally:
                stop.set()
        writing.result()
        until(lambda: not queue.stats()["pending"])
        history = defaultdict(list)
        for key, value in saved():
            history[key].append(value)
        lost = [key for key, value in acknowledged.items() if not history[key] or history[key][-1] < value]
        reordered = [key for key, values in history.items() if values != sorted(values)]
        print(f"write-behind, {KILLS} kills and a failover: {dict(counts)}, {len(saved())} saved, {len(lost)} lost, {len(reordered)} reordered")
        assert (lost, reordered, [it.key for it in queue.dead_letters()]) == ([], [], [-1])

    def test_the_guides_fastapi_application_and_metrics(self):
        (env, port, _), place = setting(), folder()
        for name in ["main.py", "metrics.py"]:
            (place / name).write_text(file_of("python", f"# {name}"))
        urls = {"DATABASE_URL": f"postgresql+psycopg://test@127.0.0.1:{port}/postgres", "LARDER_URL": f"redis://127.0.0.1:{server().port}"}
        subprocess.run([sys.executable, "-c", FASTAPI], cwd=place, env=env | urls, check=True, timeout=PATIENCE)
