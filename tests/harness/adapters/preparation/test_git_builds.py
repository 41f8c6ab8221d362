"""Each revision of a user's store is built once in a cached clone, and the user's own clone stays unchanged."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from splitbrain.harness.adapters.preparation import git_builds
from splitbrain.harness.adapters.preparation.git_builds import Repository, build_store_from_source
from splitbrain.harness.cache_directory import MAX_CACHED_BUILDS
from splitbrain.harness.util.errors import UsageError

MAKE = ["sh", "-c", "echo made >> times; cat name > program"]


def run_git(folder: Path, *arguments: str) -> str:
    identity = ["-c", "user.name=Tester", "-c", "user.email=tester@example.invalid", "-c", "commit.gpgsign=false"]
    process = subprocess.run(
        ["git", "-C", str(folder), *identity, *arguments], capture_output=True, text=True, check=True
    )
    return process.stdout.strip()


def commit_change(folder: Path, name: str) -> str:
    (folder / "name").write_text(name)
    run_git(folder, "add", "-A")
    run_git(folder, "commit", "-q", "-m", name)
    return run_git(folder, "rev-parse", "HEAD")


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Repository:
    """Returns the sources of a store, in a subfolder of a git clone."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    folder = tmp_path / "clone" / "store"
    folder.mkdir(parents=True)
    run_git(folder.parent, "init", "-q")
    (folder.parent / ".gitignore").write_text("program\ntimes\n")
    commit_change(folder, "first")
    return Repository(folder, "the store")


def ignore_message(_message: str) -> None:
    pass


def test_each_revision_is_built_once_on_top_of_the_previous_build(store: Repository) -> None:
    commit_change(store.folder, "second")
    (store.folder / "name").write_text("not committed")
    builds = [
        build_store_from_source(store, build, MAKE, ignore_message) for build in ("git:HEAD~1", "git:HEAD", "git:HEAD")
    ]
    assert [(built_sources.folder / "program").read_text() for built_sources in builds] == ["first", "second", "second"]
    assert builds[1].folder == builds[2].folder
    assert (builds[2].folder / "times").read_text() == "made\nmade\n", "the previous build's files are reused"
    assert builds[2].metadata["revision"] == run_git(store.folder, "rev-parse", "HEAD")
    assert run_git(store.folder.parent, "status", "--porcelain") == "M store/name"
    assert not (store.folder / "program").exists()


def test_the_working_tree_is_built_in_place_and_its_changes_are_recorded(store: Repository) -> None:
    clean = build_store_from_source(store, "", MAKE, ignore_message)
    assert (store.folder / "program").read_text() == "first"
    assert (clean.metadata["dirty"], clean.metadata["revision"]) == (False, run_git(store.folder, "rev-parse", "HEAD"))
    (store.folder / "name").write_text("changed")
    (store.folder / "new").write_text("file")
    changed = build_store_from_source(store, "", MAKE, ignore_message)
    assert changed.metadata["dirty"] is True
    assert changed.metadata["changes"] == [" M store/name", "?? store/new"]
    assert changed.metadata["digest"] != clean.metadata["digest"]
    (store.folder / "new").write_text("other")
    again = build_store_from_source(store, "", MAKE, ignore_message)
    assert again.metadata["digest"] != changed.metadata["digest"]
    (store.folder / "results" / "runs").mkdir(parents=True)
    (store.folder / "results" / "runs" / "log").write_text("of a run")
    assert build_store_from_source(store, "", MAKE, ignore_message).metadata == again.metadata, (
        "results do not count as sources"
    )


def test_special_files_of_the_previous_build_are_not_copied(store: Repository) -> None:
    commit_change(store.folder, "second")
    for build in ("git:HEAD~1", "git:HEAD"):
        program = (
            build_store_from_source(
                store, build, ["sh", "-c", "rm -f times; mkfifo times; cat name > program"], ignore_message
            ).folder
            / "program"
        )
    assert program.read_text() == "second"


def test_a_failed_build_raises_a_usage_error_with_the_reason(store: Repository) -> None:
    with pytest.raises(UsageError, match=r"revision \w{12} cannot be built: .* ended with 3 in .*\nno compiler"):
        build_store_from_source(store, "git:HEAD", ["sh", "-c", "echo no compiler; exit 3"], ignore_message)
    with pytest.raises(UsageError, match=r"cannot be built: `no-such-program` in .*: No such file"):
        build_store_from_source(store, "", ["no-such-program"], ignore_message)
    with pytest.raises(UsageError, match="no revision 'nowhere'"):
        build_store_from_source(store, "git:nowhere", MAKE, ignore_message)


def test_old_unused_revisions_are_evicted(store: Repository) -> None:
    built = []
    for number in range(MAX_CACHED_BUILDS + 2):
        commit_change(store.folder, f"number {number}")
        built.append(build_store_from_source(store, "git:HEAD", MAKE, ignore_message).folder.parent)
        if number != 1:
            os.utime(built[-1].with_suffix(".made"), (number, number))  # This marks the revision as last used in 1970.
    commit_change(store.folder, "one more")
    build_store_from_source(store, "git:HEAD", MAKE, ignore_message)
    assert [folder.exists() for folder in built[:3]] == [False, True, False], "the second one was used today"


@pytest.mark.parametrize("is_old", [True, False])
def test_failed_builds_and_caches_of_other_repositories_are_evicted(store, is_old):
    cache = build_store_from_source(store, "git:HEAD", MAKE, ignore_message).folder.parents[1]
    leftovers = [cache / "failed", *(cache.with_name(f"other-{number}") for number in range(MAX_CACHED_BUILDS))]
    for number, folder in enumerate(leftovers):
        folder.mkdir()
        if is_old:
            os.utime(folder, (number, number))
    commit_change(store.folder, "one more")
    build_store_from_source(store, "git:HEAD", MAKE, ignore_message)
    assert [folder.exists() for folder in leftovers[:3]] == [not is_old, not is_old, True]


def test_revisions_of_a_shallow_clone_can_be_built(store: Repository, tmp_path: Path) -> None:
    run_git(tmp_path, "clone", "-q", "--depth", "1", f"file://{store.folder.parent}", "shallow")
    shallow = Repository(tmp_path / "shallow" / "store", "the store")
    assert (
        build_store_from_source(shallow, "git:HEAD", MAKE, ignore_message).folder / "program"
    ).read_text() == "first"
    run_git(store.folder, "checkout", "-q", "-b", "other")
    commit_change(store.folder, "second")
    run_git(shallow.folder, "fetch", "-q", "--depth", "1", "origin", "other:refs/remotes/origin/other")
    assert (
        build_store_from_source(shallow, "git:origin/other", MAKE, ignore_message).folder / "program"
    ).read_text() == "second"


def test_relative_submodules_are_fetched_from_the_origin_of_the_users_clone(
    store: Repository, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GIT_ALLOW_PROTOCOL", "file")
    (tmp_path / "server" / "library").mkdir(parents=True)
    run_git(tmp_path / "server" / "library", "init", "-q")
    commit_change(tmp_path / "server" / "library", "of the library")
    run_git(store.folder, "remote", "add", "origin", str(tmp_path / "server" / "store"))
    run_git(store.folder.parent, "submodule", "--quiet", "add", "../library", "library")
    run_git(store.folder, "commit", "-q", "-m", "with a submodule")
    built = build_store_from_source(store, "git:HEAD", MAKE, ignore_message).folder.parent
    assert (built / "library" / "name").read_text() == "of the library"
    assert not (
        build_store_from_source(store, "git:HEAD~1", MAKE, ignore_message).folder.parent / "library"
    ).exists(), "the older revision has no submodule"


def test_root_builds_outside_its_private_home(
    store: Repository, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("XDG_CACHE_HOME")
    monkeypatch.setattr(git_builds, "ROOT_CACHE_FOLDER", tmp_path / "var")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setenv("HOME", str(tmp_path / "root"))
    (tmp_path / "root").mkdir(mode=0o700)
    (tmp_path / "var").mkdir()
    assert build_store_from_source(store, "git:HEAD", MAKE, ignore_message).folder.is_relative_to(tmp_path / "var")


def test_a_deleted_revision_is_built_again(store: Repository) -> None:
    shutil.rmtree(build_store_from_source(store, "git:HEAD", MAKE, ignore_message).folder.parent)
    assert (build_store_from_source(store, "git:HEAD", MAKE, ignore_message).folder / "program").read_text() == "first"
    shutil.rmtree(build_store_from_source(store, "git:HEAD", MAKE, ignore_message).folder.parent)
    commit_change(store.folder, "second")
    assert (build_store_from_source(store, "git:HEAD", MAKE, ignore_message).folder / "program").read_text() == "second"
