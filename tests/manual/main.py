"""Checks the manual. Arguments: the program, redis-server, and the pages to play (all by default).

With `--long` among the pages, it also plays the blocks with that mark, and by default only the pages that have some.

Each page, or series of pages, is played by play.py in namespaces of its own, which reach no other network, and whose processes end with it.
"""

import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from pages import (
    PAGES,
    PLAYED_BY_CHECK_MIGRATING,
    ROOT,
    blocks,
    broken_links,
    unlisted_pages,
    wrong_marks,
)

UNSHARE = ["unshare", "--map-root-user", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
# To save time, the pages of a series share one cluster of the scene `deployed`. Only the last of them may stop a node.
# The slowest runs come first.
SERIES = [
    ["operate/resize-and-replace"],
    ["reference/by-hand"],
    ["operate/deploy", "operate/users-and-options", "operate/tls"],
    [
        "operate/monitoring",
        "operate/troubleshooting",
        "concepts/memory",
        "operate/backups",
        "features/no-loss",
        "features/ssd-and-compression",
    ],
    ["apps/django", "apps/celery", "apps/node", "apps/rails-and-sidekiq", "apps/connect"],
]


def locate(program: str) -> Path:
    return Path(shutil.which(program) or program).absolute()


def in_series(pages: list[str]) -> list[list[str]]:
    shared = [[page for page in series if page in pages] for series in SERIES]
    return [series for series in shared if series] + [[page] for page in pages if not any(page in series for series in SERIES)]


def play(pages: list[str], larder: Path, redis_server: Path, long: bool) -> bool:
    with tempfile.TemporaryDirectory(prefix="larder-manual-") as folder:
        tools = Path(folder, "bin")
        tools.mkdir()
        (tools / "larder").symlink_to(larder)
        # Without -e, redis-cli exits with 0 after an error reply.
        cli = shlex.quote(str(redis_server.with_name("redis-cli")))
        (tools / "redis-cli").write_text(f'#!/bin/sh\nexec {cli} -e "$@"\n')
        (tools / "redis-cli").chmod(0o755)
        environment = {"PATH": f"{tools}:{os.environ['PATH']}", "HOME": f"{folder}/home", "USER": "reader"}
        environment |= {name: os.environ[name] for name in ("NODE_PATH", "CLASSPATH") if name in os.environ}
        environment["PYTHONPATH"] = str(ROOT / "clients/python")
        command = [*UNSHARE, sys.executable, "-B", str(Path(__file__).with_name("play.py")), folder, "long" if long else "gate", *pages]
        return subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, check=False).returncode == 0


def main() -> None:
    larder, redis_server, *wanted = sys.argv[1:]
    long = "--long" in wanted
    wanted = [page for page in wanted if page != "--long"]
    found = {page: list(blocks(page)) for page in PAGES if page not in PLAYED_BY_CHECK_MIGRATING}
    if unknown := set(wanted) - found.keys():
        sys.exit(f"{unknown} are not among the pages: {', '.join(found)}")
    every = [block for page in found.values() for block in page]
    faults = [f"{block.place}: {fault}" for block in every for fault in wrong_marks(block)]
    faults += [*broken_links(), *unlisted_pages()]
    if long and not wanted:
        wanted = [page for page in found if any("long" in block.marks for block in found[page])]
    pages = [page for page in wanted or found if any(block.is_played(long) for block in found[page])]
    with ThreadPoolExecutor(3) as pool:
        runs = in_series(pages)
        results = pool.map(lambda run: play(run, locate(larder), locate(redis_server), long), runs)
        faults += [f"{' or '.join(run)} does not work as printed" for run, works in zip(runs, results, strict=True) if not works]
    if faults:
        sys.exit("\n".join(f"FAILED {fault}" for fault in faults))
    played = sum(block.is_played(long) for page in pages for block in found[page])
    print(f"{played} of {len(every)} blocks played; {sum('not run' in block.marks for block in every)} are marked as not run")


if __name__ == "__main__":
    main()
