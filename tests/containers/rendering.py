"""What the chart renders and refuses without seeing a cluster, as under Argo CD."""

import json
from pathlib import Path

import yaml
from control_plane import CORE, NAMESPACE, ControlPlane, Object
from kubelet import Kubelet
from release import CHART, OWN_SECRETS

USUAL: Object = {
    "fullnameOverride": "store",
    "auth": {"existingSecret": "login"},
    "nodes": {"existingSecret": "nodes"},
    "image": {"tag": 20261230},
    "backup": {"to": "s3://bucket/path"},
    "commonLabels": {"team": "shop"},
    "podLabels": {"tier": "cache"},
    "podAnnotations": {"mesh": "on"},
    "tools": {"annotations": {"mesh": "off"}},
    "priorityClassName": "high",
    "podSecurityContext": {"runAsUser": None, "runAsGroup": None, "fsGroup": None},
    "podAntiAffinityPreset": "hard",
    "service": {"type": "LoadBalancer"},
    "networkPolicy": {"from": [{"podSelector": {}}]},
    "extraEnv": [{"name": "TZ", "value": "UTC"}],
    "extraVolumes": [{"name": "more", "emptyDir": {}}],
    "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}],
    "extraContainers": [{"name": "side", "image": "side"}],
}
RIGHT = {
    "save": "900 1 60 1000",
    "key-groups": "jobs prefix=bull: db=0 keep logs prefix=bull:log%2A",
    "notify-keyspace-events": "Ex$",
    "client-output-buffer-limit": "normal 0 0 0 replica 1GB 64mb 60",
    "latency-tracking-info-percentiles": "50 99.9 100",
    "shutdown-on-sigterm": "nosave now",
    "oom-score-adj-values": "-2000 0 800",
    "proto-max-bulk-len": "1mb",
    "bf-error-rate": 0.001,
}
PROXY: Object = {"enabled": True, "existingSecret": "proxy-login"}
WRONG: list[tuple[Object, str]] = [
    ({"options": {"maxmemory": "1Gi"}}, "512mb or 1gb"),
    ({"options": {"maxmemory": "3gb"}}, "would be killed"),
    ({"options": {"maxmemory-polcy": "noeviction"}}, "no option maxmemory-polcy"),
    ({"options": {"timeout": -1}}, "must be between"),
    ({"options": {"port": 1}}, "into nodes.config"),
    ({"nodes": {"config": "appendfsync often"}}, "appendfsync must match"),
    ({"nodes": {"config": "port 6379"}}, "needs 'port 7000'"),
    ({"image": {"repository": "larder:1.0"}}, "into image.tag"),
    ({"options": {"proto-max-bulk-len": "1kb"}}, "must be between"),
    ({"options": {"key-groups": "jobs prefix=bull:* keep"}}, "a * within a prefix"),
    ({"options": {"key-groups": "jobs keep"}}, "key-groups needs"),
    ({"keyGroups": {"rails": "db=2 keep evict"}}, "not with both keep and evict"),
    ({"keyGroups": {"rails": "prefix='cache:' evict"}}, "or quotes"),
    ({"keyGroups": {"rails": "prefix=100% evict"}}, "keyGroups: key-groups needs"),
    ({"keyGroups": {"rails": "db=256 evict"}}, "keyGroups: key-groups needs"),
    ({"keyGroups": {"keep": "db=2 keep"}}, "cannot be a group's name"),
    ({"keyGroups": {"rails": "evict"}}, "keyGroups: key-groups needs"),
    ({"keyGroups": {"rails": "db=2 evict"}, "options": {"key-groups": "jobs db=1 keep"}}, "cannot be combined"),
    ({"options": {"notify-keyspace-events": "kea"}}, "KEA or Ex"),
    ({"options": {"client-output-buffer-limit": "pubsub 32Mi 8Mi 60"}}, "pubsub 32mb"),
    ({"nodes": {"config": "save 900\nsave 60 1000"}}, "save needs"),
    ({"proxy": {"enabled": True}}, "Set proxy.existingSecret"),
    ({"proxy": PROXY, "auth": {"enabled": False}}, "needs auth.enabled"),
    ({"proxy": PROXY, "tls": {"secret": "certificate"}}, "proxy.allowPlainText"),
    ({"proxy": PROXY, "image": {"tag": "0.8.0"}}, "0.9 or later"),
    ({"tier": {"enabled": True}}, "needs 101Gi"),
    ({"noLoss": True, "persistence": {"enabled": False}}, "noLoss needs"),
    ({"service": {"type": "NodePort"}}, "Name them in networkPolicy.from"),
]


def render(plane: ControlPlane, values: Object, *words: str, succeeds: bool = True) -> str:
    file = plane.folder / "rendered-values.json"
    file.write_text(json.dumps(values))
    return plane.helm("template", "other", CHART, f"--values={file}", OWN_SECRETS, *words, succeeds=succeeds)


def check_policies(text: str) -> None:
    """By default, each rule admits only pods of the release's namespace."""
    policies = [one for one in yaml.safe_load_all(text) if one and one["kind"] == "NetworkPolicy"]
    rules = [rule for policy in policies for rule in policy["spec"]["ingress"]]
    assert len(policies) == 2 and all({key for peer in rule["from"] for key in peer} == {"podSelector"} for rule in rules)
    assert all({"podSelector": {}} in policy["spec"]["ingress"][0]["from"] for policy in policies)


def check_key_groups(plane: ControlPlane) -> None:
    values = {"keyGroups": {"rails": "db=2 evict", "jobs": "db=1 keep"}, "nodes": {"config": "key-groups locks prefix=lock: keep"}}
    sessions = "sessions prefix=session: prefix=:1:django.contrib.sessions keep"
    assert '"key-groups": "jobs db=1 keep rails db=2 evict"' in render(plane, values), "apply adds them to the file's groups"
    before_0_9 = render(plane, {**values, "image": {"tag": "0.8.0"}})
    assert f"{sessions} locks prefix=lock: keep jobs db=1 keep rails db=2 evict" in before_0_9
    assert before_0_9.count("jobs prefix=bull:") == 1, "only the nodes' file has the replaced group"


def check_tls_is_fixed(plane: ControlPlane) -> None:
    def mode(secret: str) -> Object:
        objects = yaml.safe_load_all(render(plane, {"tls": {"secret": secret}}))
        return next(one for one in objects if one and one["metadata"]["name"] == "other-tls-mode")

    path = f"{CORE}/configmaps/other-tls-mode"
    plane.call("POST", f"{CORE}/configmaps", mode("first"))
    plane.call("PUT", path, mode("renewed"))
    assert b"immutable" in plane.request("PUT", path, mode(""))[1]
    plane.call("DELETE", path)


def check(kubelet: Kubelet) -> None:
    plane = kubelet.plane
    assert not any(path.is_symlink() for path in Path(CHART).rglob("*"))
    for values, phrase in WRONG:
        assert phrase in render(plane, values, succeeds=False), values
    lines = [f'{name} "{value}"' for name, value in RIGHT.items()] + ['save ""', 'save\t"60"  1', "user-limits a max-rate=5"]
    render(plane, {"options": RIGHT, "nodes": {"config": "\n".join(lines)}})
    render(plane, {"tier": {"enabled": True}}, "--is-upgrade")
    render(plane, {"tier": {"enabled": True}, "options": {"appendonly": False, "save": ""}})
    assert "needs 9Gi" in plane.helm("install", "other", CHART, "--set=nodes.resources.limits.memory=4Gi", succeeds=False)

    for secrets in [[], ["--set=auth.existingSecret=login"], ["--set=nodes.existingSecret=nodes"]]:
        assert "replace the generated passwords" in plane.helm("template", "other", CHART, *secrets, succeeds=False)
    check_policies(render(plane, {"haproxy": {"enabled": True}}))
    check_policies(render(plane, {"proxy": PROXY}))
    check_key_groups(plane)
    check_tls_is_fixed(plane)

    text = render(plane, USUAL)
    assert text == render(plane, USUAL)
    objects = [one for one in yaml.safe_load_all(text) if one]
    proxy = list(yaml.safe_load_all(render(plane, USUAL | {"haproxy": {"enabled": True}}, "--show-only=templates/haproxy.yaml")))
    (policy,) = (one for one in proxy if one["kind"] == "NetworkPolicy")
    clients, probes = policy["spec"]["ingress"]
    assert clients["from"] == USUAL["networkPolicy"]["from"] and probes["ports"] == [{"port": 8080}]
    secured = {"proxy": PROXY | {"tlsSecret": "own"}, "tls": {"secret": "certificate"}}
    proxy += yaml.safe_load_all(render(plane, USUAL | secured, "--show-only=templates/proxy.yaml"))
    for one in objects + proxy:
        metadata = one["metadata"]
        assert (metadata["name"][:5], metadata["namespace"], metadata["labels"]["team"]) == ("store", NAMESPACE, "shop")
        if one["kind"] != "Pod":
            group = "api/v1" if one["apiVersion"] == "v1" else f"apis/{one['apiVersion']}"
            plural = f"{one['kind'].lower()}s".replace("ys", "ies")
            plane.call("POST", f"/{group}/namespaces/{NAMESPACE}/{plural}?dryRun=All&fieldValidation=Strict", one)
    kinds = {one["kind"]: one for one in objects}
    owners = [kinds["StatefulSet"], kinds["Deployment"], kinds["CronJob"]["spec"]["jobTemplate"]]
    pods = [one["spec"]["template"] for one in owners] + [kinds["Pod"]]
    assert [pod["metadata"]["annotations"]["mesh"] for pod in pods] == ["on", "off", "off", "off"]
    assert [one["name"] for one in pods[0]["spec"]["containers"]] == ["larder", "side"]
    assert [pod["metadata"]["labels"].get("larder/reachable") for pod in pods] == ["true", None, None, None]
    for pod in pods:
        assert pod["metadata"]["labels"]["tier"] == "cache" and pod["spec"]["priorityClassName"] == "high"
        assert pod["spec"]["securityContext"].keys().isdisjoint(USUAL["podSecurityContext"])
        assert pod["spec"]["containers"][0]["image"] == "larder:20261230"
    print("  the usual values rendered, and wrong ones refused")
