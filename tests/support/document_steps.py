"""Parses the Markdown pages into the steps that a reader follows: commands, expected output, files and edits.

CONTRIBUTING.md describes the conventions:

- An `sh` block has one command per line. `# exit N` marks a command whose exit status is not 0.
- A `text` block directly after an `sh` block has lines of the expected output.
- A block after a sentence that ends with a file name, as in "Save this as `plan.toml`:", is the content of that file.
- A `diff` block is an edit to the one file that contains its old lines, or to the file that such a sentence names.

A *chancy* command should show a violation on real nodes, whose timing no seed fixes. A *rediscovery* looks for a bug of
another store. Its failure is no defect of Splitbrain, so `benchmarks/rediscovery.py` runs it instead of the tests.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass

from docs.site.pages import read_pages
from tests.support.source_tree import ROOT

CODE_BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
TRAILING_FILE_NAME = re.compile(r"`([\w.-]+\.\w+)`:\s*\Z")
INLINE_COMMAND = re.compile(r"`((?:\./splitbrain|\.venv\S*/python) [^`]+)`")
SHELL_COMMENT = re.compile(r"\s+#\s*(?:exit (\d))?.*$")
REAL_RUN = re.compile(
    r"splitbrain (run|campaign|compare|repeat|replay .*--(budget|cluster))\b(?!.*--cluster sim)|/pytest "
)
OTHER_STORE = re.compile(r"--system (?!splitbrain\b)(examples/|[\w-]+(\s|$))|splitbrain repeat ")
FINDINGS_PREFIX = "docs/findings"

PAGES = read_pages(ROOT)


@dataclass(frozen=True)
class Command:
    text: str
    exit_status: int = 0

    @property
    def is_chancy(self) -> bool:
        return self.exit_status == 1 and REAL_RUN.search(self.text) is not None

    def is_rediscovery(self, page: str) -> bool:
        """Among the findings, every command is part of one: as its set-up, its reproducer or its control."""
        return page.startswith(FINDINGS_PREFIX) or (self.is_chancy and OTHER_STORE.search(self.text) is not None)


@dataclass(frozen=True)
class ExpectedOutput:
    """Lines that the commands since the previous `ExpectedOutput` must have printed."""

    lines: tuple[str, ...]
    command_count: int  # in the block before it


@dataclass(frozen=True)
class NewFile:
    name: str
    content: str


@dataclass(frozen=True)
class FileEdit:
    old: str
    new: str
    name: str | None


Step = Command | ExpectedOutput | NewFile | FileEdit


def parse_steps(page_text: str) -> Iterator[Step]:
    previous_end = 0
    commands: list[Command] = []
    for block in CODE_BLOCK.finditer(page_text):
        prose = page_text[previous_end : block.start()]
        yield from _parse_inline_commands(prose)
        language, content = block.groups()
        if language == "sh":
            commands = list(_parse_shell_block(content))
            yield from commands
        elif language == "text" and commands and not prose.strip():
            yield ExpectedOutput(tuple(line for line in content.splitlines() if line.strip(" .")), len(commands))
        elif language == "diff":
            file_name = TRAILING_FILE_NAME.search(prose)
            yield FileEdit(_side_of_diff(content, "-"), _side_of_diff(content, "+"), file_name and file_name[1])
        elif file_name := TRAILING_FILE_NAME.search(prose):
            yield NewFile(file_name[1], content)
        previous_end = block.end()
        if language != "sh":
            commands = []
    yield from _parse_inline_commands(page_text[previous_end:])


def list_commands(page: str) -> list[Command]:
    return [step for step in parse_steps(PAGES[page]) if isinstance(step, Command)]


def _parse_inline_commands(prose: str) -> Iterator[Command]:
    for command in INLINE_COMMAND.findall(prose):
        yield from _parse_shell_block(command.replace("\\|", "|"))


def _parse_shell_block(block: str) -> Iterator[Command]:
    for line in block.replace("\\\n", " ").splitlines():
        comment = SHELL_COMMENT.search(f" {line}")
        if text := SHELL_COMMENT.sub("", f" {line}").strip():
            yield Command(text, int(comment[1] or 0) if comment else 0)


def _side_of_diff(diff: str, sign: str) -> str:
    """Returns the old text of a diff for the sign "-", and the new text for "+"."""
    return "".join(f"{line[1:]}\n" for line in diff.splitlines() if line[:1] in {sign, " ", ""})
