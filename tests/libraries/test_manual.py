"""The examples of the caching guide and of the packages' READMEs print what their comments say. Only the port is changed."""

import os
import re
import subprocess
import sys
import unittest
from pathlib import Path

from stage import PATIENCE, ROOT, Server, folder

PAGES = ["docs/apps/caching.md", "clients/python/README.md", "clients/node/README.md", "docs/apps/patterns.md"]
# `check manual` plays the other blocks of these pages.
FRAMEWORK_PAGES = ["docs/apps/django.md", "docs/apps/node.md", "docs/apps/caching.md", "docs/apps/fastapi.md"]
USE_DJANGO = """
from django.conf import settings
from django.core.cache import cache
settings.configure(CACHES=CACHES)
assert cache.get_or_set("k", 1) == cache.get("k") == 1
"""


def blocks(language, pages=PAGES):
    found = [block for page in pages for block in re.findall(f"(?s)```{language}\n(.*?)```", (ROOT / page).read_text())]
    assert found
    return found


def file_of(language: str, first_line: str) -> str:
    """A block that is a file of an application. The tests of the frameworks run it."""
    return next(block for block in blocks(language, FRAMEWORK_PAGES) if block.startswith(first_line))


def write_django_app(place: Path) -> None:
    """Makes the guide's files the application `store`."""
    (place / "store").mkdir()
    for name, text in {"__init__.py": "", **{it: file_of("python", f"# {it}") for it in ["models.py", "views.py"]}}.items():
        (place / "store" / name).write_text(text)


def run_examples(python, project, env=None):
    server = Server()
    for language, command in [("python", [python, "example.py"]), ("js", ["node", "example.mjs"])]:
        for block in blocks(language):
            # `check manual` plays the blocks that use no library.
            if re.match(r"(#|//) \S+\n", block) or not re.search("larder.cache", block):
                continue
            server.client.flushall()
            assert "6379" in block or "MemoryClient" in block
            (project / command[1]).write_text(re.sub("6379|5380", str(server.port), block) + USE_DJANGO * ("CACHES" in block))
            printed = subprocess.check_output(command, cwd=project, env=env, text=True, timeout=PATIENCE)
            assert printed.splitlines() == re.findall(r"(?:#|//) (?:loads|a hit|prints): (.*)", block), printed


class Manual(unittest.TestCase):
    def test_examples(self):
        modules = folder() / "node_modules"
        modules.mkdir()
        (modules / "larder-cache").symlink_to(ROOT / "clients/node")
        for client in ["ioredis", "redis"]:
            (modules / client).symlink_to(Path(os.environ["NODE_PATH"], client))
        run_examples(sys.executable, modules.parent)
