"""The scenes of `cargo xtask check languages`."""

import argparse

import programs
import replays
import switches
from cluster import deployed

parser = argparse.ArgumentParser()
parser.add_argument("scenes", nargs="*")
parser.add_argument("--failovers", type=int, default=5)
arguments = parser.parse_args()
scenes = arguments.scenes or ["replays", "programs", "switches"]

for name, play in ("replays", replays.play), ("programs", programs.play):
    if name in scenes:
        with deployed(3) as cluster:
            play(cluster)
if "switches" in scenes:
    with deployed(1) as cluster:
        switches.play(cluster, arguments.failovers)
