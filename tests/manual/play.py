"""Plays the blocks of one page. main.py starts it, with the page's name, a folder, and perhaps `--long`."""

import sys
from pathlib import Path

import proofs
import scenes
from pages import blocks
from stage import Stage

page, folder, *flags = sys.argv[1:]
stage = Stage(Path(folder))
for block in blocks(page):
    if not block.is_played("--long" in flags):
        continue
    try:
        if "given" in block.marks:
            stage.reset()
        for name in block.words("given"):
            getattr(scenes, name)(stage)
        stage.play(block)
        for name in block.words("then"):
            getattr(proofs, name)(stage, block)
    except Exception:
        print(f"FAILED {block.place}", flush=True)
        raise
print(f"{page}.md works")
