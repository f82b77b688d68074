"""Measures vector search on real embeddings, which embed.py makes.

memory    bytes per vector
speed     CPU per query at equal recall, beside faiss
latency   GET while vectors are indexed, and answers right after writing and after a restart
turnover  recall and memory of a full cache while all keys are replaced again and again

The first two also measure the servers that LARDER_REFERENCE (with the search module) and
LARDER_REDIS_88 (vector sets) name. A missed goal is marked, and makes the exit status 1.
"""

import argparse
import contextlib
import multiprocessing
import os
import socket
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from pathlib import Path

import faiss
import numpy as np
from servers import (
    DIMENSIONS,
    EF_CONSTRUCTION,
    K,
    M,
    Server,
    VectorSet,
    numbers_of,
    running,
)

LINES = ("memory", "speed", "latency", "turnover")
EFS = (10, 16, 24, 32, 48, 64, 96, 128, 192, 256)
RECALLS = (0.95, 0.98, 0.99)
missed: list[str] = []


@dataclass
class Data:
    """The vectors to store, how many of them at a time, and queries that are not among them."""

    vectors: np.ndarray
    count: int
    queries: np.ndarray

    def recall(self, answers: list[list[int]], stored: list[int]) -> float:
        """The share of the best K that was found. Equally near vectors count alike."""
        vectors = self.vectors[np.array(stored) % len(self.vectors)]
        similarities = self.queries[: len(answers)] @ vectors.T
        least = np.partition(similarities, -K)[:, -K] - 1e-6
        found = 0
        for query, answer, bar in zip(self.queries, answers, least, strict=False):
            rows = np.array(list(set(answer)), dtype=int) % len(self.vectors)
            found += int((self.vectors[rows] @ query >= bar).sum())
        return found / (K * len(answers))


def goal(text: str, is_met: bool) -> None:
    print(text if is_met else f"{text}  MISSED", flush=True)
    if not is_met:
        missed.append(text)


def load(server: Server, data: Data) -> tuple[float, float, float]:
    """Returns used and resident bytes, and microseconds of CPU, per vector."""

    def figures() -> np.ndarray:
        memory = [server.info("memory", name) for name in ("used_memory", "used_memory_rss")]
        return np.array([*memory, server.cpu_seconds() * 1e6])

    before = figures()
    server.create()
    server.write(range(data.count), data.vectors)
    server.wait_for_links()
    used, resident, cpu = (figures() - before) / data.count
    return used, resident, cpu


def faiss_index(data: Data) -> faiss.IndexHNSWFlat:
    faiss.omp_set_num_threads(1)
    index = faiss.IndexHNSWFlat(DIMENSIONS, M, faiss.METRIC_INNER_PRODUCT)
    index.hnsw.efConstruction = EF_CONSTRUCTION
    index.add(data.vectors[: data.count])
    return index


@dataclass
class Contender:
    """Something that answers all queries at an EF, and its results so far."""

    name: str
    ask: Callable[[int], list[list[int]]]
    cpu_seconds: Callable[[], float]
    recalls: list[float] = field(default_factory=list)
    micros: list[float] = field(default_factory=list)

    def measure(self, data: Data, ef: int) -> None:
        """Keeps the cheapest of three runs, since other work on the machine only adds time."""
        runs = []
        for _ in range(3):
            before = self.cpu_seconds()
            answers = self.ask(ef)
            runs.append((self.cpu_seconds() - before) * 1e6 / len(answers))
        self.micros.append(min(runs))
        self.recalls.append(data.recall(answers, list(range(data.count))))
        text = f"recall {self.recalls[-1]:.4f}, {self.micros[-1]:.0f} us"
        print(f"  {self.name}, EF {ef}: {text}", flush=True)

    def costs(self) -> np.ndarray:
        """The microseconds of CPU per query at each of RECALLS, or NaN if it is not reached."""
        return np.interp(RECALLS, np.maximum.accumulate(self.recalls), self.micros, right=np.nan)


def speed(servers: list[Server], index: faiss.IndexHNSWFlat, data: Data) -> None:
    def ask_faiss(ef: int) -> list[list[int]]:
        index.hnsw.efSearch = ef
        return index.search(data.queries, K)[1].tolist()

    def of_server(server: Server) -> Contender:
        def ask(ef: int) -> list[list[int]]:
            return [server.nearest(query, ef) for query in data.queries]

        return Contender(server.name, ask, server.cpu_seconds)

    faiss.omp_set_num_threads(1)
    contenders = [*map(of_server, servers), Contender("faiss", ask_faiss, time.thread_time)]
    # Taking turns exposes all of them to the same changes in the machine's speed.
    for ef in EFS:
        for contender in contenders:
            if max(contender.recalls, default=0) < RECALLS[-1]:
                contender.measure(data, ef)
    own, *peers, library = [contender.costs() for contender in contenders]
    for at, recall in enumerate(RECALLS):
        text = f"recall {recall}: Larder {own[at]:.0f} us, {own[at] / library[at]:.2f} of faiss"
        ratios = [own[at] / peer[at] for peer in peers]
        for server, ratio in zip(servers[1:], ratios, strict=True):
            reached = not np.isnan(ratio)
            text += f", {ratio:.2f} of {server.name}" if reached else f", no ratio to {server.name}"
        goal(text, not np.isnan(own[at]) and not any(ratio > 0.8 for ratio in ratios))


def compare(subject: str, data: Data, lines: list[str]) -> None:
    """The lines memory and speed, which share the loaded servers."""
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(4) as pool:
        servers = [stack.enter_context(running("Larder", subject))]
        for name, variable, kind in (
            ("the reference", "LARDER_REFERENCE", Server),
            ("vector sets", "LARDER_REDIS_88", VectorSet),
        ):
            if program := os.environ.get(variable):
                servers.append(stack.enter_context(running(name, program, kind)))
            else:
                print(f"Not measured: {name}. Set {variable}.")
        print(f"Loading {data.count} vectors.", flush=True)
        index = pool.submit(faiss_index, data) if "speed" in lines else None
        loads = [pool.submit(load, server, data) for server in servers]
        for server, loading in zip(servers, loads, strict=True):
            used, resident, cpu = loading.result()
            text = f"{server.name}, per vector: {used:.0f} bytes used, {resident:.0f} resident"
            is_judged = server is servers[0] and "memory" in lines
            goal(f"{text}, {cpu:.0f} us to load", not is_judged or used <= 2400)
        if index:
            speed(servers, index.result(), data)


def probe_gets(port: int, parent: Connection) -> None:
    """Sends a GET every millisecond until the parent asks for the times in milliseconds."""
    times = []
    with socket.create_connection(("127.0.0.1", port)) as server:
        parent.send("connected")
        while not parent.poll(0.001):
            start = time.perf_counter()
            server.sendall(b"GET probe\r\n")
            server.recv(64)
            times.append((time.perf_counter() - start) * 1000)
    parent.send(times)


def latency(subject: str, data: Data) -> None:
    def first_answers(moment: str) -> None:
        answers = [server.nearest(query, None) for query in data.queries[:100]]
        recall = data.recall(answers, list(range(data.count)))
        goal(f"recall right after {moment}: {recall:.4f}", recall >= 0.98)

    def gets_during(what: str, work: Callable[[], None]) -> None:
        # In a process of its own, the probe does not wait for this interpreter's lock.
        context = multiprocessing.get_context("spawn")
        ours, theirs = context.Pipe()
        context.Process(target=probe_gets, args=(server.port, theirs), daemon=True).start()
        ours.recv()
        start = time.monotonic()
        work()
        server.wait_for_links()
        ours.send("stop")
        p50, p99, most = np.percentile(ours.recv() or [0], [50, 99, 100])
        text = f"GET while {what} ({time.monotonic() - start:.1f} s): p50 {p50:.2f} ms"
        goal(f"{text}, p99 {p99:.2f} ms, max {most:.1f} ms", p99 < 2)

    with running("Larder", subject) as server:
        server.call("SET", "probe", "value")
        server.create()
        gets_during("writing and linking", lambda: server.write(range(data.count), data.vectors))
        server.call("SAVE")
        server.stop()
        server.start()
        first_answers("a restart")
        server.call("FT.DROPINDEX", "i")
        gets_during("indexing existing keys", server.create)
        server.call("FLUSHALL")
        server.create()
        server.write(range(data.count), data.vectors)
        first_answers("writing")


def turnover(subject: str, data: Data, turnovers: int) -> None:
    with running("Larder", subject) as server:
        load(server, data)
        limit = server.info("memory", "used_memory")
        server.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", int(limit))
        for turn in range(turnovers + 1):
            numbers = range(turn * data.count, (turn + 1) * data.count if turn else 0)
            for start in range(0, len(numbers), 500):
                server.write(numbers[start : start + 500], data.vectors)
                # A long list of unlinked vectors would spare the graph most of the deletions.
                server.wait_for_links(data.count // 50)
            server.wait_for_links()
            used = server.info("memory", "used_memory") / limit
            resident = server.info("memory", "used_memory_rss") / 2**20
            # The buffer for the list of keys must not evict any of them.
            server.call("CONFIG", "SET", "maxmemory", 0)
            answers = [server.nearest(query, None) for query in data.queries]
            stored = numbers_of(server.call("KEYS", "v:*"))
            server.call("CONFIG", "SET", "maxmemory", int(limit))
            dead = len({number for answer in answers for number in answer} - set(stored))
            short = sum(len(set(answer)) != K for answer in answers)
            recall, kept = data.recall(answers, stored), len(stored) / data.count
            goal(
                f"turnover {turn}: recall {recall:.4f}, {dead} dead, {short} short, "
                f"memory {used:.1%} ({resident:.0f} MB resident), keys {kept:.1%}",
                recall >= 0.98 and dead + short == 0 and abs(used - 1) <= 0.05 and kept >= 0.95,
            )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("lines", nargs="*", help="some of the above; all by default")
    parser.add_argument("--subject", required=True, help="the program larder")
    parser.add_argument("--embeddings", type=Path, required=True, help="the folder of embed.py")
    parser.add_argument("--count", type=int, default=50_000)
    parser.add_argument("--queries", type=int, default=1000)
    parser.add_argument("--turnovers", type=int, default=10)
    args = parser.parse_args()
    lines = args.lines or list(LINES)
    if unknown := set(lines) - set(LINES):
        parser.error(f"there is no line {unknown.pop()}; choose from {', '.join(LINES)}")
    rows = np.fromfile(args.embeddings / "embeddings.f32", dtype="<f4").reshape(-1, DIMENSIONS)
    if args.count < K or args.queries < 1 or args.count + args.queries > len(rows):
        parser.error(f"--count (at least {K}) and --queries must fit into {len(rows)} embeddings")
    data = Data(rows[: -args.queries], args.count, rows[-args.queries :])
    if "memory" in lines or "speed" in lines:
        compare(args.subject, data, lines)
    if "latency" in lines:
        latency(args.subject, data)
    if "turnover" in lines:
        turnover(args.subject, data, args.turnovers)
    sys.exit(1 if missed else 0)


if __name__ == "__main__":
    main()
