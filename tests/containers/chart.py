"""Installs packaging/helm with Helm on a real control plane, and operates it under a checking client.

Usage: chart.py PROGRAM TOOLS HELM3 [SCENARIO ...], where TOOLS is the folder of helm, etcd and the control plane.
"""

import base64
import json
import re
import shutil
import signal
import socket
import sys
import tempfile
import threading
from pathlib import Path
from typing import Any

import endpoint
import lifecycle
import manifests
import redis
import rendering
import yaml
from control_plane import CORE, NAMESPACE, ControlPlane, Object
from kubelet import ZONES, Kubelet, Pod
from name_server import serve_names
from release import CHART, OWN_SECRETS, Checker, Release
from sandbox import Sandbox, ip, until

MAIN_THREAD = threading.get_ident()
MIB = 1 << 20
MAXMEMORY = 24 * MIB
# A full node also evicts for the checker's keys and for its buffers, which no plan announces.
OTHER_EVICTIONS = MAXMEMORY / 10
# A plan assumes that every node already has the tables of all slots, but a node allocates them as it gains slots.
SLOT_TABLES = 2 * MIB
MONITORING = "monitoring.coreos.com"
VALUES: Object = {
    # Only the filler has a TTL, so eviction excuses the loss of no checked key.
    "options": {
        "maxmemory": MAXMEMORY,
        "maxmemory-policy": "volatile-lru",
        "repl-backlog-size": "1mb",
        "cluster-node-timeout": 15000,
    },
    "nodes": {"config": "workers 1"},
    "zones": {"required": True},
    "tls": {"secret": "certificate"},
    "sentinel": {"enabled": True},
    "memcached": {"enabled": True},
    "monitoring": {"enabled": True},
    "backup": {"to": "/backups/cache", "claim": "backups"},
}
RESTORING: Object = {"restoreFrom": "/backups/cache", "backup": {"claim": "backups"}}


def prepare(plane: ControlPlane) -> None:
    """Creates what the user brings. The Prometheus operator's kinds accept any fields here."""
    certificate = plane.issue("cache", f"DNS:cache.{NAMESPACE}.svc,DNS:*.cache-nodes.{NAMESPACE}.svc")
    plane.call("POST", f"{CORE}/secrets", {"metadata": {"name": "certificate"}, "stringData": certificate})
    claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    plane.call("POST", f"{CORE}/persistentvolumeclaims", {"metadata": {"name": "backups"}, "spec": claim})
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    for kind in ["ServiceMonitor", "PrometheusRule"]:
        names = {"kind": kind, "plural": f"{kind.lower()}s"}
        spec = {"group": MONITORING, "scope": "Namespaced", "names": names, "versions": versions}
        definition = {"metadata": {"name": f"{names['plural']}.{MONITORING}"}, "spec": spec}
        plane.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
        path = f"/apis/{MONITORING}/v1/{names['plural']}"
        until(f"{kind} is served", lambda path=path: plane.request("GET", path, None)[0] == 200)


def check_values(cache: Release) -> None:
    wrong: list[tuple[Object, str]] = [
        ({"shard": 3}, "shard"),
        ({"shards": 0}, "shards"),
        ({"noLoss": True, "replicas": 1}, "noLoss needs"),
        ({"replicas": 1}, "zones.required needs"),
        ({"shards": 3, "replicas": 0}, "zones.required needs"),
        ({"tls": {}}, "with and without TLS"),
    ]
    for values, phrase in wrong:
        assert phrase in cache.helm(cache.values | values, succeeds=False)
    # These need services that the sandbox lacks, so the API server only validates them.
    store = "backup.to=s3://b/p,restoreFrom=s3://b/p,backup.envSecret=keys,backup.caConfigMap=ca"
    text = cache.plane.helm("template", "other", CHART, OWN_SECRETS, f"--set={store},tls.secret=tls,tls.issuerRef.name=ca")
    objects = {one["kind"]: one for one in yaml.safe_load_all(text) if one and one["metadata"]["name"] != "other-watch"}
    assert objects["Certificate"]["spec"]["secretName"] == "tls"
    for kind in ["Deployment", "CronJob"]:
        path = f"/apis/{objects[kind]['apiVersion']}/namespaces/{NAMESPACE}/{kind.lower()}s"
        accepted = json.dumps(cache.plane.call("POST", f"{path}?dryRun=All&fieldValidation=Strict", objects[kind]))
        assert "AWS_CA_BUNDLE" in accepted and "envFrom" in accepted


def check_ports(cache: Release) -> None:
    def exchange(port: int, request: str) -> str:
        plain = socket.create_connection((cache.pods()[0].address, port), 60)
        with cache.plane.tls.wrap_socket(plain, server_hostname=cache.host) as stream:
            stream.sendall(request.encode())
            return stream.makefile().read()

    cache.plane.helm("test", cache.name)
    status = "cluster status localhost:7000 --user larder --tls --cacert /tls/ca.crt"
    manifests.succeed(cache.pods()[0].run([manifests.LARDER, *status.split()]))
    assert cache.connect().msetnx({"greeting": "hello", "other": "slot"})
    login = f"default {cache.password}"
    assert "hello" in exchange(11211, f"set login 0 0 {len(login)}\r\n{login}\r\nget greeting\r\nquit\r\n")
    until("the reader port has the key", lambda: cache.connect(6380).get("greeting") == b"hello")
    primary = exchange(26379, f"AUTH {login}\r\nSENTINEL GET-MASTER-ADDR-BY-NAME mymaster\r\nQUIT\r\n")
    assert f"{cache.primaries()[0].name}.cache-nodes" in primary and "\n6379\n" in primary, primary

    kinds = f"/apis/{MONITORING}/v1/namespaces/{NAMESPACE}"
    (target,) = cache.plane.call("GET", f"{kinds}/servicemonitors/cache")["spec"]["endpoints"]
    sources = [target["basicAuth"][part] for part in ["username", "password"]]
    basic = base64.b64encode(":".join(cache.plane.secret(one["name"])[one["key"]] for one in sources).encode()).decode()
    headers = f"Host: {cache.host}\r\nAuthorization: Basic {basic}\r\nConnection: close"
    assert "redis_cluster_state 1" in exchange(8080, f"GET /metrics HTTP/1.1\r\n{headers}\r\n\r\n")
    oncall = f"AUTH oncall {cache.plane.secret('cache-oncall')['password']}\r\nGET greeting\r\nQUIT\r\n"
    assert exchange(6379, oncall).startswith("+OK\n-NOPERM")
    groups = cache.plane.call("GET", f"{kinds}/prometheusrules/cache")["spec"]["groups"]
    job = target["relabelings"][0]["replacement"]
    assert all(job in rule["expr"] for group in groups for rule in group["rules"])


def kill_apply_in_move(cache: Release) -> None:
    client = cache.connect(7000)

    def shares() -> list[int]:
        nodes = client.execute_command("CLUSTER NODES").values()
        return [sum(int(run[-1]) - int(run[0]) + 1 for run in node["slots"]) for node in nodes]

    until("the first slots have moved", lambda: max(shares()) < 16384, seconds=600)
    (pod,) = cache.pods("apply")
    # As on a dead machine, the connections that hold its lock stay open.
    ip(f"link set {pod.namespace} down")
    pod.process.kill()
    assert max(shares()) > 5462, "the moves had ended"


def resize(cache: Release, checker: Checker, shards: int, replicas: int, kills: bool = False) -> None:
    cache.fill()
    held, logged, old_shards = cache.filler_bytes(), len(cache.plans()), len(cache.primaries())
    processes = {pod.name: pod.process for pod in cache.pods()}
    if kills:
        threading.Thread(target=kill_apply_in_move, args=[cache], daemon=True).start()
    # Leaving no-loss mode needs consent.
    is_no_loss = "no_loss_in_sync" in cache.connect(7000).info()
    cache.upgrade(
        shards=shards, replicas=replicas, noLoss=False, acceptLoss=["noLoss=false"] * is_no_loss, allowCrossslot=[f"shards={shards}"]
    )
    assert cache.pods("apply")[0].starts == 1 + kills
    nodes = cache.connect(7000).execute_command("CLUSTER NODES").values()
    assert (len(nodes), sum(bool(one["slots"]) for one in nodes)) == (shards * (replicas + 1), shards), "Helm was early"
    cache.await_whole()
    assert all(processes.get(pod.name, pod.process) is pod.process for pod in cache.pods()), "a node has restarted"
    evictions = re.findall(r"Node (\S+) will evict about ([\d.]+) MiB", cache.plans()[logged:])
    # A plan that continues another repeats the rest of its evictions.
    announced = sum(map(float, dict(reversed(evictions)).values())) * MIB
    lost = held - cache.filler_bytes()
    evicted = f"{lost / MIB:.1f} of {held / MIB:.1f} MiB evicted, {announced / MIB:.1f} announced"
    checker.passed(f"{shards}x{replicas + 1}{', apply killed in mid-move' if kills else ''} ({evicted})")
    new_tables = SLOT_TABLES * max(0, 1 - shards / old_shards)
    assert lost <= announced + min(shards, old_shards) * OTHER_EVICTIONS + new_tables


def refuse(cache: Release, checker: Checker, phrase: str, **values: Any) -> None:
    """Declares values that `apply` must refuse, and takes them back."""
    pods = cache.pods()

    def state() -> object:
        client = cache.connect(7000, pods[0])
        nodes = client.execute_command("CLUSTER NODES").values()
        roles = {one["node_id"]: one["slots"] or one["master_id"] for one in nodes}
        # Further pods start before the plan is checked, and join without a role.
        roles = {node: role for node, role in roles.items() if role != "-"}
        return roles, client.info("memory")["maxmemory_policy"], [pod.process for pod in pods]

    before = state()
    assert "cache-apply" in cache.helm(cache.values | values, succeeds=False, timeout="15s")
    until(f"apply says '{phrase}'", lambda: phrase in cache.plans(), pause=1)

    def has_event() -> bool:
        own = {pod.uid for pod in cache.pods("apply")}
        events = cache.plane.call("GET", f"{CORE}/events?fieldSelector=reason=ChangeRefused,type=Warning")["items"]
        return any(phrase in event["message"] and event["involvedObject"]["uid"] in own for event in events)

    until(f"an event says '{phrase}'", has_event, pause=1)
    # Further pods whose names an earlier change has removed stay out, and are not ready.
    checker.await_writes(lambda pod: pod in pods or pod.is_ready)
    assert state() == before and not any(pod.is_ready for pod in cache.pods("apply"))
    cache.upgrade()
    cache.await_whole()
    assert state() == before
    checker.passed(f"a shape refused with '{phrase}', and taken back")


def refuse_uneven_zones(cache: Release, checker: Checker) -> None:
    cache.kubelet.set_zones(ZONES[:1] * 3)
    refuse(cache, checker, "too few zones", shards=3, replicas=1)
    cache.kubelet.set_zones(ZONES)
    # A real volume would tie its pod to the crowded zone.
    for number in range(3, 6):
        cache.plane.call("DELETE", f"{CORE}/persistentvolumeclaims/data-{cache.name}-{number}")


def change_image(cache: Release, checker: Checker) -> None:
    cache.fill()
    held = cache.filler_bytes()
    cache.upgrade(image={"tag": "next"})
    assert all(pod.container["image"] == "larder:next" for pod in cache.pods())
    cache.await_whole()
    lost = held - cache.filler_bytes()
    checker.passed(f"a new image ({lost / MIB:.1f} of {held / MIB:.1f} MiB evicted)")
    assert lost <= len(cache.primaries()) * OTHER_EVICTIONS


def change_password(cache: Release, checker: Checker) -> None:
    def admits(pod: Pod, password: str) -> bool:
        try:
            return cache.connect(pod=pod, password=password).ping()
        except redis.AuthenticationError:
            return False

    path, old, new = f"{CORE}/secrets/cache-auth", cache.password, "second-5b1e07"
    processes = [pod.process for pod in cache.pods()]
    cache.plane.call("PATCH", path, {"stringData": {"password": new, "previous": old}})
    until("the new password works", lambda: all(admits(pod, new) for pod in cache.pods()), pause=2)
    assert all(admits(pod, old) for pod in cache.pods())
    cache.password = new
    cache.plane.call("PATCH", path, {"data": {"previous": None}})
    until("the old password is refused", lambda: not any(admits(pod, old) for pod in cache.pods()), pause=2)
    assert processes == [pod.process for pod in cache.pods()]
    checker.passed("a new password")


def lose_zone(cache: Release, checker: Checker) -> None:
    zone = cache.primaries()[0].spec["nodeName"]
    lost = [pod for pod in cache.pods() if pod.spec["nodeName"] == zone] + cache.pods("apply")
    cache.kubelet.down = {zone, lost[-1].name}
    until("the zone is down", lambda: not any(pod.process for pod in lost))

    def has_failed_over() -> bool:
        nodes = cache.connect(7000).execute_command("CLUSTER NODES")
        return not any(nodes[f"{pod.address}:7000"]["slots"] for pod in lost[:-1])

    until("the other zones own all slots", has_failed_over, pause=1)
    checker.passed(f"{zone} lost while apply is down", is_planned=False)
    cache.kubelet.down = set()
    cache.await_whole()
    checker.passed(f"{zone} back", is_planned=False)


def replace_volumes(cache: Release, pods: list[Pod]) -> None:
    cache.kubelet.down = {pod.name for pod in pods}
    until("the pods are down", lambda: not any(pod.process for pod in pods))
    for pod in pods:
        cache.plane.call("DELETE", f"{CORE}/persistentvolumeclaims/data-{pod.name}")
        cache.plane.call("DELETE", f"{CORE}/pods/{pod.name}")
    until("the pods are deleted", lambda: set(pods).isdisjoint(cache.pods()))
    cache.kubelet.down = set()


def lose_volume(cache: Release, checker: Checker) -> None:
    replace_volumes(cache, cache.primaries()[:1])
    cache.await_whole()
    checker.passed("a primary's volume lost", is_planned=False)


def restore(cache: Release, checker: Checker) -> None:
    """The second copy has another shape, the tier, a further user, and no TLS."""
    plane, batch = cache.plane, f"/apis/batch/v1/namespaces/{NAMESPACE}"
    job = plane.call("GET", f"{batch}/cronjobs/cache-backup")["spec"]["jobTemplate"]["spec"]
    plane.call("POST", f"{batch}/jobs", {"metadata": {"name": "backup"}, "spec": job})
    until("the backup is taken", lambda: plane.call("GET", f"{batch}/jobs/backup")["status"].get("succeeded"), pause=1)
    held = cache.filler_bytes()
    cache.uninstall()
    full = Release(cache.kubelet, "full", {key: VALUES[key] for key in ["options", "nodes"]} | RESTORING)
    checker.audit(full)
    assert full.filler_bytes() >= held - OTHER_EVICTIONS
    print("  the backup of a full cache restored under the same memory limit")
    full.uninstall()
    values = {"shards": 2, "replicas": 1, "tier": {"enabled": True}, "allowCrossslot": ["shards=2"]}
    values["nodes"] = VALUES["nodes"] | {"volume": {"size": "167Gi"}}
    copy = Release(cache.kubelet, "copy", values | RESTORING)
    copy.await_whole()
    checker.audit(copy)
    assert copy.filler_bytes() >= held and copy.connect(7000).info()["storage_limit_bytes"] > 0
    assert copy.connect().delete("greeting") == 1
    copy.upgrade(users={"shop": {"rules": "on ~* +get", "existingSecret": "cache-auth"}})
    client = copy.connect()
    assert client.auth(cache.password, "shop") and client.get("greeting") is None
    print("  a backup restored into another shape, once")
    copy.uninstall()


def reinstall(kubelet: Kubelet) -> None:
    """A release with default values is resized, installed again on its volumes, and loses a shard."""
    plane, new = kubelet.plane, Release(kubelet, "new", {})
    new.connect().mset({f"1:{number}": number for number in range(manifests.KEYS)})

    def kept() -> int:
        client = new.connect()
        return sum(client.get(f"1:{number}") == b"%d" % number for number in range(manifests.KEYS))

    plane.helm("upgrade", new.name, CHART, "--reset-then-reuse-values", "--wait", "--set=shards=3,replicas=1,allowCrossslot={shards=3}")
    new.values |= {"shards": 3, "replicas": 1}
    new.await_whole()
    new.assert_apart()
    new.uninstall()
    new.upgrade()
    new.await_whole()
    assert kept() == manifests.KEYS
    print("  resized, uninstalled and installed again: no key lost")
    assert manifests.KEYS - lose_shard(new) == kept()
    print("  all volumes of a shard lost: rebuilt only with acceptLoss")


def lose_shard(cache: Release) -> int:
    """Returns the number of keys that the shard held."""
    primary = cache.connect(7000, cache.primaries()[0])
    keys, history = primary.dbsize(), primary.info()["master_replid"]
    replace_volumes(cache, [pod for pod in cache.pods() if cache.connect(7000, pod).info()["master_replid"] == history])
    until("apply names the cure", lambda: "acceptLoss" in cache.plans(), pause=1)
    cache.upgrade(acceptLoss=re.findall(r'"(shard=\w+)"', cache.plans()))
    cache.await_whole()
    return keys


def operate(kubelet: Kubelet) -> None:
    prepare(kubelet.plane)
    kubelet.set_zones(ZONES)
    cache = Release(kubelet, "cache", VALUES)
    cache.await_whole()
    secrets = [cache.password, *(one for one in cache.plane.secret("cache-nodes").values() if one != "metrics")]
    check_ports(cache)
    check_values(cache)
    checker = Checker(cache)
    checker.start()
    cache.assert_apart()
    checker.passed("installed as 1x3")
    refuse_uneven_zones(cache, checker)
    # `check_ports` has sent MSETNX with keys of two slots.
    refuse(cache, checker, "would answer CROSSSLOT", shards=3, replicas=1)
    resize(cache, checker, 3, 1, kills=True)
    resize(cache, checker, 3, 2)
    resize(cache, checker, 3, 1)
    without_eviction = VALUES["options"] | {"maxmemory-policy": "noeviction"}
    refuse(cache, checker, "is too full", shards=1, replicas=2, options=without_eviction)
    without_protection = VALUES["options"] | {"maxmemory-policy": "allkeys-lru"}
    refuse(cache, checker, "keys are at stake", shards=1, replicas=2, options=without_protection)
    change_password(cache, checker)
    # Only this mode promises that a crash loses no write.
    cache.upgrade(noLoss=True)
    lose_zone(cache, checker)
    lose_volume(cache, checker)
    resize(cache, checker, 1, 2)
    change_image(cache, checker)
    # The pod returns with the volume that it had when it was removed.
    resize(cache, checker, 1, 3)
    checker.ends.set()
    checker.join()
    restore(cache, checker)
    logs = "".join(one.log.read_text() for one in kubelet.sandbox.containers)
    assert not any(secret in logs for secret in [*secrets, cache.password])


SCENARIOS = {
    "rendering": rendering.check,
    "rollback": lifecycle.roll_back,
    "names": lifecycle.keep_names,
    "dependency": lifecycle.install_as_dependency,
    "smaller": lifecycle.lower_memory,
    "upgrade": lifecycle.upgrade_old_release,
    "endpoint": endpoint.check,
    "operate": operate,
    "reinstall": reinstall,
}


def fail_with_thread(failure: threading.ExceptHookArgs) -> None:
    threading.__excepthook__(failure)
    signal.pthread_kill(MAIN_THREAD, signal.SIGTERM)


def main(program: str, tools: str, helm3: str, *names: str) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("the check was stopped"))
    threading.excepthook = fail_with_thread
    with tempfile.TemporaryDirectory() as folder:
        sandbox = Sandbox(program, Path(folder))
        plane = ControlPlane(Path(tools), Path(helm3), Path(folder) / "control-plane")
        kubelet = Kubelet(sandbox, plane)
        proxy_image = yaml.safe_load(Path(CHART, "values.yaml").read_text())["haproxy"]["image"]
        sandbox.add_image(proxy_image, shutil.which("haproxy"), "haproxy")
        serve_names(sandbox)
        print("helm")
        try:
            plane.start()
            kubelet.register()
            kubelet.start()
            for name in names or SCENARIOS:
                kubelet.set_zones([None] * 3)
                SCENARIOS[name](kubelet)
        except BaseException:
            for pod in list(kubelet.pods.values()):
                print(f"--- {pod.name}", *pod.log.read_text().splitlines()[-30:], sep="\n")
            raise
        finally:
            kubelet.ends.set()
            if kubelet.is_alive():
                kubelet.join()
            plane.stop()
            sandbox.kill_all()


if __name__ == "__main__":
    main(*sys.argv[1:])
