"""Checks the manual. Arguments: the program, redis-server, and the pages to play (all by default).

With `--long` among the pages, it also plays the blocks with that mark, and by default only the pages that have some.

Each page is played by play.py in namespaces of its own, which reach no other network, and whose processes end with it.
"""

import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import packaged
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


def locate(program: str) -> Path:
    return Path(shutil.which(program) or program).absolute()


def play(page: str, larder: Path, redis_server: Path, long: bool) -> bool:
    with tempfile.TemporaryDirectory(prefix="larder-manual-") as folder:
        tools = Path(folder, "bin")
        tools.mkdir()
        (tools / "larder").symlink_to(larder)
        (tools / "redis-sentinel").symlink_to(redis_server)
        # Without -e, redis-cli exits with 0 after an error reply.
        cli = shlex.quote(str(redis_server.with_name("redis-cli")))
        (tools / "redis-cli").write_text(f'#!/bin/sh\nexec {cli} -e "$@"\n')
        (tools / "redis-cli").chmod(0o755)
        environment = {"PATH": f"{tools}:{os.environ['PATH']}", "HOME": f"{folder}/home", "USER": "reader"}
        environment |= {name: os.environ[name] for name in ("NODE_PATH", "CLASSPATH") if name in os.environ}
        environment |= {"PYTHONPATH": str(ROOT / "clients/python"), "PYTHONDONTWRITEBYTECODE": "1"}
        command = [*UNSHARE, sys.executable, "-B", str(Path(__file__).with_name("play.py")), page, folder, *["--long"] * long]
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
    faults += [*broken_links(), *unlisted_pages(), *packaged.differences()]
    if long and not wanted:
        wanted = [page for page in found if any("long" in block.marks for block in found[page])]
    pages = [page for page in wanted or found if any(block.is_played(long) for block in found[page])]
    with ThreadPoolExecutor(3) as pool:
        results = pool.map(lambda page: play(page, locate(larder), locate(redis_server), long), pages)
        faults += [f"{page}.md does not work as printed" for page, works in zip(pages, results, strict=True) if not works]
    if faults:
        sys.exit("\n".join(f"FAILED {fault}" for fault in faults))
    played = sum(block.is_played(long) for page in pages for block in found[page])
    print(f"{played} of {len(every)} blocks played; {sum('not run' in block.marks for block in every)} are marked as not run")


if __name__ == "__main__":
    main()
