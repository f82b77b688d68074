"""A whole Kubernetes with two machines: real kubelets, containerd and kube-proxy. Only DNS is imitated.

The machines share one network namespace, which has no route to the outside. Nothing of the host's is changed.
"""

import contextlib
import hashlib
import io
import json
import os
import re
import signal
import subprocess
import sys
import tarfile
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from control_plane import CORE, HOST, NAMESPACE, ControlPlane, Object
from name_server import NameServer
from sandbox import ip, until

MACHINES = {"first": HOST, "second": "10.77.0.2"}
SERVICES, API_SERVICE, PODS = "10.78.0.0/24", "10.78.0.1", "10.244.0.0/24"
PAUSE_IMAGE = "pause:1"
# A kubelet would set these for the whole host. It gets private files with the values that it wants.
KERNEL_SETTINGS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1000000,
    "kernel/keys/root_maxbytes": 25000000,
}
CONTAINERD = """version = 2
root = "{folder}/containerd"
[plugins."io.containerd.internal.v1.opt"]
path = "{folder}/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = "{folder}"
"""
KUBELET: Object = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "healthzPort": 0,
    # The control groups and the limits of this machine are not ours to manage.
    "cgroupsPerQOS": False,
    "enforceNodeAllocatable": [],
    "protectKernelDefaults": True,
    "failSwapOn": False,
    "oomScoreAdj": 0,
    "maxOpenFiles": 20000,
    "makeIPTablesUtilChains": False,
    "localStorageCapacityIsolation": False,
    "evictionHard": {"memory.available": "0%"},
    "imageGCHighThresholdPercent": 100,
    "clusterDNS": [HOST],
    "clusterDomain": "cluster.local",
    "resolvConf": "",
}
# Each machine has its own sockets, logs and pod folders. The first argument is its folder.
MACHINE = """
mount -t tmpfs tmpfs /run/containerd
mount -t tmpfs tmpfs /var/log
mount --bind "$1/kubelet" /var/lib/kubelet
mount --make-rshared /
containerd --config "$1/containerd.toml" --log-level warn &
for image in "$1"/../*.tar; do ctr --connect-timeout 60s -n k8s.io images import "$image"; done
shift
exec "$@"
"""


def isolate() -> Path:
    """Runs this script again in namespaces of its own, whose end takes all pods with it. Only that run returns, with a folder."""
    if folder := os.environ.get("LARDER_ISOLATED_FOLDER"):
        return Path(folder)
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    group = Path(next(words[1] for words in mounts if words[2] == "cgroup2"), f"larder-check-{os.getpid()}")
    group.mkdir()
    namespaces = "unshare --net --mount --pid --uts --ipc --cgroup --fork --kill-child --mount-proc catatonit --"
    command = ["sh", "-ec", f'echo $$ > "$0"; exec {namespaces} "$@"', str(group / "cgroup.procs"), sys.executable, *sys.orig_argv[1:]]
    with tempfile.TemporaryDirectory() as folder:
        child = subprocess.Popen(command, env=os.environ | {"LARDER_ISOLATED_FOLDER": folder})
        for number in [signal.SIGINT, signal.SIGTERM]:
            signal.signal(number, lambda *_: child.kill())
        status = child.wait()
        until("all pods have ended", lambda: "populated 0" in (group / "cgroup.events").read_text())
    for subgroup, _, _ in os.walk(group, topdown=False):
        os.rmdir(subgroup)
    sys.exit(status)


def write_image(archive: Path, tags: list[str], files: dict[str, Path], entrypoint: list[str]) -> None:
    """Writes an image of one layer, in the format of `docker save`. Programs bring the libraries that they need."""
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w", dereference=True) as tar:
        needs = subprocess.run(["ldd", *files.values()], capture_output=True, text=True, check=False).stdout
        for name, path in (files | {one: Path(one) for one in re.findall(r"(/\S+) \(0x", needs)}).items():
            tar.add(path, name)
    digest = hashlib.sha256(layer.getvalue()).hexdigest()
    config = {
        "os": "linux",
        "architecture": "arm64" if os.uname().machine == "aarch64" else "amd64",
        "config": {"Entrypoint": entrypoint, "Env": ["PATH=/usr/bin"], "User": "999:999"},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": tags, "Layers": ["layer.tar"]}]
    parts = {"layer.tar": layer.getvalue(), "config.json": json.dumps(config).encode()}
    with tarfile.open(archive, "w") as tar:
        for name, content in (parts | {"manifest.json": json.dumps(manifest).encode()}).items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))


class RealCluster(ControlPlane):
    """The control plane with all its controllers, and both machines. They import each image `*.tar` of the folder."""

    def start(self) -> None:
        self.kubelets: dict[str, subprocess.Popen[bytes]] = {}
        self.names: dict[str, list[str]] = {}
        self.environment["PATH"] = os.environ["PATH"]
        self.prepare_host()
        self.issue("api", f"IP:{HOST},IP:{API_SERVICE}")
        self.start_api_server("")
        self.launch(
            "kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0 "
            "--root-ca-file=ca.crt --service-account-private-key-file=api.key"
        )
        self.launch("kube-scheduler --kubeconfig=kubeconfig --leader-elect=false --secure-port=0")
        self.launch(
            f"kube-proxy --kubeconfig=kubeconfig --proxy-mode=iptables --cluster-cidr={PODS} --oom-score-adj=0 "
            "--conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0"
        )
        for name, address in MACHINES.items():
            self.start_machine(name, address)
        self.create_volumes()
        threading.Thread(target=self.follow_names, daemon=True).start()
        NameServer(lambda name: self.names.get(name, [])).start()
        until("both machines are ready", lambda: all(map(self.is_machine_ready, MACHINES)), pause=1)

    def prepare_host(self) -> None:
        mounts = [f"-t tmpfs tmpfs {one}" for one in ["/dev/shm", "/var/log", "/var/lib"]]
        mounts += ["-t sysfs sysfs /sys", "-t cgroup2 none /sys/fs/cgroup"]
        for name, value in KERNEL_SETTINGS.items():
            if Path("/proc/sys", name).exists():
                (file := Path("/run", Path(name).name)).write_text(f"{value}\n")
                mounts.append(f"--bind {file} /proc/sys/{name}")
        for line in mounts:
            subprocess.run(["mount", *line.split()], check=True)
        for folder in ["/run/containerd", "/var/lib/kubelet"]:
            os.mkdir(folder)
        ip(f"address add {MACHINES['second']}/24 dev bridge0")
        ip(f"route add {SERVICES} dev bridge0 src {HOST}")
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")

    def start_machine(self, name: str, address: str) -> None:
        folder = self.folder / name
        (folder / "kubelet").mkdir(parents=True)
        (folder / "containerd.toml").write_text(CONTAINERD.format(folder=folder, pause=PAUSE_IMAGE))
        addresses = {"type": "host-local", "subnet": PODS, "routes": [{"dst": "0.0.0.0/0"}]}
        network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": addresses}]}
        (folder / "pods.conflist").write_text(json.dumps(network))
        config = KUBELET | {"address": address, "volumePluginDir": str(folder / "plugins")}
        (folder / "kubelet.yaml").write_text(json.dumps(config))
        kubelet = [self.tools / "kubelet", f"--config={folder}/kubelet.yaml", "--kubeconfig=kubeconfig"]
        kubelet += [f"--node-ip={address}", f"--hostname-override={name}", "--housekeeping-interval=60s"]
        command = ["unshare", "--mount", "sh", "-ec", MACHINE, "sh", folder, *kubelet]
        with (self.folder / f"{name}.log").open("w") as log:
            process = subprocess.Popen([str(word) for word in command], cwd=self.folder, env=self.environment, stdout=log, stderr=log)
        self.kubelets[name] = process
        self.processes.append(process)

    def create_volumes(self) -> None:
        """Both machines reach each volume, as they would a cloud's."""
        default = {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
        storage = {"metadata": default, "provisioner": "kubernetes.io/no-provisioner"}
        self.call("POST", "/apis/storage.k8s.io/v1/storageclasses", storage)
        anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        for number in range(6):
            (folder := self.folder / f"volume-{number}").mkdir()
            spec = {
                "capacity": {"storage": "10Gi"},
                "accessModes": ["ReadWriteOnce"],
                "storageClassName": "local",
                "local": {"path": str(folder)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
            }
            self.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": folder.name}, "spec": spec})

    def follow_names(self) -> None:
        path = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"
        while True:
            names: dict[str, list[str]] = {}
            for service in self.call("GET", f"{CORE}/services")["items"]:
                if (address := service["spec"]["clusterIP"]) != "None":
                    names[f"{service['metadata']['name']}.{NAMESPACE}.svc"] = [address]
            for part in self.call("GET", f"{path}?labelSelector=service.kubernetes.io/headless")["items"]:
                domain = f"{part['metadata']['labels']['kubernetes.io/service-name']}.{NAMESPACE}.svc"
                for endpoint in part["endpoints"] or []:
                    names.setdefault(domain, []).extend(endpoint["addresses"])
                    names[f"{endpoint.get('hostname')}.{domain}"] = endpoint["addresses"]
            self.names = names
            time.sleep(1)

    def is_machine_ready(self, name: str) -> bool:
        assert self.kubelets[name].poll() is None, (self.folder / f"{name}.log").read_text()[-3000:]
        machines = self.call("GET", f"/api/v1/nodes?fieldSelector=metadata.name={name}")["items"]
        return any(map(is_ready, machines))

    def schedule_on(self, chosen: str) -> None:
        for name in MACHINES:
            self.call("PATCH", f"/api/v1/nodes/{name}", {"spec": {"unschedulable": name != chosen}})

    @contextlib.contextmanager
    def without(self, machine: str) -> Iterator[None]:
        """Stops a machine's kubelet, and drops all packets of its pods."""
        pods = self.call("GET", f"{CORE}/pods?fieldSelector=spec.nodeName={machine}")["items"]
        self.kubelets[machine].send_signal(signal.SIGSTOP)
        with cut_off(pods):
            yield
        self.kubelets[machine].send_signal(signal.SIGCONT)


@contextlib.contextmanager
def cut_off(pods: list[Object]) -> Iterator[None]:
    """Drops all packets of these pods."""
    addresses = ", ".join(pod["status"]["podIP"] for pod in pods)
    rules = f"""table ip lost {{
        chain away {{ type filter hook prerouting priority -300; ip saddr {{ {addresses} }} drop; }}
        chain towards {{ type filter hook postrouting priority 0; ip daddr {{ {addresses} }} drop; }}
    }}"""
    subprocess.run(["nft", "-f", "-"], input=rules, text=True, check=True)
    yield
    subprocess.run(["nft", "delete", "table", "ip", "lost"], check=True)


def is_ready(item: Object) -> bool:
    """Whether a pod or a machine is ready."""
    return any(one["type"] == "Ready" and one["status"] == "True" for one in item["status"].get("conditions", []))
