"""Upgrades from the chart of the previous release, rollbacks, and the chart as a dependency. The machines have no zones."""

import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import manifests
import redis
import yaml
from control_plane import CORE, NAMESPACE, ControlPlane, Object
from kubelet import CORES, Kubelet
from release import CHART, Checker, Release
from sandbox import PACKAGING, until

PREVIOUS_COMMIT = "4ae40376fd74045e527ab00e91a39ffacfa429a1"
PREVIOUS_IMAGE = "larder:0.8.0"
SETS = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets"
NO_MACHINE = "--set=nodes.nodeSelector.absent=label,tools.nodeSelector.absent=label"


def old_chart(plane: ControlPlane) -> str:
    archive = subprocess.check_output(["git", "archive", "--prefix=previous/", PREVIOUS_COMMIT, "packaging"], cwd=PACKAGING.parent)
    subprocess.run(["tar", "-x"], input=archive, cwd=plane.folder, check=True)
    return str(plane.folder / "previous/packaging/helm")


def roll_back(kubelet: Kubelet) -> None:
    for version in [3, 4]:
        roll_back_password(kubelet.plane, version)
        print(f"  rollbacks with Helm {version} keep a changed password")


def roll_back_password(plane: ControlPlane, version: int) -> None:
    name = f"helm{version}"

    def helm(verb: str, *words: str) -> str:
        plane.helm(verb, name, *words, version=version)
        return plane.secret(f"{name}-auth")["password"]

    first = helm("install", old_chart(plane), NO_MACHINE)
    assert helm("upgrade", CHART, "--reset-then-reuse-values") == helm("rollback", "1") == first
    spec = plane.call("GET", f"{SETS}/{name}")["spec"]
    assert spec["updateStrategy"] == {"type": "OnDelete"} and spec["template"]["spec"]["securityContext"]["fsGroup"] == 999
    plane.call("PATCH", f"{CORE}/secrets/{name}-auth", {"stringData": {"password": "second"}})
    assert helm("upgrade", CHART, "--reset-then-reuse-values", "--set=image.tag=next") == "second"
    assert helm("rollback") == helm("uninstall") == "second"


def parent_of(plane: ControlPlane, chart: str, values: Object) -> str:
    """A chart that depends on `chart` once for each key of its values."""
    parent = Path(tempfile.mkdtemp(dir=plane.folder))
    shutil.copytree(chart, parent / "charts/larder")
    needs = [{"name": "larder", "version": "*", "alias": one, "condition": f"{one}.enabled"} for one in values]
    about = {"apiVersion": "v2", "name": "site", "version": "1.0.0", "dependencies": needs}
    (parent / "Chart.yaml").write_text(json.dumps(about))
    (parent / "values.yaml").write_text(json.dumps(values))
    return str(parent)


def keep_names(kubelet: Kubelet) -> None:
    for version in [3, 4]:
        keep_names_with(kubelet.plane, version)
        print(f"  a dependency keeps its name or is refused with Helm {version}, also without look-ups")


def keep_names_with(plane: ControlPlane, version: int) -> None:
    def names(text: str) -> list[str]:
        return sorted(one["metadata"]["name"] for one in yaml.safe_load_all(text) if one and one["kind"] == "StatefulSet")

    def helm(verb: str, chart: str, values: Object, succeeds: bool = True) -> str:
        return plane.helm(verb, name, parent_of(plane, chart, values), succeeds=succeeds, version=version)

    name, old = f"site{version}", old_chart(plane)
    idle: Object = {part: {"nodeSelector": {"absent": "label"}} for part in ["nodes", "tools"]}
    secrets: Object = {"auth": {"existingSecret": "login"}, "nodes": {"existingSecret": "nodes"}}
    # Without look-ups, the previous chart gives an unnamed dependency the name of the release.
    assert names(helm("template", old, {"pages": secrets})) == [name]
    assert "Set fullnameOverride" in helm("template", CHART, {"pages": secrets}, succeeds=False)
    assert names(helm("template", CHART, {"pages": secrets | {"fullnameOverride": name}})) == [name]

    helm("install", old, {"pages": idle})
    helm("upgrade", CHART, {"pages": idle, "jobs": idle})
    assert names(plane.helm("get", "manifest", name)) == [f"{name}-jobs", f"{name}-pages"]
    renamed = {"pages": idle | {"fullnameOverride": "other"}, "jobs": idle}
    assert f"Set fullnameOverride to {name}-pages." in helm("upgrade", CHART, renamed, succeeds=False)
    assert "Two copies" in helm("upgrade", CHART, {"pages": idle, "more": idle | {"nameOverride": "pages"}}, succeeds=False)
    plane.helm("uninstall", name, version=version)


def install_as_dependency(kubelet: Kubelet) -> None:
    """Two trial set-ups under aliases, installed by Helm 3."""
    plane, aliases = kubelet.plane, ["pages", "jobs"]
    trial = yaml.safe_load(Path(CHART, "values-trial.yaml").read_text()) | {"enabled": True}
    plane.helm("install", "site", parent_of(plane, CHART, dict.fromkeys(aliases, trial)), "--wait", version=3)
    for host in [f"site-{one}.{NAMESPACE}.svc" for one in aliases]:
        until("the Service has its pod", lambda host=host: kubelet.behind(host))
        (pod,) = kubelet.behind(host)
        assert redis.Redis(pod.address).incr("visits") == 1
        assert not any("persistentVolumeClaim" in volume for volume in pod.spec["volumes"])
    plane.helm("uninstall", "site", version=3)
    print("  installed as a dependency under two aliases, without volumes or passwords")


def lower_memory(kubelet: Kubelet) -> None:
    """No pod of a full cache may outgrow its new limit. The sandbox has no limits, so `nodes.config` stands for 70 % of each."""

    def nodes(mib: int) -> Object:
        resources = {part: {"memory": f"{mib}Mi"} for part in ["requests", "limits"]}
        return {"config": f"workers 1\nmaxmemory {mib * 7 // 10}mb", "resources": resources}

    # Otherwise a rewrite might shorten the AOF by chance.
    options = {"cluster-node-timeout": 10000, "auto-aof-rewrite-percentage": 0}
    cache = Release(kubelet, "small", {"nodes": nodes(256), "options": options, "keyGroups": {"rails": "db=2 evict"}})
    cache.await_whole()
    groups = cache.pods()[0].run([manifests.LARDER, "cli", "localhost:7000", "--user=larder", "config", "get", "key-groups"]).stdout
    assert all(name in groups for name in ["jobs", "sessions", "rails"]), groups
    cache.fill()
    cache.upgrade(nodes=nodes(128))
    cache.await_whole()
    for pod in cache.pods():
        memory = cache.connect(7000, pod).info("memory")
        assert memory["used_memory_peak"] < 128 << 20 and memory["maxmemory"] == 89 << 20, memory
    assert cache.filler_bytes() > 50 << 20
    print("  a full cache moved into pods of half the size, and none outgrew its limit")
    cache.uninstall()


def upgrade_old_release(kubelet: Kubelet) -> None:
    values = {"nodes": {"config": "workers 1"}, "noLoss": True, "options": {"cluster-node-timeout": 10000}}
    if program := os.environ.get("LARDER_UPGRADE_FROM"):
        kubelet.sandbox.add_image(PREVIOUS_IMAGE, program)
    cache = Release(kubelet, "old", values, old_chart(kubelet.plane))
    cache.await_whole()
    version = cache.connect(7000).info()["larder_version"]
    checker = Checker(cache)
    checker.start()
    checker.await_writes()
    upgrade = ["upgrade", cache.name, CHART, "--reset-then-reuse-values", "--timeout=10m"]
    cache.plane.helm(*upgrade, "--wait")
    cache.await_whole()
    checker.passed(f"upgraded from the previous chart with the program of {version}")
    cache.plane.helm("rollback", cache.name, "--wait", "--timeout=10m")
    cache.await_whole()
    assert cache.connect(7000).info()["larder_version"] == version
    checker.passed("rolled back")
    cache.plane.helm(*upgrade, "--wait")
    cache.await_whole()
    pods = cache.pods()
    cache.assert_apart()
    status = pods[0].run([manifests.LARDER, "cluster", "status", "localhost:7000", "--user=larder"]).stdout
    assert all(machine in status for machine in CORES), status
    checker.passed("upgraded again")

    (primary,) = cache.primaries()
    others = [pod for pod in pods if pod is not primary]

    def has_failed_over() -> bool:
        assert all(pod.is_ready for pod in others), "the Service has lost a working pod"
        return any(cache.connect(7000, pod).info()["role"] == "master" for pod in others)

    kubelet.down = {primary.name}
    until("a replica takes over", has_failed_over, pause=0.5)
    cache.plane.helm(*upgrade, "--set=image.tag=next")
    until("the lost pod is replaced", lambda: primary not in cache.pods())
    until("apply waits for it", lambda: any("Waiting" in pod.log.read_text() for pod in cache.pods("apply")))
    checker.passed("an upgrade waits while a pod is down", is_planned=False)
    assert not any(pod.deleted for pod in others)
    kubelet.down = set()

    def has_restarted() -> bool:
        assert sum(pod.is_ready for pod in cache.pods()) >= 2, "two copies are missing"
        return all(pod.container["image"] == "larder:next" for pod in cache.pods())

    until("all pods have restarted", has_restarted, seconds=400)
    cache.await_whole()
    checker.passed("and then restarts one pod at a time")
    checker.ends.set()
    checker.join()
    cache.uninstall()
