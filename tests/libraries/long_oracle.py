"""One application runs on Larder's adapter and on its framework's own cache, and gets the same requests on both.

Larder may be better in any figure and worse in none, apart from the wait for a render that is running. Larder's side has two instances.
Next.js's own cache has one, because its instances share nothing.

A scene in which the cache fails may grant Larder further reads of the source, and says why.
"""

import math
import re
import time
import unittest
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import cycle
from pathlib import Path

from shards import Shards
from sites import (
    MAX_WAIT,
    READ_TIME,
    django_site,
    next_site,
    predate_build,
    request,
    source,
    start,
    stop,
)
from stage import Server, until

LIFETIME = 3
# For this long, the handler for Next.js takes a page that it has rendered in an outage as fresh.
TRUST = 10
# The default of the libraries.
HOLDOFF = 5
# With Cache Components, Next.js renders a page in this many passes.
PASSES = 2
# A wait for a render that does not run takes MAX_WAIT, so the comparison can allow for a busy machine.
WAIT_SLACK = MAX_WAIT / 2
# Data that is cached twice over is older by a whole LIFETIME.
AGE_SLACK = LIFETIME / 2
NEXT = "../node_modules/.bin/next start -H 127.0.0.1 -p "
SERVERS = {
    "sync": "venv/bin/gunicorn website --preload --workers 4 --bind 127.0.0.1:",
    "gevent": "venv/bin/gunicorn website --preload --worker-class gevent --bind 127.0.0.1:",
    "asgi": "venv/bin/uvicorn website:asgi --lifespan off --port ",
}


@dataclass
class Figures:
    statuses: list[int] = field(default_factory=list)
    # For each response, how many versions its data is behind the source.
    lags: list[int] = field(default_factory=list)
    age: float = 0
    wait: float = 0
    reads: int = 0
    granted_reads: int = 0
    notes: list[object] = field(default_factory=list)


class Site:
    def __init__(self, side: str, command: str, place: Path, count: int, shards: int = 1) -> None:
        self.side, self.source = side, source(side)
        self.cache = Server() if shards == 1 else Shards(shards)
        predate_build(self.cache.client)
        self.ports, self.processes = start(command, place, [f"redis://127.0.0.1:{self.cache.port}"] * count, side)
        self.turns, self.figures = cycle(self.ports), Figures()

    def get(self, path: str, headers: dict[str, str] | None = None, body: bytes | None = None, port: int = 0) -> str:
        began = time.time()
        status, text = request(port or next(self.turns), path, headers, body)
        self.figures.statuses.append(status)
        self.figures.wait = max(self.figures.wait, time.time() - began)
        if found := re.search(r"(\w+)=(\d+);at=([\d.]+);", text):
            self.figures.lags.append(self.source.versions[found[1]] - int(found[2]))
            if found[1].startswith("short") and not self.source.is_down:
                self.figures.age = max(self.figures.age, began - float(found[3]))
        return text

    def crowd(self, path: str, count: int = 100) -> None:
        with ThreadPoolExecutor(count) as pool:
            list(pool.map(self.get, [path] * count))

    def change(self, row: str, path: str, port: int = 0) -> None:
        self.source.versions[row] += 1
        assert request(port or self.ports[0], path)[0] == 200

    def play(self, scene: Callable[["Site"], None]) -> Figures:
        self.figures, before = Figures(), self.source.reads.total()
        try:
            scene(self)
            settle()
        finally:
            self.source.is_down = False
        self.figures.reads = self.source.reads.total() - before
        return self.figures


def settle() -> None:
    """Lets the renders in the background end."""
    time.sleep(4 * READ_TIME)


def failing(site: Site) -> None:
    site.source.is_down = True
    for _ in range(3):
        site.get("/page/failing")
        settle()
    site.source.is_down = False
    site.get("/page/failing")


def missing_and_moved(site: Site) -> None:
    for _ in range(3):
        for path in ["/page/missing", "/page/moved", "/item/unknown/path"]:
            site.get(path)
        settle()


def private(site: Site, path: str) -> None:
    for user in ["ada", "grace"] * 2:
        assert f"user={user};" in site.get(path, {"Cookie": f"user={user}"})


def one_render(site: Site, path: str) -> None:
    row = path.rpartition("/")[2]
    before = site.source.reads[row]
    site.crowd(path)
    settle()
    assert site.side == "own" or site.source.reads[row] == before + 1, (path, site.source.reads[row] - before)


def crowd(site: Site) -> None:
    site.get("/page/short_crowd")
    time.sleep(LIFETIME + READ_TIME)
    before = site.source.reads["short_crowd"]
    site.crowd("/page/short_crowd")
    reads = site.source.reads["short_crowd"] - before
    # On a slow machine, the page may expire again while the crowd is served.
    assert site.side == "own" or reads <= 1 + site.figures.wait // LIFETIME, reads
    site.figures.age = 0
    one_render(site, "/page/cold")


def ages(site: Site) -> None:
    """Reads until the page has been rendered three times, so that both sides cause the same reads."""
    seen = set()
    while len(seen) < 3:
        seen.update(re.findall(r"at=[\d.]+;", site.get("/page/short_ages"))[:1])
        time.sleep(0.1)
    site.figures.statuses, site.figures.lags = sorted(set(site.figures.statuses)), []


def django_private(site: Site) -> None:
    private(site, "/page/private")


def visitors_with_cookies(site: Site) -> None:
    for number in range(20):
        site.get("/page/visitor", {"Cookie": f"analytics={number}"})


def purge(site: Site) -> None:
    for _ in range(2):
        site.get("/page/purged")
        site.change("purged", "/purge?path=/page/purged")
        site.get("/page/purged")


def async_view(site: Site) -> None:
    site.source.is_down = True
    site.get("/async/row")
    site.source.is_down = False
    for _ in range(3):
        site.get("/async/row")


def cached_while_down(site: Site) -> None:
    site.get("/page/kept")
    site.source.is_down = True
    site.crowd("/page/kept", 10)


def default_arguments(site: Site) -> None:
    """A row keeps its types, is not served after its TTL, and no visitor gets another's page."""
    site.figures.notes = [site.get("/value/short_row").rpartition(";")[2] for _ in range(2)]
    time.sleep(LIFETIME + READ_TIME)
    site.source.is_down = True
    site.get("/value/short_row")
    assert site.figures.statuses == [200, 200, 500]
    for user in ["ada", "grace", ""] * 2:
        assert site.get("/account", {"X-Token": user}) == f"user={user};" or site.side == "own"


def after_a_save(site: Site, path: str, save: str = "/save/{}", pause: float = 0) -> None:
    """Django's own cache keeps the old row, so it saves the one read of the new one."""
    row = path.rpartition("/")[2]
    site.get(path)
    assert request(site.ports[0], save.format(row))[0] == 200
    time.sleep(pause)
    for _ in range(3):
        site.get(path)
    site.figures.granted_reads = 1
    assert site.side == "own" or not any(site.figures.lags)


def transactions(site: Site) -> None:
    after_a_save(site, "/value/saved")


def nested_loads(site: Site) -> None:
    """Only the part of the page has the tag."""
    site.get("/value/part")
    after_a_save(site, "/outer/part")


def nested_keys(site: Site) -> None:
    """A page is built from a value that is built from the row's, and only the row's key is invalidated."""
    for row in ["keyed", "keyed_too", "keyed_again"]:
        after_a_save(site, f"/offer/{row}", "/change/{}")
    site.figures.granted_reads = 3


def several_caches(site: Site) -> None:
    after_a_save(site, "/offer/shared", "/change/{}?tag")


def late_commit(site: Site) -> None:
    after_a_save(site, "/offer/late", "/change/{}?late", pause=HOLDOFF)
    # The visitor before the commit reads the source too.
    site.figures.granted_reads = 2


@contextmanager
def outage(site: Site) -> Iterator[None]:
    """The cache returns empty."""
    site.cache.kill()
    try:
        yield
    finally:
        site.cache.start()


def django_cache_down(site: Site) -> None:
    site.get("/page/outage")
    with outage(site):
        for _ in range(10):
            site.get("/page/outage")
    # Django's own back end fails each of these requests before its view.
    site.figures.granted_reads = 10
    assert site.side == "own" or set(site.figures.statuses) == {200}


def django_cache_emptied(site: Site) -> None:
    for _ in range(2):
        site.cache.client.flushall()
        for _ in range(5):
            site.get("/page/emptied")


def built_pages(site: Site, count: int) -> None:
    site.figures.notes += ["by build" in site.get("/page/built") for _ in range(count)]


def next_cache_down(site: Site) -> None:
    """The source is down too, like one that only the build can reach."""
    site.source.is_down, began = True, time.time()
    built_pages(site, 2)
    before = site.source.reads.total()
    with outage(site):
        built_pages(site, 20)
        # On a busy machine, the first render of each instance would otherwise count in the next scene.
        until(lambda: site.side == "own" or site.source.reads.total() >= before + len(site.ports))
        settle()
    # The page may have missed a revalidation, so each instance tries to render it, and Next.js repeats a failed render every 3 seconds.
    site.figures.granted_reads = len(site.ports) * math.ceil((time.time() - began) / 3)
    assert all(site.figures.notes)


def next_cache_emptied(site: Site) -> None:
    """A page may have missed a revalidation, so it is rendered once, in the background."""
    wait_for_cache(site)
    for is_down in [True, False]:
        site.source.is_down, began = is_down, time.time()
        site.cache.client.flushall()
        for _ in range(10):
            site.get("/page/built")
        settle()
        site.figures.granted_reads += 1 + is_down * int((time.time() - began) / 3)
    assert set(site.figures.statuses) == {200}


def wait_for_cache(site: Site) -> None:
    """Returns when each instance uses the cache again, as its read of a page that does not exist shows."""
    for port in site.ports if site.side == "larder" else []:
        before = site.cache.client.info("stats")["keyspace_misses"]
        until(lambda port=port, before=before: request(port, "/_not-found") and site.cache.client.info("stats")["keyspace_misses"] > before)


def revalidated_while_down(site: Site) -> None:
    """The instance that revalidates a page of the build renders it, and then serves that. The other follows when the cache is back."""
    with outage(site):
        site.change("built", "/invalidate?tag=built")
        began = time.time()
        site.get("/page/built", port=site.ports[0])
        settle()
        rendered = site.source.reads.total()
        for _ in range(10):
            site.get("/page/built", port=site.ports[0])
        settle()
        assert site.side == "own" or site.source.reads.total() == rendered or time.time() > began + TRUST
    for port in site.ports:
        until(lambda port=port: f"built={site.source.versions['built']};" in request(port, "/page/built")[1])
    settle()
    # Each instance renders the page into its memory until it has reconnected, once in TRUST seconds. The emptied cache needs another render.
    # No data is cached in an outage, so each pass of a render reads the source.
    site.figures.granted_reads = PASSES * (1 + len(site.ports) * math.ceil((time.time() - began) / TRUST))


def next_private(site: Site) -> None:
    private(site, "/private")


def pages_of_the_build(site: Site) -> None:
    site.source.is_down = True
    site.figures.notes = ["by build" in site.get(path) for path in ["/page/built", "/rewritten"] * 2]
    assert all(site.figures.notes)


def expired_while_down(site: Site) -> None:
    paths = ["/page/short_down", "/data/short_data"]
    for path in paths:
        site.get(path)
    site.source.is_down = True
    time.sleep(LIFETIME + READ_TIME)
    for path in paths * 2:
        site.get(path)
    site.figures.age = 0


def profile(site: Site) -> None:
    for path, is_down in [("/page/up", False), ("/data/data_up", False), ("/page/down", True), ("/data/data_down", True)]:
        row = path.rpartition("/")[2]
        site.get(path)
        settle()
        site.source.is_down = is_down
        site.change(row, f"/invalidate?tag={row}&profile=max")
        site.get(path, port=site.ports[0])
        settle()
        site.get(path)
        settle()
        site.source.is_down = False


def read_after_revalidation(site: Site) -> None:
    for query in ["tag=again", "path=/page/again"] * 4:
        site.change("again", f"/invalidate?{query}", port := next(site.turns))
        site.get("/page/again", port=port)
        settle()


def repeated_misses(site: Site) -> None:
    """Next.js looks these up without rendering them, or renders something else."""
    prefetch = {"RSC": "1", "Next-Router-Prefetch": "1", "Next-Router-Segment-Prefetch": "/_tree"}
    for path, headers in [("/item/unknown", {}), ("/late/row", {}), ("/shell/prefetched", prefetch), ("/shell/navigated", {"RSC": "1"})]:
        for _ in range(3):
            site.get(path, headers)
        settle()
    assert set(site.figures.statuses) <= {200, 404}, site.figures


def server_actions(site: Site) -> None:
    action = re.findall(r"\$ACTION_ID_(\w+)", site.get("/item/a"))[0]
    for _ in range(3):
        site.source.versions["a"] += 1
        site.get("/item/a", {"Next-Action": action, "Content-Type": "text/plain", "Origin": "http://localhost"}, b"[]")
        settle()
    site.get("/item/a")


def shells(site: Site) -> None:
    """The shells of the build hold its data too, which must not come back after a revalidation."""
    for row, path in [("s", "/shell/s"), ("built", "/page/built")]:
        site.change(row, f"/invalidate?tag={row}")
        settle()
        assert f"{row}={site.source.versions[row]};" in site.get(path) or site.side == "own"
        settle()
        site.get(path)


def upgrade(site: Site) -> None:
    """A miss is answered from the shell, and the page is stored later. A request that has waited on another instance gets that page."""
    for row in ["first", "second", "third"]:
        with ThreadPoolExecutor() as pool:
            pool.submit(site.get, f"/page/{row}", port=site.ports[0])
            until(lambda row=row: site.source.reads[row])
            waiter = site.get(f"/page/{row}", port=site.ports[-1])
        settle()
        assert waiter == site.get(f"/page/{row}") or site.side == "own", row


SHARED = [failing, missing_and_moved, crowd, ages, cached_while_down]
NESTING = [nested_keys, several_caches, late_commit]
DJANGO_SCENES = [*SHARED, *NESTING, django_private, visitors_with_cookies, purge, async_view, default_arguments, transactions, nested_loads, django_cache_emptied, django_cache_down]
NEXT_SCENES = [pages_of_the_build, *SHARED, next_private, expired_while_down, profile, read_after_revalidation, repeated_misses]
# These get new instances, whose page of the build no other scene has revalidated.
NEXT_OUTAGES = [next_cache_down, next_cache_emptied, revalidated_while_down]


class Oracle(unittest.TestCase):
    def compare(self, name: str, ours: Site, own: Site, scenes: list[Callable[[Site], None]]) -> None:
        for process in ours.processes + own.processes:
            self.addCleanup(stop, process)
        for scene in scenes:
            with self.subTest(name, scene=scene.__name__), ThreadPoolExecutor() as pool:
                new, old = pool.map(Site.play, [ours, own], [scene] * 2)
                print(f"{name} {scene.__name__}: reads {new.reads}/{old.reads}, wait {new.wait:.1f}/{old.wait:.1f} s, age {new.age:.1f}/{old.age:.1f} s", flush=True)
                assert all(mine == other or other >= 500 for mine, other in zip(new.statuses, old.statuses, strict=True)), (new, old)
                assert sum(new.lags) <= sum(old.lags) and new.reads <= old.reads + new.granted_reads and new.notes == old.notes, (new, old)
                assert new.age <= old.age + AGE_SLACK and new.wait <= old.wait + WAIT_SLACK, (new, old)

    def test_django(self) -> None:
        for name, command in SERVERS.items():
            # gevent cannot run the event loop of an async view beside other requests. With --preload, Django cannot use its database there.
            scenes = [it for it in DJANGO_SCENES if name != "gevent" or it not in (async_view, transactions, nested_loads)]
            self.compare(name, Site("larder", command, django_site(), 2), Site("own", command, django_site(), 2), scenes)
            self.doCleanups()

    def test_django_on_three_shards(self) -> None:
        ours, own = Site("larder", SERVERS["sync"], django_site(), 2, shards=3), Site("own", SERVERS["sync"], django_site(), 2)
        self.compare("three shards", ours, own, NESTING)

    def test_next(self) -> None:
        for build, further in [("classic", []), ("components", [server_actions, shells, upgrade])]:
            ours, own = next_site(build, "larder"), next_site(build, "own")
            self.compare(build, Site("larder", NEXT, ours, 2), Site("own", NEXT, own, 1), [*NEXT_SCENES, *further])
            self.doCleanups()

    def test_next_without_its_cache(self) -> None:
        for build in ["classic", "components"]:
            ours, own = next_site(build, "larder"), next_site(build, "own")
            self.compare(build, Site("larder", NEXT, ours, 2), Site("own", NEXT, own, 1), NEXT_OUTAGES)
            self.doCleanups()
