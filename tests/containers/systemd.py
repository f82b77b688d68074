"""Installs, upgrades and purges the Debian packages on machines with systemd, by the commands of docs/operate.

Usage: systemd.py PACKAGES OLD_PROGRAM OLD_COMMIT [single | neighbour | proxy | cluster]...
"""

import os
import pwd
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import redis
from machines import Machine, Site
from redis.backoff import NoBackoff
from redis.retry import Retry
from sandbox import PACKAGING, ip, until

INSTALL = "apt-get install -y"
UNITS = ["larder.service", "larder-backup.service", "larder-backup.timer"]
UPGRADE_PAUSE_MAX = 1.0


def manual(part: str) -> str:
    """The block of the manual that has these words."""
    pages = [PACKAGING.parent / "docs/operate" / name for name in ("deploy.md", "resize-and-replace.md")]
    blocks = re.findall(r"(?s)```sh\n(.*?)```", "".join(page.read_text() for page in pages))
    return next(block for block in blocks if part in block)


def build_old_package(program: str, commit: str, file: Path) -> None:
    """The package as that commit built it, without its documents."""

    def output(*words: object) -> bytes:
        return subprocess.run(list(map(str, words)), check=True, stdout=subprocess.PIPE).stdout

    def of_commit(name: str) -> bytes:
        return output("git", "-C", PACKAGING.parent, "show", f"{commit}:packaging/{name}")

    version = re.findall(r"Larder ([\d.]+)", output(program, "--version").decode())[0]
    architecture = output("dpkg", "--print-architecture").decode().strip()
    control = f"Package: larder\nVersion: {version}\nArchitecture: {architecture}\nMaintainer: The Larder developers\nDescription: cache\n"
    files = {f"usr/lib/systemd/system/{name}": of_commit(name) for name in UNITS}
    files |= {"etc/larder/larder.conf": re.sub(rb"(?m)^#dir .*", b"dir /var/lib/larder", output(program, "sample-config"), count=1)}
    files |= {"DEBIAN/conffiles": b"/etc/larder/larder.conf\n", "DEBIAN/control": control.encode()}
    programs = {f"DEBIAN/{name}": of_commit(f"debian/{name}") for name in ["postinst", "prerm", "postrm"]}
    programs |= {"usr/bin/larder": Path(program).read_bytes()}
    for name, contents in (files | programs).items():
        path = file.with_suffix("") / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(contents)
        path.chmod(0o755 if name in programs else 0o644)
    output("dpkg-deb", "-Znone", "--root-owner-group", "--build", file.with_suffix(""), file)


def new_machine(site: Site, number: int, first_package: str) -> Machine:
    machine = Machine(site, number)
    for name in "old", "new", "tools":
        shutil.copy(site.folder / f"{name}.deb", machine.root / "root")
    machine.run(f"ln {first_package}.deb larder.deb")
    return machine


def use_tools(site: Site, package: str) -> None:
    """Gives the operator's terminal the program of a package."""
    site.shell(f"dpkg-deb --extract {package}.deb unpacked; ln -sf ../unpacked/usr/bin/larder bin/larder")


def server_pid(machine: Machine) -> str:
    return machine.run("systemctl show --property=MainPID --value larder")


def single(site: Site) -> None:
    machine = new_machine(site, 9, "old")
    machine.run(f"{INSTALL} ./tools.deb; larder --version")
    files = machine.run("getent passwd larder || find /etc /usr/lib/systemd -name 'larder*'").split()
    assert sorted(files) == [f"/usr/lib/systemd/system/larder-{it}.service" for it in ("follow", "proxy")]
    machine.run(f"{INSTALL} ./new.deb; larder cli ping; apt-get purge -y larder")
    print("  the tools come with only the proxy's unit, which is not enabled, and the whole package replaces them")

    machine.run(f"{INSTALL} ./old.deb; larder cli set kept 1; echo 'maxmemory 64mb' >> /etc/larder/larder.conf")
    before = server_pid(machine)
    machine.run(f"{INSTALL} ./new.deb")
    assert server_pid(machine) != before and machine.run("larder cli get kept") == "1"
    assert machine.run("larder cli config get maxmemory").split() == ["maxmemory", str(64 << 20)]
    warnings = machine.run("journalctl --sync; journalctl --unit=larder --priority=warning --output=cat")
    assert "no password is set" in warnings and "Ready to accept" not in warnings and "<4>" not in warnings, warnings
    print("  a single server is upgraded and restarted, with its data and its edited file; the journal knows its warnings")

    threads = machine.run(f"cut -d ' ' -f 2,19 /proc/{server_pid(machine)}/task/*/stat").splitlines()
    nice = {name: int(value) for name, value in map(str.split, threads)}
    assert nice["(free)"] > nice["(worker-0)"] < nice["(save)"], nice
    print("  background threads give way to the workers")

    machine.run("systemctl enable --now larder-backup.timer; systemctl start larder-backup.service; larder check /var/lib/larder-backup/*/")
    lines = "dir /srv/larder\\nlogfile /var/log/larder/larder.log\\nbind 127.0.0.1 10.0.0.99\\n"
    machine.run(f"install -d -o larder /srv/larder; printf '{lines}' >> /etc/larder/larder.conf")
    machine.run("systemctl restart --no-block larder")
    until("the start has failed six times", lambda: int(machine.run("systemctl show --property=NRestarts --value larder")) > 5, pause=1)
    ip(f"-netns {machine.name} address add 10.0.0.99/24 dev eth0")
    until("the server starts", lambda: machine.run("larder cli save", check=False) == "OK")
    machine.run("test -s /srv/larder/dump.rdb; grep -q Ready /var/log/larder/larder.log")
    assert "Warning" not in machine.run("larder check /etc/larder/larder.conf")
    assert "hides or protects /home" in machine.run("echo 'dir /home' > /etc/larder/other.conf; larder check /etc/larder/other.conf")
    print("  the unit waits for a late address, and writes to another folder and a log file")

    machine.run("mkdir -p /var/lib/larder-backup; echo kept > /var/lib/larder-backup/manifest.json; apt-get purge -y larder")
    machine.run("grep -q kept /var/lib/larder-backup/manifest.json && rm -r /var/lib/larder-backup")
    left = machine.run("find /etc /usr /var/lib /var/log -name '*larder*'")
    assert not left, left
    machine.pull_plug()
    print("  a purge leaves nothing but the backups")


def neighbour(site: Site) -> None:
    machine = new_machine(site, 8, "new")
    machine.run("systemctl enable --now redis-server; redis-cli set order 1; redis-cli save")

    def redis_keeps_its_port() -> None:
        machine.run("systemctl stop redis-server; sleep 3; systemctl start redis-server")
        assert machine.run("redis-cli get order") == "1" and server_pid(machine) == "0"

    assert "systemctl enable --now larder" in machine.run(f"{INSTALL} ./new.deb")
    assert "Another program has this port" in machine.run("journalctl --sync; systemctl status --full larder", check=False)
    redis_keeps_its_port()
    machine.run(f"{INSTALL} --reinstall ./new.deb")
    machine.reboot()
    redis_keeps_its_port()
    print("  beside Redis, the service gives up and says why; it stays off when Redis restarts, after an upgrade and after a reboot")

    machine.run("systemctl enable larder")
    machine.reboot()
    redis_keeps_its_port()
    machine.run("echo 'port 6390' >> /etc/larder/larder.conf; systemctl enable --now larder; larder cli -p 6390 ping")
    print("  enabled by hand, it still leaves the port to Redis at a boot, and it starts with another port")

    # Without this control, the upgrades of the cluster would also pass with a needrestart that does nothing.
    redis_pid = "systemctl show --property=MainPID --value redis-server"
    before = machine.run(redis_pid)
    machine.run("cd /usr/bin; cp redis-check-rdb replacement; mv replacement redis-check-rdb")
    machine.run(f"{INSTALL} --reinstall ./new.deb; larder cli -p 6390 ping")
    assert machine.run(redis_pid) != before
    print("  needrestart restarts other services whose programs were replaced")

    machine.run(f"apt-get purge -y larder; {INSTALL} ./old.deb; {INSTALL} ./new.deb")
    redis_keeps_its_port()
    machine.pull_plug()
    print("  an upgrade ends the attempts of an earlier release to get the port")


def proxy(site: Site) -> None:
    machine = new_machine(site, 7, "tools")
    machine.run(f"{INSTALL} ./tools.deb; larder up --detach --proxy-port 0 --forward-port 0 --requirepass own")
    tool, url = "LARDER_PASSWORD=own larder cluster", "redis://proxy:{}@127.0.0.1:7000"
    machine.run(f"{tool} user set proxy on '>old' '+client|proxy' --yes")
    machine.run(f"umask 077; mkdir folder; echo {url.format('old')} > folder/nodes; cp -rT folder /etc/larder-proxy")
    options = f"--bind {machine.address} --allow-plain-text --unixsocket /run/larder-proxy/proxy.sock"
    machine.run(f"echo 'PROXY_OPTIONS=\"{options}\"' > /etc/default/larder-proxy; systemctl enable --now larder-proxy")

    def main_process() -> str:
        return machine.run("systemctl show --property=MainPID --value larder-proxy")

    def count() -> int:
        return int(machine.run("LARDER_PASSWORD=own larder cli -s /run/larder-proxy/proxy.sock incr count"))

    first, rotate = main_process(), f"{tool} rotate-password --for-user proxy --new-pass new --yes"
    assert count() == 1
    machine.run(f"{rotate} --keep-old; echo {url.format('new')} > folder/nodes; cp -rT folder /etc/larder-proxy; {rotate}")
    machine.run(f"{tool} restart --dry-run")
    assert main_process() == first and count() == 2
    print("  the service takes a new password from a copy of the folder, without a restart")

    with ThreadPoolExecutor() as pool:
        upgrade = pool.submit(machine.run, f"{INSTALL} --reinstall ./tools.deb")
        while not upgrade.done() or machine.run(f"ls -d /proc/{first} || true", check=False) == f"/proc/{first}":
            assert all(accepts(machine.address, 6379) for _ in range(50))
        upgrade.result()
    assert main_process() not in (first, "0") and count() == 3
    assert machine.run("systemctl show --property=NRestarts --value larder-proxy") == "0"
    folder = machine.run("stat --format=%i /run/larder-proxy")
    assert machine.run("systemctl restart larder-proxy; stat --format=%i /run/larder-proxy") == folder
    print("  an upgrade of the package refuses no connection, and a restart keeps the socket's folder")


class Writer(threading.Thread):
    """An application behind HAProxy that appends numbers to a list, and never repeats a request."""

    def __init__(self, site: Site) -> None:
        super().__init__(daemon=True)
        folder = site.folder / "prod/application"
        url = f"{(folder / 'url').read_text().strip()}?ssl_ca_certs={folder / 'ca.crt'}"
        self.client = redis.Redis.from_url(url, socket_timeout=10, retry=Retry(NoBackoff(), 0))
        self.acknowledged: list[tuple[int, float]] = []
        self.ends = threading.Event()

    def run(self) -> None:
        number = 0
        while not self.ends.wait(0.02):
            number += 1
            try:
                self.client.rpush("numbers", number)
                self.acknowledged.append((number, time.monotonic()))
            except (redis.RedisError, OSError):
                self.client.connection_pool.disconnect()

    def await_writes(self) -> None:
        count = len(self.acknowledged)
        until("writes succeed", lambda: len(self.acknowledged) > count + 25)

    @contextmanager
    def watching(self, step: str, pause_max: float | None = None) -> Iterator[None]:
        self.await_writes()
        first = len(self.acknowledged) - 1
        yield
        self.await_writes()
        numbers, times = zip(*list(self.acknowledged), strict=True)
        with redis.Redis(connection_pool=self.client.connection_pool) as client:
            stored = [int(number) for number in client.execute_command("LRANGE", "numbers", 0, -1)]
        lost = set(numbers) - set(stored)
        pause = max(later - earlier for earlier, later in zip(times[first:], times[first + 1 :], strict=False))
        print(f"  {step}: {len(lost)} of {len(numbers)} writes lost, longest pause {pause:.2f} s")
        assert not lost and len(stored) == len(set(stored))
        assert pause_max is None or not os.environ.get("LARDER_TIMING") or pause < pause_max


def healthy_status(site: Site) -> str:
    """Waits until the cluster is healthy and all replicas are in sync."""
    status = ""

    def is_healthy() -> bool:
        nonlocal status
        status = site.shell("larder cluster status --profile prod", check=False)
        return "is healthy" in status and "unready" not in status

    try:
        until("the cluster is healthy", is_healthy, pause=1)
    except AssertionError:
        print(status)
        raise
    return status


def upgrade(site: Site, machines: list[Machine], flags: str = "") -> None:
    """Installs the new package on all machines at once, and restarts the cluster."""
    before = list(map(server_pid, machines))
    with ThreadPoolExecutor() as pool:
        outputs = list(pool.map(lambda machine: machine.run(f"{INSTALL} {flags} ./new.deb"), machines))
    assert list(map(server_pid, machines)) == before and all("larder cluster restart" in output for output in outputs), outputs
    assert all(re.search(r"deferred:\s+systemctl restart larder.service", output) for output in outputs), outputs
    (finding,) = [line for line in healthy_status(site).splitlines() if "older program" in line]
    assert all(machine.address in finding for machine in machines), finding
    site.shell("larder cluster restart --profile prod --yes")
    assert "older program" not in healthy_status(site)


def cluster(site: Site) -> None:
    machines = [new_machine(site, number, "old") for number in (1, 2, 3)]
    use_tools(site, "old")
    site.shell(manual("larder init prod 10.0.0.1").replace("--profile prod", "--profile prod --yes"))
    balancer = "haproxy -D -p haproxy.pid -f prod/application/haproxy-zone-a.cfg"
    site.shell(balancer)
    writer = Writer(site)
    writer.start()

    use_tools(site, "tools")
    with writer.watching("the upgrade from the previous release", UPGRADE_PAUSE_MAX):
        upgrade(site, machines)
    with writer.watching("another build of the same release", UPGRADE_PAUSE_MAX):
        upgrade(site, machines, "--reinstall")
    advice = site.shell("larder init prod")
    site.shell(f"{balancer} -sf $(cat haproxy.pid)")
    assert f"Uid:\t{pwd.getpwnam('haproxy').pw_uid}\t" in site.shell("cat /proc/$(cat haproxy.pid)/status")
    # The former process listens until it has handed over.
    until("HAProxy listens only on loopback", lambda: not accepts("10.0.0.100", 6379))
    with writer.watching("the new files of init"):
        commands = "\n".join(line for line in advice.splitlines() if line.startswith("    "))
        site.shell(commands.replace("--profile prod", "--profile prod --yes"))
        healthy_status(site)
    for machine in machines:
        with writer.watching(f"the reboot of {machine.address}"):
            machine.reboot()
            healthy_status(site)

    replacement = "export LARDER_PROFILE=prod\n" + manual("--remove 10.0.0.3").replace("cluster apply", "cluster apply --yes")
    if "10.0.0.3:7000" not in next(line for line in healthy_status(site).splitlines() if " primary" in line):
        site.shell("larder cluster failover 10.0.0.3:7000 --profile prod --yes")
    fourth = new_machine(site, 4, "new")
    with writer.watching("the primary's machine is replaced"):
        assert "Done. The cluster is healthy" in site.shell(replacement)
    machines[2].pull_plug()
    if "10.0.0.4:7000" in next(line for line in healthy_status(site).splitlines() if " primary" in line):
        site.shell("larder cluster failover 10.0.0.1:7000 --profile prod --yes")
    new_machine(site, 5, "new")
    with writer.watching("a silent machine is replaced"):
        fourth.pull_plug()
        output = site.shell(replacement.replace("10.0.0.4", "10.0.0.5").replace("10.0.0.3", "10.0.0.4"))
        assert "Done. The cluster is healthy" in output and "behind" not in output, output
    writer.ends.set()
    writer.join()


def accepts(host: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


def main(packages: str, old_program: str, old_commit: str, *names: str) -> None:
    with tempfile.TemporaryDirectory(prefix="larder-systemd-") as folder:
        site = Site(Path(folder))
        build_old_package(old_program, old_commit, site.folder / "old.deb")
        for name, pattern in ("new", "larder_*.deb"), ("tools", "larder-tools_*.deb"):
            shutil.copy(next(Path(packages).glob(pattern)), site.folder / f"{name}.deb")
        try:
            for scenario in single, neighbour, proxy, cluster:
                if not names or scenario.__name__ in names:
                    print(scenario.__name__)
                    scenario(site)
        except BaseException:
            for machine in filter(lambda machine: machine.process, site.machines):
                print(f"--- {machine.address}", machine.run("journalctl --unit=larder --lines=30 --output=cat", check=False), sep="\n")
            raise
        finally:
            site.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
