"""Upgrades from the chart of 0.3, rollbacks, and the chart as a dependency. The machines have no zones."""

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

RELEASE_0_3 = "6ad5efd6660ce935287f2ad9d3a9452fd2eb67be"
SETS = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets"
NO_MACHINE = "--set=nodes.nodeSelector.absent=label,tools.nodeSelector.absent=label"


def old_chart(plane: ControlPlane, commit: str = RELEASE_0_3) -> str:
    archive = subprocess.check_output(["git", "archive", f"--prefix={commit}/", commit, "packaging"], cwd=PACKAGING.parent)
    subprocess.run(["tar", "-x"], input=archive, cwd=plane.folder, check=True)
    return str(plane.folder / commit / "packaging/helm")


def roll_back(kubelet: Kubelet) -> None:
    for version in [3, 4]:
        for is_old in [False, True]:
            roll_back_password(kubelet.plane, version, is_old)
        print(f"  rollbacks with Helm {version} keep a changed password")


def roll_back_password(plane: ControlPlane, version: int, is_old: bool) -> None:
    name = f"helm{version}-{'old' if is_old else 'new'}"

    def helm(verb: str, *words: str) -> str:
        plane.helm(verb, name, *words, version=version)
        return plane.secret(f"{name}-auth")["password"]

    first = helm("install", old_chart(plane) if is_old else CHART, NO_MACHINE)
    if is_old:
        for _ in range(2):
            assert helm("rollback", "1") == first
            assert helm("upgrade", CHART, "--reuse-values") == helm("upgrade", CHART, "--reuse-values") == first
    spec = plane.call("GET", f"{SETS}/{name}")["spec"]
    assert spec["updateStrategy"] == {"type": "OnDelete"} and spec["template"]["spec"]["securityContext"]["fsGroup"] == 999
    plane.call("PATCH", f"{CORE}/secrets/{name}-auth", {"stringData": {"password": "second"}})
    assert helm("upgrade", CHART, "--reuse-values", "--set=image.tag=next") == "second"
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
        print(f"  a dependency keeps the names of 0.3 with Helm {version}, also without look-ups")


def keep_names_with(plane: ControlPlane, version: int) -> None:
    def identities(text: str) -> list[tuple[str, str, Object]]:
        objects = filter(None, yaml.safe_load_all(text))
        found = [(one["kind"], one["metadata"]["name"], one.get("spec", {}).get("selector")) for one in objects]
        for _, _, selector in found:
            (selector or {}).pop("larder/reachable", None)
        return sorted(one for one in found if not one[1].endswith(("-watch", "-label")))

    def rendered(chart: str, values: Object) -> list[tuple[str, str, Object]]:
        secrets = [f"--set={one}.auth.existingSecret=login,{one}.nodes.existingSecret=nodes" for one in values]
        return identities(plane.helm("template", "site", parent_of(plane, chart, values), *secrets, version=version))

    old = old_chart(plane)
    for alias in ["larder", "pages"]:
        assert rendered(CHART, {alias: {}}) == rendered(old, {alias: {}})
    cases: list[tuple[Object, list[str]]] = [
        ({"pages": {}, "jobs": {}}, ["site-jobs", "site-pages"]),
        ({"larder": {}, "jobs": {}}, ["site", "site-jobs"]),
        ({"pages": {}, "jobs": {"nameOverride": "queue"}}, ["site", "site-queue"]),
        ({"pages": {"enabled": True}, "jobs": {"enabled": False}}, ["site-pages"]),
    ]
    for values, names in cases:
        assert [name for kind, name, _ in rendered(CHART, values) if kind == "StatefulSet"] == names, values

    name, idle = f"site{version}", {part: {"nodeSelector": {"absent": "label"}} for part in ["nodes", "tools"]}
    plane.helm("install", name, parent_of(plane, old, {"pages": idle}), version=version)
    before = identities(plane.helm("get", "manifest", name))
    both = parent_of(plane, CHART, {"pages": idle, "jobs": idle})
    assert "Two copies" in plane.helm("upgrade", name, both, succeeds=False, version=version)
    plane.helm("upgrade", name, parent_of(plane, CHART, {"pages": idle | {"enabled": True}}), version=version)
    assert identities(plane.helm("get", "manifest", name)) == before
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


def upgrade_old_release(kubelet: Kubelet) -> None:
    values = {"nodes": {"config": "workers 1"}, "noLoss": True, "options": {"cluster-node-timeout": 10000}}
    if program := os.environ.get("LARDER_0_3"):
        kubelet.sandbox.add_image("larder:0.3.0", program)
    cache = Release(kubelet, "old", values, old_chart(kubelet.plane))
    cache.await_whole()
    version = cache.connect(7000).info()["larder_version"]
    checker = Checker(cache)
    checker.start()
    checker.await_writes()
    upgrade = ["upgrade", cache.name, CHART, "--reuse-values", "--timeout=10m"]
    assert "once more" in cache.plane.helm(*upgrade, "--wait")
    pods = cache.pods()
    cache.plane.helm(*upgrade, "--wait")
    assert pods == cache.pods() and cache.connect().info()["maxmemory_policy"] == "allkeys-lru"
    cache.assert_apart()
    status = pods[0].run([manifests.LARDER, "cluster", "status", "localhost:7000", "--user=larder"]).stdout
    assert all(machine in status for machine in CORES), status
    checker.passed(f"upgraded from the chart of 0.3 with the program of {version}")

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
