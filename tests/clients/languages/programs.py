"""phpredis, Laravel's cache and redis-rb count through a planned failover and a crash of each of three shards.

A program prints its versions, and then answers each line of its input with `ok` or an error. fetch.sh provides the libraries.
"""

import os
import subprocess
import threading
import time
from collections import Counter
from pathlib import Path

from cluster import Cluster, eventually

HERE = Path(__file__).parent
FETCHED = HERE.parents[2] / "target/languages"
# Without php.ini, which may load the system's phpredis.
PHP = ["php", "-n", "-d", f"extension={FETCHED}/redis.so", "-d", "extension=mbstring", "-d", "extension=ctype", "-d", "error_reporting=1"]
RUBY = ["ruby", *(f"-I{it}" for it in FETCHED.glob("ruby/usr/share/rubygems-integration/all/gems/*/lib")), f"-I{FETCHED}/ruby/usr/lib/ruby/vendor_ruby"]
PROGRAMS = {
    "phpredis": [*PHP, f"{HERE}/counter.php", "phpredis"],
    "laravel": [*PHP, f"{HERE}/counter.php", "laravel"],
    "redis-rb": [*RUBY, f"{HERE}/counter.rb", "url"],
    "redis-rb-sentinel": [*RUBY, f"{HERE}/counter.rb", "sentinel"],
}
# A hash tag of each shard. The last one is in slot 0, whose owner the Sentinel ports name.
TAGS = ["a", "c", "06S"]


class Program:
    def __init__(self, name: str, cluster: Cluster):
        url = f"redis://default:{cluster.passwords['default']}@127.0.0.1:{cluster.proxy_port}"
        environment = {**os.environ, "LARDER_URL": url, "SENTINELS": " ".join(str(node.sentinel) for node in cluster.nodes)}
        self.name, self.keys = name, [f"{{{tag}}}{name}" for tag in TAGS]
        self.process = subprocess.Popen(PROGRAMS[name], env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.version = self.read()
        self.acknowledged: Counter[str] = Counter()
        self.errors: list[str] = []

    def read(self) -> str:
        assert self.process.stdout
        line = self.process.stdout.readline()
        assert line, f"{self.name} has ended"
        return line.strip()

    def ask(self, line: str) -> str:
        print(line, file=self.process.stdin, flush=True)
        return self.read()

    def count(self, is_over: threading.Event) -> None:
        while not is_over.wait(0.005):
            for key in self.keys:
                reply = self.ask(f"increment {key}")
                self.acknowledged[key] += reply == "ok"
                self.errors += [reply] * (reply != "ok")


def count_through(cluster: Cluster, programs: list[Program], is_planned: bool) -> None:
    is_over = threading.Event()
    threads = [threading.Thread(target=it.count, args=[is_over], daemon=True) for it in programs]
    for program in programs:
        program.acknowledged.clear()
        program.errors.clear()
        cluster.connect().ask(f"DEL {' '.join(program.keys)}")
    for thread in threads:
        thread.start()
    try:
        for tag in TAGS:
            former = cluster.stage.owner(tag)
            if is_planned:
                cluster.stage.tool(f"cluster failover {former.address} --from {former.address}")
            else:
                former.kill()
            eventually("another node owns the slot", lambda: cluster.stage.owner(tag) != former)  # noqa: B023
            # A former primary closes its clients only after a while.
            time.sleep(2)
            if not is_planned:
                former.start()
            cluster.stage.heal()
    finally:
        is_over.set()
        for thread in threads:
            thread.join()
    for program in programs:
        surplus = [int(cluster.connect().ask(f"GET {key}")) - program.acknowledged[key] for key in program.keys]
        total, errors = program.acknowledged.total(), program.errors
        print(f"{'failovers' if is_planned else 'crashes'}, {program.name}: {total} increments, {sum(surplus)} more ran, {len(errors)} errors {errors[:1]}")
        assert min(surplus) >= 0, "acknowledged increments are lost"
        # The one request that meets a crash may have run, and a client may repeat it.
        assert sum(surplus) <= (0 if is_planned else len(TAGS)), "increments ran twice"
        assert not (is_planned and errors), errors
        assert program.ask(f"increment {program.keys[-1]}") == "ok"


def play(cluster: Cluster) -> None:
    programs = [Program(name, cluster) for name in PROGRAMS]
    try:
        print(", ".join(dict.fromkeys(it.version for it in programs)))
        laravel = programs[1]
        assert "forward-split-transactions" in laravel.ask("put-many first"), "putMany fails unseen"
        cluster.configure("forward-split-transactions yes")
        eventually("putMany stores its values", lambda: laravel.ask("put-many second") == "ok")
        for is_planned in True, False:
            count_through(cluster, programs, is_planned)
            assert laravel.ask(f"put-many {is_planned}") == "ok"
    finally:
        for program in programs:
            program.process.kill()
            program.process.wait()
