"""What runs on a site during the rounds: plain clients with each blocking command, or real job queues."""

import itertools
import os
import signal
import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from sites import wait_for

HERE = Path(__file__).parent
# TCP may take as long again as the longest cut to recover.
DELIVERY_SECONDS = 45


@dataclass
class Outcome:
    jobs: int = 0
    lost: list = field(default_factory=list)
    doubled: list = field(default_factory=list)
    # Error replies and closed connections, each with the kind of its client.
    errors: Counter = field(default_factory=Counter)
    closed: Counter = field(default_factory=Counter)
    faults: list = field(default_factory=list)


class Load:
    def __init__(self, site):
        self.site = site
        self.processes = []
        self.pushed = []
        self.audited = 0
        self.got = Counter()
        self.known_doubles = set()
        self.outcome = Outcome()

    def spawn(self, network, words, **options):
        process = subprocess.Popen(network.enter(words), text=True, start_new_session=True, **options)
        self.processes.append(process)
        return process

    def received(self):
        return self.got

    def audit(self):
        """Waits until every queue works again and the round's jobs have arrived, and returns what has happened since the last audit."""
        begun = len(self.pushed)

        def working():
            got = self.received()
            return {job.split("-")[1] for job in self.pushed[begun:] if got[job]} >= self.queues

        wait_for(f"{self.site.name} serves all queues", working)
        jobs = self.pushed[self.audited :]
        self.audited += len(jobs)

        def missing():
            got = self.received()
            return [job for job in jobs if not got[job]]

        with suppress(TimeoutError):
            wait_for("all jobs have arrived", lambda: not missing(), DELIVERY_SECONDS)
        outcome, self.outcome = self.outcome, Outcome()
        outcome.jobs = len(jobs)
        outcome.lost = missing()
        outcome.doubled = [job for job, count in list(self.received().items()) if count > 1 and job not in self.known_doubles]
        self.known_doubles.update(outcome.doubled)
        return outcome

    def close(self):
        for process in self.processes:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


class Clients(Load):
    """The workers are on the application's machine. Jobs come from there, and from a machine that no cut reaches."""

    queues = frozenset(["blpop", "brpop", "blmpop", "blmove", "brpoplpush", "bzpopmin", "bzpopmax", "bzmpop", "stream"])

    def __init__(self, site, has_bystanders):
        super().__init__(site)
        self.published = []
        self.heard = defaultdict(list)
        self.subscribers = set()
        self.start(site.machine, site.address, "far", "producer", "workers", *["bystanders"] * has_bystanders)
        wait_for("all have subscribed", lambda: len(self.subscribers) == 4 * has_bystanders)
        self.start(site.servers, site.near_address, "near", "producer", *["publisher"] * has_bystanders)

    def start(self, network, host, name, *roles):
        words = [sys.executable, "-B", HERE / "clients.py", host, self.site.password, name, *roles]
        process = self.spawn(network, words, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        threading.Thread(target=self.follow, args=[process], daemon=True).start()

    def follow(self, process):
        for line in process.stdout:
            match line.split():
                case ["pushed", job]:
                    self.pushed.append(job)
                case ["got", job]:
                    self.got[job] += 1
                case ["published", number]:
                    self.published.append(number)
                case ["subscribed", name]:
                    self.subscribers.add(name)
                case ["heard", name, number]:
                    self.heard[name].append(number)
                case ["error", role, code, *_]:
                    self.outcome.errors[code, role] += 1
                case ["closed", role]:
                    self.outcome.closed[role] += 1

    def hold(self, is_held):
        for process in self.processes:
            print("pause" if is_held else "resume", file=process.stdin, flush=True)

    def audit(self):
        outcome = super().audit()
        if self.subscribers:
            self.hold(True)
            time.sleep(0.5)
            with suppress(TimeoutError):
                wait_for("all messages have arrived", lambda: all(self.heard[it] == self.published for it in self.subscribers), 5)
            for name in self.subscribers:
                if (heard := self.heard.pop(name, [])) != self.published:
                    outcome.faults.append(f"{name} has heard {len(heard)} of {len(self.published)} messages, or in another order")
            self.published = []
            self.hold(False)
        return outcome


class Queues(Load):
    """The real libraries with their defaults. Nothing restarts a worker that has exited."""

    def __init__(self, site, names, bullmq, acks_late):
        super().__init__(site)
        self.queues = set(names)
        self.journal = site.folder / "journal"
        self.journal.touch()
        self.running = threading.Event()
        self.running.set()
        python = [sys.executable, "-B", HERE / "python_queues.py"]
        sidekiq = HERE.parent / "sidekiq_queue.rb"
        programs = {
            "celery": ([*python, "celery"], [*python, "celery", "worker"]),
            "rq": ([*python, "rq"], [*python, "rq", "worker"]),
            "sidekiq": (["ruby", sidekiq], ["sidekiq", "--require", sidekiq]),
            "bullmq": (["node", bullmq], ["node", bullmq, "worker"]),
        }
        environment = {
            **os.environ,
            "PYTHONPATH": f"{HERE}:{HERE.parent}",
            "APP_PORTS": "6379",
            "APP_PASSWORD": site.password,
            "APP_SERVICE": "",
            "APP_QUEUE": "work",
            "APP_JOURNAL": str(self.journal),
            "APP_ACKS_LATE": "yes" * acks_late,
        }
        self.workers = {}
        for name in names:
            front, worker = programs[name]
            with open(site.folder / f"{name}.log", "w") as log:
                self.workers[name] = self.spawn(site.machine, worker, env=environment, stdout=log, stderr=log)
                producer = self.spawn(site.servers, front, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)
            print(" ", producer.stdout.readline().removeprefix("ok ").strip())
            threading.Thread(target=self.produce, args=[name, producer], daemon=True).start()

    def produce(self, name, producer):
        with suppress(BrokenPipeError):
            for number in itertools.count():
                self.running.wait()
                job = f"job-{name}-{number}"
                print("push", job, file=producer.stdin, flush=True)
                if producer.stdout.readline().startswith("ok"):
                    self.pushed.append(job)
                time.sleep(0.3)

    def received(self):
        for name, worker in self.workers.items():
            if worker.poll() is not None:
                raise RuntimeError(f"the worker of {name} has exited")
        lines = self.journal.read_text().splitlines()
        return Counter(line.removeprefix("ran ") for line in lines if line.startswith("ran "))

    def hold(self, is_held):
        if not is_held:
            # A primary that has lost both replicas serves for a moment longer, and would stop in the middle of the next job.
            time.sleep(1)
            self.running.set()
            return
        self.running.clear()
        # RQ's worker exits if any server fails during a job, so the backlog must be done, and the requests that end a job.
        wait_for("the workers are idle", lambda: self.received().keys() >= set(self.pushed[self.audited :]))
        time.sleep(2)
