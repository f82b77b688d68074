"""Adds the HAProxy pods to a release, and follows their clients through failovers."""

import redis
from control_plane import CORE, NAMESPACE
from kubelet import ZONE_LABEL, ZONES, Kubelet, Pod
from release import Checker, Release
from sandbox import until

WRITES, READS = 6379, 6380


def zone_of(pod: Pod) -> str:
    return pod.metadata["labels"][ZONE_LABEL]


def node_of(cache: Release, client: redis.Redis) -> Pod | None:
    """The pod at the other end of a client's connection. The client connects again only after it has been closed."""
    try:
        address = client.client_info()["laddr"].split(":")[0]
    except redis.ConnectionError:
        return None
    return next((pod for pod in cache.pods() if pod.address == address), None)


def add_proxies(kubelet: Kubelet) -> Release:
    values = {"nodes": {"config": "workers 1"}, "options": {"cluster-node-timeout": 10000}}
    cache = Release(kubelet, "proxied", values)
    cache.await_whole()
    checker = Checker(cache)
    checker.start()
    checker.await_writes()
    pods, (primary,) = cache.pods(), cache.primaries()
    cache.upgrade(haproxy={"enabled": True})
    cache.await_whole()
    assert all(0 < pod.deleted <= primary.deleted for pod in pods), "the primary must restart last"
    checker.passed("HAProxy added")
    checker.ends.set()
    checker.join()
    return cache


def follow_primary(cache: Release, proxies: list[Pod]) -> None:
    clients = [cache.connect(WRITES, proxy) for proxy in proxies]
    acknowledged = []

    def are_on(pods: list[Pod]) -> bool:
        for client in clients:
            try:
                acknowledged.append(client.incr("followed"))
            except redis.ConnectionError:
                return False
        return all(node_of(cache, client) in pods for client in clients)

    assert are_on(cache.primaries())
    heir = next(pod for pod in cache.pods() if pod not in cache.primaries())
    admin = redis.Redis(heir.address, 7000, username="larder", password=cache.plane.secret(f"{cache.name}-nodes")["password"])
    admin.execute_command("CLUSTER", "FAILOVER")
    until("the clients follow a failover", lambda: are_on([heir]), pause=0.01)
    others = [pod for pod in cache.pods() if pod is not heir]
    until("the replicas follow it", lambda: admin.info()["connected_slaves"] == len(others))
    cache.plane.call("DELETE", f"{CORE}/pods/{heir.name}")
    until("the clients leave a deleted primary", lambda: are_on(others), pause=0.01)
    cache.await_whole()
    assert are_on(cache.primaries()) and acknowledged == list(range(1, len(acknowledged) + 1))
    assert all(cache.connect(pod=pod).get("followed") for pod in cache.pods())
    print(f"  HAProxy's clients follow the primary: {len(acknowledged)} writes ran once each")


def read_in_zone(cache: Release, proxy: Pod) -> None:
    (local,) = (pod for pod in cache.pods() if zone_of(pod) == zone_of(proxy))
    client = cache.connect(READS, proxy)
    until("the reader is in its zone", lambda: node_of(cache, client) is local)
    before = cache.connect(7000, local).info()["reader_local_reads"]
    assert all(cache.connect(READS, proxy).get("followed") for _ in range(20))
    assert cache.connect(7000, local).info()["reader_local_reads"] == before + 20
    cache.kubelet.down = {local.name}
    until("the reader is in another zone", lambda: node_of(cache, client) not in (None, local))
    assert client.get("followed")
    cache.kubelet.down = set()
    until("the reader is back in its zone", lambda: node_of(cache, client) is local)
    cache.await_whole()
    print(f"  reads stay in {zone_of(proxy)}, go on without its node, and return")


def check(kubelet: Kubelet) -> None:
    kubelet.set_zones(ZONES)
    cache = add_proxies(kubelet)
    proxies = kubelet.behind(f"{cache.name}-haproxy.{NAMESPACE}.svc")
    assert sorted(map(zone_of, proxies)) == ZONES
    follow_primary(cache, proxies)
    for proxy in proxies:
        read_in_zone(cache, proxy)
    cache.uninstall()
