"""Runs command lines as a container runtime would: in the image's file tree, as its user, each with an address of its own.

The caller must be root, in network and mount namespaces of its own, so nothing here is visible on the machine.
"""

import json
import os
import re
import shutil
import subprocess
import threading
import time
from pathlib import Path

PACKAGING = Path(__file__).resolve().parents[2] / "packaging"
USER = 999
# The program under test may be linked dynamically, so the tree borrows the machine's libraries.
ENTER = f"""
root=$1; shift
for folder in usr/lib usr/lib64 proc sys dev; do
    [ -d /$folder ] && mount --rbind /$folder "$root/$folder"
done
while [ "$1" != -- ]; do
    mkdir -p "$root$1"
    mount --bind "$2" "$root$1"
    shift 2
done
shift
exec chroot --userspec={USER}:{USER} "$root" "$@"
"""


def ip(line):
    subprocess.run(["ip", *line.split()], check=True)


def until(what, holds, seconds=180, pause=0.1):
    """Waits for a condition, and returns the seconds that it took."""
    begun = time.monotonic()
    while not holds():
        assert time.monotonic() - begun < seconds, f"waited in vain: {what}"
        time.sleep(pause)
    return time.monotonic() - begun


class Sandbox:
    """An image, a network, and the names in it."""

    def __init__(self, program, folder):
        self.folder, self.root = folder, folder / "root"
        self.containers = []
        self.image_mounts = {}
        self.last_address = 1
        self.hosts_lock = threading.Lock()
        # The last stage is the tag for production.
        self.entrypoint = json.loads(re.findall(r"(?m)^ENTRYPOINT (.*)", (PACKAGING.parent / "Dockerfile").read_text())[-1])
        for name in ["usr/bin", "usr/lib", "usr/lib64", "proc", "sys", "dev", "data", "etc/larder"]:
            (self.root / name).mkdir(parents=True)
        for name in ["lib", "lib64"]:
            (self.root / name).symlink_to(f"usr/{name}")
        shutil.copy(program, self.root / "usr/bin/larder")
        for name in ["redis-server", "valkey-server", "keydb-server", "memcached", "redis-cli", "valkey-cli"]:
            (self.root / "usr/bin" / name).symlink_to("larder")
        # The two settings that `cargo xtask package` makes in the image's configuration.
        (self.root / "etc/larder/larder.conf").write_text("dir /data\nbind * -::*\n")
        (self.root / "etc/nsswitch.conf").write_text("hosts: files\n")
        (self.root / "etc/host.conf").write_text("multi on\n")
        subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/run"], check=True)
        ip("link set lo up")
        ip("link add bridge0 up type bridge")
        ip("address add 10.77.0.1/24 dev bridge0")

    def add_image(self, name, program, command="larder"):
        """Lets an image have another program than the one under test."""
        folder = self.folder / name
        folder.mkdir()
        shutil.copy(program, folder / command)
        self.image_mounts[name] = {"/usr/bin": folder}

    def new_address(self, network="10.77.0"):
        self.last_address += 1
        return f"{network}.{self.last_address}"

    def publish_names(self):
        """Each running container's names stand for its address."""
        with self.hosts_lock:
            running = [one for one in self.containers if one.process]
            lines = [f"{one.address} {name}\n" for one in running for name in one.names]
            (self.root / "etc/hosts.new").write_text("127.0.0.1 localhost\n" + "".join(lines))
            (self.root / "etc/hosts.new").rename(self.root / "etc/hosts")

    def kill_all(self):
        for container in self.containers:
            container.stop()
        self.containers.clear()


class Container:
    """A process with a volume. Each start has a new address; one on loopback needs no network namespace."""

    def __init__(self, sandbox, names):
        self.sandbox, self.names = sandbox, names
        self.volume = sandbox.folder / names[0]
        self.log = sandbox.folder / f"{names[0]}.log"
        self.process = self.address = self.namespace = None
        self.environment = {}
        self.mounts = {"/data": self.volume}
        self.lose_files()
        sandbox.containers.append(self)

    def lose_files(self):
        shutil.rmtree(self.volume, ignore_errors=True)
        self.volume.mkdir()
        os.chown(self.volume, USER, USER)

    def start(self, address, words, environment):
        self.address, self.environment = address, environment
        if not address.startswith("127."):
            name = self.namespace = "pod" + address.rsplit(".", 1)[1]
            ip(f"netns add {name}")
            ip(f"link add {name} up master bridge0 type veth peer name eth0 netns {name}")
            for line in [f"address add {address}/24 dev eth0", "link set eth0 up", "link set lo up"]:
                ip(f"-netns {name} {line}")
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.enter(words), stdout=log, stderr=log)
        self.sandbox.publish_names()

    def enter(self, words):
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        network = ["nsenter", f"--net=/run/netns/{self.namespace}"] if self.namespace else []
        mounts = [word for mount in self.mounts.items() for word in mount]
        tree = ["unshare", "--mount", "sh", "-ec", ENTER, "sh", self.sandbox.root, *mounts, "--"]
        return ["env", *variables, *network, *tree, *words]

    def run(self, words):
        """Runs another command in the container, as `kubectl exec` does."""
        return subprocess.run(self.enter(words), capture_output=True, text=True, timeout=180, check=False)

    def stop(self, orderly=False):
        """Sends SIGTERM, or cuts the network and kills the process, as the loss of a machine does."""
        if not self.process:
            return
        if orderly:
            self.process.terminate()
            assert self.process.wait(120) == 0, f"{self.names[0]} does not shut down in order"
        if self.namespace:
            ip(f"link delete {self.namespace}")
            ip(f"netns delete {self.namespace}")
        self.process.kill()
        self.process.wait()
        self.process = self.namespace = None
        self.sandbox.publish_names()
