"""What a page assumes before a block. The mark `given` names these functions."""

import shlex
from pathlib import Path

from pages import Block, blocks
from stage import Stage, eventually


def _deployment(part: str) -> Block:
    return next(block for block in blocks("deployment") if part in block.text)


def nothing(_stage: Stage) -> None:
    """The reader has stopped the servers of earlier blocks."""


def server(stage: Stage) -> None:
    stage.serve("larder server")


def up(stage: Stage) -> None:
    stage.run('mkdir -p target/release; ln -s "$(command -v larder)" target/release')
    stage.serve("larder up")


def hosts(stage: Stage) -> None:
    """Four machines that `ssh` reaches. host.sh stands in for their package manager and for systemd."""
    script = shlex.quote(str(Path(__file__).with_name("host.sh")))
    cases = "".join(f'10.0.0.{it}) exec {shlex.join(stage.enter(it))} sh {script} "$@";;\n' for it in range(1, 5))
    ssh = stage.folder / "bin/ssh"
    ssh.write_text(f"#!/bin/sh\ncase $1 in\n{cases}esac\nexit 255\n")
    ssh.chmod(0o755)


def nodes(stage: Stage) -> None:
    stage.play(_deployment("> secrets.env"))
    stage.play(_deployment("larder server"))
    stage.run("export LARDER_USER=larder")


def recommended(stage: Stage) -> None:
    nodes(stage)
    stage.play(_deployment("larder cluster apply 10."))
    eventually(lambda: stage.run("larder cluster status 10.0.0.1:7000"))


def spares(stage: Stage) -> None:
    stage.play(_deployment("larder server"), [4, 5, 6])


def keys(stage: Stage) -> None:
    stage.run("larder cli 10.0.0.1:6379 mset $(seq -f 'page:%g text' 1000)")


def empty_target(stage: Stage) -> None:
    stage.play(_deployment("larder server"), [9])
    stage.run("larder cluster create 10.0.0.9:7000 --allow-risk")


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
