"""Runs the command lines and probes of packaging/compose.yaml through failures.

Usage: manifests.py PROGRAM [compose | hostnames | loopback]...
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


def succeed(result):
    assert result.returncode == 0, result.stdout + result.stderr


def read_compose(file):
    variables = {"LARDER_PASSWORD": PASSWORD, "LARDER_CLUSTER_SECRET": SECRET}
    return yaml.safe_load(re.sub(r"\$\{(\w+)[^}]*\}", lambda name: variables[name[1]], (PACKAGING / file).read_text()))


def compose_up(sandbox, services):
    """Starts the nodes and `apply`. Returns the nodes, and the function that starts one."""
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
    return nodes, start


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


def compose(sandbox):
    file = read_compose("compose.yaml")
    service = file["services"].pop("larder")
    assert service["ports"] == [f"127.0.0.1:{port}:{port}" for port in [6379, 6380]]
    proxy = Container(sandbox, ["larder"])
    proxy.start(sandbox.new_address(), service["entrypoint"] + service["command"], service["environment"])
    nodes, start = compose_up(sandbox, file["services"])

    def reaches_primary(client):
        return client.incr("writes")

    until("the proxy leads to the primary", lambda: holds_on_all([proxy], reaches_primary))
    assert connect(proxy.address).mset({"a": 1, "b": 2})
    until("the reader port has the keys", lambda: redis.Redis(proxy.address, 6380, password=PASSWORD).get("b") == b"2")
    page = http.client.HTTPConnection(nodes[0].address, 8080, timeout=10)
    page.request("GET", "/healthz")
    assert page.getresponse().status == 200
    # Each node returns at a new address, and one of them is the primary when it stops.
    for node in nodes:
        node.stop()
        until("the proxy leads to a primary", lambda: holds_on_all([proxy], reaches_primary))
        start(node)
        status = [LARDER, "cluster", "status", "localhost:7000"]
        until("the cluster is healthy", lambda node=node, status=status: node.run(status).returncode == 0, pause=1)
    assert connect(proxy.address).mget("a", "b") == ["1", "2"]
    assert not holds_on_all([proxy], lambda _: redis.Redis(proxy.address).get("a")), "a client needs the password"
    print("  the proxy follows the primary while each node is lost, and returns at a new address")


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
        for run in [loopback, compose, hostnames]:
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
