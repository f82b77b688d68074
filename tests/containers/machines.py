"""Debian machines with systemd as their first process, on a bridge that leads nowhere else. It knows nothing of Larder.

The caller must be root, in namespaces of its own. Machine N has the address 10.0.0.N, and `ssh` reaches it.
"""

import contextlib
import os
import platform
import secrets
import shlex
import shutil
import signal
import subprocess
from pathlib import Path

from sandbox import PACKAGING, ip, until

REBOOT_STATUS = 133
CGROUPS = Path("/sys/fs/cgroup")
# Stands in for ssh, which also joins its arguments for a shell.
SSH = """#!/bin/sh
pid=$(cat "$(dirname "$0")/../$1/init") || exit 255
shift
exec nsenter --target "$pid" --mount --uts --ipc --net --pid --cgroup --root --wd \\
    env -i PATH=/usr/sbin:/usr/bin HOME=/root sh -c "cd; $*"
"""


def base_system() -> Path:
    """The files that all machines start from. They are fetched once, in this machine's release of Debian if it has one."""
    folder = Path(os.environ.get("LARDER_MACHINE_ROOT") or PACKAGING.parent / "target/tools/machine-with-redis")
    if not folder.exists():
        system, draft = platform.freedesktop_os_release(), folder.with_name(f"{folder.name}.new")
        shutil.rmtree(draft, ignore_errors=True)
        draft.parent.mkdir(parents=True, exist_ok=True)
        options = ["--variant=apt", "--include=systemd,systemd-sysv,adduser,sudo,needrestart,redis-server", "--dpkgopt=force-unsafe-io"]
        subprocess.run(["mmdebstrap", *options, system["VERSION_CODENAME"] if system["ID"] == "debian" else "stable", draft], check=True)
        draft.rename(folder)
    for program in "usr/sbin/needrestart", "usr/bin/redis-server":
        assert (folder / program).exists(), f"{folder} lacks {program}"
    return folder


class Site:
    """The network, and the operator's terminal in it."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.base = folder, base_system()
        self.machines: list[Machine] = []
        subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/run"], check=True)
        subprocess.run(["mount", "-t", "cgroup2", "none", CGROUPS], check=True)
        for line in "link set lo up", "link add bridge0 up type bridge", "address add 10.0.0.100/24 dev bridge0":
            ip(line)
        (folder / "bin").mkdir()
        (folder / "bin/ssh").write_text(SSH)
        (folder / "bin/ssh").chmod(0o755)

    def shell(self, script: str, check: bool = True) -> str:
        """Runs commands without an input, so that a question makes them fail."""
        environment = {"PATH": f"{self.folder}/bin:{os.environ['PATH']}", "HOME": str(self.folder)}
        words = ["bash", "-eo", "pipefail", "-c", f"exec </dev/null 2>&1\n{script}"]
        done = subprocess.run(words, cwd=self.folder, env=environment, stdout=subprocess.PIPE, text=True, timeout=600, check=False)
        assert done.returncode == 0 or not check, f"{script}\nexits with {done.returncode}:\n{done.stdout}"
        return done.stdout.strip()

    def close(self) -> None:
        for machine in self.machines:
            machine.pull_plug()


class Machine:
    def __init__(self, site: Site, number: int) -> None:
        self.site, self.name, self.address = site, f"m{number}", f"10.0.0.{number}"
        self.folder = site.folder / self.address
        self.root = self.folder / "root"
        # Control groups are shared with the real machine.
        self.cgroup = CGROUPS / f"larder-test-{secrets.token_hex(4)}"
        self.process: subprocess.Popen[bytes] | None = None
        for name in "root", "upper", "work":
            (self.folder / name).mkdir(parents=True)
        layers = f"lowerdir={site.base},upperdir={self.folder}/upper,workdir={self.folder}/work"
        subprocess.run(["mount", "-t", "overlay", "-o", layers, "none", self.root], check=True)
        own = {"hostname": self.name, "hosts": f"127.0.0.1 localhost {self.name}", "resolv.conf": "", "machine-id": secrets.token_hex(16)}
        for name, text in own.items():
            (self.root / "etc" / name).write_text(f"{text}\n")
        for unit in "apt-daily.timer", "apt-daily-upgrade.timer", "console-getty.service":
            (self.root / "etc/systemd/system" / unit).symlink_to("/dev/null")
        # Redis runs only where a scenario enables it. needrestart asks no question, as on Ubuntu Server.
        (self.root / "etc/systemd/system/multi-user.target.wants/redis-server.service").unlink()
        (self.root / "etc/needrestart/conf.d/automatic.conf").write_text("$nrconf{restart} = 'a';\n")
        ip(f"netns add {self.name}")
        ip(f"link add {self.name} up master bridge0 type veth peer name eth0 netns {self.name}")
        for line in f"address add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up":
            ip(f"-netns {self.name} {line}")
        site.machines.append(self)
        self.boot()

    def boot(self) -> None:
        self.cgroup.mkdir()
        options = "--quiet --boot --register=no --keep-unit --resolv-conf=off --link-journal=no --console=passive --system-call-filter=@aio"
        nspawn = f"systemd-nspawn {options} -D {self.root} -M {self.name} --network-namespace-path=/run/netns/{self.name}"
        script = f"echo $$ > {self.cgroup}/cgroup.procs; exec {nspawn} >> {self.folder}/console 2>&1"
        self.process = subprocess.Popen(["sh", "-ec", script], stdin=subprocess.DEVNULL)
        until(f"{self.name} boots", self.has_booted, pause=0.5)

    def first_process(self) -> int | None:
        assert self.process
        with contextlib.suppress(OSError):
            for child in Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split():
                if Path(f"/proc/{child}/comm").read_text() == "systemd\n":
                    return int(child)
        return None

    def has_booted(self) -> bool:
        assert self.process and self.process.poll() is None, f"{self.name} does not boot: {(self.folder / 'console').read_text()}"
        if not (pid := self.first_process()):
            return False
        (self.folder / "init").write_text(str(pid))
        return self.run("systemctl is-system-running", check=False) in ("running", "degraded")

    def run(self, script: str, check: bool = True) -> str:
        return self.site.shell(shlex.join(["ssh", self.address, f"set -e; {script}"]), check)

    def reboot(self) -> None:
        assert self.process
        self.run("systemctl reboot", check=False)
        assert self.process.wait(300) == REBOOT_STATUS
        self.forget_process()
        self.boot()

    def pull_plug(self) -> None:
        """The machine falls silent for good."""
        if self.process:
            ip(f"link set {self.name} down")
            os.kill(self.first_process() or self.process.pid, signal.SIGKILL)
            self.process.wait()
            self.forget_process()
            subprocess.run(["umount", "--lazy", self.root], check=True)

    def forget_process(self) -> None:
        self.process = None
        (self.folder / "init").unlink(missing_ok=True)
        until("the machine's processes have ended", lambda: "populated 0" in (self.cgroup / "cgroup.events").read_text())
        for folder, _, _ in os.walk(self.cgroup, topdown=False):
            os.rmdir(folder)


if __name__ == "__main__":
    base_system()
