"""A git repository with the sources of a store: its revisions, and one of them built in a folder of its own.

The user's clone is only read. A revision is built beside a copy of the one that was built before it, so that compilers find what has not changed.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import shlex
import shutil
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.process.orphans import cache_folder
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import is_traversable_by_all_users, lock_folder

TOLD_TO_HOOKS = frozenset({"GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_OBJECT_DIRECTORY", "GIT_COMMON_DIR"})
HERE = (".",)
ROOT_CACHE_FOLDER = Path("/var/cache")  # if others may not enter its home
MAX_CACHED_REVISIONS = 10  # revisions that stay built
LAST_LINES = 12
MOST_CHANGES = 50  # files that are named
RESULTS = "results"  # where runs are kept: if that is among the sources, it is none of them


class Repository(msgspec.Struct, frozen=True):
    """`folder` has the sources, and lies in a clone; `whose` names it in messages: "Splitbrain"."""

    folder: Path
    project_name: str
    must_be_top_level: bool = False  # whether it must be the whole clone

    def run_git(self, *words: str, check: bool = True, folder: Path | None = None) -> subprocess.CompletedProcess[str]:
        """Raises `ClusterError` if git fails, unless `check` is off."""
        # Without what git tells its hooks: called from one, we would see the repository of the hook.
        environment = {name: value for name, value in os.environ.items() if name not in TOLD_TO_HOOKS}
        done = subprocess.run(
            ["git", "--no-optional-locks", "-C", str(folder or self.folder), *words],
            env=environment,
            capture_output=True,
            text=True,
            errors="replace",
            check=False,
        )
        if check and done.returncode != 0:
            raise ClusterError(f"git {words[0]} failed: {done.stderr.strip() or done.returncode}")
        return done

    def explain_missing_clone(self) -> str:
        """Why git knows nothing of the folder, "" if it does."""
        inside = self.run_git("rev-parse", "--show-prefix", check=False)
        if inside.returncode:
            return (inside.stderr.strip().splitlines() or ["git does not say why"])[0]
        return "it lies inside another repository" if self.must_be_top_level and inside.stdout.strip() else ""

    def resolve_commit(self, name: str) -> str:
        """The full id of the commit that a user named. Raises `UsageError`, or `ClusterError` without git."""
        if shutil.which("git") is None:
            raise ClusterError(f"the build git:{name} needs git, and there is none on PATH: install it")
        if why := self.explain_missing_clone():
            raise UsageError(
                f"the build git:{name} needs a git clone of {self.project_name}, and {self.folder} is not one: {why}"
            )
        found = self.run_git("rev-parse", "--verify", "--quiet", "--end-of-options", f"{name}^{{commit}}", check=False)
        if found.returncode == 0:
            return found.stdout.strip()
        if self.run_git("rev-parse", "--is-shallow-repository", check=False).stdout.strip() == "true":
            raise UsageError(
                f"there is no revision {name!r} here, and this clone is shallow; get the whole history first:"
                " git fetch --unshallow"
            )
        raise UsageError(
            f"there is no revision {name!r} in {self.folder}, the clone of {self.project_name}; git:<rev> tests the store of that"
            " commit, branch or tag"
        )

    def list_commits(self, good: str, bad: str, parts: Sequence[str] = HERE) -> list[tuple[str, str]]:
        """The commits after `good` up to `bad` that change these parts, oldest first: id and title. Of merges only the main line counts.

        Raises:
            UsageError: there is no such revision, or `bad` does not come after `good`.
        """
        first, last = self.resolve_commit(good), self.resolve_commit(bad)
        if self.run_git("merge-base", "--is-ancestor", first, last, check=False).returncode:
            raise UsageError(f"{bad} does not come after {good}: the good revision must be an ancestor of the bad one")
        form = ("--reverse", "--first-parent", "--format=%H %s", "--no-commit-header")
        lines = self.run_git("rev-list", *form, f"{first}..{last}", "--", *parts).stdout.splitlines()
        return [(each[:40], each[41:]) for each in lines]

    def describe_working_tree(self, parts: Sequence[str] = HERE) -> dict[str, Any]:
        """Revision and dirtiness of the folder; both None where it is no clone or git is missing."""
        if shutil.which("git") is None or (head := self.run_git("rev-parse", "HEAD", check=False)).returncode:
            return {"revision": None, "dirty": None}
        changes = self.run_git("status", "--porcelain", "--", *parts, check=False).stdout.splitlines()
        changes = [each for each in changes if not (each.startswith("?? ") and RESULTS in Path(each[3:]).parts)]
        changed = {"changes": changes[:MOST_CHANGES]} if changes else {}
        return {"revision": head.stdout.strip(), "dirty": bool(changes), **changed}


class BuiltSources(msgspec.Struct, frozen=True):
    """Sources that are ready to be tested. `facts` are kept with the run."""

    folder: Path
    metadata: dict[str, Any]


def build_sources(repository: Repository, build: str, make: Sequence[str], say: Callable[[str], None]) -> BuiltSources:
    """The sources of a build, `current` or `git:<rev>`, once `make` has built them.

    Raises:
        UsageError: there is no such revision, or it cannot be built.
        ClusterError: git is missing or fails.
    """
    kind, _, name = build.partition(":")
    steps = [*make, str(repository.folder)]
    kept = _workshop() / "revisions" / hashlib.sha256("\n".join(steps).encode()).hexdigest()[:16]
    kept.mkdir(parents=True, exist_ok=True)
    if kind != "git":
        with lock_folder(kept, wait=True):
            _build(repository.folder, make, "the store", say)
        return BuiltSources(repository.folder, {**repository.describe_working_tree(), "digest": _digest(repository)})
    commit = repository.resolve_commit(name)
    clone = kept / commit[:20]
    done = clone.with_suffix(".made")  # its time is when the revision was last used
    folder = clone / repository.run_git("rev-parse", "--show-prefix").stdout.strip()
    if not clone.is_dir():  # somebody may have cleaned up
        done.unlink(missing_ok=True)
    if not done.exists():
        with lock_folder(kept, wait=True):
            if not done.exists():  # nobody else has built it meanwhile
                _check_out(repository, commit, clone, say)
                _build(folder, make, f"revision {commit[:12]}", say)
                done.touch()
                _thin_out(kept)
    done.touch()
    return BuiltSources(folder, {"revision": commit, "dirty": False, "digest": commit[:12]})


def _workshop() -> Path:
    """A store may refuse to run as root, and then finds its programs only where others may pass."""
    if (
        os.geteuid()
        or os.environ.get("XDG_CACHE_HOME")
        or is_traversable_by_all_users(Path.home())
        or not os.access(ROOT_CACHE_FOLDER, os.W_OK)
    ):
        return cache_folder()
    return ROOT_CACHE_FOLDER / "splitbrain"


def _check_out(repository: Repository, commit: str, clone: Path, say: Callable[[str], None]) -> None:
    """Makes a clone that borrows the objects of the user's, and has the files of a commit."""
    shutil.rmtree(clone, ignore_errors=True)
    before = sorted(clone.parent.glob("*.made"), key=lambda path: path.stat().st_mtime)
    if before and (last := before[-1].with_suffix("")).is_dir():
        with contextlib.suppress(shutil.Error):  # sockets, and what a running node has just removed
            shutil.copytree(last, clone, symlinks=True)
    else:
        top = repository.run_git("rev-parse", "--show-toplevel").stdout.strip()
        repository.run_git("clone", "--quiet", "--shared", "--no-checkout", top, str(clone))
    objects = repository.folder / repository.run_git("rev-parse", "--git-path", "objects").stdout.strip()
    (clone / ".git/objects/info/alternates").write_text(f"{objects}\n")  # of shallow clones, git copies some
    repository.run_git("checkout", "--quiet", "--force", "--detach", commit, folder=clone)
    repository.run_git("clean", "--quiet", "-ffd", folder=clone)  # what is ignored stays: it is what `make` has made
    if (clone / ".gitmodules").exists():
        say(f"fetching the submodules of revision {commit[:12]}")
        if origin := repository.run_git("config", "remote.origin.url", check=False).stdout.strip():
            repository.run_git(
                "config", "remote.origin.url", origin, folder=clone
            )  # their addresses may be relative to it
        repository.run_git("submodule", "--quiet", "update", "--init", "--recursive", folder=clone)


def _build(folder: Path, make: Sequence[str], what: str, say: Callable[[str], None]) -> None:
    """Runs `make`. Raises `UsageError` with its last lines if it fails."""
    if not make:
        return
    command = shlex.join(make)
    say(f"building {what}: {command}")
    try:
        done = subprocess.run(
            make, cwd=folder, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False
        )
    except OSError as error:
        raise UsageError(f"{what} cannot be built: `{command}` in {folder}: {error.strerror}") from error
    if done.returncode:
        lines = done.stdout.decode(errors="replace").rstrip().splitlines()
        told = "\n".join(["", *lines[-LAST_LINES:]])
        raise UsageError(f"{what} cannot be built: `{command}` ended with {done.returncode} in {folder}{told}")


def _thin_out(kept: Path) -> None:
    """Removes the revisions that were not used for the longest time, but none of the last day: a campaign may need them."""
    by_age = sorted(kept.glob("*.made"), key=lambda path: path.stat().st_mtime)
    fresh = by_age[-1].stat().st_mtime - 86_400
    for done in by_age[:-MAX_CACHED_REVISIONS]:
        if done.stat().st_mtime < fresh:
            done.unlink()
            shutil.rmtree(done.with_suffix(""), ignore_errors=True)


def _digest(repository: Repository) -> str:
    """Names what the folder holds; behind a plus, files that are neither tracked nor ignored, by their size and time. "" where there is no git."""
    tree = repository.run_git("rev-parse", "HEAD:./", check=False)
    if tree.returncode:
        return ""
    tracked = f"{tree.stdout}{repository.run_git('diff', '--binary', 'HEAD', '--', '.').stdout}"
    names = repository.run_git("ls-files", "--others", "--exclude-standard", "-z").stdout.split("\0")
    files = [repository.folder / name for name in names if name and RESULTS not in Path(name).parts]
    others = [f"{file} {file.stat().st_size} {file.stat().st_mtime_ns}" for file in files if file.is_file()]
    parts = [tracked, "\n".join(others)] if others else [tracked]
    return "+".join(hashlib.sha256(part.encode()).hexdigest()[:12] for part in parts)
