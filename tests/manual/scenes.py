"""What a page assumes before a block. The mark `given` names these functions."""

import shlex
from pathlib import Path

from pages import Block, blocks
from stage import Stage, eventually


def _block(page: str, part: str) -> Block:
    return next(block for block in blocks(page) if part in block.text)


def _by_hand(part: str) -> Block:
    return _block("reference/by-hand", part)


def nothing(_stage: Stage) -> None:
    """The reader has stopped the servers of earlier blocks."""


def server(stage: Stage) -> None:
    stage.serve("larder server")


def up(stage: Stage) -> None:
    stage.run('mkdir -p target/release; ln -s "$(command -v larder)" target/release')
    stage.serve("larder up")


def hosts(stage: Stage) -> None:
    """Six machines that `ssh` reaches. host.sh stands in for their package manager and for systemd."""
    script = shlex.quote(str(Path(__file__).with_name("host.sh")))
    cases = "".join(f'10.0.0.{it}) exec {shlex.join(stage.enter(it))} sh {script} "$@";;\n' for it in range(1, 7))
    ssh = stage.folder / "bin/ssh"
    ssh.write_text(f"#!/bin/sh\ncase $1 in\n{cases}esac\nexit 255\n")
    ssh.chmod(0o755)


def created(stage: Stage) -> None:
    """The cluster of `larder init`."""
    hosts(stage)
    stage.play(_block("operate/deploy", "larder init"))


def deployed(stage: Stage) -> None:
    """That cluster behind the proxy, with its profile in the environment."""
    created(stage)
    stage.play(_block("operate/deploy", "larder proxy"))
    stage.play(_block("operate/deploy", "export LARDER_PROFILE"))


def application(stage: Stage) -> None:
    stage.play(_block("apps/connect", "export LARDER_URL"))


def rotated(stage: Stage) -> None:
    """The cluster holds a key, and its nodes' files have outdated passwords."""
    stage.run("larder cli set kept value")
    for user in "default", "node":
        stage.play(_block("operate/users-and-options", f"--for-user {user}"))


def nodes(stage: Stage) -> None:
    stage.play(_by_hand("> secrets.env"))
    stage.play(_by_hand("larder server"))
    stage.run("export LARDER_USER=larder")


def recommended(stage: Stage) -> None:
    """The set-up by hand, which has no TLS."""
    nodes(stage)
    stage.play(_by_hand("larder cluster apply 10."))
    eventually(lambda: stage.run("larder cluster status 10.0.0.1:7000"))


def spares(stage: Stage) -> None:
    stage.play(_by_hand("larder server"), [4, 5, 6])


def keys(stage: Stage) -> None:
    stage.run("larder cli 10.0.0.1:6379 mset $(seq -f 'page:%g text' 1000)")


def data_files(stage: Stage) -> None:
    stage.serve("larder server --appendonly yes --dbfilename backup.rdb")
    stage.run("larder cli set greeting hello")
    eventually(lambda: stage.run("larder cli shutdown"))
    stage.servers[-1][1].wait()


def memcached_file(_stage: Stage) -> None:
    Path("/etc/memcached.conf").write_text("-m 64\n-p 11211\n-l 127.0.0.1\n")


def regions(stage: Stage) -> None:
    for number, name in enumerate(["eu", "us", "asia"], 1):
        stage.run(f"echo 10.0.0.{number} cache.{name}.example >> /etc/hosts; export LARDER_PASSWORD=secret")
        stage.serve("larder server --bind '*' --dir /var/lib/larder --requirepass secret --masterauth secret", number)


def flushed(stage: Stage) -> None:
    """The cluster was flushed between two writes, and the reader has found the offset."""
    stage.run("larder cli set before 1; larder cli flushall; larder cli set after 1")
    manifest = "/var/lib/larder/appendonlydir/appendonly.aof.manifest"
    offset = f"ssh 10.0.0.1 sudo larder check {manifest} | sed -n 's/.*at offset \\([0-9]*\\).*/\\1/p' | tail -n 1 | grep ."
    eventually(lambda: stage.run(f"ssh 10.0.0.1 sudo grep -rq after /var/lib/larder/appendonlydir; OFFSET=$({offset}); export OFFSET"))
