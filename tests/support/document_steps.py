"""The documents as a reader goes through them: commands, what they print, and the files and changes that a page asks for, in order.

CONTRIBUTING.md describes the form. A block ```sh has one command per line, with `# exit N` after it if its status is not 0; a
block ```text that follows shows lines of its output. A block under a sentence that ends in the name of a file, as in "Save this as
`plan.toml`:", is that file. The lines of a block ```diff with "-" become those with "+" in the file that has them.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass

from tests.support.source_tree import ROOT, kept_files

NOT_DOCUMENTS = re.compile(r"results/|tests/")  # text that a run wrote, and licences of test data
BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
NAMED = re.compile(r"`([\w.-]+\.\w+)`:\s*\Z")
INLINE = re.compile(r"`((?:\./splitbrain|\.venv\S*/python) [^`]+)`")
COMMENT = re.compile(r"\s+#\s*(?:exit (\d))?.*$")

PAGES = {
    place: (ROOT / place).read_text(encoding="utf-8")
    for place in kept_files()
    if place.endswith(".md") and not NOT_DOCUMENTS.match(place)
}


@dataclass(frozen=True)
class Command:
    text: str
    status: int = 0


@dataclass(frozen=True)
class Shown:
    """Lines that the commands since the last one of these have printed."""

    lines: tuple[str, ...]


@dataclass(frozen=True)
class File:
    name: str
    content: str


@dataclass(frozen=True)
class Change:
    old: str
    new: str


Step = Command | Shown | File | Change


def steps(text: str) -> Iterator[Step]:
    """What a reader of a page does and sees, from top to bottom."""
    end, after_commands = 0, False
    for block in BLOCK.finditer(text):
        before = text[end : block.start()]
        yield from inline(before)
        kind, content = block.groups()
        if kind == "sh":
            yield from commands(content)
        elif kind == "text" and after_commands and not before.strip():
            yield Shown(tuple(line for line in content.splitlines() if line.strip(" .")))
        elif kind == "diff":
            yield Change(_side(content, "-"), _side(content, "+"))
        elif named := NAMED.search(before):
            yield File(named[1], content)
        end, after_commands = block.end(), kind == "sh"
    yield from inline(text[end:])


def inline(text: str) -> Iterator[Command]:
    """Whole commands in sentences and tables."""
    for found in INLINE.findall(text):
        yield from commands(found.replace("\\|", "|"))


def commands(block: str) -> Iterator[Command]:
    """The commands of a block of shell lines, without comments."""
    for line in block.replace("\\\n", " ").splitlines():
        comment = COMMENT.search(f" {line}")
        if typed := COMMENT.sub("", f" {line}").strip():
            yield Command(typed, int(comment[1] or 0) if comment else 0)


def _side(change: str, sign: str) -> str:
    """The lines of a change as they were (-) or as they will be (+)."""
    return "".join(f"{line[1:]}\n" for line in change.splitlines() if line[:1] in {sign, " ", ""})


def anchors(text: str) -> set[str]:
    """What a link to a heading of a page can name, as GitHub makes it of the heading."""
    headings = re.findall(r"^#+ (.*)$", BLOCK.sub("", text), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}
