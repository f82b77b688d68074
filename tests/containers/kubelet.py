"""Stands in for the kubelets and DNS: runs the API server's pods in the sandbox, and reports on them.

It knows only the fields that the chart uses. A Service's name stands for the addresses of its pods.
"""

import contextlib
import http.client
import os
import re
import socket
import threading
import time
from collections.abc import Sequence
from pathlib import Path

from control_plane import CORE, HOST, NAMESPACE, PORT, ControlPlane, Object, Outdated
from sandbox import USER, Container, Sandbox

ZONES = ["zone-a", "zone-b", "zone-c"]
# By resources alone, the scheduler would put all pods on the first machine.
CORES = {"machine-a": 128, "machine-b": 8, "machine-c": 8}
ZONE_LABEL = "topology.kubernetes.io/zone"
VOLUME_PERIOD = 10


class Pod(Container):
    """A pod with one container."""

    def __init__(self, sandbox: Sandbox, plane: ControlPlane, manifest: Object) -> None:
        self.plane, self.metadata, self.spec = plane, manifest["metadata"], manifest["spec"]
        self.name, self.uid = self.metadata["name"], self.metadata["uid"]
        super().__init__(sandbox, [f"{self.name}-{self.uid[:8]}"])
        self.log.touch()
        (self.container,) = self.spec["containers"]
        self.phase, self.is_ready, self.was_terminated = "Pending", False, False
        self.starts = self.failed_probes = self.passed_probes = 0
        self.probed = self.mounted = self.deleted = 0.0
        self.reported: object = None

    def files_of(self, source: Object) -> dict[str, str]:
        if "projected" in source:
            return {key: text for one in source["projected"]["sources"] for key, text in self.files_of(one).items()}
        if "serviceAccountToken" in source:
            path = f"{CORE}/serviceaccounts/{self.spec['serviceAccountName']}/token"
            return {"token": self.plane.call("POST", path, {"spec": {}})["status"]["token"]}
        if "downwardAPI" in source:
            return {"namespace": NAMESPACE}
        if about := source.get("secret"):
            files = self.plane.secret(about["secretName"])
        else:
            about = source["configMap"]
            files = self.plane.call("GET", f"{CORE}/configmaps/{about['name']}")["data"]
        return {item["path"]: files[item["key"]] for item in about["items"]} if "items" in about else files

    def folder_of(self, volume: Object) -> Path:
        name = f"{self.uid}-{volume['name']}"
        if claim := volume.get("persistentVolumeClaim"):
            name = self.plane.call("GET", f"{CORE}/persistentvolumeclaims/{claim['claimName']}")["metadata"]["uid"]
        folder = self.sandbox.folder / name
        folder.mkdir(exist_ok=True)
        if claim or "ephemeral" in volume or "emptyDir" in volume:
            os.chown(folder, USER, USER)
            return folder
        files = self.files_of(volume)
        # A kubelet replaces all files at once. Here `previous` has to appear before `password` changes.
        for key, text in sorted(files.items(), reverse=True):
            if not (folder / key).exists() or (folder / key).read_text() != text:
                (folder / "new").write_text(text)
                (folder / "new").rename(folder / key)
        for path in folder.iterdir():
            if path.name not in files:
                path.unlink()
        return folder

    def mount(self) -> None:
        folders = {volume["name"]: self.folder_of(volume) for volume in self.spec.get("volumes", [])}
        self.mounts = {one["mountPath"]: folders[one["name"]] for one in self.container.get("volumeMounts", [])}
        self.mounts |= self.sandbox.image_mounts.get(self.container["image"], {})
        self.mounted = time.monotonic()

    def launch(self) -> None:
        self.mount()
        address = self.sandbox.new_address()
        fields = {f"metadata.labels['{key}']": value for key, value in self.metadata["labels"].items()}
        fields |= {"status.podIP": address, "metadata.name": self.name, "metadata.uid": self.uid, "spec.nodeName": self.spec["nodeName"]}
        fields.setdefault(f"metadata.labels['{ZONE_LABEL}']", "")
        environment = {"KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": str(PORT)}
        for variable in self.container.get("env", []):
            if secret := variable["valueFrom"].get("secretKeyRef"):
                environment[variable["name"]] = self.plane.secret(secret["name"])[secret["key"]]
            else:
                environment[variable["name"]] = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        words = self.container.get("command", self.sandbox.entrypoint) + self.container["args"]
        words = [re.sub(r"\$\((\w+)\)", lambda name: environment[name[1]], word) for word in words]
        self.start(address, words, environment)
        self.phase, self.starts = "Running", self.starts + 1

    def passes(self, probe: Object) -> bool:
        try:
            if "tcpSocket" in probe:
                socket.create_connection((self.address, probe["tcpSocket"]["port"]), probe["timeoutSeconds"]).close()
                return True
            connection = http.client.HTTPConnection(self.address, probe["httpGet"]["port"], probe["timeoutSeconds"])
            with contextlib.closing(connection):
                connection.request("GET", probe["httpGet"]["path"])
                return connection.getresponse().status == 200
        except OSError:
            return False

    def keep_running(self) -> None:
        now, probe = time.monotonic(), self.container.get("readinessProbe")
        if not self.process:
            if self.phase in ("Pending", "Running"):
                self.launch()
        elif (code := self.process.poll()) is not None:
            self.halt()
            if self.spec["restartPolicy"] == "Never":
                self.phase = "Succeeded" if code == 0 else "Failed"
            else:
                assert code == -9, f"{self.name} has ended with {code}"
        elif not probe:
            self.is_ready = True
        elif now - self.probed >= probe["periodSeconds"]:
            self.probed, self.failed_probes = now, 0 if self.passes(probe) else self.failed_probes + 1
            self.passed_probes = 0 if self.failed_probes else self.passed_probes + 1
            if self.is_ready:
                self.is_ready = self.failed_probes < probe["failureThreshold"]
            else:
                self.is_ready = self.passed_probes >= probe["successThreshold"]
        if self.process and now - self.mounted >= VOLUME_PERIOD:
            self.mount()

    def halt(self) -> None:
        self.is_ready, self.passed_probes = False, 0
        self.stop()

    def terminate(self) -> None:
        self.is_ready, self.deleted = False, self.deleted or time.monotonic()
        waited = time.monotonic() - self.deleted
        hook = self.container.get("lifecycle", {}).get("preStop")
        if not self.process or self.process.poll() is not None:
            self.halt()
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}
            self.plane.call("DELETE", f"{CORE}/pods/{self.name}", options)
        elif self.was_terminated:
            assert waited < self.spec["terminationGracePeriodSeconds"], f"{self.name} does not shut down"
        elif not hook or waited >= hook["sleep"]["seconds"]:
            self.process.terminate()
            self.was_terminated = True

    def report(self) -> None:
        if (self.phase, self.is_ready, self.address) != self.reported:
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            ready = {"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": now}
            status = {"phase": self.phase, "conditions": [ready], "podIP": self.address, "podIPs": None}
            self.plane.call("PATCH", f"{CORE}/pods/{self.name}/status", {"status": status})
            self.reported = (self.phase, self.is_ready, self.address)

    def names_by(self, services: list[Object]) -> list[str]:
        names = []
        for service in services:
            name, spec = service["metadata"]["name"], service["spec"]
            is_selected = spec["selector"].items() <= self.metadata["labels"].items()
            if is_selected and (self.is_ready or spec.get("publishNotReadyAddresses")):
                names.append(f"{name}.{NAMESPACE}.svc")
                if self.spec.get("subdomain") == name:
                    names.append(f"{self.spec['hostname']}.{name}.{NAMESPACE}.svc")
        return names


class Kubelet(threading.Thread):
    """Three machines, which begin without zones."""

    def __init__(self, sandbox: Sandbox, plane: ControlPlane) -> None:
        super().__init__(daemon=True)
        self.sandbox, self.plane, self.ends = sandbox, plane, threading.Event()
        self.pods: dict[str, Pod] = {}
        # The machines and the pods, by name, that have lost their power.
        self.down: set[str] = set()

    def register(self) -> None:
        for name, cores in CORES.items():
            metadata = {"name": name, "labels": {"kubernetes.io/hostname": name}}
            capacity = {"cpu": str(cores), "memory": f"{cores * 4}Gi", "pods": "110"}
            self.plane.call("POST", "/api/v1/nodes", {"metadata": metadata, "status": {"capacity": capacity}})

    def set_zones(self, zones: Sequence[str | None]) -> None:
        """Labels the machines. Pods keep the zones that they have."""
        for name, zone in zip(CORES, zones, strict=True):
            self.plane.call("PATCH", f"/api/v1/nodes/{name}", {"metadata": {"labels": {ZONE_LABEL: zone}}})

    def run(self) -> None:
        while not self.ends.wait(1):
            manifests = {one["metadata"]["uid"]: one for one in self.plane.call("GET", f"{CORE}/pods")["items"]}
            for uid in self.pods.keys() - manifests.keys():
                self.pods.pop(uid).halt()
            for manifest in manifests.values():
                with contextlib.suppress(Outdated):
                    self.tend(manifest)
            services = self.plane.call("GET", f"{CORE}/services")["items"]
            for pod in self.pods.values():
                pod.names[1:] = pod.names_by(services)
            self.sandbox.publish_names()

    def tend(self, manifest: Object) -> None:
        metadata = manifest["metadata"]
        name, uid = metadata["name"], metadata["uid"]
        if "nodeName" not in manifest["spec"]:
            return
        if uid not in self.pods:
            self.pods[uid] = Pod(self.sandbox, self.plane, manifest)
        pod = self.pods[uid]
        pod.metadata["labels"] = metadata["labels"]
        if "deletionTimestamp" in metadata:
            pod.terminate()
            return
        if name in self.down or pod.spec["nodeName"] in self.down:
            pod.halt()
        else:
            pod.keep_running()
        pod.report()

    def behind(self, host: str) -> list[Pod]:
        """The pods that a name stands for."""
        return [pod for pod in list(self.pods.values()) if pod.process and host in pod.names]
