"""Reads the manual's blocks, marks and links. It runs nothing."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
# The program writes these, and their blocks are no examples.
GENERATED = {DOCS / f"reference/{name}.md" for name in ("commands", "options", "command-line", "metrics", "findings")}
PAGES = {"README": ROOT / "README.md"}
PAGES |= {str(path.relative_to(DOCS).with_suffix("")): path for path in sorted(DOCS.glob("*/*.md")) if path not in GENERATED}
PLAYED_BY_CHECK_MIGRATING = {"migrate/from-redis", "migrate/in-place", "reference/import"}
FENCE = re.compile(r"^(?: *<!-- ([^\n]*) -->\n)?( *)```([^\n]*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
LANGUAGES = {"sh", "console", "conf", "redis", "python", "js", "ruby", "php", "java"}
FLAGS = {"soon", "varies", "long"}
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

    def is_played(self, long: bool = True) -> bool:
        return not EXCUSES & self.marks.keys() and (long or "long" not in self.marks)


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
            yield f"the mark '{name}' is unknown or has a wrong value; see contributing/manual.md"
    if block.is_played() and block.language not in LANGUAGES and not {"then", "file"} & marks.keys():
        yield "nothing runs this block; contributing/manual.md lists the languages and marks"
    if "quotes" in marks and (ROOT / marks["quotes"]).read_text() != block.text:
        yield f"the block differs from {marks['quotes']}"
    steps = re.findall(r'step\(\s*"([^"]+)"', "".join(path.read_text() for path in ROOT.glob("xtask/src/gate/*.rs")))
    if "run by" in marks and marks["run by"] not in steps:
        yield f"no tier has a step '{marks['run by']}'"


def anchors(path: Path) -> set[str]:
    headings = re.findall(r"(?m)^#+ (.*)", FENCE.sub("", path.read_text()))
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def broken_links() -> Iterator[str]:
    patterns = ["*.md", "docs/**/*.md", "architecture/**/*.md", "contributing/*.md", "tests/*.md"]
    patterns += [f"{folder}/*/README.md" for folder in ("examples", "clients", "tests", "xtask")]
    for path in (path for pattern in patterns for path in ROOT.glob(pattern)):
        for file, anchor in re.findall(r"\]\(([\w./-]*)(?:#([\w-]+))?\)", FENCE.sub("", path.read_text())):
            target = path.parent / file if file else path
            if not target.exists() or (anchor and anchor not in anchors(target)):
                yield f"{path.relative_to(ROOT)}: the link to {file}#{anchor} leads nowhere"
            elif path.is_relative_to(DOCS) and not target.resolve().is_relative_to(DOCS):
                yield f"{path.relative_to(ROOT)}: the link to {file} leaves docs/, so the site cannot follow it"


def unlisted_pages() -> Iterator[str]:
    summary = (DOCS / "SUMMARY.md").read_text()
    for path in DOCS.glob("**/*.md"):
        if path.name != "SUMMARY.md" and f"]({path.relative_to(DOCS)})" not in summary:
            yield f"docs/SUMMARY.md does not list {path.relative_to(DOCS)}"
