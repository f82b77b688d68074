"""Timed scenes: a seeded comparison with plain GET and SET, and the loads that a crowd causes.

Times and counts of loads depend on the machine's speed, so they are only printed, unless QUIET_MACHINE is set. SEED selects other scenes.
"""

import heapq
import itertools
import os
import random
import threading
import time
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

from stage import LANGUAGES, PATIENCE, Worker, each, names, server, worker

MAX_WAIT = 0.25


@dataclass
class Caller:
    process: Worker
    arrival: float
    load_time: float
    ending: str = "value"
    began: float = 0
    version: int = 0
    took: float | None = None
    plain_took: float | None = None


class Play:
    """Plays the callers on the workers and, in this process, with GET and SET. The database holds a version number."""

    def __init__(self, callers: list[Caller], invalidations: list[tuple[float, str]]) -> None:
        self.callers, self.plain_key, self.order = callers, next(names), itertools.count()
        self.version = self.loads = 0
        self.agenda: list[tuple[float, int, Callable[[], None]]] = []
        for number, caller in enumerate(callers):
            self.after(caller.arrival, partial(self.call, number))
        for moment, line in invalidations:
            self.after(moment, partial(self.invalidate, line))
        end, processes = time.monotonic() + PATIENCE, {caller.process for caller in callers}
        while self.agenda or any(caller.took is None for caller in callers):
            assert time.monotonic() < end, callers
            for process in processes:
                while not process.events.empty():
                    self.handle(*process.next().split())
            if self.agenda and self.agenda[0][0] <= time.monotonic():
                heapq.heappop(self.agenda)[2]()
            else:
                time.sleep(0.002)

    def after(self, seconds: float, action: Callable[[], None]) -> None:
        heapq.heappush(self.agenda, (time.monotonic() + seconds, next(self.order), action))

    def invalidate(self, line: str) -> None:
        self.version += 1
        worker("threads", 4).open(self.callers[0].process.name).tell(line)
        server().client.delete(self.plain_key)

    def call(self, number: int) -> None:
        caller = self.callers[number]
        caller.began, caller.version = time.monotonic(), self.version
        caller.process.tell(f"call {number} k")
        if server().client.get(self.plain_key) is None:
            self.after(caller.load_time, partial(self.finish_plain, caller))
        else:
            caller.plain_took = time.monotonic() - caller.began

    def finish_plain(self, caller: Caller) -> None:
        if caller.ending == "value":
            server().client.set(self.plain_key, caller.version)
        caller.plain_took = time.monotonic() - caller.began

    def handle(self, event: str, number: str, value: str = "") -> None:
        caller = self.callers[int(number)]
        if event == "load":
            self.loads += 1
            self.after(caller.load_time, partial(self.finish, int(number), self.version))
            return
        caller.took = time.monotonic() - caller.began
        if value == "fail":
            assert any(it.ending == "fail" and it.process is caller.process for it in self.callers), caller
        else:
            assert int(value) >= caller.version, f"a stale value: {caller}"

    def finish(self, number: int, version: int) -> None:
        caller = self.callers[number]
        if caller.ending == "cancel":
            caller.took = time.monotonic() - caller.began
            caller.process.tell(f"cancel {number}")
        else:
            caller.process.tell(f"finish {number} {version if caller.ending == 'value' else 'fail'}")


def open_processes(kind: str, max_wait: float) -> list[Worker]:
    name = next(names)
    processes = [worker(kind, number).open(name, max_wait=max_wait) for number in range(4)]
    for process in [*processes, worker("threads", 4).open(name)]:
        process.tell("invalidate k")  # Connects.
    return processes


def report(what: str, figure: float, limit: float) -> None:
    print(f"{what}: {figure:.3g} (limit {limit:g})", flush=True)
    assert figure <= limit or "QUIET_MACHINE" not in os.environ


def play_crowds(processes: list[Worker], seconds: float) -> tuple[int, float]:
    """Starts 200 callers in each process. Returns the most loads of one, and the longest call."""

    def play(process: Worker) -> tuple[int, float]:
        began, loads = time.monotonic(), list[threading.Timer]()
        process.tell("get k 200")
        while (event := process.next()) == "load":
            loads.append(threading.Timer(seconds, process.tell, ["answer 1"]))
            loads[-1].start()
        took = time.monotonic() - began
        assert event == "got" + " 1" * 200, event
        for load in loads:
            load.join()
        return len(loads), took

    with ThreadPoolExecutor() as pool:
        counts, times = zip(*pool.map(play, processes))
    return max(counts), max(times)


class Timed(unittest.TestCase):
    @each(LANGUAGES)
    def test_bad_loads_beside_get_and_set(self, one: Worker) -> None:
        draw, delays = random.Random(os.environ.get("SEED", "1")), []
        for _ in range(10):
            processes = open_processes(one.kind, MAX_WAIT)[: draw.randint(1, 4)]
            # The callers arrive before the first load ends, so each of them would load with GET and SET.
            callers = [
                Caller(draw.choice(processes), draw.uniform(0, 0.1), draw.choice([0.2, 0.4, 1.5]), draw.choice(["value", "value", "fail", "cancel"]))
                for _ in range(draw.randint(2, 12))
            ]
            callers += [Caller(draw.choice(processes), draw.uniform(0.2, 2), 0) for _ in range(4)]
            Play(callers, [(draw.uniform(0, 1.5), draw.choice(["invalidate k", "tag t"])) for _ in range(draw.randint(0, 6))])
            delays += [it.took - it.plain_took for it in callers]
        # The slowest load outlasts two pauses, so a waiter starts its own after the third at the latest.
        report(f"{one.kind}: longest delay against GET and SET in seconds", max(delays), (1 + 2 + 4) * MAX_WAIT + 0.1)

    @each(["threads", "asyncio", "ioredis", "rust"])
    def test_the_loads_of_a_crowd(self, one: Worker) -> None:
        for seconds, limit in [(1.5, 1), (3, 5)]:
            for invalidations in [[], [(1, "invalidate k")], [(seconds - 0.4, "tag t")]]:
                callers = [Caller(process, 0, seconds) for process in open_processes(one.kind, 2) * 50]
                report(f"{one.kind}: loads of {seconds} s with {invalidations}", Play(callers, invalidations).loads, limit + 4 * len(invalidations))
        hung, healthy, reader, _ = open_processes(one.kind, 2)
        callers = [Caller(hung, 0, 4.2, "fail"), Caller(healthy, 0.2, 0), Caller(reader, 3, 0)]
        report(f"{one.kind}: loads beside a hung one, with a reader after 3 s", Play(callers, []).loads - 1, 1)

    @each(["threads", "asyncio", "ioredis", "rust"])
    def test_a_slow_database_gets_few_loads(self, one: Worker) -> None:
        for seconds in [1, 6, 25]:
            loads, _ = play_crowds(open_processes(one.kind, 2)[:3], seconds)
            report(f"{one.kind}: the most loads of {seconds} s in one process", loads, 5)
        processes = open_processes(one.kind, 2)[:3]
        processes[0].tell("call hung k")
        processes[0].expect("load hung")
        _, took = play_crowds(processes, 3)
        # The rest is the time that 600 callers take to start and to end.
        report(f"{one.kind}: the longest call with loads of 3 s beside a hung one", took, 3 + 2 + 0.2)
        processes[0].tell("finish hung 1")
        processes[0].expect("got hung 1")
