"""Lists the revisions in a store's git repository, and builds a revision in a cached clone.

Each revision is built in a clone of its own, so the user's clone is never changed. A new clone starts as a copy of the
most recently used clone, including its build output. An incremental build then has to redo only what has changed.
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

from splitbrain.harness.cache_directory import cache_folder, select_unused
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import is_traversable_by_all_users, lock_folder

GIT_HOOK_VARIABLES = frozenset({"GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_OBJECT_DIRECTORY", "GIT_COMMON_DIR"})
WHOLE_FOLDER = (".",)
ROOT_CACHE_FOLDER = Path("/var/cache")
BUILD_ERROR_LINES = 12
MAX_LISTED_CHANGES = 50
# Splitbrain may save its runs in this folder of the store's repository. Those files are not counted as source code.
RESULTS_FOLDER = "results"
BUILT_MARKER_SUFFIX = ".made"


class Repository(msgspec.Struct, frozen=True):
    """A folder with a store's sources inside a git clone."""

    folder: Path
    project_name: str
    """The name of the project in error messages, such as "Splitbrain"."""
    must_be_top_level: bool = False
    """Whether the folder must be the root of the clone."""
    advice: str = ""
    """What to do if the folder is no clone."""

    def run_git(self, *words: str, check: bool = True, folder: Path | None = None) -> subprocess.CompletedProcess[str]:
        """Runs git in `folder`, which defaults to the store's source folder.

        With `check`, raises `ClusterError` if git fails.
        """
        # If Splitbrain runs in a git hook, the hook's variables would point git to the wrong repository.
        environment = {name: value for name, value in os.environ.items() if name not in GIT_HOOK_VARIABLES}
        process = subprocess.run(
            ["git", "--no-optional-locks", "-C", str(folder or self.folder), *words],
            env=environment,
            capture_output=True,
            text=True,
            errors="replace",
            check=False,
        )
        if check and process.returncode != 0:
            raise ClusterError(f"git {words[0]} failed: {process.stderr.strip() or process.returncode}")
        return process

    def explain_missing_clone(self) -> str | None:
        """Returns why the folder is not a usable git clone, or None if it is one."""
        process = self.run_git("rev-parse", "--show-prefix", check=False)
        if process.returncode:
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
        """Returns the hash and subject of each first-parent commit of `bad` that descends from `good`, oldest first.

        With `paths`, only the commits that change them count.

        Raises `UsageError` if a revision does not exist, or if `good` is not an ancestor of `bad`.
        """
        good_hash, bad_hash = self.resolve_commit(good), self.resolve_commit(bad)
        if self.run_git("merge-base", "--is-ancestor", good_hash, bad_hash, check=False).returncode:
            raise UsageError(f"{bad} does not come after {good}: the good revision must be an ancestor of the bad one")
        commit_range = f"{good_hash}..{bad_hash}"
        descendants = set(self.run_git("rev-list", "--ancestry-path", commit_range).stdout.split())
        options = ("--reverse", "--first-parent", "--format=%H %s", "--no-commit-header")
        lines = self.run_git("rev-list", *options, commit_range, "--", *paths).stdout.split("\n")
        return [(line[:40], line[41:]) for line in lines if line[:40] in descendants]

    def describe_working_tree(self, paths: Sequence[str] = WHOLE_FOLDER) -> dict[str, Any]:
        """Returns a dict that describes the state of the git working tree.

        `revision` is the checked-out commit, and `dirty` says whether there are uncommitted changes. If there are,
        `changes` holds the first lines of `git status`. `revision` and `dirty` are None if git is missing or the folder
        is not a clone.
        """
        if shutil.which("git") is None or (head := self.run_git("rev-parse", "HEAD", check=False)).returncode:
            return {"revision": None, "dirty": None}
        status = self.run_git("status", "--porcelain", "--", *paths, check=False).stdout.splitlines()
        changes = [line for line in status if not (line.startswith("?? ") and _is_run_result(line[3:]))]
        metadata: dict[str, Any] = {"revision": head.stdout.strip(), "dirty": bool(changes)}
        if changes:
            metadata["changes"] = changes[:MAX_LISTED_CHANGES]
        return metadata


class BuiltSources(msgspec.Struct, frozen=True):
    """The folder in which a store was built, and metadata to save with the run, such as the git revision."""

    folder: Path
    metadata: dict[str, Any]


def build_store_from_source(
    repository: Repository, build: str, build_command: Sequence[str], print_message: Callable[[str], None]
) -> BuiltSources:
    """Builds the store with `build_command`, and returns the folder with the result.

    If `build` is `git:<rev>`, builds that revision in a cached clone. Otherwise, builds the working tree.

    Raises:
        UsageError: there is no such revision, or it cannot be built.
        ClusterError: git is missing or fails.
    """
    kind, _, revision = build.partition(":")
    cache_key = "\n".join([*build_command, str(repository.folder)])
    cache = _build_cache_root() / "revisions" / hashlib.sha256(cache_key.encode()).hexdigest()[:16]
    cache.mkdir(parents=True, exist_ok=True)
    os.utime(cache)
    if kind != "git":
        with lock_folder(cache, wait=True):
            _run_build_command(repository.folder, build_command, "the store", print_message)
        metadata = {**repository.describe_working_tree(), "digest": _hash_working_tree(repository)}
        return BuiltSources(repository.folder, metadata)
    commit = repository.resolve_commit(revision)
    clone = cache / commit[:20]
    # This file marks the revision as built. Its mtime records when the build was last used.
    built_marker = clone.with_suffix(BUILT_MARKER_SUFFIX)
    folder = clone / repository.run_git("rev-parse", "--show-prefix").stdout.strip()
    # If the user has deleted the cached clone, the file that marks the clone as built is out of date.
    if not clone.is_dir():
        built_marker.unlink(missing_ok=True)
    if not built_marker.exists():
        with lock_folder(cache, wait=True):
            if not built_marker.exists():  # Another process may have built the revision while this one waited.
                _check_out_commit(repository, commit, clone, print_message)
                _run_build_command(folder, build_command, f"revision {commit[:12]}", print_message)
                built_marker.touch()
                _evict_old_revisions(cache)
    built_marker.touch()
    return BuiltSources(folder, {"revision": commit, "dirty": False, "digest": commit[:12]})


def _is_run_result(path: str) -> bool:
    return RESULTS_FOLDER in Path(path).parts


def _build_cache_root() -> Path:
    """Returns the folder in which builds of the store are cached. This is normally the user's cache folder.

    Some stores refuse to run as root, so their nodes run as another user, who must be able to read the build. If the
    harness runs as root and root's home folder is private, /var/cache/splitbrain is therefore used instead.
    """
    if (
        os.geteuid() != 0
        or os.environ.get("XDG_CACHE_HOME")
        or is_traversable_by_all_users(Path.home())
        or not os.access(ROOT_CACHE_FOLDER, os.W_OK)
    ):
        return cache_folder()
    return ROOT_CACHE_FOLDER / "splitbrain"


def _list_markers_oldest_first(cache: Path) -> list[Path]:
    return sorted(cache.glob(f"*{BUILT_MARKER_SUFFIX}"), key=lambda path: path.stat().st_mtime)


def _check_out_commit(repository: Repository, commit: str, clone: Path, print_message: Callable[[str], None]) -> None:
    """Checks out a commit in a new clone, which shares its git objects with the user's clone."""
    shutil.rmtree(clone, ignore_errors=True)
    markers = _list_markers_oldest_first(clone.parent)
    if markers and (latest_clone := markers[-1].with_suffix("")).is_dir():
        # Copying fails for sockets, and for files that a running node has just removed. The build needs neither.
        with contextlib.suppress(shutil.Error):
            shutil.copytree(latest_clone, clone, symlinks=True)
    else:
        top_level = repository.run_git("rev-parse", "--show-toplevel").stdout.strip()
        repository.run_git("clone", "--quiet", "--shared", "--no-checkout", top_level, str(clone))
    # Point the cached clone at the object store of the user's clone, so that it also sees future commits. `git clone
    # --shared` normally does that, but it silently copies the objects if the repository is shallow.
    objects = repository.folder / repository.run_git("rev-parse", "--git-path", "objects").stdout.strip()
    (clone / ".git/objects/info/alternates").write_text(f"{objects}\n")
    repository.run_git("checkout", "--quiet", "--force", "--detach", commit, folder=clone)
    # Keep the files that git ignores, because they hold earlier build output that speeds up the next build.
    repository.run_git("clean", "--quiet", "-ffd", folder=clone)
    if (clone / ".gitmodules").exists():
        print_message(f"fetching the submodules of revision {commit[:12]}")
        # Give the cached clone the same origin as the user's clone, because submodule URLs may be relative to the
        # origin.
        if origin := repository.run_git("config", "remote.origin.url", check=False).stdout.strip():
            repository.run_git("config", "remote.origin.url", origin, folder=clone)
        repository.run_git("submodule", "--quiet", "update", "--init", "--recursive", folder=clone)


def _run_build_command(folder: Path, make: Sequence[str], target: str, print_message: Callable[[str], None]) -> None:
    """Runs `make` in a folder. Raises `UsageError` with the last lines of the output if it fails."""
    if not make:
        return
    command = shlex.join(make)
    print_message(f"building {target}: {command}")
    try:
        process = subprocess.run(
            make, cwd=folder, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False
        )
    except OSError as error:
        raise UsageError(f"{target} cannot be built: `{command}` in {folder}: {error.strerror}") from error
    if process.returncode:
        summary = f"{target} cannot be built: `{command}` ended with {process.returncode} in {folder}"
        output = process.stdout.decode(errors="replace").rstrip().splitlines()
        raise UsageError("\n".join([summary, *output[-BUILD_ERROR_LINES:]]))


def _evict_old_revisions(cache: Path) -> None:
    """Also removes the clones that could not be built, and the caches of other repositories and build commands."""
    for marker in select_unused(cache.glob(f"*{BUILT_MARKER_SUFFIX}")):
        marker.unlink()
        shutil.rmtree(marker.with_suffix(""), ignore_errors=True)
    unbuilt = (each for each in cache.iterdir() if each.is_dir() and not each.with_suffix(BUILT_MARKER_SUFFIX).exists())
    for folder in [*select_unused(unbuilt, keep=0), *select_unused(cache.parent.iterdir())]:
        shutil.rmtree(folder, ignore_errors=True)


def _hash_working_tree(repository: Repository) -> str:
    """Returns a hash of the working tree's files, or "" outside a git clone.

    If there are untracked files that git does not ignore, a "+" and a second hash are appended. The second hash covers
    the names, sizes and modification times of those files.
    """
    tree = repository.run_git("rev-parse", "HEAD:./", check=False)
    if tree.returncode:
        return ""
    parts = [tree.stdout + repository.run_git("diff", "--binary", "HEAD", "--", ".").stdout]
    names = repository.run_git("ls-files", "--others", "--exclude-standard", "-z").stdout.split("\0")
    files = [repository.folder / name for name in names if name and not _is_run_result(name)]
    untracked = [f"{file} {file.stat().st_size} {file.stat().st_mtime_ns}" for file in files if file.is_file()]
    if untracked:
        parts.append("\n".join(untracked))
    return "+".join(hashlib.sha256(part.encode()).hexdigest()[:12] for part in parts)
