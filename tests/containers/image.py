"""Builds both tags of the image, and runs them under podman in the forms that Compose files give the images of Redis and Valkey.

Usage: image.py PACKAGES [--saved FOLDER] [CASE]...

With --saved, it tests the images that are saved in that folder, which must equal those of PACKAGES.

The caller must be root, in namespaces of its own. Each container has an address on a bridge that leads nowhere else.
"""

import hashlib
import json
import os
import shutil
import socket
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

from sandbox import ip, until

RELEASED, COMPAT = "larder", "larder:compat"
# Both are addresses of the bridge. The second is reserved for documentation, and is not private.
NEIGHBOUR, STRANGER = "10.77.0.1", "198.51.100.7"
PASSWORD = "pass-4f1c9a"
AOF = ["redis-server", "--appendonly", "yes"]
HARDENED = ["--read-only", "--cap-drop=ALL", "--security-opt=no-new-privileges"]


class Podman:
    """A runtime whose images and containers lie in one folder."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.count = folder, 1
        for path in "/run", "/dev/shm":
            subprocess.run(["mount", "-t", "tmpfs", "tmpfs", path], check=True)
        # crun refuses a machine that has both versions of control groups, even if it is to use none.
        subprocess.run(["mount", "-t", "cgroup2", "none", "/sys/fs/cgroup"], check=True)
        for line in "link set lo up", "link add bridge0 up type bridge", f"address add {NEIGHBOUR}/24 dev bridge0":
            ip(line)
        ip(f"address add {STRANGER}/32 dev bridge0")

    def call(self, *words: object, text: str = "") -> subprocess.CompletedProcess[str]:
        # These choices work inside another container too.
        own = [f"--root={self.folder}/storage", "--storage-driver=vfs", "--cgroup-manager=cgroupfs", "--events-backend=none"]
        return subprocess.run(["podman", *own, *map(str, words)], input=text, capture_output=True, text=True, timeout=300, check=False)

    def must(self, *words: object) -> str:
        done = self.call(*words)
        assert done.returncode == 0, f"podman {words}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def volume(self, owner: int) -> Path:
        folder = Path(tempfile.mkdtemp(dir=self.folder))
        folder.chmod(0o755)
        os.chown(folder, owner, owner)
        return folder


class Container:
    def __init__(self, podman: Podman, image: str, command: Sequence[str] = (), flags: Sequence[str] = ()) -> None:
        podman.count += 1
        self.podman, self.name, self.address = podman, f"c{podman.count}", f"10.77.0.{podman.count}"
        ip(f"netns add {self.name}")
        ip(f"link add {self.name} up master bridge0 type veth peer name eth0 netns {self.name}")
        for line in f"address add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up", f"route add default via {NEIGHBOUR}":
            ip(f"-netns {self.name} {line}")
        limits = ["--cgroups=disabled", "--ulimit=nofile=4096:4096", "--ulimit=nproc=4096:4096", "--log-driver=k8s-file", "--pull=never"]
        podman.must("run", "--detach", f"--name={self.name}", f"--network=ns:/run/netns/{self.name}", *limits, *flags, image, *command)

    def log(self) -> str:
        done = self.podman.call("logs", self.name)
        return done.stdout + done.stderr

    def state(self, field: str) -> str:
        return self.podman.must("inspect", f"--format={{{{.State.{field}}}}}", self.name)

    def ready(self, starts: int = 1) -> "Container":
        until("the server starts or ends", lambda: self.log().count("Ready to accept") >= starts or self.state("Running") != "true")
        assert self.state("Running") == "true", self.log()
        return self

    def refusal(self) -> str:
        until("the container ends", lambda: self.state("Running") != "true", seconds=60)
        assert self.state("ExitCode") == "1", self.log()
        return self.log()

    def ask(self, *lines: str, source: str = NEIGHBOUR, port: int = 6379) -> str:
        """The first line of the last reply."""
        with socket.create_connection((self.address, port), 30, (source, 0)) as client, client.makefile() as replies:
            client.sendall("".join(f"{line}\r\n" for line in lines).encode())
            return [replies.readline() for _ in lines][-1].strip()

    def run(self, *words: str, text: str = "") -> tuple[int, str]:
        done = self.podman.call("exec", "--interactive", self.name, *words, text=text)
        return done.returncode, done.stdout.strip()

    def users(self) -> set[int]:
        """All user IDs of all threads of the server."""
        servers = [it for it in Path("/proc").glob("[0-9]*") if self.runs_server(it)]
        lines = [line for it in servers for task in it.glob("task/*/status") for line in task.read_text().splitlines()]
        return {int(word) for line in lines if line.startswith("Uid:") for word in line.split()[1:]}

    def runs_server(self, process: Path) -> bool:
        try:
            return (process / "exe").readlink().name == "larder" and (process / "ns/net").samefile(f"/run/netns/{self.name}")
        except OSError:
            return False

    def keeps_data(self) -> None:
        """A write survives SIGTERM and a restart."""
        assert self.ask("SET kept 1", "SAVE") == "+OK", self.log()
        self.podman.must("stop", "--time=60", self.name)
        assert self.state("ExitCode") == "0", self.log()
        self.podman.must("start", self.name)
        assert self.ready(starts=2).ask("EXISTS kept") == ":1"

    def awaits_key(self, *login: str, port: int = 6379) -> None:
        until("the replica has the key", lambda: self.ask(*login, "EXISTS kept", port=port) == ":1")

    def needs_password(self) -> None:
        assert self.ask("PING").startswith("-NOAUTH"), self.log()
        assert self.ask(f"AUTH {PASSWORD}", "PING", source=STRANGER) == "+PONG"
        assert PASSWORD not in self.log() and "ps shows" not in self.log(), self.log()


def without_password(podman: Podman) -> None:
    server = Container(podman, COMPAT, ["--http-port", "8080", "--memcached-port", "11211"]).ready()
    assert server.ask("SET a 1") == "+OK" and server.users() == {999}
    assert "a published port needs a password" in server.log()
    assert server.ask("PING", source=STRANGER).startswith("-DENIED")
    for port, request, served, refused in (8080, "GET /healthz HTTP/1.0\r\n", " 200 ", " 403 "), (11211, "version", "VERSION", "DENIED"):
        assert served in server.ask(request, port=port) and refused in server.ask(request, port=port, source=STRANGER)
    assert server.ask("CONFIG SET protected-mode yes") == "+OK" and server.ask("PING").startswith("-DENIED")
    assert Container(podman, COMPAT, ["--protected-mode", "yes"]).ready().ask("PING").startswith("-DENIED")
    assert Container(podman, COMPAT, [], ["--env=ALLOW_EMPTY_PASSWORD=yes"]).ready().ask("PING", source=STRANGER) == "+PONG"
    assert Container(podman, COMPAT, ["--protected-mode", "no"]).ready().ask("PING", source=STRANGER) == "+PONG"


def health_checks(podman: Podman) -> None:
    for check in '["redis-cli", "ping"]', "redis-cli ping | grep PONG", "valkey-cli ping || exit 1", '[ "$(redis-cli --raw incr n)" = 1 ]':
        server = Container(podman, COMPAT, flags=[f"--health-cmd={check}", "--health-interval=disable"]).ready()
        podman.must("healthcheck", "run", server.name)
    assert server.run("sh", "-c", "redis-cli -p 1 ping")[0] == 1
    assert server.run("sh", "-c", "seq 3 | sed 's/.*/set k& v/' | redis-cli --pipe | tail -n 1") == (0, "errors: 0, replies: 3")
    assert server.run("sh", "-c", "redis-cli --scan --pattern 'k*' | xargs redis-cli del") == (0, "3")


def shell_commands(podman: Podman) -> None:
    for script in 'redis-server --requirepass "$SECRET"', 'true; /usr/local/bin/valkey-server --requirepass "$SECRET"; true':
        server = Container(podman, COMPAT, ["sh", "-c", script], [f"--env=SECRET={PASSWORD}"]).ready()
        server.needs_password()
        assert server.users() == {999}
    assert server.run("sh", "-c", 'redis-cli -a "$SECRET" ping') == (0, "PONG")
    # An unset variable gives an empty password.
    server = Container(podman, COMPAT, ["sh", "-c", 'redis-server --requirepass "$REDIS_PASSWORD"'], ["--env=REDIS_PASSWORD="]).ready()
    assert server.ask("PING") == "+PONG"


def other_programs(podman: Podman) -> None:
    server = Container(podman, COMPAT).ready()
    assert server.ask("SAVE") == "+OK" and "sound" in server.run("redis-check-rdb", "dump.rdb")[1]
    assert "no Sentinel" in Container(podman, COMPAT, ["redis-sentinel", "sentinel.conf"]).refusal()


def configuration_files(podman: Podman) -> None:
    folder = podman.volume(0)
    (folder / "redis.conf").write_text("maxmemory 64mb\n")
    (folder / "strict.conf").write_text("protected-mode yes\n")
    mount = [f"--volume={folder}:/usr/local/etc/redis:ro"]
    server = Container(podman, COMPAT, ["redis-server", "/usr/local/etc/redis/redis.conf"], mount).ready()
    assert server.ask("PING") == "+PONG" and server.run("redis-cli", "config", "get", "maxmemory") == (0, f"maxmemory\n{64 << 20}")
    assert Container(podman, COMPAT, ["/usr/local/etc/redis/strict.conf"], mount).ready().ask("PING").startswith("-DENIED")


def volume_with_data(podman: Podman, owner: int, owner_of_files: int, *command: str) -> Path:
    """The folder of a server that had the key `kept`, with files that only their owner can read."""
    folder = podman.volume(999)
    earlier = Container(podman, COMPAT, command, [f"--volume={folder}:/data"]).ready()
    assert earlier.ask("SET kept 1") == "+OK"
    podman.must("stop", "--time=60", earlier.name)
    for path in folder.rglob("*"):
        os.chown(path, owner_of_files, 0)
        path.chmod(0o700 if path.is_dir() else 0o600)
    os.chown(folder, owner, 0)
    return folder


def volumes(podman: Podman) -> None:
    outside = podman.volume(0)
    for command in [], AOF:
        folder = podman.volume(0)
        (folder / "appendonlydir").mkdir()
        (folder / "link").symlink_to("/outside")
        server = Container(podman, COMPAT, command, [f"--volume={folder}:/data", f"--volume={outside}:/outside"]).ready()
        assert server.users() == {999} and folder.stat().st_uid == 999 and outside.stat().st_uid == 0
        server.keeps_data()
    folder = podman.volume(1000)
    server = Container(podman, COMPAT, AOF, [f"--volume={folder}:/data"]).ready()
    assert server.users() == {1000} and folder.stat().st_uid == 1000
    server.keeps_data()
    # A restored file still belongs to the user who copied it.
    for owner in 0, 999, 1001:
        folder = volume_with_data(podman, owner, 1234, "redis-server")
        assert Container(podman, COMPAT, [], [f"--volume={folder}:/data"]).ready().ask("EXISTS kept") == ":1"
    folder = podman.volume(0)
    Container(podman, COMPAT, [], [f"--volume={folder}:/data", "--env=SKIP_FIX_PERMS=1"]).ready()
    assert folder.stat().st_uid == 0


def variables(podman: Podman) -> None:
    folder = podman.volume(0)
    (folder / "password").write_text(f"{PASSWORD}\n")
    for variable in f"VALKEY_EXTRA_FLAGS=--maxmemory 64mb  --requirepass {PASSWORD}", f"REDIS_ARGS=--requirepass {PASSWORD}":
        Container(podman, COMPAT, ["valkey-server", "--requirepass", "other"], [f"--env={variable}"]).ready().needs_password()
    for variable in f"REDIS_PASSWORD={PASSWORD}", "VALKEY_PASSWORD_FILE=/secrets/password":
        Container(podman, COMPAT, [], [f"--env={variable}", f"--volume={folder}:/secrets:ro"]).ready().needs_password()
    for variable in "SKIP_DROP_PRIVS=1", "REDIS_REPLICATION_MODE=slave", "REDIS_PASSWORD_FILE=/missing":
        assert variable.split("=")[0] in Container(podman, COMPAT, [], [f"--env={variable}"]).refusal()


def bitnami_compose(podman: Podman) -> None:
    login = f"AUTH {PASSWORD}"
    # A named volume of that image belongs to root, and only its files to the image's user.
    folder = volume_with_data(podman, 0, 1001, *AOF, "--save", "")
    assert "--user 1001" in Container(podman, COMPAT, [], [*HARDENED, f"--volume={folder}:/bitnami/redis/data"]).refusal()
    flags = [f"--env=REDIS_PASSWORD={PASSWORD}", "--env=REDIS_REPLICATION_MODE=master", "--env=REDIS_DISABLE_COMMANDS=FLUSHDB,FLUSHALL"]
    primary = Container(podman, COMPAT, [], [*flags, f"--volume={folder}:/bitnami/redis/data"]).ready()
    primary.needs_password()
    assert primary.ask(login, "EXISTS kept") == ":1" and primary.users() == {1001}
    assert {(path.stat().st_uid, path.stat().st_gid) for path in [folder, *folder.rglob("*")]} == {(1001, 0)}
    assert "unknown command" in primary.ask(login, "FLUSHALL")
    for prefix, mode, word in ("REDIS", "slave", "MASTER"), ("VALKEY", "replica", "PRIMARY"):
        pairs = {"REPLICATION_MODE": mode, f"{word}_HOST": primary.address, f"{word}_PASSWORD": PASSWORD, "PORT_NUMBER": 7000}
        command = [f"/opt/bitnami/scripts/{prefix.lower()}/run.sh", "--maxmemory", "64mb"]
        replica = Container(podman, COMPAT, command, [f"--env={prefix}_{name}={value}" for name, value in pairs.items()]).ready()
        replica.awaits_key(port=7000)
        assert replica.users() == {1001}, "only this user may be able to read a mounted key"
    # The data must outlive the container, also on a new volume, at each place that Bitnami's manual has named, and as its user.
    for volume, user in (f"{podman.volume(0)}:/bitnami", "0"), ("first:/bitnami/redis/data", "1001"), ("second:/bitnami/valkey", "0"):
        for request, reply in ("INCR starts", ":1"), ("INCR starts", ":2"):
            server = Container(podman, COMPAT, [], [f"--volume={volume}", f"--user={user}", "--env=ALLOW_EMPTY_PASSWORD=yes"]).ready()
            assert server.ask(request) == reply, volume
            podman.must("rm", "--force", "--volumes", "--time=0", server.name)
    for command, variable in ([], "ALLOW_EMPTY_PASSWORD=yes"), (["/run.sh", "--hz", "11"], "REDIS_PASSWORD=null"):
        server = Container(podman, COMPAT, command, [f"--env={variable}"]).ready()
        assert server.run("redis-cli", "config", "get", "appendonly") == (0, "appendonly\nyes")
    files = podman.volume(0)
    (files / "overrides.conf").write_text("maxmemory 64mb\n")
    server = Container(podman, COMPAT, ["/run.sh"], [f"--volume={files}:/opt/bitnami/redis/mounted-etc:ro", "--env=REDIS_PASSWORD=null"]).ready()
    assert server.run("/opt/bitnami/redis/bin/redis-cli", "config", "get", "maxmemory") == (0, f"maxmemory\n{64 << 20}")


def bitnami_chart(podman: Podman) -> None:
    """A pod as that chart declares it: bash starts the server with all options, and the variables repeat some of them."""
    files = podman.volume(0)
    (files / "redis.conf").write_text('dir /data\nappendonly yes\nrename-command FLUSHALL ""\n')
    (files / "password").write_text(PASSWORD)
    mounted = "/opt/bitnami/redis/mounted-etc"
    script = f'secret=$(<"$REDIS_PASSWORD_FILE"); words=(--requirepass "$secret" --masterauth "$secret" --include {mounted}/redis.conf)'
    script += '; [[ $REDIS_REPLICATION_MODE = master ]] || words+=(--replicaof "$REDIS_MASTER_HOST" 6379); exec redis-server "${words[@]}"'
    pod = ["--entrypoint=/bin/bash", "--user=1001:1001", *HARDENED, f"--volume={files}:{mounted}:ro"]
    pod += [f"--env=REDIS_PASSWORD_FILE={mounted}/password", "--env=ALLOW_EMPTY_PASSWORD=no", "--env=REDIS_TLS_ENABLED=no"]
    own = [f"--volume={volume_with_data(podman, 1001, 1001, *AOF)}:/data", "--env=REDIS_REPLICATION_MODE=master"]
    primary = Container(podman, COMPAT, ["-ec", script], pod + own).ready()
    own = [f"--volume={podman.volume(1001)}:/data", "--env=REDIS_REPLICATION_MODE=replica", f"--env=REDIS_MASTER_HOST={primary.address}"]
    replica = Container(podman, COMPAT, ["-ec", script], pod + own).ready()
    replica.awaits_key(f"AUTH {PASSWORD}")
    probe = 'REDISCLI_AUTH=$(<"$REDIS_PASSWORD_FILE") timeout -s 15 30 redis-cli -h localhost ping | awk "{print \\$1}"'
    assert replica.run("/bin/bash", "-ec", probe) == (0, "PONG")
    until("the probe's orphan is collected", lambda: "timeout" not in replica.run("ps")[1])
    # With `useHostnames=false`, the chart's start script resolves the pod's name.
    assert "127.0.0.1" in replica.run("sh", "-c", "getent hosts localhost | awk '{print $1}'")[1].split()
    assert replica.run("getent", "hosts", "")[0] == 2 and replica.run("getent", "passwd", "root")[0] == 1


def cluster_tools(podman: Podman) -> None:
    command = ["redis-server", "--cluster-enabled", "yes", "--requirepass", PASSWORD, "--masterauth", PASSWORD]
    nodes = [Container(podman, COMPAT, command, [f"--env=REDISCLI_AUTH={PASSWORD}"]).ready() for _ in range(6)]
    addresses = " ".join(f"{node.address}:6379" for node in nodes)
    status, text = nodes[0].run("sh", "-c", f"echo yes | redis-cli --cluster create {addresses} --cluster-replicas 1")
    assert status == 0 and "6 nodes, 3 shards" in text, text
    assert nodes[0].run("redis-cli", "-c", "set", "key", "1") == (0, "OK")
    assert "sound" in nodes[0].run("sh", "-c", "redis-cli --rdb /tmp/copy.rdb && redis-check-rdb /tmp/copy.rdb")[1]


def other_users(podman: Podman) -> None:
    few_capabilities = ["--cap-drop=ALL", "--cap-add=SETUID,SETGID,DAC_OVERRIDE"]
    for flags, user in (["--user=1000"], 1000), (["--user=redis", *HARDENED], 999), (few_capabilities, 999):
        server = Container(podman, COMPAT, AOF, flags).ready()
        assert server.users() == {user}
        server.keeps_data()
    assert "--user 999" in Container(podman, COMPAT, AOF, HARDENED).refusal()


def released(podman: Podman) -> None:
    assert podman.must("inspect", "--format={{.Config.User}}", RELEASED) == "999:999"
    server = Container(podman, RELEASED, [], ["--env=REDIS_PASSWORD=unused"]).ready()
    assert all(server.ask("PING", source=source).startswith("-DENIED") for source in (NEIGHBOUR, STRANGER))
    assert server.run("redis-cli", "ping") == server.run("valkey-cli", "ping") == server.run("larder", "cli", "ping") == (0, "PONG")
    assert server.run("sh", "-c", "true")[0] != 0
    folder = volume_with_data(podman, 999, 999, *AOF)
    (folder / "appendonlydir").rename(folder / "appendonlydir.diverged")
    server = Container(podman, RELEASED, [], [f"--volume={folder}:/data"]).ready()
    assert server.run("larder", "discard-aof", "appendonlydir.diverged", "--yes")[0] == 0 and not list(folder.glob("*.diverged"))
    for image in RELEASED, COMPAT:
        version = podman.must("inspect", '--format={{index .Labels "org.opencontainers.image.version"}}', image)
        assert f"(Larder {version})" in server.run("redis-cli", "--version")[1]
    # Without any CA, the error would come before the attempt to connect.
    for image in RELEASED, COMPAT:
        assert "connection refused" in Container(podman, image, ["redis-cli", "--tls", "ping"]).refusal()
    profile = podman.folder / "seccomp.json"
    profile.write_text('{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": ["io_uring_setup"], "action": "SCMP_ACT_ERRNO"}]}')
    server = Container(podman, RELEASED, [*AOF, "--protected-mode", "no"], [*HARDENED, f"--security-opt=seccomp={profile}"]).ready()
    server.keeps_data()
    assert server.users() == {999} and "io_uring:refused" in server.run("redis-cli", "info", "server")[1]
    own_user = ["--user=1000", f"--volume={podman.volume(1000)}:/data", *HARDENED]
    Container(podman, RELEASED, [*AOF, "--requirepass", PASSWORD], own_user).ready().needs_password()


CASES: list[Callable[[Podman], None]] = [
    without_password,
    health_checks,
    shell_commands,
    other_programs,
    configuration_files,
    volumes,
    variables,
    bitnami_compose,
    bitnami_chart,
    cluster_tools,
    other_users,
    released,
]


def describe(podman: Podman, image: str) -> dict[str, object]:
    """The configuration and the files of an image. The contents of some files depend on the compiler, or on Debian's updates."""
    varying = ("usr/bin/", "etc/ssl/", "usr/share/doc/bash-static/", "usr/share/doc/busybox-static/", "usr/share/doc/ca-certificates/")
    found: dict[str, object] = dict(json.loads(podman.must("inspect", image))[0]["Config"])
    podman.must("export", "--output", podman.folder / "files.tar", podman.must("create", "--network=none", image))
    with tarfile.open(podman.folder / "files.tar") as files:
        for file in files:
            reader = files.extractfile(file) if file.isfile() and not file.name.startswith(varying) else None
            found[file.name] = (file.type, oct(file.mode), file.uid, file.gid, file.linkname, reader and hashlib.sha256(reader.read()).hexdigest())
    return found


def replace_image(podman: Podman, tag: str, saved: Path) -> None:
    expected = describe(podman, tag)
    podman.must("tag", podman.must("load", "--quiet", "--input", saved).split()[-1], tag)
    found = describe(podman, tag)
    differences = {name: (expected.get(name), found.get(name)) for name in expected | found if expected.get(name) != found.get(name)}
    assert not differences, differences
    print(f"{tag}: equal in {len(found)} files and settings")


def main(packages: str, *names: str) -> None:
    saved = None
    if names[:1] == ("--saved",):
        saved, names = Path(names[1]), names[2:]
    assert set(names) <= {case.__name__ for case in CASES}, f"the cases are: {' '.join(case.__name__ for case in CASES)}"
    folder = Path(tempfile.mkdtemp(prefix="larder-image-"))
    # Unmounting it also takes the runtime's own mounts away.
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", folder], check=True)
    try:
        podman = Podman(folder)
        for tag, name in (RELEASED, "image"), (COMPAT, "image-compat"):
            podman.must("build", "--tag", tag, "--file", Path(packages, name, "Containerfile"), Path(packages, name))
            if saved:
                replace_image(podman, tag, saved / f"{name}.tar")
        for case in CASES:
            if not names or case.__name__ in names:
                case(podman)
                podman.must("rm", "--all", "--force", "--volumes", "--time=0")
                print(f"{case.__name__}: passed")
    finally:
        subprocess.run(["umount", "--lazy", folder], check=True)
        shutil.rmtree(folder)


if __name__ == "__main__":
    main(*sys.argv[1:])
