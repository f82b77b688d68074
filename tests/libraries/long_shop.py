"""A shop in two regions on one PostgreSQL, with its caches in database 1 and Celery in database 2.

The regions join, grow, lose their link, fail over, restore and join again, in an order that a seed decides. Whenever `larder geo status`
has been healthy for five seconds, no read is stale and no job is lost. LARDER_SHOP_SEED repeats one seed.
"""

import itertools
import logging
import os
import random
import subprocess
import sys
import threading
import time
import unittest
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import cache
from importlib import import_module

import redis
from larder_cache import Cache, CacheError, WriteBehind
from long_postgres import postgres
from stage import PATIENCE, Server, folder, reserve_port, spawn, until

SEEDS = [int(os.environ["LARDER_SHOP_SEED"])] if "LARDER_SHOP_SEED" in os.environ else [1, 2, 3]
HEALTHY_SECONDS = 5
TTL = 3600
# Each pattern has a cache of its name. Only the hot keys change all the time, so that no later write repairs a stale cold one.
PATTERNS = ["deleted", "tagged", "set", "through", "behind"]
HOT, COLD = range(2), range(2, 20)
PREFIXES = [*(word for name in [*PATTERNS, "cart"] for word in ["--invalidate", name]), "--shared", "session:"]
# The operator types no flag until a refusal names it.
ANSWERS = [["--invalidate-databases", "1"], ["--merge-shared"], ["--drop-everywhere"], ["--local"]]
LINK_USER = ["link", "on", ">secret", "+region|link"]
WORKER = """
import os, psycopg
from celery import Celery

app = Celery(broker=os.environ["BROKER"])
app.conf.update(task_acks_late=True, broker_transport_options={"visibility_timeout": 5})

@app.task(name="ship")
def ship(number):
    with psycopg.connect(os.environ["DATABASE"]) as connection:
        connection.execute("INSERT INTO shipped VALUES (%s)", [number])
"""


@cache
def setting():
    """Returns the folder of the worker and its packages, and the database's address."""
    place = folder()
    subprocess.run([sys.executable, "-m", "pip", "--quiet", "install", "--no-compile", "--target", place, "psycopg[binary]"], check=True)
    sys.path.append(str(place))
    (place / "jobs.py").write_text(WORKER)
    return place, f"host=127.0.0.1 port={postgres()} user=test dbname=postgres"


def larder(*words):
    return subprocess.run([os.environ["LARDER"], *map(str, words)], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)


def operate(*words):
    """Runs a command, and again with each flag that its refusals ask for."""
    while (run := larder(*words, "--yes")).returncode:
        advice = run.stdout.rpartition("Nothing was changed.")[2]
        flags = next((it for it in ANSWERS if it[0] not in words and it[0] in advice.replace(".", " ").split()), None)
        assert flags, (words, run.stdout)
        words = (*words, *flags)


class Database:
    def __init__(self):
        _, address = setting()
        self.connection = import_module("psycopg").connect(address, autocommit=True)
        self.ask("DROP TABLE IF EXISTS rows, shipped; CREATE TABLE rows (name text, key int, version int); CREATE TABLE shipped (number int)")
        for name, key in itertools.product(PATTERNS, [*HOT, *COLD]):
            self.ask("INSERT INTO rows VALUES (%s, %s, 0)", name, key)

    def ask(self, statement, *values):
        cursor = self.connection.execute(statement, values or None)
        return cursor.fetchall() if cursor.description else []

    def read(self, name, key):
        return self.ask("SELECT version FROM rows WHERE name = %s AND key = %s", name, key)[0][0]

    def write(self, name, key, version):
        self.ask("UPDATE rows SET version = %s WHERE name = %s AND key = %s", version, name, key)
        return version


class Region:
    """Three nodes form one shard in no-loss mode, and a fourth waits for the growth. The applications use the first, which never crashes."""

    def __init__(self, name, database, stack):
        self.name, self.database, ports = name, database, [reserve_port() for _ in range(4)]
        options = ["--cluster-enabled", "yes", "--cluster-databases", 3, "--cluster-node-timeout", 3000, "--appendonly", "yes", "--workers", 1]
        options += ["--forward-follow-primary", "no", "--key-groups", "carts prefix=cart: keep", "--region-tombstone-margin", 1]
        options += ["--user", *LINK_USER, "--region-user", "link", "--region-auth", "secret"]
        self.nodes = [Server(*options, "--cluster-port", reserve_port(), "--forward-port", port) for port in ports]
        stack.callback(lambda: [node.kill() for node in self.nodes])
        self.addresses = [f"127.0.0.1:{node.port}" for node in self.nodes]
        self.seed, self.named = self.addresses[0], f"{name}={','.join(self.addresses[:3])}"
        operate("cluster", "create", *self.addresses[:3], "--no-loss", "--replicas", 2, "--allow-risk")
        self.sessions, self.cached, self.jobs = (redis.Redis("127.0.0.1", ports[0], db, socket_timeout=PATIENCE) for db in range(3))
        self.caches = {it: stack.enter_context(Cache(self.cached, it)) for it in PATTERNS}
        self.queue = WriteBehind(
            self.caches["behind"], lambda changes: [database.write("behind", it.key, it.value) for it in changes], ttl=TTL, several_regions=True,
        )
        threading.Thread(target=self.queue.run, daemon=True).start()
        stack.callback(self.queue.stop)
        broker, (place, address) = f"redis://127.0.0.1:{ports[0]}/2", setting()
        self.celery, self.parked = import_module("celery").Celery(broker=broker), 0
        command = [sys.executable, "-m", "celery", "--app", "jobs", "worker", "--pool", "solo", "--without-mingle", "--without-gossip"]
        env = {**os.environ, "BROKER": broker, "DATABASE": address}
        stack.callback(spawn(command, cwd=place, env=env, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL).kill)

    def read(self, name, key):
        tags = [f"row{key}"] if name == "tagged" else []
        return self.caches[name].get_or_load(key, lambda _: self.database.read(name, key), ttl=TTL, tags=tags)

    def write(self, name, key, version):
        """A failed invalidation is repeated by the library, and a write that may not be queued is not expected anywhere."""
        own = self.caches[name]
        with suppress(CacheError):
            if name == "behind":
                self.queue.write(key, version)
            elif name == "through":
                own.write_through(key, lambda _: self.database.write(name, key, version), ttl=TTL)
            else:
                self.database.write(name, key, version)
                if name == "set":
                    own.set(key, version, ttl=TTL)
                else:
                    own.invalidate_tags(f"row{key}") if name == "tagged" else own.invalidate(key)

    def is_whole(self):
        return larder("cluster", "status", self.seed).returncode < 2 and all(
            it.client.info("replication").get("master_link_status", "up") == "up" for it in self.nodes
        )

    def roles(self):
        """Returns the primary of the unsharded databases, and one of its replicas."""
        by_port = {node.port: node for node in self.nodes}
        [(primary, replica)] = [it[2:4] for it in self.nodes[0].ask("CLUSTER", "SLOTS") if it[0] == 0]
        return by_port[primary[1]], by_port[replica[1]]


class Shop:
    def __init__(self, seed, stack):
        self.draw, self.database, self.versions = random.Random(seed), Database(), itertools.count(1)
        self.eu, self.us = self.regions = [Region(name, self.database, stack) for name in ["eu", "us"]]
        self.orders, self.ordering, self.counts = set(), threading.Lock(), Counter()

    def visit(self, is_over):
        """Keeps all keys cached, changes the hot ones, and sends jobs. No worker takes those of the queue `parked`."""
        draw = random.Random(0)
        while not is_over.wait(0.02):
            region, name = draw.choice(self.regions), draw.choice(PATTERNS)
            self.write(name, draw.choice(HOT))
            with suppress(CacheError):
                region.read(name, draw.choice([*HOT, *COLD]))
            number = next(self.versions)
            with self.ordering, suppress(import_module("kombu.exceptions").OperationalError, redis.RedisError):
                if draw.random() < 0.2:
                    region.celery.send_task("ship", [number])
                    self.orders.add(number)
                    region.celery.send_task("ship", [0], queue="parked")
                    region.parked += 1

    def write(self, name, key):
        """Each key has one writer, as `set` and a write-behind queue need."""
        self.regions[key % 2].write(name, key, next(self.versions))

    def read_all(self):
        return {(it.name, name, key): it.read(name, key) for it in self.regions for name in PATTERNS for key in [*HOT, *COLD]}

    def change_some(self, draw, count=30):
        for _ in range(count):
            self.write(draw.choice(PATTERNS), draw.choice(COLD))

    def meanwhile(self, work):
        """Changes cold keys for as long as `work` takes."""
        draw = random.Random(self.draw.random())
        with ThreadPoolExecutor(1) as pool:
            run = pool.submit(work)
            while not run.done():
                self.change_some(draw, 1)
                time.sleep(0.1)
            run.result()

    def drift_apart(self):
        self.read_all()
        self.change_some(self.draw)
        for region in self.regions:
            region.queue.flush(PATIENCE)

    def join(self):
        self.drift_apart()
        operate("geo", "create", *PREFIXES, self.eu.named, self.us.named)

    def rejoin(self):
        staying, leaving = self.draw.sample(self.regions, 2)
        operate("geo", "remove-region", staying.seed, leaving.name)
        self.drift_apart()
        operate("geo", "add-region", staying.seed, leaving.named)

    def grow(self, region):
        operate("cluster", "database", "unshard", region.seed, 2)
        self.meanwhile(lambda: operate("cluster", "apply", *region.addresses, "--shards", 2, "--replicas", 1, "--allow-risk"))

    def cut(self):
        nodes = [node for region in self.regions for node in region.nodes]
        for node in nodes:
            node.ask("ACL", "DELUSER", "link")
        until(lambda: larder("geo", "status", self.eu.seed).returncode == 2)
        self.drift_apart()
        for node in nodes:
            node.ask("ACL", "SETUSER", *LINK_USER)

    def fail_over(self):
        region = self.draw.choice(self.regions)
        primary, replica = region.roles()
        if primary is region.nodes[0]:
            self.meanwhile(lambda: operate("cluster", "failover", f"127.0.0.1:{replica.port}"))
            until(region.is_whole)
            primary = replica
        # Celery loses a job on any server that dies between a pop and its reply.
        with self.ordering:
            self.await_jobs()
            primary.kill()
        self.meanwhile(lambda: until(lambda: has_replaced(region, primary)))
        primary.start()
        until(region.is_whole)

    def restore(self):
        """The carts are lost, and are restored together with all other keys but the queues."""
        (region, other), place = self.draw.sample(self.regions, 2), folder()
        session, cart = f"session:{next(self.versions)}", f"cart:{next(self.versions)}"
        region.sessions.set(session, "in", ex=TTL)
        region.cached.set(cart, "tea", ex=TTL)
        until(lambda: other.sessions.exists(session))
        operate("cluster", "backup", region.seed, place)
        other.sessions.delete(session)
        region.cached.delete(cart)
        self.drift_apart()
        until(lambda: not region.sessions.exists(session))
        patterns = [word for name in [*PATTERNS, "cart", "session"] for word in ["--match", f"{name}:*"]]
        operate("cluster", "restore", region.seed, place, "--merge", "--allow-crossslot", *patterns)
        assert (region.cached.get(cart), region.sessions.get(session)) == (b"tea", None)

    def await_jobs(self):
        orders = self.orders.copy()
        until(lambda: orders <= {number for number, in self.database.ask("SELECT number FROM shipped")})

    def audit(self, event):
        since, end = None, time.monotonic() + PATIENCE
        while since is None or time.monotonic() < since + HEALTHY_SECONDS:
            status = larder("geo", "status", self.eu.seed)
            assert time.monotonic() < end, (event, status.stdout)
            if status.returncode:
                since = None
            elif since is None:
                since, rows = time.monotonic(), {(name, key): version for name, key, version in self.database.ask("SELECT * FROM rows")}
            time.sleep(0.3)
        reads = self.read_all()
        stale = {place: (version, rows[place[1:]]) for place, version in reads.items() if version < rows[place[1:]]}
        assert not stale, f"after {event}, {len(stale)} of {len(reads)} reads are stale: {stale}"
        self.await_jobs()
        for region in self.regions:
            assert region.parked <= region.jobs.llen("parked"), (event, region.name)
        self.counts.update(audits=1, reads=len(reads))

    def events(self):
        free = [("growth of eu", lambda: self.grow(self.eu)), ("growth of us", lambda: self.grow(self.us)), ("failover", self.fail_over)]
        linked = [("cut", self.cut), ("restore", self.restore), ("rejoin", self.rejoin)]
        events = self.draw.sample(free + linked, len(free + linked))
        events.insert(self.draw.randint(0, min(map(events.index, linked))), ("join", self.join))
        return events


def has_replaced(region, dead):
    with suppress(redis.RedisError, ValueError):
        return next(it[2][1] for it in region.nodes[0].ask("CLUSTER", "SLOTS") if it[0] == 0) != dead.port
    return False


class Regions(unittest.TestCase):
    def test_a_healthy_shop_has_no_stale_read_and_no_lost_job(self):
        logging.disable(logging.WARNING)
        self.addCleanup(logging.disable, logging.NOTSET)
        for seed in SEEDS:
            with self.subTest(seed=seed), ExitStack() as stack:
                shop, is_over, done = Shop(seed, stack), threading.Event(), []
                visits = stack.enter_context(ThreadPoolExecutor(1)).submit(shop.visit, is_over)
                stack.callback(is_over.set)
                for name, event in shop.events():
                    event()
                    done.append(name)
                    if "join" in done:
                        shop.audit(", ".join(done))
                    assert not visits.done(), visits.exception()
                jobs = len(shop.orders) + sum(it.parked for it in shop.regions)
                print(f"seed {seed}: {', '.join(done)}; {shop.counts['audits']} audits, {shop.counts['reads']} reads, {jobs} jobs")
