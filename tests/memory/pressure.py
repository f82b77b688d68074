"""Checks the promise of architecture/memory.md: runs each workload against a full cache, beside Valkey.

`cargo xtask check memory` starts it. Resident memory must stay under the limit, nine tenths of the keys must stay at all times,
and a client with small requests must see no error. Valkey's figures are only shown, and leave out its child processes.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import resource
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from scene import CLOSED, MIB, Client, ReplyError, Scene, Word, expect, free_port
from workloads import PAIRS, WORKLOADS, Workload

SECONDS_MAX = 120


@dataclass
class Result:
    peak: int = 0
    keys_left: float = 1
    longest_wait: float = 0
    error: str = ""

    def __str__(self) -> str:
        return f"{self.peak // MIB:>5} MiB {self.keys_left:>5.0%} {self.longest_wait * 1000:>5.0f} ms {self.error}"


def options_for(scene: Scene, workload: Workload) -> list[Word]:
    options: list[Word] = [*workload.options]
    if workload.port:
        scene.ports[workload.port] = free_port()
        options += [f"--{workload.port}", scene.ports[workload.port]]
    if workload.port == "tls-port":
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout tls.key -out tls.crt"
        names = ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"]
        subprocess.run([*request.split(), *names], cwd=scene.folder, check=True, capture_output=True)
        options += ["--tls-cert-file", "../tls.crt", "--tls-key-file", "../tls.key", "--tls-auth-clients", "no"]
    return options


async def behave_well(client: Client, result: Result, is_over: asyncio.Event) -> None:
    before = await client.ask("DBSIZE")
    while not is_over.is_set():
        await asyncio.sleep(0.02)
        begun = time.monotonic()
        expect(await client.ask("SET", "ordinary", "x" * 1000), b"OK")
        result.longest_wait = max(result.longest_wait, time.monotonic() - begun)
        result.keys_left = min(result.keys_left, await client.ask("DBSIZE") / before)


async def play(scene: Scene, workloads: list[Workload], result: Result) -> None:
    options = [word for workload in workloads for word in options_for(scene, workload)]
    client = await scene.start("main", *options)
    if "--cluster-enabled" in options:
        await client.ask("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        while b"state:ok" not in await client.ask("CLUSTER", "INFO"):
            await asyncio.sleep(0.1)
    await scene.write(scene.maxmemory * 11 // 10)
    is_over = asyncio.Event()

    async def press() -> None:
        await asyncio.gather(*(workload.run(scene) for workload in workloads))
        # Eviction may go on in the background.
        await asyncio.sleep(0.3)
        is_over.set()

    await asyncio.gather(behave_well(client, result, is_over), press())


async def measure(program: list[str], limit: int, workloads: list[Workload]) -> Result:
    with tempfile.TemporaryDirectory() as folder:
        scene, result = Scene(program, limit, Path(folder)), Result()
        try:
            await asyncio.wait_for(play(scene, workloads, result), SECONDS_MAX)
        except (ReplyError, TimeoutError, *CLOSED) as error:
            result.error = f"{type(error).__name__} {error}"[:70]
            with contextlib.suppress(OSError):
                print(*(scene.folder / "main/log").read_text().splitlines()[-2:], sep="\n", file=sys.stderr)
        finally:
            with contextlib.suppress(OSError, IndexError):
                result.peak = scene.peak()
            scene.end()
    return result


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("larder")
    parser.add_argument("names", nargs="*", help="workloads, or several joined by +; by default all, and some pairs")
    parser.add_argument("--valkey")
    parser.add_argument("--limit", type=int, action="append", help="in MiB; by default 256 and 1024")
    args = parser.parse_args()
    names = args.names or [*WORKLOADS, *PAIRS]
    if unknown := {part for name in names for part in name.split("+")} - set(WORKLOADS):
        parser.error(f"there is no workload {unknown.pop()}; choose from {', '.join(WORKLOADS)}")
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(most, 20_000), most))
    print("limit, workload; for Larder | Valkey: peak resident memory, fewest keys, longest wait of a small SET")
    failed = 0
    for limit in args.limit or [256, 1024]:
        for name in names:
            workloads = [WORKLOADS[part] for part in name.split("+")]
            own = asyncio.run(measure([str(Path(args.larder).resolve()), "server"], limit * MIB, workloads))
            is_compared = args.valkey and all(workload.is_for_valkey for workload in workloads)
            peer = asyncio.run(measure([args.valkey], limit * MIB, workloads)) if is_compared else ""
            keeps_keys = own.keys_left >= 0.9 or any(workload.replaces_data for workload in workloads)
            holds = 0 < own.peak < limit * MIB and keeps_keys and not own.error
            failed += not holds
            print(f"{'ok' if holds else 'FAIL':<4} {limit:>5} {name:<34} {own} | {peer}", flush=True)
    sys.exit(f"The promise is broken in {failed} runs." if failed else 0)


if __name__ == "__main__":
    main()
