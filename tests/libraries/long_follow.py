"""`follow=True` on a real PostgreSQL with `larder follow`. Each part has a process of its own, because each configures Django."""

import os
import subprocess
import sys
import unittest
from functools import cache

from stage import HERE, ROOT, folder


@cache
def environment() -> dict[str, str]:
    place, packages = folder(), ["-r", str(ROOT / "examples/cities/requirements-postgres.txt"), "psycopg2-binary", "greenlet"]
    subprocess.run([sys.executable, "-m", "pip", "--quiet", "install", "--no-compile", "--target", place, *packages], check=True)
    return {**os.environ, "PYTHONPATH": f"{ROOT / 'clients/python'}:{place}"}


def run(*words: object) -> None:
    subprocess.run([sys.executable, *map(str, words)], cwd=HERE, env=environment(), check=True)


class Follow(unittest.TestCase):
    def test_derived_tags_agree_with_the_truth(self) -> None:
        run("-m", "unittest", "derived")

    def test_the_frameworks_need_no_invalidation(self) -> None:
        run("-m", "unittest", "followed")

    def test_a_shop_loads_less_than_with_a_short_ttl(self) -> None:
        run("market.py")

    def test_the_example(self) -> None:
        run(ROOT / "examples/cities/on_postgres.py", "--larder", os.environ["LARDER"])
