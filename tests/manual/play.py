"""Plays the blocks of a series of pages. main.py starts it, with a folder, the tier, and the pages' names."""

import sys
from pathlib import Path

import proofs
import scenes
from pages import Block, blocks
from stage import Stage


def play(stage: Stage, block: Block, is_deployed: bool) -> None:
    given = block.words("given")
    if is_deployed:
        assert given[:1] == ["deployed"], "a later page of a series must begin with the scene `deployed`"
        del given[0]
    elif given:
        stage.reset()
    for name in given:
        getattr(scenes, name)(stage)
    stage.play(block)
    for name in block.words("then"):
        getattr(proofs, name)(stage, block)


def main() -> None:
    folder, tier, *pages = sys.argv[1:]
    stage = Stage(Path(folder))
    for page in pages:
        for number, block in enumerate(block for block in blocks(page) if block.is_played(tier == "long")):
            try:
                play(stage, block, is_deployed=number == 0 and page != pages[0])
            except Exception:
                print(f"FAILED {block.place}", flush=True)
                raise
        print(f"{page}.md works", flush=True)


if __name__ == "__main__":
    main()
