"""etcd, and the API server, controller manager and scheduler of Kubernetes, inside the sandbox's network."""

import base64
import http.client
import json
import secrets
import ssl
import subprocess
from pathlib import Path
from typing import Any

from sandbox import until

HOST, PORT = "10.77.0.1", 6443
NAMESPACE = "shop"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
CONTROLLERS = "statefulset,deployment,replicaset,job,disruption,serviceaccount,root-ca-cert-publisher"

Object = dict[str, Any]


class Outdated(Exception):
    """The object does not exist, or has been replaced."""


class ControlPlane:
    """The four processes, a CA, and an administrator's access. `tools` is the folder of the programs."""

    def __init__(self, tools: Path, helm3: Path, folder: Path) -> None:
        self.tools, self.folder, self.token = tools, folder, secrets.token_hex(16)
        self.helms = {3: helm3, 4: tools / "helm"}
        self.processes: list[subprocess.Popen[bytes]] = []
        folder.mkdir()
        # No setting of the caller may lead a tool to another cluster.
        self.environment = {"HOME": str(folder), "KUBECONFIG": str(folder / "kubeconfig")}
        self.ca = folder / "ca.crt"
        self.new_key("ca", "-addext keyUsage=keyCertSign")
        self.issue("api", f"IP:{HOST}")
        self.tls = ssl.create_default_context(cafile=self.ca)
        (folder / "tokens.csv").write_text(f"{self.token},admin,admin,system:masters\n")
        cluster = {"server": f"https://{HOST}:{PORT}", "certificate-authority": str(self.ca)}
        config = {
            "clusters": [{"name": "own", "cluster": cluster}],
            "users": [{"name": "own", "user": {"token": self.token}}],
            "contexts": [{"name": "own", "context": {"cluster": "own", "user": "own", "namespace": NAMESPACE}}],
            "current-context": "own",
        }
        (folder / "kubeconfig").write_text(json.dumps(config))
        (folder / "kubeconfig").chmod(0o600)

    def new_key(self, name: str, options: str) -> None:
        line = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 "
            f"-subj /CN={name} -keyout {name}.key -out {name}.crt {options}"
        )
        subprocess.run(line.split(), cwd=self.folder, check=True, capture_output=True)

    def issue(self, name: str, hosts: str) -> dict[str, str]:
        """Makes a certificate, and returns it as the content of a Secret."""
        self.new_key(name, f"-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName={hosts}")
        files = {"tls.crt": f"{name}.crt", "tls.key": f"{name}.key", "ca.crt": "ca.crt"}
        return {key: (self.folder / file).read_text() for key, file in files.items()}

    def start(self) -> None:
        self.start_api_server(
            "--endpoint-reconciler-type=none --disable-admission-plugins=StorageObjectInUseProtection,TaintNodesByCondition"
        )
        self.launch(
            "kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0 "
            f"--root-ca-file=ca.crt --controllers={CONTROLLERS},garbagecollector"
        )
        # Claims are folders here, and are never bound.
        plugins = [{"name": name} for name in ["VolumeBinding", "VolumeZone", "VolumeRestrictions", "NodeVolumeLimits"]]
        scheduler = {
            "apiVersion": "kubescheduler.config.k8s.io/v1",
            "kind": "KubeSchedulerConfiguration",
            "clientConnection": {"kubeconfig": "kubeconfig"},
            "leaderElection": {"leaderElect": False},
            "profiles": [{"plugins": {"multiPoint": {"disabled": plugins}}}],
        }
        (self.folder / "scheduler.json").write_text(json.dumps(scheduler))
        self.launch("kube-scheduler --config=scheduler.json --secure-port=0")

    def start_api_server(self, options: str) -> None:
        etcd = "http://127.0.0.1:2379"
        self.launch(f"etcd --listen-client-urls={etcd} --advertise-client-urls={etcd}")
        self.launch(
            f"kube-apiserver --etcd-servers={etcd} --bind-address={HOST} --advertise-address={HOST} "
            "--service-cluster-ip-range=10.78.0.0/24 --authorization-mode=RBAC --kubelet-preferred-address-types=InternalIP "
            "--tls-cert-file=api.crt --tls-private-key-file=api.key --token-auth-file=tokens.csv "
            f"--service-account-issuer=https://{HOST} --service-account-key-file=api.crt "
            f"--service-account-signing-key-file=api.key --feature-gates=PodTopologyLabelsAdmission=true {options}"
        )
        until("the API server is ready", self.is_ready, seconds=300, pause=1)
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.call("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})

    def launch(self, line: str) -> None:
        name, *words = line.split()
        with (self.folder / f"{name}.log").open("w") as log:
            command = [str(self.tools / name), *words]
            process = subprocess.Popen(command, cwd=self.folder, env=self.environment, stdout=log, stderr=log)
        self.processes.append(process)

    def stop(self) -> None:
        for process in reversed(self.processes):
            process.kill()
            process.wait()

    def is_ready(self) -> bool:
        if any(process.poll() is not None for process in self.processes):
            raise AssertionError("\n".join(log.read_text()[-1500:] for log in self.folder.glob("*.log")))
        try:
            return self.request("GET", "/readyz", None)[0] == 200
        except OSError:
            return False

    def request(self, method: str, path: str, body: Object | None) -> tuple[int, bytes]:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        connection = http.client.HTTPSConnection(HOST, PORT, context=self.tls, timeout=90)
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def call(self, method: str, path: str, body: Object | None = None) -> Object:
        status, text = self.request(method, path, body)
        if status in (404, 409):
            raise Outdated(path)
        assert status < 300, f"{method} {path}: {text.decode()}"
        return json.loads(text)

    def secret(self, name: str) -> dict[str, str]:
        data = self.call("GET", f"{CORE}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def helm(self, *words: str, succeeds: bool = True, version: int = 4) -> str:
        command = [str(self.helms[version]), *words]
        result = subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False)
        assert (result.returncode == 0) == succeeds, f"helm {words}: {result.stdout}{result.stderr}"
        return result.stdout if succeeds else result.stderr
