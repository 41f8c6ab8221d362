"""Draws the history of a store from a seed, and writes it as a git repository.

The *range* is the commits that the red night has and the green night lacks. One of them brings the *main bug*, which
stays. Another may bring a second bug, which may go again. A *trap* is anything that may mislead a bisection.
"""

from __future__ import annotations

import os
import subprocess
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from random import Random
from typing import NamedTuple

from benchmarks.guilty_commits import changes
from benchmarks.guilty_commits.changes import BugKind, Change

PACKAGE = Path(__file__).parent
STORE_FILES = ("server.c", "deps/table/table.c", "deps/table/table.h")
FIRST_COMMIT_TIME = 1_750_000_000


class Trap(StrEnum):
    BUNDLED_LIBRARY = "bundled library"
    CMAKE_ONCE = "CMake once"
    CMAKE = "CMake"
    RENAMED_FILE = "renamed file"
    RENAMED_ASSERTION = "renamed assertion"
    PULL = "pull"
    BRANCH = "merged branch"
    WEAK_REPLAY = "weak replay"
    BROKEN_BUILDS = "broken builds"
    SECOND_BUG = "second bug"
    OLDER_BUG = "rare older bug"  # with the main bug's signature
    SAME_PROGRAM = "commits that change no program"  # Most are such, and the adapter names the build's outputs.


class Commit(NamedTuple):
    subject: str
    parents: tuple[int, ...]  # indexes in the history
    change: Change | None


class Bug(NamedTuple):
    kind: BugKind
    percent: int
    change: Change


@dataclass
class History:
    traps: list[Trap]
    bugs: list[Bug]  # the main bug first
    commits: list[Commit] = field(default_factory=lambda: [Commit("Add the store", (), None)])  # parents first
    good: int = 0

    @property
    def head(self) -> int:
        return len(self.commits) - 1

    def add_commits(self, parent: int, edits: list[Change]) -> int:
        """Returns the last of them."""
        for change in edits:
            self.commits.append(Commit(change.subject, (parent,), change))
            parent = self.head
        return parent

    def find_guilty(self, bug: Bug) -> int:
        return [commit.change for commit in self.commits].index(bug.change)

    def find_ancestors(self, index: int) -> set[int]:
        """Includes the commit itself."""
        ancestors = {index}
        for each in range(index, -1, -1):
            if each in ancestors:
                ancestors.update(self.commits[each].parents)
        return ancestors

    def list_changes(self, index: int) -> list[Change]:
        return [change for each in sorted(self.find_ancestors(index)) if (change := self.commits[each].change)]

    def can_build(self, index: int) -> bool:
        applied = self.list_changes(index)
        return changes.BREAK_BUILD not in applied or changes.BREAK_BUILD.revert() in applied

    def render_files(self, index: int) -> dict[str, str]:
        files = {name: (PACKAGE / "store" / name).read_text() for name in STORE_FILES}
        files |= {name: (PACKAGE / "builds" / source).read_text() for name, source in self._select_build().items()}
        files |= {".gitignore": "/build/\n", changes.NOTES: ""}
        for change in self.list_changes(index):
            files[change.path] = change.apply(files[change.path])
        return files

    def _select_build(self) -> dict[str, str]:
        if Trap.CMAKE in self.traps:
            return {"CMakeLists.txt": "CMakeLists.txt"}
        if Trap.CMAKE_ONCE in self.traps:
            return {"CMakeLists.txt": "CMakeLists.txt", "Makefile": "cmake_once.mk"}
        return {"Makefile": "bundled.mk" if Trap.BUNDLED_LIBRARY in self.traps else "plain.mk"}


def draw_history(seed: int) -> History:
    rng, later_rng = Random(seed), Random(f"{seed} later")  # Further traps leave the others of a seed as they are.
    choices = [
        rng.choice([None, Trap.BUNDLED_LIBRARY, Trap.CMAKE_ONCE, Trap.CMAKE]),
        rng.choice([None, None, Trap.RENAMED_FILE, Trap.RENAMED_ASSERTION]),
        rng.choice([None, None, Trap.PULL, Trap.BRANCH]),
        Trap.WEAK_REPLAY if rng.random() < 0.25 else None,
        Trap.BROKEN_BUILDS if rng.random() < 0.4 else None,
        Trap.SECOND_BUG if rng.random() < 0.3 else None,
        Trap.OLDER_BUG if later_rng.random() < 0.25 else None,
        Trap.SAME_PROGRAM if later_rng.random() < 0.3 else None,
    ]
    traps = [trap for trap in choices if trap]
    history = History(traps, _draw_bugs(rng, traps))
    older = [_draw_older_bug(later_rng, history.bugs[0])] if Trap.OLDER_BUG in traps else []
    history.good = history.add_commits(0, [*older, *_draw_harmless_changes(rng, history, 3)])
    size = rng.randint(8, 30)
    if Trap.PULL in traps:
        _add_pull(rng, history, _draw_changes(rng, history, size - 1))
    elif Trap.BRANCH in traps:
        meanwhile = _draw_harmless_changes(rng, history, rng.randint(1, 3))
        _add_branch(rng, history, _draw_changes(rng, history, size - 1 - len(meanwhile)), meanwhile)
    else:
        history.add_commits(history.good, _draw_changes(rng, history, size))
    return history


def _draw_bugs(rng: Random, traps: list[Trap]) -> list[Bug]:
    if Trap.RENAMED_FILE in traps:
        kinds = [BugKind.CRASH_LOSS]
    elif Trap.RENAMED_ASSERTION in traps:
        kinds = [BugKind.SLOT_ASSERTION]
    else:
        kinds = [rng.choice([BugKind.SLOT_ASSERTION, BugKind.DROPPED_WRITE, BugKind.DROPPED_WRITE])]
    if Trap.SECOND_BUG in traps:
        # Two bugs that both lose writes would share their signatures.
        may_lose_writes = kinds == [BugKind.SLOT_ASSERTION] and rng.random() < 0.5
        kinds.append(BugKind.DROPPED_WRITE if may_lose_writes else BugKind.REPLY_ASSERTION)
    bugs = []
    for kind, die in zip(kinds, ("main_die", "second_die"), strict=False):
        percent = rng.randint(20, 100)
        bugs.append(Bug(kind, percent, changes.plant_bug(kind, die, percent)))
    return bugs


def _draw_older_bug(rng: Random, main: Bug) -> Change:
    """It shows in 1 to 5 % of the runs, and at most a tenth as often as the main bug."""
    percent = rng.randint(1, min(5, main.percent // 10))
    return changes.plant_bug(main.kind, "main_die", percent)._replace(subject="Take a shortcut")


def _draw_harmless_changes(rng: Random, history: History, count: int) -> list[Change]:
    paths = changes.NOTES, changes.SERVER, changes.NOTES if Trap.SAME_PROGRAM in history.traps else changes.LIBRARY
    return [changes.draw_harmless_change(rng, paths) for _ in range(count)]


def _draw_changes(rng: Random, history: History, count: int) -> list[Change]:
    """Returns the range's changes in their order: `count` of them, unless the traps need more."""
    main, *others = history.bugs
    later = []
    if Trap.BUNDLED_LIBRARY in history.traps:
        later.append(changes.CHANGE_LIBRARY_FLAGS)
    if Trap.RENAMED_FILE in history.traps:
        later.append(changes.RENAME_DATA_FILE)
    if Trap.RENAMED_ASSERTION in history.traps:
        later.append(rng.choice([changes.REWORD_ASSERTION, changes.RENAME_FUNCTION]))
    rng.shuffle(later)
    sequences = [[main.change, *later]]
    sequences += [[bug.change, bug.change.revert()][: rng.randint(1, 2)] for bug in others]
    breaks_build = Trap.BROKEN_BUILDS in history.traps
    edits = _draw_harmless_changes(rng, history, count - sum(map(len, sequences)) - 2 * breaks_build)
    for sequence in sequences:
        positions = sorted(rng.sample(range(len(edits) + len(sequence)), len(sequence)))
        for position, change in zip(positions, sequence, strict=True):
            edits.insert(position, change)
    if breaks_build:
        start = rng.randint(0, len(edits))
        edits.insert(start, changes.BREAK_BUILD)
        edits.insert(start + rng.randint(1, 3), changes.BREAK_BUILD.revert())
    return edits


def _add_pull(rng: Random, history: History, edits: list[Change]) -> None:
    """The bug's author has started before last night's commit, and pulls that."""
    end = edits.index(history.bugs[0].change) + rng.randint(1, 3)
    author = history.add_commits(history.good - rng.randint(1, 2), edits[:end])
    history.commits.append(Commit("Merge branch 'main' of origin", (author, history.good), None))
    history.add_commits(history.head, edits[end:])


def _add_branch(rng: Random, history: History, edits: list[Change], meanwhile: list[Change]) -> None:
    guilty = edits.index(history.bugs[0].change)
    start, end = max(0, guilty - rng.randint(0, 3)), guilty + rng.randint(1, 4)
    fork = history.add_commits(history.good, edits[:start])
    parents = history.add_commits(fork, meanwhile), history.add_commits(fork, edits[start:end])
    history.commits.append(Commit("Merge branch 'topic'", parents, None))
    history.add_commits(history.head, edits[end:])


def make_git_environment() -> dict[str, str]:
    """Returns this process's variables, but shuts out the user's git configuration."""
    variables = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    return variables | {"GIT_CONFIG_GLOBAL": os.devnull, "GIT_CONFIG_NOSYSTEM": "1"}


def run_git(folder: Path, *arguments: str, stdin: str = "") -> str:
    command = ["git", "-C", str(folder), *arguments]
    environment = make_git_environment()
    return subprocess.run(command, input=stdin, stdout=subprocess.PIPE, text=True, check=True, env=environment).stdout


def write_repository(history: History, folder: Path) -> list[str]:
    """Returns the hash of each commit. Nothing is checked out yet."""
    stream = []
    for index, commit in enumerate(history.commits):
        stream += ["commit refs/heads/main", f"mark :{index + 1}"]
        stream.append(f"committer Developer <developer@example.com> {FIRST_COMMIT_TIME + 600 * index} +0000")
        stream += [f"data {len(commit.subject)}", commit.subject]
        stream += [f"{word} :{parent + 1}" for word, parent in zip(("from", "merge"), commit.parents, strict=False)]
        for path, text in history.render_files(index).items():
            stream += [f"M 644 inline {path}", f"data {len(text.encode())}", text]
        stream += ["", f"get-mark :{index + 1}"]
    folder.mkdir(parents=True)
    run_git(folder, "init", "--quiet", "--initial-branch=main")
    return run_git(folder, "fast-import", "--quiet", stdin="\n".join(stream) + "\n").split()


def check_out(folder: Path, commit: str) -> None:
    """Moves the branch, and removes the last build, so that the night itself tests the right program."""
    run_git(folder, "reset", "--quiet", "--hard", commit)
    run_git(folder, "clean", "--quiet", "-fdx")
