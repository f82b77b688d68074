"""The sites that play the same rounds. Each has three networks of its own: the servers', the application's machine, and a router
between them, which drops packets in a cut."""

import os
import shutil
import signal
import subprocess
import threading
import time
import urllib.parse
from pathlib import Path

HOSTS = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
MACHINE = "10.0.1.2"
# The timeouts and checks are those of packaging/recommended/haproxy.cfg.
HAPROXY = """
defaults
    mode tcp
    timeout client 24d
    timeout server 24d
    timeout connect 500
    retries 10
listen valkey
    bind 127.0.0.1:6379
    tcp-request inspect-delay 2s
    tcp-request content accept if { nbsrv(valkey) gt 0 } || WAIT_END
    server only 10.0.0.1:6379 check inter 500 rise 1 fastinter 1000 fall 3 on-marked-down shutdown-sessions
"""


def wait_for(what, condition, seconds=90):
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds} s until {what}")
        time.sleep(0.1)
    return result


class Network:
    """A network namespace, which lasts as long as its first process."""

    def __init__(self):
        self.holder = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        if not self.holder.stdout.readline():
            raise PermissionError("this check needs network namespaces")
        self.ip("link set lo up")

    def enter(self, words):
        return ["nsenter", f"--net=/proc/{self.holder.pid}/ns/net", *map(str, words)]

    def run(self, *words, check=True, **options):
        return subprocess.run(self.enter(words), capture_output=True, text=True, check=check, **options)

    def ip(self, *lines):
        self.run("ip", "-batch", "-", input="\n".join(lines) + "\n")


class Service:
    """A program that its supervisor starts again after each exit, unless it was stopped."""

    def __init__(self, network, words, log, **options):
        self.words = network.enter(words)
        self.log = log
        self.options = options
        self.lock = threading.Lock()
        self.process = None
        self.start()

    def start(self):
        self.is_wanted = True
        self.supervise()

    def supervise(self):
        with self.lock, open(self.log, "a") as log:
            if self.is_wanted and (self.process is None or self.process.poll() is not None):
                self.process = subprocess.Popen(self.words, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **self.options)

    def stop(self, how=signal.SIGKILL):
        with self.lock:
            self.is_wanted = False
            self.process.send_signal(how)
        self.process.wait()


class Site:
    # What the application's machine and the other producer connect to.
    address = near_address = "127.0.0.1"
    balancer = None

    def __init__(self, folder):
        self.folder = Path(folder)
        self.folder.mkdir(parents=True)
        self.services = []
        self.servers, self.router, self.machine = self.networks = [Network() for _ in range(3)]
        for side, number in ((self.servers, 2), (self.machine, 1)):
            self.router.ip(
                f"link add side{number} type veth peer name wire netns {side.holder.pid}",
                f"address add 10.0.{number}.1/24 dev side{number}",
                f"link set side{number} up",
            )
            side.ip(f"address add 10.0.{number}.2/24 dev wire", "link set wire up", f"route add default via 10.0.{number}.1")
        self.servers.ip(*(f"address add {host}/32 dev lo" for host in HOSTS))
        self.router.ip("route add 10.0.0.0/24 via 10.0.2.2")
        self.router.run("sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
        self.is_over = threading.Event()
        threading.Thread(target=self.supervise, daemon=True).start()

    def supervise(self):
        while not self.is_over.wait(0.2):
            for service in self.services:
                service.supervise()

    def serve(self, network, name, words, **options):
        service = Service(network, words, self.folder / f"{name}.log", **{"cwd": self.folder, **options})
        self.services.append(service)
        return service

    def cut(self, hosts, seconds):
        rules = [f"{direction} {host} blackhole" for host in hosts for direction in ("from", "to")]
        self.router.ip(*(f"rule add {rule}" for rule in rules))
        time.sleep(seconds)
        self.router.ip(*(f"rule del {rule}" for rule in rules))

    def close(self):
        self.is_over.set()
        for service in self.services:
            service.stop()
        for network in self.networks:
            network.holder.kill()


class Larder(Site):
    """The cluster of `larder init`, with a proxy on the application's machine, and one beside the nodes that no cut reaches."""

    name = "Larder, proxy"

    def __init__(self, folder, program, proxy_program):
        super().__init__(folder)
        self.program = program
        self.profile = self.folder / "profile"
        zones = [f"{host}=zone-{number}" for number, host in enumerate(HOSTS)]
        self.servers.run(program, "init", self.profile, *zones, "--bind-own-address", "--plain-clients", "--backups", "no")
        self.password = urllib.parse.unquote(urllib.parse.urlsplit((self.profile / "application/proxy-url").read_text().strip()).password)
        self.nodes = {host: self.start_node(host) for host in HOSTS}
        wait_for("the cluster is formed", lambda: self.tool("apply", "--yes", check=False).returncode == 0)
        self.balancer = self.start_proxy(self.machine, "proxy", proxy_program)
        self.start_proxy(self.servers, "near-proxy", proxy_program)

    def start_node(self, host):
        words = [self.program, "server", self.profile / f"nodes/{host}/larder.conf", "--maxmemory", "256mb", "--workers", "1"]
        return self.serve(self.servers, host, words, env={**os.environ, "LARDER_MACHINE": host})

    def start_proxy(self, network, name, program):
        words = [program, "proxy", self.profile / "proxy", "--zone", "zone-1", "--name", name, "--dir", self.folder / name]
        return self.serve(network, name, words)

    def tool(self, *words, check=True):
        run = self.servers.run(self.program, "cluster", *words, env={**os.environ, "LARDER_PROFILE": str(self.profile)}, check=False)
        if check and run.returncode != 0:
            raise RuntimeError(f"larder cluster {words[0]}: {run.stdout}{run.stderr}")
        return run

    def settle(self):
        """Returns the hosts, the primary first."""

        def report():
            run = self.tool("status", check=False)
            return run.returncode == 0 and run.stdout

        lines = wait_for("the cluster is healthy", report).splitlines()
        return sorted(HOSTS, key=lambda host: not any(line.startswith(f"{host}:") and "primary" in line for line in lines))


class Valkey(Site):
    """One server with an AOF. It stands for the primary, so nothing happens to it in the place of a replica."""

    name = "Valkey, directly"
    address = near_address = HOSTS[0]
    password = "for-applications"

    def __init__(self, folder, program):
        super().__init__(folder)
        words = [program, "--bind", HOSTS[0], "--requirepass", self.password, "--appendonly", "yes", "--save", ""]
        self.nodes = {HOSTS[0]: self.serve(self.servers, "valkey", words)}

    def settle(self):
        return HOSTS


class BalancedValkey(Valkey):
    name = "Valkey, HAProxy"
    address = "127.0.0.1"

    def __init__(self, folder, program):
        super().__init__(folder, program)
        (self.folder / "haproxy.cfg").write_text(HAPROXY)
        self.balancer = self.serve(self.machine, "haproxy", [shutil.which("haproxy") or "/usr/sbin/haproxy", "-db", "-f", "haproxy.cfg"])
