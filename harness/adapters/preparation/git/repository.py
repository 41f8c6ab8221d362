"""Reads the user's clone of a store: its commits, and its uncommitted changes. It never changes the clone."""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from splitbrain.harness.adapters.preparation.build_environment import make_environment
from splitbrain.harness.adapters.preparation.git.own_files import select_own_files
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import format_path_as_valid_unicode

WHOLE_FOLDER = (":/",)  # the top folder of the clone, since a store may be built from any of its files
MAX_LISTED_CHANGES = 50
OWNERSHIP_SETTING = "safe.directory"
WITHOUT_HOOKS = ("-c", "core.hooksPath=/dev/null", "-c", "core.fsmonitor=")
# A partial clone would fetch whatever a command lacks. Older versions of git know only the second variable.
WITHOUT_FETCHES = {"GIT_NO_LAZY_FETCH": "1", "GIT_ALLOW_PROTOCOL": "none"}
# For each kind of line of `git status --porcelain=v2`, the number of fields before the path.
STATUS_FIELDS = {"1": 8, "u": 10, "?": 1}
UNTRACKED = "??"


def run_git_in(
    folder: Path, words: Sequence[str], variables: Mapping[str, str], *, check: bool = True
) -> subprocess.CompletedProcess[str]:
    """Decodes the standard output like a file name. With `check`, raises `ClusterError` if git fails."""
    process = subprocess.run(
        ["git", "--no-optional-locks", *WITHOUT_HOOKS, "-C", str(folder), *words],
        env=make_environment(folder) | dict(variables),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        check=False,
    )
    errors = process.stderr.decode(errors="replace")
    if check and process.returncode != 0:
        raise ClusterError(f"git {words[0]} failed: {errors.strip() or process.returncode}")
    return subprocess.CompletedProcess(process.args, process.returncode, os.fsdecode(process.stdout), errors)


class Change(NamedTuple):
    status: str  # as `git status --short` shows it
    path: str  # from the top of the clone


class Repository(msgspec.Struct, frozen=True):
    """A folder with a store's sources inside a git clone."""

    folder: Path
    project_name: str
    """The name of the project in error messages, such as "Splitbrain"."""
    must_be_top_level: bool = False
    """Whether the folder must be the root of the clone."""
    advice: str = ""
    """What to do if the folder is no clone."""

    def run_git(self, *words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a reading command in the store's folder. With `check`, raises `ClusterError` if git fails."""
        process = self.run_git_for_paths(*words, check=check)
        process.stdout = os.fsencode(process.stdout).decode(errors="replace")
        return process

    def run_git_for_paths(self, *words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Like `run_git`, but keeps the bytes that are not UTF-8, so the output may not be printable."""
        try:
            return run_git_in(self.folder, words, WITHOUT_FETCHES, check=check)
        except ClusterError as error:
            if not self.run_git("config", "--get-regexp", r"^remote\..*\.promisor$", check=False).stdout:
                raise
            raise ClusterError(
                f"{error}\n{self.folder} is a partial clone, and Splitbrain never fetches into it"
            ) from error

    def find_path(self, *options: str) -> Path:
        """Returns the path that `git rev-parse` prints for these options."""
        return self.folder / self.run_git_for_paths("rev-parse", *options).stdout.removesuffix("\n")

    def explain_missing_clone(self) -> str | None:
        """Returns why the folder is not a usable git clone, or None if it is one."""
        process = self.run_git("rev-parse", "--show-prefix", check=False)
        if process.returncode:
            if OWNERSHIP_SETTING in process.stderr:  # The further lines have the remedy.
                return " ".join(process.stderr.split())
            return (process.stderr.strip().splitlines() or ["git does not say why"])[0]
        if self.must_be_top_level and process.stdout.strip():
            return "it lies inside another repository"
        return None

    def resolve_commit(self, name: str) -> str:
        """Returns the full hash of a commit, branch or tag.

        Raises `UsageError` if the revision cannot be found, and `ClusterError` if git is not installed.
        """
        if shutil.which("git") is None:
            raise ClusterError(f"the build git:{name} needs git, and there is none on PATH: install it")
        if reason := self.explain_missing_clone():
            if OWNERSHIP_SETTING in reason:
                raise UsageError(f"the build git:{name} needs git to trust the clone of {self.project_name}: {reason}")
            problem = f"the build git:{name} needs a git clone of {self.project_name}, and {self.folder} is not one"
            raise UsageError(f"{problem}: {reason}\n{self.advice}".rstrip())
        process = self.run_git(
            "rev-parse", "--verify", "--quiet", "--end-of-options", f"{name}^{{commit}}", check=False
        )
        if process.returncode == 0:
            return process.stdout.strip()
        if self.run_git("rev-parse", "--is-shallow-repository", check=False).stdout.strip() == "true":
            raise UsageError(
                f"there is no revision {name!r} here, and this clone is shallow; get the whole history first:"
                " git fetch --unshallow"
            )
        raise UsageError(
            f"there is no revision {name!r} in {self.folder}, the clone of {self.project_name}; git:<rev> tests the"
            " store of that commit, branch or tag"
        )

    def list_commits(self, good: str, bad: str, paths: Sequence[str] = ()) -> list[tuple[str, str]]:
        """Returns the hash and subject of each first-parent commit of `bad` that `good` lacks, oldest first.

        After a `git pull`, some of them do not descend from `good`. With `paths`, only the commits that change them
        count.

        Raises `UsageError` if a revision does not exist, or if `good` is not an ancestor of `bad`.
        """
        good_hash, bad_hash = self.resolve_commit(good), self.resolve_commit(bad)
        if self.run_git("merge-base", "--is-ancestor", good_hash, bad_hash, check=False).returncode:
            raise UsageError(f"{bad} does not come after {good}: the good revision must be an ancestor of the bad one")
        options = ("--reverse", "--first-parent", "--format=%H %s", "--no-commit-header")
        output = self.run_git("rev-list", *options, f"{good_hash}..{bad_hash}", "--", *paths).stdout
        lines = (line.partition(" ") for line in output.split("\n") if line)
        return [(commit, subject.replace("\r", " ")) for commit, _, subject in lines]

    def describe_working_tree(self, paths: Sequence[str] = WHOLE_FOLDER) -> dict[str, Any]:
        """Returns a dict that describes the state of the git working tree.

        `revision` is the checked-out commit, and `dirty` says whether there are uncommitted changes. If there are,
        `changes` holds the first lines of `git status`. `revision` and `dirty` are None if git is missing or the folder
        is not a clone.
        """
        if not (head := self._resolve_head("HEAD")):
            return {"revision": None, "dirty": None}
        changes = self.list_changes(paths)
        metadata: dict[str, Any] = {"revision": head.strip(), "dirty": bool(changes)}
        if changes:
            lines = (f"{status} {path}" for status, path in changes[:MAX_LISTED_CHANGES])
            metadata["changes"] = list(map(format_path_as_valid_unicode, lines))
        return metadata

    def hash_working_tree(self) -> str:
        """Returns a hash of the clone's files, or "" outside a git clone.

        If there are untracked files that git does not ignore, a "+" and a second hash are appended. The second hash
        covers the names, sizes and modification times of those files.
        """
        if not (tree := self._resolve_head("HEAD^{tree}")):
            return ""
        top = self.find_path("--show-toplevel")
        tracked, untracked = tree, ""
        for status, path in self.list_changes(WHOLE_FOLDER):
            if status != UNTRACKED:
                tracked += f"{path} {self._describe_content(top / path)}\n"
            elif (top / path).is_file():
                facts = (top / path).stat()
                untracked += f"{path} {facts.st_size} {facts.st_mtime_ns}\n"
        return "+".join(hashlib.sha256(os.fsencode(part)).hexdigest()[:12] for part in (tracked, untracked) if part)

    def _resolve_head(self, name: str) -> str:
        if shutil.which("git") is None:
            return ""
        return self.run_git("rev-parse", "--verify", "--quiet", name, check=False).stdout

    def list_changes(self, paths: Sequence[str]) -> list[Change]:
        """Includes the changes inside submodules, and leaves out Splitbrain's own files."""
        top = self.find_path("--show-toplevel")
        # The options override the user's settings. To detect renames, git would need files that a partial clone lacks.
        options = ("--porcelain=v2", "-z", "--untracked-files=all", "--ignore-submodules=none", "--no-renames")
        changes = []
        for line in self.run_git_for_paths("status", *options, "--", *paths).stdout.split("\0"):
            if line[:1] not in STATUS_FIELDS:
                continue
            kind, *fields, path = line.split(" ", STATUS_FIELDS[line[0]])
            if kind == "?":
                changes.append(Change(UNTRACKED, path))
                continue
            status, submodule_state = fields[:2]
            has_inner_changes = submodule_state.startswith("S") and submodule_state[2:] != ".."
            if has_inner_changes:
                inner = self._open_folder(top / path).list_changes(WHOLE_FOLDER)
                changes += [Change(each.status, f"{path}/{each.path}") for each in inner]
            if not has_inner_changes or status[0] != "." or submodule_state[1] == "C":
                changes.append(Change(status.replace(".", " "), path))
        own_files = select_own_files(top, [each.path for each in changes], self._has_tracked_files)
        return [each for each in changes if each.path not in own_files]

    def _has_tracked_files(self, folder: str) -> bool:
        return folder == "." or bool(self.run_git("ls-files", "--", f":(top,literal){folder}").stdout)

    def _open_folder(self, folder: Path) -> Repository:
        return Repository(folder, self.project_name)

    def _describe_content(self, path: Path) -> str:
        if path.is_symlink():
            return f"link to {path.readlink()}"
        if path.is_dir():  # a submodule
            return self._open_folder(path).run_git("rev-parse", "HEAD", check=False).stdout
        if not path.is_file():
            return "deleted"
        with path.open("rb") as stream:
            return f"{path.stat().st_mode:o} {hashlib.file_digest(stream, 'sha256').hexdigest()}"
