"""Runs the tests on the oldest and the newest version of each client and framework that the packages declare."""

import json
import os
import subprocess
import sys
import tomllib
import unittest
from pathlib import Path

from stage import HERE, ROOT, folder

# The tests also need these, for which the packages declare no range.
OTHERS = ["django-redis", "pydantic", "valkey", "sqlalchemy", "asyncpg"]
ON_IOVALKEY = ["test_shared", "test_patterns", "test_outages"]


def oldest_in_python():
    project = tomllib.loads((ROOT / "clients/python/pyproject.toml").read_text())["project"]
    declared = [*project["dependencies"], *(it for extra in project["optional-dependencies"].values() for it in extra)]
    # Celery's extra would choose the version of redis-py.
    return {name.partition("[")[0]: version for name, version in (it.split(">=") for it in declared)}


def oldest_in_node():
    declared = json.loads((ROOT / "clients/node/package.json").read_text())["peerDependencies"]
    return {name: ".".join([*version.removeprefix(">=").split("."), "0", "0"][:3]) for name, version in declared.items()}


def newest_python():
    """The newest Django needs a newer Python than the package does. This looks on the PATH, and among the versions that pyenv has."""
    folders = [*map(Path, os.get_exec_path()), *Path(sys.base_prefix).parent.glob("*/bin")]
    found = [it for place in folders for it in place.glob("python3.[0-9][0-9]")]
    usable = (it for it in sorted(found, key=lambda it: it.name, reverse=True) if not subprocess.run([it, "-c", "import ensurepip"], capture_output=True, check=False).returncode)
    return next(usable, sys.executable)


class Versions(unittest.TestCase):
    def run_tests(self, interpreter, python_packages, node_packages, *selection):
        place = folder()
        subprocess.run([interpreter, "-m", "venv", place], check=True)
        python = place / "bin/python"
        subprocess.run([python, "-m", "pip", "--quiet", "install", "--no-compile", *python_packages, *OTHERS], check=True)
        subprocess.run(["npm", "install", "--silent", "--prefix", place, *node_packages, "redis-client-6@npm:@redis/client@6"], check=True)
        frozen = subprocess.check_output([python, "-m", "pip", "freeze"], text=True).split()
        manifests = (json.loads((place / "node_modules" / it / "package.json").read_text()) for it in ["ioredis", "redis"])
        print(Path(interpreter).name, *(it for it in frozen if it.partition("==")[0].lower() in oldest_in_python()), *(f"{it['name']}@{it['version']}" for it in manifests))
        env = {**os.environ, "NODE_PATH": str(place / "node_modules")}
        run = subprocess.run([python, "-m", "unittest", *selection], cwd=HERE, env=env, capture_output=True, text=True, check=False)
        assert run.returncode == 0, run.stderr[-10_000:]

    def test_the_oldest(self):
        python = [f"{name}=={version}" for name, version in oldest_in_python().items()]
        self.run_tests(sys.executable, python, [f"{name}@{version}" for name, version in oldest_in_node().items()], "discover", "--pattern", "test_*.py")

    def test_the_newest(self):
        self.run_tests(newest_python(), list(oldest_in_python()), list(oldest_in_node()), "discover", "--pattern", "test_*.py")

    def test_iovalkey_in_the_place_of_ioredis(self):
        self.run_tests(sys.executable, list(oldest_in_python()), ["ioredis@npm:iovalkey", "redis"], *ON_IOVALKEY)
