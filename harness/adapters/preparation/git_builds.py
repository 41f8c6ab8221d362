"""Builds a store from its sources: the working tree in place, and a revision in a cached clone.

A clean build starts from a new checkout, and has no file of another revision. An adapter may ask for reuse instead.
Its revisions are then built one after another in a workspace, which keeps the files that git ignores, and each result
is copied from there. The workspace has the same path during each build, since CMake and others record it. Between
builds it is parked under another name, so that no copy can use its files unnoticed.

If the adapter names its outputs, clean builds use the workspace's path too. Compilers write that path into programs, so
only then do equal sources give equal outputs.
"""

from __future__ import annotations

import errno
import hashlib
import os
import shlex
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.adapters.preparation.build_environment import make_environment, make_revision_environment
from splitbrain.harness.adapters.preparation.git.build_cache import SIZE_VARIABLE, BuildCache, CacheEntry, remove_folder
from splitbrain.harness.adapters.preparation.git.build_outputs import (
    hash_outputs,
    keep_only_outputs,
    list_missing_outputs,
)
from splitbrain.harness.adapters.preparation.git.checkout import BorrowingClone
from splitbrain.harness.adapters.preparation.git.relocation import find_file_bound_to_path
from splitbrain.harness.adapters.preparation.git.repository import WHOLE_FOLDER, Repository
from splitbrain.harness.adapters.preparation.toolchain import describe_toolchain
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.process.build_command import run_build_command
from splitbrain.harness.util.build_blame import BuildStage, blame_build
from splitbrain.harness.util.errors import UsageError

__all__ = ["WHOLE_FOLDER", "BuiltSources", "FullDiskError", "Repository", "build_store_from_source"]

BUILD_ERROR_LINES = 12
FULL_DISK_MESSAGES = (os.strerror(errno.ENOSPC), os.strerror(errno.EDQUOT))
REUSED_SUFFIX = "-reused"

# Of the working trees that this process, or the one that has forked it, has built; by their workspace.
_built_digests: dict[Path, str] = {}
# The errors of their builds that ran out of time, by folder, command and sources. No run waits for one again.
_hung_builds: dict[tuple[Path, str, str], str] = {}


class BuildError(UsageError):
    """The store's `make` has ended with an error, has run out of time, or has not made an output."""


class FullDiskError(ClusterError):
    """A revision was not built for lack of space, which says nothing about the revision."""


class BuiltSources(msgspec.Struct, frozen=True):
    """The folder in which a store was built, and metadata to save with the run, such as the git revision."""

    folder: Path
    metadata: dict[str, Any]
    is_reused: bool = False
    """Whether the build has inherited files from another revision."""
    cache_entry: CacheEntry | None = None
    """The cache keeps a revision for as long as this object exists."""
    outputs_digest: str = ""
    """Is the same for revisions with identical outputs. Empty for the working tree, or if no outputs are named."""


def build_store_from_source(
    repository: Repository,
    build: str,
    build_command: Sequence[str],
    print_message: Callable[[str], None],
    *,
    reuse: bool = False,
    clean: bool = False,
    outputs: Sequence[str] = (),
) -> BuiltSources:
    """Builds the store with `build_command`, and returns the folder with the result.

    If `build` is `git:<rev>`, builds that revision in a cached clone. Otherwise, builds the working tree. `clean`
    overrides `reuse`, and replaces a cached build of the revision that has inherited files. With `outputs`, only those
    files of a revision are kept.

    Raises:
        UsageError: there is no such revision, or it cannot be built.
        ClusterError: git is missing or fails, or the cache cannot be written.
    """
    kind, _, revision = build.partition(":")
    cache = BuildCache()
    store = _hash_words([*build_command, str(repository.folder)])
    if kind != "git":
        workspace = cache.lock_workspace(store, print_message)
        built = _build_working_tree(repository, build_command, print_message, workspace)
        _require_outputs(built.folder, outputs, "the store")
        return built
    commit = repository.resolve_commit(revision)
    if build_command:  # This also separates the workspaces, since most Makefiles do not notice new flags.
        store = _hash_words([store, *describe_toolchain(repository.folder)])
    builder = _RevisionBuilder(repository, commit, build_command, outputs, print_message, cache, store)
    try:
        return builder.find_or_build(reuse=reuse and not clean)
    except OSError as error:
        raise ClusterError(f"cannot keep the build of revision {commit[:12]}: {error}") from error


def _build_working_tree(
    repository: Repository, command: Sequence[str], print_message: Callable[[str], None], workspace: CacheEntry
) -> BuiltSources:
    """Builds the same sources only once. A build may replace the program while the nodes of a parallel run start it."""
    try:
        digest = repository.hash_working_tree()
        if not digest or _built_digests.get(workspace.folder) != digest:
            _built_digests.pop(workspace.folder, None)
            folder = repository.folder
            _run_make(
                folder, command, make_environment(folder), "the store", print_message, repository.hash_working_tree
            )
            digest = _built_digests[workspace.folder] = repository.hash_working_tree()
    finally:
        workspace.release()
    return BuiltSources(repository.folder, {**repository.describe_working_tree(), "digest": digest})


class _RevisionBuilder:
    def __init__(
        self,
        repository: Repository,
        commit: str,
        command: Sequence[str],
        outputs: Sequence[str],
        print_message: Callable[[str], None],
        cache: BuildCache,
        store: str,
    ) -> None:
        self._repository = repository
        self._commit = commit
        self._command = command
        self._outputs = outputs
        self._print_message = print_message
        self._cache = cache
        self._store = store
        self._prefix = repository.run_git_for_paths("rev-parse", "--show-prefix").stdout.removesuffix("\n")
        # A new tag changes the version that a build takes from `git describe`.
        tags = repository.run_git("for-each-ref", "--format=%(refname)", f"--points-at={commit}", "refs/tags").stdout
        self._name = f"{commit[:12]}-{_hash_words([store, commit, tags, *outputs])}"

    def find_or_build(self, *, reuse: bool) -> BuiltSources:
        with self._detect_full_disk():
            entry = self._find(reuse=reuse) or self._lock_and_build(reuse=reuse)
        metadata = {"revision": self._commit, "dirty": False, "digest": self._commit[:12]}
        is_reused = entry.folder.name != self._name
        return BuiltSources(entry.clone / self._prefix, metadata, is_reused, entry, entry.outputs_digest)

    def _lock_and_build(self, *, reuse: bool) -> CacheEntry:
        workspace = self._cache.lock_workspace(self._store, self._print_message)
        try:
            # Another process may have built the revision while this one waited.
            return self._find(reuse=reuse) or self._build(workspace, reuse=reuse)
        finally:
            self._cache.evict()
            workspace.release()

    def _find(self, *, reuse: bool) -> CacheEntry | None:
        entry = self._cache.find_built_revision(self._name)
        if entry is None and reuse:
            return self._cache.find_built_revision(self._name + REUSED_SUFFIX)
        return entry

    def _build(self, workspace: CacheEntry, *, reuse: bool) -> CacheEntry:
        if reuse and self._command:
            return self._build_with_reuse(workspace)
        return self._build_clean(workspace)

    def _build_clean(self, workspace: CacheEntry) -> CacheEntry:
        self._cache.remove_revision(self._name + REUSED_SUFFIX)
        if not self._outputs:
            return self._build_in_place()
        workspace.clear()
        with self._detect_full_disk(workspace):
            self._check_out_and_build(workspace.clone)
        self._drop_other_files(workspace.clone)
        if bound_file := find_file_bound_to_path(workspace.clone):
            self._print_message(
                f"building again in the cache, because {bound_file.relative_to(workspace.clone)} refers to its build"
                " folder by an absolute path; make that path relative, or remove `build_outputs`"
            )
            workspace.clear()
            return self._build_in_place()
        return self._fill_entry(self._name, workspace.clone.rename)

    def _build_in_place(self) -> CacheEntry:
        return self._fill_entry(self._name, self._check_out_and_build)

    def _build_with_reuse(self, workspace: CacheEntry) -> CacheEntry:
        parked = workspace.folder / "parked"
        workspace.clear()  # An interrupted build may have left half-written files that look up to date.
        inherits_files = parked.exists()
        if inherits_files:
            parked.rename(workspace.clone)
        try:
            with self._detect_full_disk(workspace):
                self._check_out_and_build(workspace.clone)
        except FullDiskError:
            raise
        except (UsageError, ClusterError):
            workspace.clone.rename(parked)
            if not inherits_files:
                raise
            self._print_message(f"revision {self._commit[:12]} does not build with reuse; trying a clean build")
            entry = self._build_clean(workspace)
            remove_folder(parked)  # Its files were at fault.
            return entry
        if bound_file := find_file_bound_to_path(workspace.clone):
            file = bound_file.relative_to(workspace.clone)
            self._print_message(
                f"builds cannot be reused, because {file} refers to its build folder by an absolute path;"
                " make that path relative, or remove `reuses_builds`"
            )
            workspace.clear()
            self._cache.remove_revision(self._name + REUSED_SUFFIX)
            return self._build_in_place()
        workspace.clone.rename(parked)
        name = self._name + REUSED_SUFFIX if inherits_files else self._name
        return self._fill_entry(name, lambda clone: _copy_folder(parked, clone))

    def _fill_entry(self, name: str, fill: Callable[[Path], object]) -> CacheEntry:
        entry = self._cache.open_revision(name)
        try:
            with self._detect_full_disk(entry):
                entry.clear()
                fill(entry.clone)
                self._drop_other_files(entry.clone)
                entry.mark_as_built(hash_outputs(entry.clone) if self._outputs else "")
        except (OSError, UsageError, ClusterError):
            entry.release()  # The exception may be kept, and refers to it.
            raise
        return entry

    def _check_out_and_build(self, clone: Path) -> None:
        BorrowingClone(self._repository, clone).check_out(self._commit, self._print_message)
        folder = clone / self._prefix
        environment = make_revision_environment(folder)
        target = f"revision {self._commit[:12]}"
        _run_make(folder, self._command, environment, target, self._print_message, lambda: self._commit)
        _require_outputs(folder, self._outputs, target)

    def _drop_other_files(self, clone: Path) -> None:
        if self._outputs:
            keep_only_outputs(clone, clone / self._prefix, self._outputs)

    @contextmanager
    def _detect_full_disk(self, entry: CacheEntry | None = None) -> Iterator[None]:
        """Clears the entry if the disk is full. An error's words alone may be a compiler's quote of the sources."""
        try:
            yield
        except FullDiskError:
            raise
        except (OSError, UsageError, ClusterError) as error:
            is_reported = _mentions_full_disk(str(error))
            if not is_reported or not (isinstance(error, OSError) or self._cache.is_short_of_space()):
                raise
            if entry:
                entry.clear()
            raise FullDiskError(
                f"the disk is full, so revision {self._commit[:12]} was not built: free some space,"
                f" lower {SIZE_VARIABLE}, or move the cache with XDG_CACHE_HOME\n{error}"
            ) from error


def _require_outputs(folder: Path, outputs: Sequence[str], target: str) -> None:
    if missing := list_missing_outputs(folder, outputs):
        message = f"{target} cannot be built: `build_outputs` names {missing[0]}, which is missing in {folder}"
        raise blame_build(BuildError(message), BuildStage.MAKE)


def _hash_words(words: Sequence[str]) -> str:
    return hashlib.sha256(os.fsencode("\n".join(words))).hexdigest()[:16]


def _mentions_full_disk(text: str) -> bool:
    return any(message.lower() in text.lower() for message in FULL_DISK_MESSAGES)


def _copy_folder(source: Path, target: Path) -> None:
    # Unlike `shutil`, this copies special files and hard links, and shares blocks if the file system can.
    process = subprocess.run(["cp", "-a", source, target], capture_output=True, errors="replace", check=False)
    if process.returncode:
        raise OSError(process.stderr.strip().rpartition("\n")[2])


def _run_make(
    folder: Path,
    make: Sequence[str],
    environment: Mapping[str, str],
    target: str,
    print_message: Callable[[str], None],
    identify_sources: Callable[[], str],
) -> None:
    """Runs `make` in a folder. Raises `UsageError` with the last lines of the output if it fails."""
    if not make:
        return
    command = shlex.join(make)
    if _hung_builds and (message := _hung_builds.get((folder, command, identify_sources()))):
        raise blame_build(BuildError(message), BuildStage.MAKE)
    print_message(f"building {target}: {command}")
    try:
        result = run_build_command(make, folder, environment)
    except OSError as error:
        raise blame_build(
            UsageError(f"{target} cannot be built: `{command}` in {folder}: {error.strerror}"), BuildStage.MAKE
        ) from error
    if result.problem:
        summary, output = f"{target} cannot be built: `{command}` {result.problem} in {folder}", result.last_lines
        # A parallel build may print much more after it has found the disk full.
        causes = [line for line in output[:-BUILD_ERROR_LINES] if _mentions_full_disk(line)]
        message = "\n".join([summary, *causes[:1], *output[-BUILD_ERROR_LINES:]])
        if result.has_timed_out:
            _hung_builds[folder, command, identify_sources()] = message
        raise blame_build(BuildError(message), BuildStage.MAKE)
