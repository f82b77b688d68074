"""Next.js and Django as two production instances each, installed from the last commit, on the recommended set-up."""

import os
import re
import shutil
import socket
import subprocess
import sys
import threading
import time
import unittest
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib.metadata import version
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import redis
from stage import HERE, PATIENCE, ROOT, cleanup, folder, reserve_port, spawn, until
from test_manual import blocks, file_of

DJANGO = " ".join(f"{name}=={version(name)}" for name in ["django", "gunicorn"])
NEXT = "next@16.5.3 react@19.3.1 react-dom@19.3.1"
# A busy machine must not look like an outage or a hung render.
PATIENT = '"shop", { maxWait: 20, requestTimeout: 5 })'
versions: Counter[str] = Counter()
reads: Counter[str] = Counter()


class Database(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        row = self.path[1:]
        reads[row] += 1
        body = f"{row}={versions[row]};".encode()
        time.sleep(0.3)
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(body)


class Cluster:
    """The files of packaging/recommended, with other ports. Each instance keeps using one node, as behind a plain Service."""

    def __init__(self) -> None:
        self.commands, self.nodes, self.urls = [], [], []
        for zone in "abc":
            place, ports = folder(), {f"{kind}port": reserve_port() for kind in ["", "cluster-", "forward-", "reader-", "sentinel-", "http-"]}
            (place / "users.acl").write_text(re.sub(r"\w+_PASSWORD", ">test", (ROOT / "packaging/recommended/users.acl").read_text()))
            own = {**ports, "bind": "127.0.0.1", "dir": place, "aclfile": place / "users.acl", "maxmemory": "200mb"}
            own |= {"masterauth": "test", "cluster-secret": "test" * 8, "availability-zone": zone, "forward-follow-primary": "no"}
            lines = [it for it in (ROOT / "packaging/recommended/larder.conf").read_text().splitlines() if it.partition(" ")[0] not in own]
            (place / "larder.conf").write_text("\n".join([*lines, *(f"{name} {value}" for name, value in own.items())]))
            self.commands.append([os.environ["LARDER"], "server", place / "larder.conf"])
            self.nodes.append(ports["port"])
            self.urls.append(f"redis://default:test@127.0.0.1:{ports['forward-port']}")
        self.start()
        addresses = [f"127.0.0.1:{port}" for port in self.nodes]
        command = [os.environ["LARDER"], "cluster", "apply", *addresses, "--shards", "1", "--replicas", "2", "--allow-risk", "--yes"]
        subprocess.run(command, env={**os.environ, "LARDER_USER": "larder", "LARDER_PASSWORD": "test"}, check=True, stdout=subprocess.DEVNULL)
        self.admins = [redis.Redis("127.0.0.1", port, username="larder", password="test") for port in self.nodes]
        self.client = redis.Redis.from_url(self.urls[0], socket_timeout=PATIENCE)

    def start(self) -> None:
        self.processes = [spawn(command, stdout=subprocess.DEVNULL) for command in self.commands]
        until(lambda: all(map(listens, self.nodes)))

    def stop(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()

    def invalidations(self) -> int:
        return sum(it.info("stats")["cache_invalidations"] for it in self.admins)

    def fail_over(self) -> None:
        replica = next(it for it in self.admins if it.info("replication")["role"] != "master")
        replica.execute_command("CLUSTER", "FAILOVER")
        until(lambda: replica.info("replication")["role"] == "master")

    def expire(self, pattern: str) -> None:
        """Ends the freshness of entries. With a short TTL instead, a slow machine would see several expiries."""
        keys = self.client.keys(pattern)
        assert keys
        for key in keys:
            self.client.setrange(key, 36, int(time.time() * 1000 - 1).to_bytes(8))


def listens(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True
    return False


def get(port: int, path: str, headers: dict[str, str] | None = None, body: bytes | None = None) -> str:
    try:
        with urlopen(Request(f"http://127.0.0.1:{port}{path}", body, {"Host": "localhost", **(headers or {})}), timeout=PATIENCE) as response:
            return response.read().decode()
    except HTTPError as error:
        return str(error.code)


def is_current(port: int, path: str) -> bool:
    row = path.rpartition("/")[2]
    return f"{row}={versions[row]};" in get(port, path)


class Frameworks(unittest.TestCase):
    def setUp(self) -> None:
        database = ThreadingHTTPServer(("127.0.0.1", 0), Database)
        threading.Thread(target=database.serve_forever, daemon=True).start()
        self.env = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "NODE_PATH")}
        self.env |= {"ORIGIN": f"http://127.0.0.1:{database.server_port}", "NEXT_TELEMETRY_DISABLED": "1"}
        self.pip, self.npm = blocks("sh")[0].replace("/path/to/larder", str(ROOT)).splitlines()

    def shell(self, script: str, place: Path) -> None:
        subprocess.run(["sh", "-ec", script], cwd=place, env=self.env, check=True, stdout=subprocess.DEVNULL)

    def instances(self, command: str, place: Path) -> list[int]:
        ports = [reserve_port(), reserve_port()]
        for port, url in zip(ports, self.cluster.urls):
            process = spawn(f"{command}{port}".split(), cwd=place, env={**self.env, "LARDER_URL": url}, stdout=subprocess.DEVNULL)
            # A killed gunicorn would leave its workers behind.
            cleanup.callback(lambda it=process: it.terminate() or it.wait(PATIENCE))
            until(lambda port=port: listens(port))
        return ports

    def one_render(self, ports: list[int], path: str, allows_stale: bool = False) -> None:
        row = path.rpartition("/")[2]
        before = reads[row]
        with ThreadPoolExecutor(100) as pool:
            assert all(list(pool.map(lambda port: is_current(port, path), ports * 50))) or allows_stale, (path, get(ports[0], path))
        until(lambda: all(is_current(port, path) for port in ports))
        assert reads[row] == before + 1, (path, reads[row] - before)

    def change(self, port: int, row: str, query: str = "") -> None:
        """Next.js may answer before it has revalidated, so this waits until the server has the invalidation."""
        before = self.cluster.invalidations()
        versions[row] += 1
        get(port, query or f"/invalidate?tag={row}")
        until(lambda: query.startswith("/api") or self.cluster.invalidations() > before)

    def expiry_and_failover(self, ports: list[int], pattern: str) -> None:
        self.one_render(ports, "/item/a")
        versions["a"] += 1
        self.cluster.expire(pattern)
        self.one_render(ports, "/item/a", allows_stale=True)
        for port in ports:
            self.change(port, "a")
            self.one_render(ports, "/item/a")
            self.cluster.fail_over()
            assert all(is_current(it, "/item/a") for it in ports)

    def outage(self, ports: list[int]) -> None:
        assert all(0 < self.cluster.client.ttl(key) <= 2 * 86_400 for key in self.cluster.client.keys("*"))
        self.cluster.stop()
        assert all(is_current(port, "/item/a") for port in ports)
        self.cluster.start()
        until(lambda: reads["a"] == (all(is_current(port, "/item/a") for port in ports) and reads["a"]))
        self.cluster.stop()

    def test_django(self) -> None:
        place, self.cluster = folder(), Cluster()
        shutil.copy(HERE / "website.py", place)
        self.shell(f"{sys.executable} -m venv venv\n. venv/bin/activate\n{self.pip} --no-compile {DJANGO}", place)
        ports = self.instances("venv/bin/gunicorn website --preload --workers 2 --threads 25 --log-level warning --bind 127.0.0.1:", place)
        users = {name: {"Cookie": "sessionid=" + get(ports[0], f"/login/{name}")} for name in ["ada", "grace"]} | {"AnonymousUser": {}}
        with ThreadPoolExecutor(60) as pool:
            assert all(pool.map(lambda port, name: get(port, "/me", users[name]).startswith(name), ports * 60, [*users] * 40))
        assert reads["me"] == 3, reads
        assert len({get(port, "/form") for port in ports * 2}) == 4
        self.expiry_and_failover(ports, "*cache_page*")
        self.outage(ports)

    def test_next(self) -> None:
        place, builds = folder(), ["classic", "components"]
        (place / "package.json").write_text("{}")
        self.shell(f"{self.npm} {NEXT}", place)
        for build in builds:
            for part in ["common", build]:
                shutil.copytree(HERE / "next" / part, place / build, dirs_exist_ok=True)
            (place / build / "larder.cjs").write_text(file_of("js", "// larder.cjs").replace('"shop")', PATIENT))
            (place / build / "next.config.js").write_text(file_of("js", "// next.config.js") + "module.exports.cacheComponents = module.exports.partialPrefetching = true;" * (build != "classic"))
            self.shell(f"LARDER_URL=redis://127.0.0.1:{reserve_port()} ../node_modules/.bin/next build", place / build)
        self.cluster = Cluster()
        classic, components = (self.instances("../node_modules/.bin/next start -H 127.0.0.1 -p ", place / it) for it in builds)
        self.expiry_and_failover(classic, "shop:*/item/a")
        self.one_render(components, "/item/a")
        assert all(f"{build} a=" in get(ports[0], "/item/a") for build, ports in zip(builds, [classic, components]))
        for path in ["/item/a", "/data/d"]:
            for query in ["", f"/invalidate?path={path}"]:
                self.change(classic[0], path[-1], query)
                for ports in [classic, components]:
                    self.one_render(ports, path)
        for port in components:
            self.change(port, "s")
            self.one_render(components, "/shell/s")
        self.server_action(components)
        assert is_current(classic[1], "/item/a")
        assert get(components[1], "/item/a", {"RSC": "1", "Next-Router-Prefetch": "1", "Next-Router-Segment-Prefetch": "/_tree"}).count("item")
        until(lambda: is_current(components[0], "/item/new") and self.cluster.client.keys("shop:*/item/new"))
        self.routes_and_pages_router(classic)
        self.outage(classic + components)

    def server_action(self, ports: list[int]) -> None:
        action = re.findall(r"\$ACTION_ID_(\w+)", get(ports[0], "/item/a"))[0]
        versions["a"] += 1
        assert f"a={versions['a']};" in get(ports[0], "/item/a", {"Next-Action": action, "Content-Type": "text/plain", "Origin": "http://localhost"}, b"[]")
        assert all(is_current(port, "/item/a") for port in ports)

    def routes_and_pages_router(self, ports: list[int]) -> None:
        self.one_render(ports, "/route")
        self.one_render(ports, "/old/b")
        assert {get(port, path) for port in ports for path in ["/old/missing", "/old/unknown", "/item/unknown"]} == {"404"}
        for path, endpoint in [("/route", "/invalidate"), ("/old/b", "/api/revalidate"), ("/old/missing", "/api/revalidate")]:
            self.change(ports[0], path.rpartition("/")[2], f"{endpoint}?path={path}")
            self.one_render(ports, path)
