"""A reader's terminal and machines, inside the namespaces that main.py makes. It knows no page."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from pages import ROOT, Block

PATIENCE = 90
TERMINAL = 100
SERVER = re.compile(r"larder (server|up(?! --detach)|memcached|proxy|--)")
READY = re.compile(r"Ready|\+monitor")
VARYING = re.compile(r"\b[0-9a-f]{8,}\b|\d[\d.,]*(?: ?[KMGT]i?B?\b| B\b)?")
# For each language: the program that runs a block, and the name of the block's file.
INTERPRETERS = {
    "python": (sys.executable, "block.py"),
    "js": ("node", "block.mjs"),
    "ruby": ("ruby", "block.rb"),
    "php": ("php", "block.php"),
    "java": ("java", "Block.java"),
}
PRINTED = re.compile(r"(?m)^ *(?:print|console\.log|puts|echo|System\.out\.println)\b.*  (?:#|//) (.*)")


def eventually(attempt: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while True:
        try:
            attempt()
            return
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


def system(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


def commands(block: Block) -> Iterator[tuple[str, str | None]]:
    """Each command, with the output that the page shows for it."""
    text = block.text.replace("\\\n", "")
    if block.language == "console":
        assert text.startswith("$ "), "a console block begins with a command"
        for part in re.split(r"(?m)^\$ ", text)[1:]:
            command, _, output = part.partition("\n")
            yield command, output
        return
    command = ""
    for line in text.splitlines(keepends=True):
        command += line
        if subprocess.run(["bash", "-nc", command], capture_output=True, check=False).returncode == 0:
            yield command, None
            command = ""
    assert not command, f"incomplete command: {command}"


def compare(shown: str, printed: str, varies: bool) -> None:
    def plain(text: str) -> str:
        return " ".join((VARYING.sub("N", text) if varies else text).split())

    pattern = ".*".join(re.escape(plain(part)) for part in shown.split("..."))
    assert re.fullmatch(pattern, plain(printed)), f"the page shows\n{shown}\nbut the output is\n{printed}"


class Stage:
    def __init__(self, folder: Path) -> None:
        assert os.getpid() == 1, "a stage changes mounts and the network, so it needs its own namespaces"
        self.folder, self.home = folder, folder / "home"
        self.machines: dict[int, list[str]] = {TERMINAL: []}
        self.servers: list[tuple[int, subprocess.Popen[bytes]]] = []
        self.shadow(Path("/etc"), {"larder", "hosts", "memcached.conf"})
        self.shadow(Path("/var/lib"), {"larder"})
        self.shadow(Path("/mnt"), {"ssd"})
        Path("/etc/hosts").write_text("127.0.0.1 localhost\n")
        system(f"""mkdir /etc/larder /var/lib/larder; ip link set lo up; ip link add lan address 02:00:00:00:00:01 up type bridge
                   ip address add 10.0.0.{TERMINAL}/24 dev lan""")
        self.reset()

    def shadow(self, path: Path, own: set[str]) -> None:
        """Makes a system folder writable here only. Its other entries stay visible."""
        real = self.folder / f"real-{path.name}"
        view = self.folder / f"view-{path.name}"
        real.mkdir()
        view.mkdir()
        for entry in path.iterdir():
            if entry.name not in own:
                (view / entry.name).symlink_to(entry.readlink() if entry.is_symlink() else real / entry.name)
        for source, target in (path, real), (view, path):
            subprocess.run(["mount", "--no-mtab", "--rbind", source, target], check=True)

    def reset(self) -> None:
        for daemon in self.home.glob("*.pid"):
            os.kill(int(daemon.read_text()), signal.SIGKILL)
        for _, process in self.servers:
            # `larder up` stops its nodes before it exits.
            process.send_signal(signal.SIGTERM)
        for _, process in self.servers:
            process.wait(PATIENCE)
        self.servers.clear()
        for number in self.machines.keys() - {TERMINAL}:
            system(f"ip link delete to{number}")
            del self.machines[number]
        shutil.rmtree(self.home, ignore_errors=True)
        shutil.copytree(ROOT / "packaging", self.home / "packaging")
        (self.home / ".state").touch()
        # Node's `import` ignores the variable.
        (self.home / "node_modules").symlink_to(os.environ["NODE_PATH"])

    def enter(self, number: int) -> list[str]:
        """The words that run a program on the machine 10.0.0.number, which is made on first use."""
        if number not in self.machines:
            script = "mount -nt tmpfs none /etc/larder; mount -nt tmpfs none /var/lib/larder; echo; exec sleep infinity"
            holder = subprocess.Popen(["unshare", "--net", "--mount", "sh", "-ec", script], stdout=subprocess.PIPE)
            assert holder.stdout and holder.stdout.readline(), "the machine does not start"
            enter = f"nsenter --target {holder.pid} --net --mount"
            system(f"""ip link add to{number} up master lan type veth peer name eth0 netns {holder.pid}; ip neigh flush all
                       {enter} sh -ec 'ip link set lo up; ip link set eth0 up; ip address add 10.0.0.{number}/24 dev eth0'""")
            self.machines[number] = enter.split()
        return self.machines[number]

    def shell(self, script: str, on: int) -> list[str]:
        zone = "abc"[(on - 1) % 3]
        return [*self.enter(on), "bash", "-eo", "pipefail", "-c", f"cd; . ./.state; ZONE={zone}\n{script}"]

    def run(self, command: str, on: int = TERMINAL) -> str:
        shell = self.shell(f"{command}\n{{ export -p; umask -p; }} > ~/.state", on)
        done = subprocess.run(
            shell, input="y\n" * 3, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300, check=False
        )
        assert done.returncode == 0, f"{command}\nexits with {done.returncode}:\n{done.stdout}"
        return done.stdout

    def serve(self, command: str, on: int = TERMINAL) -> Path:
        """Starts a server, and returns its log once it is ready."""
        with tempfile.NamedTemporaryFile(dir=self.folder, delete=False) as file:
            process = subprocess.Popen(self.shell(f"exec {command}", on), stdout=file, stderr=file)
        self.servers.append((on, process))
        log, deadline = Path(file.name), time.monotonic() + PATIENCE
        while not READY.search(log.read_text()):
            assert process.poll() is None and time.monotonic() < deadline, f"{command}\nis not ready:\n{log.read_text()}"
            time.sleep(0.05)
        return log

    def variable(self, name: str) -> str:
        return self.run(f'printf %s "${name}"')

    def type_in(self, block: Block, command: str, shown: str | None, on: int) -> None:
        log = self.serve(command, on) if SERVER.match(command) else None

        def attempt() -> None:
            printed = log.read_text() if log else self.run(command, on)
            if shown is not None:
                compare(shown, printed, "varies" in block.marks)

        if log or "soon" in block.marks:
            eventually(attempt)
        else:
            attempt()

    def play(self, block: Block, machines: list[int] | None = None) -> None:
        interpreter, name = INTERPRETERS.get(block.language, ("", f"block.{block.language}"))
        name = block.marks.get("file", name)
        (self.home / name).write_text(block.text)
        if block.language in ("sh", "console"):
            typed = list(commands(block))
            for on in machines or [int(number) for number in block.words("on")] or [TERMINAL]:
                for command, shown in typed:
                    self.type_in(block, command, shown, on)
        elif block.language == "conf":
            self.run(f"larder check --elsewhere {name}")
        elif interpreter and (block.language == "python" or "file" not in block.marks):
            shown = "\n".join(PRINTED.findall(block.text))
            compare(shown, self.run(shlex.join([interpreter, name])), "varies" in block.marks)
        elif block.language == "redis":
            self.run(f"for node in 10.0.0.{{1,2,3}}:7000; do larder cli $node < {name}; done")
