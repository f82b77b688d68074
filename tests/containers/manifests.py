"""Runs the command lines and probes of packaging/kubernetes.yaml and the compose files through failures.

Usage: manifests.py PROGRAM [kubernetes | compose | recommended | hostnames | loopback]...
"""

import http.client
import re
import shutil
import sys
import tempfile
import time
from pathlib import Path

import redis
import yaml
from name_server import serve_names
from redis.backoff import NoBackoff
from redis.retry import Retry
from sandbox import PACKAGING, Container, Sandbox, until

PASSWORD, SECRET = "pass-4f1c9a", "secret-b07d2e"
ZONES = ["zone-a", "zone-b", "zone-c"]
LARDER = "/usr/bin/larder"
HAPROXY = ["/usr/bin/haproxy", "-db", "-n", "100", "-f", "/data/haproxy.cfg"]
KEYS = 300


def connect(address):
    options = {"socket_timeout": 5, "socket_connect_timeout": 1, "retry": Retry(NoBackoff(), 0)}
    return redis.Redis(address, password=PASSWORD, decode_responses=True, **options)


def holds_on_all(nodes, check):
    try:
        return all(check(connect(node.address)) for node in nodes)
    except redis.RedisError:
        return False


def serves(client):
    info = client.execute_command("CLUSTER INFO")
    return info["cluster_state"] == "ok" and info["cluster_slots_ok"] == "16384"


def is_whole(nodes):
    """Each node knows exactly the given ones at their present addresses, and each replica is in sync."""
    wanted = {f"{node.address}:6379" for node in nodes}

    def check(client):
        known = client.execute_command("CLUSTER NODES")
        works = all(one["connected"] and "fail" not in one["flags"] for one in known.values())
        replicas = sum("slave" in one["flags"] for one in known.values())
        in_sync = client.info("replication").get("master_link_status", "up") == "up"
        return set(known) == wanted and works and 2 * replicas == len(nodes) and in_sync and serves(client)

    return holds_on_all(nodes, check)


class Data:
    """Keys that have reached a replica, so that no single failure may lose them."""

    def __init__(self):
        self.round = 0

    def write(self, nodes):
        self.round += 1
        with redis.RedisCluster(nodes[0].address, 6379, password=PASSWORD) as client:
            for number in range(KEYS):
                client.set(f"{self.round}:{number}", number)
            for node in client.get_primaries():
                assert client.get_redis_connection(node).wait(1, 30_000) == 1
        # The append-only files are synced once a second.
        time.sleep(2)

    def check(self, nodes):
        with redis.RedisCluster(nodes[0].address, 6379, password=PASSWORD) as client:
            for turn in range(1, self.round + 1):
                for number in range(KEYS):
                    assert client.get(f"{turn}:{number}") == b"%d" % number, f"{turn}:{number} is lost"


def restart_all(nodes, start, data):
    for node in nodes:
        node.stop()
    for node in nodes:
        start(node)
    seconds = until("the cluster is whole", lambda: is_whole(nodes))
    data.check(nodes)
    print(f"  all nodes at new addresses: whole after {seconds:.1f} s, no key lost")
    return seconds


def lose_primarys_files(nodes, start, data):
    node = next(node for node in nodes if connect(node.address).role()[0] == "master")
    node.stop()
    node.lose_files()
    start(node)
    seconds = until("the old identity is replaced", lambda: is_whole(nodes))
    data.check(nodes)
    print(f"  a primary without its files: a replica after {seconds:.1f} s, old identity forgotten")


def succeed(result):
    assert result.returncode == 0, result.stdout + result.stderr


class StatefulSet:
    """What the kubelet does with the manifests."""

    def __init__(self, sandbox):
        documents = list(yaml.safe_load_all((PACKAGING / "kubernetes.yaml").read_text()))
        own = next(one for one in documents if one["kind"] == "StatefulSet")
        self.sandbox, self.spec = sandbox, own["spec"]
        (self.container,) = self.spec["template"]["spec"]["containers"]
        service = self.spec["serviceName"]
        (headless,) = [one["spec"] for one in documents if one["metadata"]["name"] == service]
        assert headless["clusterIP"] == "None" and headless["publishNotReadyAddresses"]
        assert headless["selector"] == self.spec["template"]["metadata"]["labels"]
        self.name, self.pods = own["metadata"]["name"], []

    def create(self):
        self.scale_up(self.spec["replicas"])
        addresses = [f"{pod.names[1]}:6379" for pod in self.pods]
        succeed(self.pods[0].run([LARDER, "cluster", "create", *addresses, "--yes"]))
        self.await_healthy()

    def scale_up(self, count):
        service = self.spec["serviceName"]
        for number in range(len(self.pods), count):
            name = f"{self.name}-{number}"
            self.pods.append(Container(self.sandbox, [name, f"{name}.{service}", service]))
            self.start(self.pods[-1])
        for probe in ["livenessProbe", "readinessProbe"]:
            until(probe, lambda probe=probe: all(self.passes(pod, probe) for pod in self.pods))

    def zone(self, pod):
        return ZONES[self.pods.index(pod) % len(ZONES)]

    def start(self, pod):
        address = self.sandbox.new_address()
        sources = {
            "status.podIP": address,
            "metadata.name": pod.names[0],
            "metadata.labels['topology.kubernetes.io/zone']": self.zone(pod),
            "password": PASSWORD,
            "cluster-secret": SECRET,
        }
        environment = {}
        for variable in self.container["env"]:
            (reference,) = variable["valueFrom"].values()
            environment[variable["name"]] = sources[reference.get("fieldPath") or reference["key"]]
        args = [re.sub(r"\$\((\w+)\)", lambda name: environment[name[1]], arg) for arg in self.container["args"]]
        pod.start(address, self.sandbox.entrypoint + args, environment)

    def passes(self, pod, probe):
        request = self.container[probe]["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        connection = http.client.HTTPConnection(pod.address, ports[request["port"]], timeout=5)
        try:
            connection.request("GET", request["path"])
            return connection.getresponse().status == 200
        except OSError:
            return False
        finally:
            connection.close()

    def await_ready(self, pod):
        """Waits until the pod has been ready for minReadySeconds."""
        unready = time.monotonic()

        def is_available():
            nonlocal unready
            if not self.passes(pod, "readinessProbe"):
                unready = time.monotonic()
            return time.monotonic() - unready > self.spec["minReadySeconds"]

        until(f"{pod.names[0]} is ready", is_available, pause=0.5)

    def await_healthy(self):
        status = [LARDER, "cluster", "status", "localhost:6379"]
        until("the cluster is whole", lambda: is_whole(self.pods), pause=0.5)
        seconds = until("status reports no risk", lambda: self.pods[0].run(status).returncode == 0, pause=3)
        assert all(self.passes(pod, "readinessProbe") for pod in self.pods)
        return seconds


def lose_zone(cluster, zone, data):
    lost = [pod for pod in cluster.pods if cluster.zone(pod) == zone]
    left = [pod for pod in cluster.pods if pod not in lost]
    gone = {f"{pod.address}:6379" for pod in lost}
    data.write(cluster.pods)
    for pod in lost:
        pod.stop()

    def has_failed_over(client):
        known = client.execute_command("CLUSTER NODES")
        return serves(client) and not any(known[address]["slots"] for address in gone)

    down = until(f"the cluster survives {zone}", lambda: holds_on_all(left, has_failed_over))
    data.check(left)
    assert all(cluster.passes(pod, "livenessProbe") for pod in left)
    for pod in lost:
        cluster.start(pod)
    print(f"  {zone} lost: served after {down:.1f} s; safe {cluster.await_healthy():.0f} s after its return")


def add_and_remove_shard(cluster, data):
    old = list(cluster.pods)
    cluster.scale_up(len(old) + 2)
    new = cluster.pods[len(old) :]

    def change(verb, members):
        addresses = [f"{pod.names[1]}:6379" for pod in new]
        succeed(old[0].run([LARDER, "cluster", verb, "localhost:6379", *addresses, "--yes"]))
        until(f"the cluster is whole after {verb}", lambda: is_whole(members))
        data.check(members)

    change("add", old + new)
    change("remove", old)
    # A node refuses to shut down while it rewrites its append-only file after a full sync.
    until("the files are written", lambda: holds_on_all(new, lambda one: not one.info()["aof_rewrite_in_progress"]))
    for pod in new:
        pod.stop(orderly=True)
        cluster.start(pod)
    time.sleep(5)
    assert is_whole(old), "a removed pod has returned"
    change("add", old + new)
    print("  a shard added, removed, restarted without returning, and added again")


def kubernetes(sandbox):
    cluster, data = StatefulSet(sandbox), Data()
    cluster.create()
    pods = cluster.pods
    for zone in ZONES:
        lose_zone(cluster, zone, data)
    restart_all(pods, cluster.start, data)
    lose_primarys_files(pods, cluster.start, data)
    # A rolling update in which every pod also loses its volume leaves the least room for a mistake in readiness.
    for pod in reversed(pods):
        pod.stop(orderly=True)
        pod.lose_files()
        cluster.start(pod)
        cluster.await_ready(pod)
    cluster.await_healthy()
    data.check(pods)
    print("  a rolling update onto empty volumes: no key lost, no old identity left")
    add_and_remove_shard(cluster, data)


def read_compose(file):
    variables = {"LARDER_PASSWORD": PASSWORD, "LARDER_CLUSTER_SECRET": SECRET}
    return yaml.safe_load(re.sub(r"\$\{(\w+)[^}]*\}", lambda name: variables[name[1]], (PACKAGING / file).read_text()))


def compose_up(sandbox, services):
    """Starts the nodes and `apply`. Returns the nodes, and the functions that start one and run its health check."""
    apply = services.pop("apply")
    nodes = [Container(sandbox, [name, *one["networks"]["default"]["aliases"]]) for name, one in services.items()]

    def start(node):
        service = services[node.names[0]]
        node.start(sandbox.new_address(), sandbox.entrypoint + service["command"], service["environment"])

    def is_healthy(node):
        kind, *words = services[node.names[0]]["healthcheck"]["test"]
        return kind == "CMD" and node.run(words).returncode == 0

    # Compose starts the services in any order.
    watch = Container(sandbox, ["apply"])
    watch.start(sandbox.new_address(), apply["entrypoint"] + apply["command"], apply["environment"])
    for node in nodes:
        start(node)
    until("the health checks pass", lambda: all(map(is_healthy, nodes)))
    until("the cluster is formed", lambda: "As declared" in watch.log.read_text())
    return nodes, start, is_healthy


def start_haproxy(sandbox, name, config):
    proxy = Container(sandbox, [name])
    (proxy.volume / "haproxy.cfg").write_text(config)
    proxy.mounts |= sandbox.image_mounts["haproxy"]
    proxy.start(sandbox.new_address(), HAPROXY, {"USER": "tester"})
    return proxy


def hostnames(sandbox):
    """The HAProxy file of `larder init` for host names. A single server stands in for the primary."""
    node = Container(sandbox, ["in-dns.test"])

    def start():
        node.start(sandbox.new_address(), [*sandbox.entrypoint, "--requirepass", PASSWORD, "--http-port", "8080"], {})

    def await_primary(what):
        until(what, lambda: holds_on_all([proxy], lambda client: client.client_info()["laddr"] == f"{node.address}:6379"))

    succeed(node.run([LARDER, "init", "/data/prod", "in-dns.test=a", "in-hosts=b", "unknown.test=c", "--name", "balancer"]))
    config = (node.volume / "prod/application/haproxy.cfg").read_text()
    proxy = start_haproxy(sandbox, "balancer", config)
    for _ in range(2):
        node.stop()
        start()
        await_primary("HAProxy finds the name's present address")
    proxy.stop()
    node.names = ["renamed"]
    # Each start of a container replaces the usual file.
    hosts = sandbox.folder / "etc"
    shutil.copytree(sandbox.root / "etc", hosts)
    (hosts / "hosts").write_text(f"{node.address} in-hosts\n")
    proxy.mounts["/etc"] = hosts
    proxy.start(sandbox.new_address(), HAPROXY, proxy.environment)
    await_primary("HAProxy finds a name that only /etc/hosts has")
    print("  HAProxy starts with unknown names, follows a new address, and reads /etc/hosts")


def recommended(sandbox):
    file = read_compose("compose-recommended.yaml")
    service = file["services"].pop("larder")
    assert service["ports"] == [f"127.0.0.1:{port}:{port}" for port in [6379, 6380, 8080]]
    (config,) = service["configs"]
    proxy = start_haproxy(sandbox, "larder", file["configs"][config["source"]]["content"])
    nodes, start, _ = compose_up(sandbox, file["services"])

    def reaches_primary(client):
        host = client.client_info()["laddr"].split(":")[0]
        return redis.Redis(host, 7000, password=PASSWORD).role()[0] == b"master" and client.incr("writes")

    until("HAProxy leads to the primary", lambda: holds_on_all([proxy], reaches_primary))
    assert connect(proxy.address).mset({"a": 1, "b": 2})
    until("the reader port has the keys", lambda: redis.Redis(proxy.address, 6380, password=PASSWORD).get("b") == b"2")
    page = http.client.HTTPConnection(proxy.address, 8080, timeout=10)
    page.request("GET", "/healthz")
    assert page.getresponse().status == 200
    # Each node returns at a new address, and one of them is the primary when it stops.
    for node in nodes:
        node.stop()
        until("HAProxy leads to a primary", lambda: holds_on_all([proxy], reaches_primary))
        start(node)
        status = [LARDER, "cluster", "status", "localhost:7000"]
        until("the cluster is healthy", lambda node=node, status=status: node.run(status).returncode == 0, pause=1)
    assert connect(proxy.address).mget("a", "b") == ["1", "2"]
    print("  HAProxy follows the primary while each node is lost, and returns at a new address")


def compose(sandbox):
    data = Data()
    nodes, start, is_healthy = compose_up(sandbox, read_compose("compose.yaml")["services"])
    until("the cluster is whole", lambda: is_whole(nodes))
    assert redis.Redis(nodes[0].address, 6380, password=PASSWORD).mset({"a": 1, "b": 2})
    data.write(nodes)
    restart_all(nodes, start, data)
    lose_primarys_files(nodes, start, data)
    nodes[0].process.kill()
    until("the health check fails", lambda: not is_healthy(nodes[0]))


def loopback(sandbox):
    """Default timeouts, and addresses on loopback."""
    nodes, data = [Container(sandbox, [f"node-{number}", "nodes"]) for number in range(6)], Data()

    def start(node):
        address = sandbox.new_address("127.0.7")
        options = (
            f"--bind {address} --bind-source-addr {address} --requirepass {PASSWORD} --masterauth {PASSWORD} "
            f"--appendonly yes --cluster-enabled yes --cluster-seeds nodes --cluster-secret {SECRET}"
        )
        node.start(address, sandbox.entrypoint + options.split(), {"LARDER_PASSWORD": PASSWORD})

    for node in nodes:
        start(node)
    until("all answer", lambda: holds_on_all(nodes, redis.Redis.ping))
    addresses = [f"{node.address}:6379" for node in nodes]
    succeed(nodes[0].run([LARDER, "cluster", "create", *addresses, "--replicas", "1", "--no-keepers", "--yes"]))
    until("the cluster is whole", lambda: is_whole(nodes))
    for _ in range(3):
        data.write(nodes)
        assert restart_all(nodes, start, data) < 10
    addresses = [f"{node.address}:6379" for node in nodes]
    adoption = nodes[0].run([LARDER, "cluster", "apply", *addresses, "--shards=3", "--replicas=1", "--yes"])
    succeed(adoption)
    assert "[1/1] Switch keepers on" in adoption.stdout, adoption.stdout
    data.check(nodes)
    print("  apply takes over a cluster of create, and moves nothing")


def main(program, *names):
    with tempfile.TemporaryDirectory() as folder:
        sandbox = Sandbox(program, Path(folder))
        sandbox.add_image("haproxy", shutil.which("haproxy"), "haproxy")
        serve_names(sandbox)
        for run in [loopback, compose, recommended, hostnames, kubernetes]:
            if names and run.__name__ not in names:
                continue
            print(run.__name__)
            try:
                run(sandbox)
            except BaseException:
                for one in sandbox.containers:
                    print(f"--- {one.names[0]}", *one.log.read_text().splitlines()[-25:], sep="\n")
                raise
            finally:
                logs = [one.log.read_text() for one in sandbox.containers]
                sandbox.kill_all()
            assert not any(secret in log for log in logs for secret in [PASSWORD, SECRET])


if __name__ == "__main__":
    main(*sys.argv[1:])
