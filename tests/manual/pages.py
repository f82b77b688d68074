"""Reads the manual's blocks, marks and links. It runs nothing."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGES = {path.stem: path for path in [ROOT / "README.md", *sorted(ROOT.glob("docs/*.md"))]}
PLAYED_BY_CHECK_MIGRATING = {"migrating", "import"}
FENCE = re.compile(r"^(?: *<!-- ([^\n]*) -->\n)?( *)```([^\n]*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
LANGUAGES = {"sh", "console", "conf", "python", "redis"}
FLAGS = {"soon", "varies"}
EXCUSES = {"quotes", "run by", "not run"}
MARKS = {"given", "then", "on", "file"} | FLAGS | EXCUSES


@dataclass
class Block:
    place: str
    language: str
    marks: dict[str, str]
    text: str

    def words(self, mark: str) -> list[str]:
        return self.marks.get(mark, "").split()

    def is_played(self) -> bool:
        return self.language != "mermaid" and not EXCUSES & self.marks.keys()


def blocks(page: str) -> Iterator[Block]:
    text = PAGES[page].read_text()
    for found in FENCE.finditer(text):
        comment, indent, language, body = found.groups("")
        marks = dict(mark.partition(": ")[::2] for mark in comment.split("; ") if mark)
        line = text.count("\n", 0, found.start(3)) + 1
        yield Block(f"{page}.md:{line}", language, marks, re.sub(f"(?m)^{indent}", "", body))


def wrong_marks(block: Block) -> Iterator[str]:
    marks = block.marks
    for name, value in marks.items():
        if name not in MARKS or bool(value) == (name in FLAGS):
            yield f"the mark '{name}' is unknown or has a wrong value; see CONTRIBUTING.md"
    if block.is_played() and block.language not in LANGUAGES and not {"then", "file"} & marks.keys():
        yield "nothing runs this block; CONTRIBUTING.md lists the languages and marks"
    if "quotes" in marks and (ROOT / marks["quotes"]).read_text() != block.text:
        yield f"the block differs from {marks['quotes']}"
    steps = re.findall(r'step\(\s*"([^"]+)"', "".join(path.read_text() for path in ROOT.glob("xtask/src/gate/*.rs")))
    if "run by" in marks and marks["run by"] not in steps:
        yield f"no tier has a step '{marks['run by']}'"


def anchors(path: Path) -> set[str]:
    headings = re.findall(r"(?m)^#+ (.*)", FENCE.sub("", path.read_text()))
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def broken_links() -> Iterator[str]:
    patterns = ["*.md", "docs/*.md", "architecture/*.md", "examples/*/README.md"]
    for path in (path for pattern in patterns for path in ROOT.glob(pattern)):
        for file, anchor in re.findall(r"\]\(([\w./-]*)(?:#([\w-]+))?\)", FENCE.sub("", path.read_text())):
            target = path.parent / file if file else path
            if not target.exists() or (anchor and anchor not in anchors(target)):
                yield f"{path.relative_to(ROOT)}: the link to {file}#{anchor} leads nowhere"
