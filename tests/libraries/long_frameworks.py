"""Next.js and Django as two production instances each, installed from the last commit, on the recommended set-up."""

import os
import re
import subprocess
import time
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis
from sites import django_site, listens, next_site, predate_build, request, source, start
from stage import PATIENCE, ROOT, folder, reserve_port, spawn, until

versions, reads = source("larder").versions, source("larder").reads


class Cluster:
    """The files of packaging/recommended, with other ports. Each instance keeps using one node, as behind a plain Service."""

    def __init__(self) -> None:
        self.commands, self.nodes, self.urls = [], [], []
        for zone in "abc":
            place, ports = folder(), {f"{kind}port": reserve_port() for kind in ["", "cluster-", "forward-", "reader-", "http-"]}
            (place / "users.acl").write_text(re.sub(r"\w+_PASSWORD", ">test", (ROOT / "packaging/recommended/users.acl").read_text()))
            own = {**ports, "bind": "127.0.0.1", "dir": place, "aclfile": place / "users.acl", "maxmemory": "200mb"}
            own |= {"masterauth": "test", "cluster-secret": "test" * 8, "availability-zone": zone, "forward-follow-primary": "no"}
            # A former primary would send its clients away for the sake of Sentinel clients, but these have no other node.
            own["sentinel-port"] = 0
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

    def writes(self) -> int:
        return sum(it.info("persistence")["rdb_changes_since_last_save"] for it in self.admins)

    def fail_over(self) -> None:
        replica = next(it for it in self.admins if it.info("replication")["role"] != "master")
        replica.execute_command("CLUSTER", "FAILOVER")
        until(lambda: replica.info("replication")["role"] == "master")

    def expire(self, pattern: str) -> None:
        """Ends the freshness of entries. With a short TTL instead, a slow machine would see several expiries."""
        keys = [key for key in self.client.keys(pattern) if self.client.getrange(key, 0, 1) == b"L\1"]
        assert keys
        for key in keys:
            self.client.setrange(key, 36, int(time.time() * 1000 - 1).to_bytes(8))


def get(port: int, path: str, headers: dict[str, str] | None = None, body: bytes | None = None) -> str:
    status, text = request(port, path, headers, body)
    return text if status == 200 else str(status)


def is_current(port: int, path: str) -> bool:
    row = path.rpartition("/")[2]
    return f"{row}={versions[row]};" in get(port, path)


class Frameworks(unittest.TestCase):
    def instances(self, command: str, place: Path) -> list[int]:
        return start(command, place, self.cluster.urls[:2])[0]

    def one_render(self, ports: list[int], path: str, allows_stale: bool = False) -> None:
        row = path.rpartition("/")[2]
        before = reads[row]
        with ThreadPoolExecutor(100) as pool:
            assert all(list(pool.map(lambda port: is_current(port, path), ports * 50))) or allows_stale, (path, get(ports[0], path))
        until(lambda: all(is_current(port, path) for port in ports))
        assert reads[row] == before + 1, (path, reads[row] - before)

    def change(self, port: int, row: str, query: str = "") -> None:
        """Next.js may answer before it has revalidated, so this waits until the server has the invalidation."""
        # With a profile, the entries stay, and only the time of the revalidation is written.
        count = self.cluster.writes if "profile=" in query else self.cluster.invalidations
        before = count()
        versions[row] += 1
        get(port, query or f"/invalidate?tag={row}")
        until(lambda: query.startswith("/api") or count() > before)

    def expiry_and_failover(self, ports: list[int], expire: Callable[[], None]) -> None:
        self.one_render(ports, "/item/a")
        versions["a"] += 1
        expire()
        self.one_render(ports, "/item/a", allows_stale=True)
        for port in ports:
            self.change(port, "a")
            self.one_render(ports, "/item/a")
            self.cluster.fail_over()
            assert all(is_current(it, "/item/a") for it in ports)

    def outage(self, ports: list[int], allows_stale: bool = False) -> None:
        assert all(0 < self.cluster.client.ttl(key) <= 2 * 86_400 for key in self.cluster.client.keys("*"))
        self.cluster.stop()
        assert all(is_current(port, "/item/a") or allows_stale and "a=" in get(port, "/item/a") for port in ports)
        until(lambda: all(is_current(port, "/item/a") for port in ports))
        self.cluster.start()
        until(lambda: reads["a"] == (all(is_current(port, "/item/a") for port in ports) and reads["a"]))
        self.cluster.stop()

    def test_django(self) -> None:
        place, self.cluster = django_site(), Cluster()
        ports = self.instances("venv/bin/gunicorn website --preload --workers 2 --threads 25 --log-level warning --bind 127.0.0.1:", place)
        users = {name: {"Cookie": "sessionid=" + get(ports[0], f"/login/{name}")} for name in ["ada", "grace"]} | {"AnonymousUser": {}}
        with ThreadPoolExecutor(60) as pool:
            assert all(pool.map(lambda port, name: get(port, "/me", users[name]).startswith(name), ports * 60, [*users] * 40))
        assert reads["me"] == 3, reads
        assert len({get(port, "/form") for port in ports * 2}) == 4
        self.expiry_and_failover(ports, lambda: self.cluster.expire("*cache_page*"))
        self.outage(ports)

    def test_next(self) -> None:
        builds = ["classic", "components"]
        places = [next_site(build, "larder") for build in builds]
        self.cluster = Cluster()
        predate_build(self.cluster.client)
        classic, components = (self.instances("../node_modules/.bin/next start -H 127.0.0.1 -p ", place) for place in places)
        # The builds have rendered this page.
        self.change(classic[0], "a")
        self.expiry_and_failover(classic, lambda: self.change(classic[0], "a", "/invalidate?tag=a&profile=max"))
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
        # An instance that has missed a revalidation serves this page of the build while it renders it.
        self.outage(classic + components, allows_stale=True)

    def server_action(self, ports: list[int]) -> None:
        action = re.findall(r"\$ACTION_ID_(\w+)", get(ports[0], "/item/a"))[0]
        versions["a"] += 1
        assert f"a={versions['a']};" in get(ports[0], "/item/a", {"Next-Action": action, "Content-Type": "text/plain", "Origin": "http://localhost"}, b"[]")
        assert all(is_current(port, "/item/a") for port in ports)

    def routes_and_pages_router(self, ports: list[int]) -> None:
        before = reads.total()
        assert all(is_current(port, path) for port in ports for path in ["/route", "/old/b"]) and reads.total() == before
        assert {get(port, path) for port in ports for path in ["/old/missing", "/old/unknown", "/item/unknown"]} == {"404"}
        for path, endpoint in [("/route", "/invalidate"), ("/old/b", "/api/revalidate"), ("/old/missing", "/api/revalidate")]:
            row = path.rpartition("/")[2]
            before = reads[row]
            self.change(ports[0], row, f"{endpoint}?path={path}")
            with ThreadPoolExecutor(100) as pool:
                assert all(pool.map(is_current, ports * 50, [path] * 100)) and reads[row] == before + 1, path
