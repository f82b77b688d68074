"""The clients on one machine of a site. They retry nothing and have no timeouts, and print what happens to them, an event a line.

usage: clients.py HOST PASSWORD NAME ROLE...

The lines `pause` and `resume` on standard input hold the producers and publishers back."""

import itertools
import socket
import sys
import threading
import time

HOST, PASSWORD, NAME, *ROLES = sys.argv[1:]
# Each queue with the request that adds a job, and the one that waits for it.
QUEUES = {
    "blpop": ("RPUSH blpop {}", "BLPOP blpop 0"),
    "brpop": ("LPUSH brpop {}", "BRPOP other brpop 2"),
    "blmpop": ("RPUSH blmpop {}", "BLMPOP 0 1 blmpop LEFT COUNT 2"),
    "blmove": ("RPUSH blmove {}", "BLMOVE blmove taken LEFT RIGHT 5"),
    "brpoplpush": ("LPUSH brpoplpush {}", "BRPOPLPUSH brpoplpush taken 0"),
    "bzpopmin": ("ZADD bzpopmin 0 {}", "BZPOPMIN bzpopmin 0"),
    "bzpopmax": ("ZADD bzpopmax 0 {}", "BZPOPMAX bzpopmax 1"),
    "bzmpop": ("ZADD bzmpop 0 {}", "BZMPOP 0 1 bzmpop MIN"),
    "stream": ("XADD stream * name {}", "XREADGROUP GROUP workers worker COUNT 1 BLOCK 0 STREAMS stream >"),
}
printing = threading.Lock()
running = threading.Event()
numbers = itertools.count()


class Refused(Exception):
    pass


class Connection:
    def __init__(self, port=6379):
        self.socket = socket.create_connection((HOST, port))
        self.file = self.socket.makefile("rb")

    def send(self, line):
        self.socket.sendall(line.encode() + b"\r\n")

    def read(self):
        """The strings and numbers of a reply, without its nesting."""
        line = self.file.readline().decode()
        if not line.endswith("\r\n"):
            raise ConnectionResetError
        kind, rest = line[0], line[1:-2]
        if kind == "-":
            raise Refused(rest)
        if kind == "*":
            return [leaf for _ in range(int(rest)) for leaf in self.read()]
        if kind == "$":
            return [self.file.read(int(rest) + 2)[:-2].decode()] if rest != "-1" else []
        return [rest]

    def ask(self, line):
        self.send(line)
        return self.read()


def report(*words):
    with printing:
        print(*words, flush=True)


def keep_running(role, *arguments, port=6379):
    """Connects again after each failure, as the workers of job queues do."""

    def run():
        while True:
            try:
                connection = Connection(port)
                with connection.socket, connection.file:
                    connection.ask(f"AUTH default {PASSWORD}")
                    role(connection, *arguments)
            except Refused as error:
                report("error", role.__name__, error)
            except OSError:
                report("closed", role.__name__)
            time.sleep(0.2)

    threading.Thread(target=run, daemon=True).start()


def paced(seconds):
    while running.wait():
        yield
        time.sleep(seconds)


def work(connection, queue):
    if queue == "stream":
        try:
            connection.ask("XGROUP CREATE stream workers 0 MKSTREAM")
        except Refused as error:
            if not str(error).startswith("BUSYGROUP"):
                raise
    while True:
        for word in connection.ask(QUEUES[queue][1]):
            if word.startswith("job-"):
                report("got", word)


def produce(connection):
    for _, (queue, (push, _)) in zip(paced(0.03), itertools.cycle(QUEUES.items())):
        job = f"job-{queue}-{NAME}-{next(numbers)}"
        connection.ask(push.format(job))
        report("pushed", job)


def publish(connection):
    for _ in paced(0.005):
        number = next(numbers)
        connection.ask(f"PUBLISH news {number}")
        report("published", number)


def subscribe(connection, command, name):
    connection.ask(f"{command} {'news' if command == 'SUBSCRIBE' else 'n?ws'}")
    report("subscribed", name)
    while True:
        report("heard", name, connection.read()[-1])


def confirm(connection, pause):
    for _ in paced(0.01):
        connection.ask("INCR confirmed")
        time.sleep(pause)
        connection.ask("WAIT 1 0")


def read(connection):
    for _ in paced(0.01):
        connection.ask("GET confirmed")


def half_close(_):
    for _ in paced(0.01):
        connection = Connection()
        with connection.socket, connection.file:
            connection.send(f"AUTH default {PASSWORD}\r\nINCR half-closed")
            connection.socket.shutdown(socket.SHUT_WR)
            connection.read()
            connection.read()


running.set()
if "producer" in ROLES:
    keep_running(produce)
if "workers" in ROLES:
    for name in [*QUEUES] * 2:
        keep_running(work, name)
if "publisher" in ROLES:
    keep_running(publish)
if "bystanders" in ROLES:
    for subscription, own_port in itertools.product(("SUBSCRIBE", "PSUBSCRIBE"), (6379, 6380)):
        keep_running(subscribe, subscription, f"{subscription}-{own_port}", port=own_port)
    keep_running(confirm, 0)
    keep_running(confirm, 0.3)
    keep_running(read, port=6380)
    keep_running(half_close)
for order in sys.stdin:
    (running.set if order.strip() == "resume" else running.clear)()
