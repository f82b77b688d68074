"""Django keeps running while one region is rebuilt from nothing and a third one joins."""

import os
import subprocess
import sys
import threading
import time
import unittest
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.request import Request, urlopen

from stage import HERE, Server, folder, reserve_port, spawn, until

PREFIXES = ["--invalidate", ":", "--shared", ":1:django.contrib.sessions", "--local", ":1:lock:"]
PAGES = ["busy", "changed-in-eu", "changed-in-us", "changed-later", "unchanged"]


class Region:
    def __init__(self, name: str, rows: Path) -> None:
        self.name, self.cache, self.port = name, Server("--region-tombstone-margin", 1), reserve_port()
        self.address = f"127.0.0.1:{self.cache.port}"
        spawn([sys.executable, HERE / "shop.py", self.port, self.cache.port, rows])
        until(self.is_up)

    def is_up(self) -> bool:
        with suppress(OSError):
            return self.get("user") == ""
        return False

    def get(self, path: str, session: str = "") -> str:
        headers = {"Host": "shop.example"} | ({"Cookie": f"sessionid={session}"} if session else {})
        with urlopen(Request(f"http://127.0.0.1:{self.port}/{path}", headers=headers)) as response:
            return response.read().decode()


def geo(*words: str) -> None:
    subprocess.run([os.environ["LARDER"], "geo", *words, "--yes"], check=True, stdout=subprocess.DEVNULL)


class Joins(unittest.TestCase):
    def setUp(self) -> None:
        self.rows, self.sessions = folder(), {}
        for name in PAGES:
            (self.rows / name).touch()

    @contextmanager
    def visitors(self, regions: list[Region]) -> Iterator[None]:
        """Reads, changes and logs in, in all regions. No request may fail, and a new session must work at once."""
        is_over, failures = threading.Event(), []

        def visit(region: Region) -> None:
            try:
                while not is_over.wait(0.02):
                    name = f"{region.name}-{len(self.sessions)}"
                    session = region.get(f"log-in/{name}")
                    self.sessions[session] = name
                    region.get("change/busy")
                    for page in PAGES:
                        region.get(f"page/{page}")
                    assert region.get("user", session) == name
            except (OSError, AssertionError) as error:
                failures.append(error)

        threads = [threading.Thread(target=visit, args=[region]) for region in regions]
        for thread in threads:
            thread.start()
        try:
            time.sleep(1)
            yield
        finally:
            is_over.set()
            for thread in threads:
                thread.join()
        assert not failures, failures

    def join(self, regions: list[Region], *flags: str) -> None:
        """The last region joins. Five seconds later, all must have every change and every session from before."""
        geo("add-region", regions[0].address, f"{regions[-1].name}={regions[-1].address}", *flags)
        versions, sessions = {page: (self.rows / page).stat().st_size for page in PAGES}, self.sessions.copy()
        time.sleep(5)
        for region in regions:
            assert not [page for page, version in versions.items() if int(region.get(f"page/{page}")) < version], region.name
            assert not [name for session, name in sessions.items() if region.get("user", session) != name], region.name

    def test_no_region_serves_an_invalidated_page_or_loses_a_session(self) -> None:
        eu, us, asia = (Region(name, self.rows) for name in ["eu", "us", "asia"])
        geo("create", *PREFIXES, f"eu={eu.address}", f"us={us.address}")
        with self.visitors([eu, us]):
            until(lambda: "region_settled_age_ms" in eu.cache.client.info("regions"))
        until(lambda: all(eu.get("user", session) for session in self.sessions))
        with self.visitors([eu]):
            us.cache.kill()
            (us.cache.folder / "regions.conf").unlink()
            us.cache.start()
            until(lambda: us.get("page/unchanged") == "0" and us.cache.client.dbsize() > 0)
            with self.visitors([us]):
                eu.get("change/changed-in-eu")
                us.get("change/changed-in-us")
                assert (us.get("page/changed-in-eu"), eu.get("page/changed-in-us")) == ("0", "0")
                self.join([eu, us], "--merge-shared", "--drop-everywhere")
        with self.visitors([eu, us, asia]):
            us.get("change/changed-later")
            assert asia.get("page/changed-later") == "0"
            self.join([eu, us, asia], "--merge-shared", "--drop-everywhere")

    def test_locks_and_messages_stay_in_their_region(self) -> None:
        eu, us = (Region(name, self.rows) for name in ["eu", "us"])
        geo("create", *PREFIXES, f"eu={eu.address}", f"us={us.address}")
        subscriber = eu.cache.client.pubsub()
        subscriber.subscribe(":news")
        assert subscriber.get_message(timeout=60)["type"] == "subscribe"
        assert (eu.get("lock"), us.get("lock?release"), eu.get("page/busy")) == ("True", "True", "0")
        us.cache.client.publish(":news", "from us")
        us.get("change/busy")
        until(lambda: eu.get("page/busy") == "1")
        assert eu.get("lock") == "False"
        eu.cache.client.publish(":news", "from eu")
        assert subscriber.get_message(timeout=60)["data"] == b"from eu"
