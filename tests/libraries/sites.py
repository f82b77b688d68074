"""Installs, builds and starts the sites of Django and Next.js, from the last commit. Each is built on first use."""

import os
import shutil
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import suppress
from functools import cache
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib.metadata import version
from pathlib import Path

import redis
from stage import HERE, PATIENCE, ROOT, cleanup, folder, reserve_port, spawn, until
from test_manual import blocks, file_of

DJANGO = " ".join(f"{name}=={version(name)}" for name in ["django", "gunicorn"]) + " gevent==26.9.0 packaging uvicorn==0.58.0"
NEXT = "next@16.5.3 react@19.3.1 react-dom@19.3.1"
# A busy machine must not look like an outage or a hung render.
MAX_WAIT = 20
# No hold-off ends during a run, because its further render would count in a later scene.
PATIENT = f'"shop", {{ maxWait: {MAX_WAIT}, requestTimeout: 5, holdoff: 3600 }})'
READ_TIME = 0.3


class Source(ThreadingHTTPServer):
    """The database of a site. It answers with a row's version, and the time of the read."""

    request_queue_size = 200

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Query)
        self.versions: Counter[str] = Counter()
        self.reads: Counter[str] = Counter()
        self.is_down = False
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Query(BaseHTTPRequestHandler):
    server: Source

    def do_GET(self) -> None:
        row = self.path[1:]
        if row.startswith("commit/"):
            self.server.versions[row.removeprefix("commit/")] += 1
        self.server.reads[row] += 1
        status, body = 503 if self.server.is_down else 200, f"{row}={self.server.versions[row]};at={time.time()};"
        time.sleep(READ_TIME)
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(body.encode())


@cache
def source(side: str) -> Source:
    """A site uses either Larder's adapter (`larder`) or the framework's cache (`own`)."""
    return Source()


def environment(side: str = "larder") -> dict[str, str]:
    inherited = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "NODE_PATH")}
    return inherited | {"ORIGIN": f"http://127.0.0.1:{source(side).server_port}", "SIDE": side, "NEXT_TELEMETRY_DISABLED": "1"}


def shell(script: str, place: Path, side: str = "larder") -> None:
    subprocess.run(["sh", "-ec", script], cwd=place, env=environment(side), check=True, stdout=subprocess.DEVNULL)


def install_commands() -> list[str]:
    return blocks("sh")[0].replace("/path/to/larder", str(ROOT)).splitlines()


@cache
def django_site() -> Path:
    place = folder()
    shutil.copy(HERE / "website.py", place)
    shell(f"{sys.executable} -m venv venv\n. venv/bin/activate\n{install_commands()[0]} --no-compile {DJANGO}\nLARDER_URL=redis:// python website.py", place)
    return place


@cache
def next_project() -> Path:
    place = folder()
    (place / "package.json").write_text("{}")
    shell(f"{install_commands()[1]} {NEXT}", place)
    return place


def next_site(build: str, side: str) -> Path:
    """`build` is `classic`, or `components` for Cache Components. Next.js's own cache changes the build's files, so they are restored."""
    place = next_build(build, side)
    shutil.rmtree(place / ".next")
    shutil.copytree(place / "as-built", place / ".next", symlinks=True)
    return place


@cache
def next_build(build: str, side: str) -> Path:
    place = next_project() / f"{build}-{side}"
    for part in ["common", build]:
        shutil.copytree(HERE / "next" / part, place, dirs_exist_ok=True)
    config = "module.exports = {};"
    if side == "larder":
        (place / "larder.cjs").write_text(file_of("js", "// larder.cjs").replace('"shop")', PATIENT))
        config = file_of("js", "// next.config.js")
    (place / "next.config.js").write_text(config + "module.exports.cacheComponents = module.exports.partialPrefetching = true;" * (build != "classic"))
    source(side).versions.clear()
    shell(f"RENDERER=build LARDER_URL=redis://127.0.0.1:{reserve_port()} ../node_modules/.bin/next build", place, side)
    shutil.copytree(place / ".next", place / "as-built", symlinks=True)
    return place


def predate_build(client: redis.Redis) -> None:
    """Gives Next.js the record of revalidations of a site that was running before its build. Without one, each page of the build is stale at first."""
    client.hset("shop:revalidations", mapping={"epoch": "1.0", "number": 1})


def start(command: str, place: Path, urls: list[str], side: str = "larder") -> tuple[list[int], list[subprocess.Popen[bytes]]]:
    """Starts an instance for each URL of the cache. The port is appended to the command. The rows are again as at the build."""
    source(side).versions.clear()
    ports, processes = [reserve_port() for _ in urls], []
    for port, url in zip(ports, urls):
        env = environment(side) | {"LARDER_URL": url, "RENDERER": "server"}
        with (place / "errors.log").open("a") as log:
            processes.append(spawn(f"{command}{port}".split(), cwd=place, env=env, stdout=subprocess.DEVNULL, stderr=log))
        cleanup.callback(stop, processes[-1])
        until(lambda port=port: listens(port) or processes[-1].poll() is not None)
        assert processes[-1].poll() is None, (place / "errors.log").read_text()[-3000:]
    return ports, processes


def stop(process: subprocess.Popen[bytes]) -> None:
    # A killed gunicorn would leave its workers behind.
    process.terminate()
    process.wait(PATIENCE)


def listens(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True
    return False


def request(port: int, path: str, headers: dict[str, str] | None = None, body: bytes | None = None) -> tuple[int, str]:
    connection = HTTPConnection("127.0.0.1", port, timeout=PATIENCE)
    try:
        connection.request("GET" if body is None else "POST", path, body, {"Host": "localhost", **(headers or {})})
        response = connection.getresponse()
        # Next.js redirects such a request to a URL with the hash of its headers.
        if response.status == 307 and "RSC" in (headers or {}) and "_rsc" not in path:
            return request(port, response.headers["Location"], headers)
        return response.status, response.read().decode()
    finally:
        connection.close()
