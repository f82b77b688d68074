"""A PostgreSQL database with a server and a follower of its own."""

import atexit
import os
import subprocess
from importlib import import_module
from typing import Any

from larder_cache import Cache
from long_postgres import postgres
from stage import Server, cleanup, spawn, until


class Followed:
    def __init__(self) -> None:
        # A disabled kind of scan makes plans seem so costly that each would be compiled.
        self.port, self.server = postgres("-c", "wal_level=logical", "-c", "jit=off"), Server()
        # The servers must end before the interpreter removes their folders.
        atexit.register(cleanup.close)
        self.db = self.connect()
        self.url = f"//test@127.0.0.1:{self.port}/postgres"
        self.django = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "test", "HOST": "127.0.0.1", "PORT": self.port}
        self.backend = {"BACKEND": "larder_cache.django.LarderCache", "LOCATION": f"redis://127.0.0.1:{self.server.port}"}
        self.command = [os.environ["LARDER"], "follow", f"postgres:{self.url}", f"127.0.0.1:{self.server.port}"]
        self.waiter = Cache(self.server.client, "waiter")

    def connect(self, port: int = 0) -> Any:
        return import_module("psycopg").connect(host="127.0.0.1", port=port or self.port, user="test", dbname="postgres", autocommit=True)

    def follow(self, tables: str) -> None:
        self.db.execute(f"CREATE PUBLICATION larder FOR TABLE {tables}")
        self.follower = spawn(self.command, stdout=subprocess.DEVNULL)
        until(lambda: self.waiter.wait_for_follower(self.db, 1))

    def write(self, statement: str) -> None:
        """Returns when the follower has invalidated what the statement has outdated."""
        self.db.execute(statement)
        assert self.waiter.wait_for_follower(self.db, 60)

    def tags(self, key: str) -> set[str] | None:
        """Returns None if the key is not cached."""
        state, details, _ = self.server.ask("CACHE.PEEK", key, "WITHTAGS")
        return None if state == b"miss" else {it.decode().removeprefix("pg/postgres/") for it in details[3]}
