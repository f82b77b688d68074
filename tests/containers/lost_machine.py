"""Runs the chart on two real kubelets under writing clients: upgrades it from the last release, loses a machine, and loses pods without volumes.

Usage: lost_machine.py PROGRAM TOOLS, where TOOLS is the folder of helm, etcd and the programs of Kubernetes.
"""

import itertools
import os
import shutil
import socket
import sys
import threading
import time
from pathlib import Path

import redis
import yaml
from control_plane import CORE, NAMESPACE, Object
from lifecycle import PREVIOUS_IMAGE, old_chart
from real_cluster import (
    PAUSE_IMAGE,
    RealCluster,
    cut_off,
    is_ready,
    isolate,
    write_image,
)
from release import CHART
from sandbox import Sandbox, ip, until

OUTAGE_MAX = 10
# New pods must start, and `apply` waits until the old ones cannot hold a lease.
RESCUE_MAX = 120
CONNECT_TIMEOUT, READ_TIMEOUT = 2, 5
# So many clients of a Service leave none of its three pods unused, but for one time in a thousand.
CLIENTS = 20
SMALL = "--set=nodes.resources.requests.cpu=100m,nodes.config=workers 1"


class Client(threading.Thread):
    """Raises a counter through a Service, and reconnects after each failure."""

    def __init__(self, service: str, source: str, password: str) -> None:
        super().__init__(daemon=True)
        self.service, self.source, self.password = service, source, password
        self.last_success, self.longest_pause = time.monotonic(), 0.0
        self.count = self.lost = self.refusals = 0
        self.is_wanted = True
        self.start()

    def run(self) -> None:
        while self.is_wanted:
            try:
                self.write()
            except OSError as error:
                self.refusals += isinstance(error, ConnectionRefusedError)
                time.sleep(0.1)

    def write(self) -> None:
        """Uses one connection for a few seconds, so that a Service without pods is noticed too."""
        with socket.create_connection((self.service, 6379), CONNECT_TIMEOUT, (self.source, 0)) as stream:
            stream.settimeout(READ_TIMEOUT)
            replies = stream.makefile("rb")
            stream.sendall(f"AUTH {self.password}\r\n".encode())
            replies.readline()
            for _ in range(20):
                stream.sendall(f"INCR count:{self.service}:{self.source}\r\n".encode())
                if not (reply := replies.readline()).startswith(b":"):
                    raise OSError(reply)
                now, count = time.monotonic(), int(reply[1:])
                self.longest_pause = max(self.longest_pause, now - self.last_success)
                self.lost += max(0, self.count + 1 - count)
                self.last_success, self.count = now, count
                time.sleep(0.2)


class Cache:
    """The release `cache`, and its clients by Service."""

    def __init__(self, cluster: RealCluster) -> None:
        self.cluster = cluster
        self.clients: dict[str, list[Client]] = {}
        self.addresses = (f"10.77.0.{number}" for number in range(10, 250))

    def pods(self, component: str, machine: str = "") -> list[Object]:
        path = f"{CORE}/pods?labelSelector=app.kubernetes.io/name=larder-{component}"
        return [pod for pod in self.cluster.call("GET", path)["items"] if machine in pod["spec"].get("nodeName", "")]

    def node(self, pod: Object) -> redis.Redis:
        password = self.cluster.secret("cache-nodes")["password"]
        return redis.Redis(pod["status"]["podIP"], 7000, username="larder", password=password, socket_timeout=30)

    def is_primary(self, pod: Object) -> bool:
        return self.node(pod).info("replication")["role"] == "master"

    def start_clients(self, service: str) -> None:
        """Session affinity goes by the client's address, so only clients with new addresses spread over the present pods."""
        for client in self.clients.get(service, []):
            client.is_wanted = False
        sources = list(itertools.islice(self.addresses, CLIENTS))
        for source in sources:
            ip(f"address add {source}/24 dev bridge0")
        address = self.cluster.call("GET", f"{CORE}/services/{service}")["spec"]["clusterIP"]
        password = self.cluster.secret("cache-auth")["password"]
        clients = self.clients[service] = [Client(address, source, password) for source in sources]
        until(f"{service} serves", lambda: all(one.count for one in clients))
        for client in clients:
            client.longest_pause = client.refusals = 0

    def await_whole(self) -> None:
        def is_whole() -> bool:
            served = self.pods("node") + self.pods("haproxy")
            pods = served + self.pods("watch") + self.pods("apply")
            if len(pods) != 9 or not all(is_ready(pod) and "deletionTimestamp" not in pod["metadata"] for pod in pods):
                return False
            replicas = sum(self.node(pod).info("replication")["connected_slaves"] for pod in self.pods("node"))
            return replicas == 2 and all(pod["metadata"]["labels"].get("larder/reachable") == "true" for pod in served)

        until("all pods serve", is_whole, seconds=400, pause=1)

    def move_to_second_machine(self, *pods: Object) -> None:
        self.cluster.schedule_on("second")
        for pod in pods:
            self.cluster.call("DELETE", f"{CORE}/pods/{pod['metadata']['name']}")
        self.await_whole()

    def passed(self, step: str, may_lose: bool = False, pause_max: int = OUTAGE_MAX) -> None:
        """Prints and checks what the clients have seen since the last step."""
        begun = time.monotonic()
        for service, clients in self.clients.items():
            until(f"{service} serves", lambda all_of=clients: all(one.last_success > begun for one in all_of))
            pause, lost = max(one.longest_pause for one in clients), sum(one.lost for one in clients)
            print(f"  {time.strftime('%X')} {step}, Service {service}: longest pause {pause:.1f} s, {lost} writes lost")
            assert pause <= pause_max and (may_lose or not lost)
            for client in clients:
                client.longest_pause = client.lost = 0


def upgrade(cache: Cache) -> None:
    """A namespace's administrator has all the rights that this needs."""
    cluster = cache.cluster
    cluster.schedule_on("first")
    cluster.helm("install", "cache", old_chart(cluster), SMALL, "--wait", "--timeout=10m")
    cache.start_clients("cache")
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "admin"}
    binding = {"metadata": {"name": "owner"}, "roleRef": role, "subjects": [{"kind": "User", "name": "owner"}]}
    cluster.call("POST", f"/apis/rbac.authorization.k8s.io/v1/namespaces/{NAMESPACE}/rolebindings", binding)
    words = ["--reset-then-reuse-values", "--set=haproxy.enabled=true", "--kube-as-user=owner", "--wait", "--timeout=10m"]
    cluster.helm("upgrade", "cache", CHART, *words)
    cluster.helm("test", "cache")
    cache.await_whole()
    cache.passed("upgraded from the previous chart")
    assert not any(one.refusals for one in cache.clients["cache"]), "the Service had no pods for a moment"
    cache.start_clients("cache-haproxy")


def lose_second_machine(cache: Cache, held: str, may_lose: bool = False) -> None:
    # HAProxy and the watch must have met the moved pods.
    time.sleep(10)
    cache.passed("pods moved")
    for service in list(cache.clients):
        cache.start_clients(service)
    with cache.cluster.without("second"):
        time.sleep(2 * OUTAGE_MAX)
        assert cache.cluster.is_machine_ready("second"), "Kubernetes has noticed by itself, so this proves nothing"
        for service, clients in cache.clients.items():
            has_paused = any(one.longest_pause > 1 or one.last_success < time.monotonic() - 1 for one in clients)
            assert has_paused, f"no client of {service} has used the lost machine"
        cache.passed(f"a machine lost with {held}", may_lose)
    cache.await_whole()
    cache.passed("the machine back")


def lose_pods_without_volumes(cache: Cache) -> None:
    """The primary and a replica vanish with their folders, and cannot hand over."""
    cluster = cache.cluster
    for clients in cache.clients.values():
        for client in clients:
            client.is_wanted = False
    cache.clients.clear()
    cluster.helm("uninstall", "cache", "--wait", "--ignore-not-found")
    until("the pods have ended", lambda: not cache.pods("node"), seconds=120, pause=1)
    cluster.schedule_on("first")
    cluster.helm("install", "cache", CHART, SMALL, "--set=persistence.enabled=false,haproxy.enabled=true", "--wait", "--timeout=10m")
    cache.await_whole()
    cache.start_clients("cache")
    survivor, *lost = sorted(cache.pods("node"), key=cache.is_primary)
    counted = min(one.count for one in cache.clients["cache"])
    with cut_off(lost):
        for pod in lost:
            cluster.call("DELETE", f"{CORE}/pods/{pod['metadata']['name']}?gracePeriodSeconds=0")
        cache.await_whole()
    cache.passed("two of three pods lost without volumes", may_lose=True, pause_max=RESCUE_MAX)
    assert cache.is_primary(survivor) and all(one.count > counted for one in cache.clients["cache"])


def play(cache: Cache) -> None:
    upgrade(cache)
    replica = next(pod for pod in cache.pods("node") if not cache.is_primary(pod))
    cache.move_to_second_machine(replica, cache.pods("haproxy")[0], cache.pods("watch")[0])
    lose_second_machine(cache, "a replica, a proxy and a watch")
    cache.move_to_second_machine(*cache.pods("apply"))
    (heir,) = cache.pods("node", "second")
    cache.node(heir).execute_command("CLUSTER", "FAILOVER")
    until("the primary is on the second machine", lambda: cache.is_primary(heir))
    lose_second_machine(cache, "the primary, a proxy, a watch and apply", may_lose=True)
    lose_pods_without_volumes(cache)


def write_images(sandbox: Sandbox, folder: Path) -> None:
    """The previous image has the program that LARDER_UPGRADE_FROM names, or else today's."""
    version = yaml.safe_load(Path(CHART, "Chart.yaml").read_text())["appVersion"]
    files = {name: sandbox.root / name for name in ["usr/bin/larder", "etc/larder/larder.conf"]}
    old_program = Path(os.environ.get("LARDER_UPGRADE_FROM") or files["usr/bin/larder"])
    write_image(folder / "new.tar", [f"larder:{version}"], files, sandbox.entrypoint)
    write_image(folder / "old.tar", [PREVIOUS_IMAGE], files | {"usr/bin/larder": old_program}, sandbox.entrypoint)
    proxy_image = yaml.safe_load(Path(CHART, "values.yaml").read_text())["haproxy"]["image"]
    for tag, name, words in [(proxy_image, "haproxy", []), (PAUSE_IMAGE, "catatonit", ["-P"])]:
        write_image(folder / f"{name}.tar", [tag], {f"usr/bin/{name}": Path(str(shutil.which(name)))}, [name, *words])


def main(program: str, tools: str) -> None:
    folder = isolate()
    sandbox = Sandbox(program, folder)
    cluster = RealCluster(Path(tools), Path(tools), folder / "cluster")
    write_images(sandbox, cluster.folder)
    print("kubelets")
    try:
        cluster.start()
        play(Cache(cluster))
    except BaseException:
        print(*(f"{one['involvedObject']['name']}: {one['message']}" for one in cluster.call("GET", f"{CORE}/events")["items"][-30:]), sep="\n")
        for pod in cluster.call("GET", f"{CORE}/pods")["items"]:
            log = cluster.request("GET", f"{CORE}/pods/{pod['metadata']['name']}/log?tailLines=20", None)[1]
            print(f"--- {pod['metadata']['name']}", log.decode(), sep="\n")
        raise


if __name__ == "__main__":
    main(*sys.argv[1:])
