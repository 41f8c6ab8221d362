"""A revision of a user's store is built once, in a folder of its own; the user's clone stays as it is."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from splitbrain.harness.adapters import git_builds
from splitbrain.harness.adapters.git_builds import MAX_CACHED_REVISIONS, Repository, build_sources
from splitbrain.harness.util.errors import UsageError

MAKE = ["sh", "-c", "echo made >> times; cat name > program"]


def git(folder: Path, *words: str) -> str:
    identity = ["-c", "user.name=Tester", "-c", "user.email=tester@example.invalid", "-c", "commit.gpgsign=false"]
    done = subprocess.run(["git", "-C", str(folder), *identity, *words], capture_output=True, text=True, check=True)
    return done.stdout.strip()


def commit(folder: Path, name: str) -> str:
    (folder / "name").write_text(name)
    git(folder, "add", "-A")
    git(folder, "commit", "-q", "-m", name)
    return git(folder, "rev-parse", "HEAD")


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Repository:
    """The sources of a store, in a folder of a clone."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    folder = tmp_path / "clone" / "store"
    folder.mkdir(parents=True)
    git(folder.parent, "init", "-q")
    (folder.parent / ".gitignore").write_text("program\ntimes\n")
    commit(folder, "first")
    return Repository(folder, "the store")


def quiet(_says: str) -> None:
    pass


def test_each_revision_is_built_once_from_what_was_built_before(store: Repository) -> None:
    commit(store.folder, "second")
    (store.folder / "name").write_text("not committed")
    found = [build_sources(store, build, MAKE, quiet) for build in ("git:HEAD~1", "git:HEAD", "git:HEAD")]
    assert [(each.folder / "program").read_text() for each in found] == ["first", "second", "second"]
    assert found[1].folder == found[2].folder
    assert (found[2].folder / "times").read_text() == "made\nmade\n", "compilers find what earlier revisions have left"
    assert found[2].metadata["revision"] == git(store.folder, "rev-parse", "HEAD")
    assert git(store.folder.parent, "status", "--porcelain") == "M store/name"
    assert not (store.folder / "program").exists()


def test_the_current_sources_are_built_where_they_are_and_say_what_has_changed(store: Repository) -> None:
    clean = build_sources(store, "", MAKE, quiet)
    assert (store.folder / "program").read_text() == "first"
    assert (clean.metadata["dirty"], clean.metadata["revision"]) == (False, git(store.folder, "rev-parse", "HEAD"))
    (store.folder / "name").write_text("changed")
    (store.folder / "new").write_text("file")
    changed = build_sources(store, "", MAKE, quiet)
    assert changed.metadata["dirty"] is True
    assert changed.metadata["changes"] == [" M store/name", "?? store/new"]
    assert changed.metadata["digest"] != clean.metadata["digest"]
    (store.folder / "new").write_text("other")
    again = build_sources(store, "", MAKE, quiet)
    assert again.metadata["digest"] != changed.metadata["digest"]
    (store.folder / "results" / "runs").mkdir(parents=True)
    (store.folder / "results" / "runs" / "log").write_text("of a run")
    assert build_sources(store, "", MAKE, quiet).metadata == again.metadata, "runs are no sources"


def test_what_no_file_can_be_copied_of_is_left_out(store: Repository) -> None:
    commit(store.folder, "second")
    for build in ("git:HEAD~1", "git:HEAD"):
        program = (
            build_sources(store, build, ["sh", "-c", "rm -f times; mkfifo times; cat name > program"], quiet).folder
            / "program"
        )
    assert program.read_text() == "second"


def test_what_cannot_be_built_says_why_and_is_tried_again(store: Repository) -> None:
    with pytest.raises(UsageError, match=r"revision \w{12} cannot be built: .* ended with 3 in .*\nno compiler"):
        build_sources(store, "git:HEAD", ["sh", "-c", "echo no compiler; exit 3"], quiet)
    with pytest.raises(UsageError, match=r"cannot be built: `no-such-program` in .*: No such file"):
        build_sources(store, "", ["no-such-program"], quiet)
    with pytest.raises(UsageError, match="no revision 'nowhere'"):
        build_sources(store, "git:nowhere", MAKE, quiet)


def test_revisions_that_nobody_uses_any_more_are_removed(store: Repository) -> None:
    built = []
    for number in range(MAX_CACHED_REVISIONS + 2):
        commit(store.folder, f"number {number}")
        built.append(build_sources(store, "git:HEAD", MAKE, quiet).folder.parent)
        if number != 1:
            os.utime(built[-1].with_suffix(".made"), (number, number))  # long ago
    commit(store.folder, "one more")
    build_sources(store, "git:HEAD", MAKE, quiet)
    assert [each.exists() for each in built[:3]] == [False, True, False], "the second one was used today"


def test_a_shallow_clone_serves_as_well(store: Repository, tmp_path: Path) -> None:
    git(tmp_path, "clone", "-q", "--depth", "1", f"file://{store.folder.parent}", "shallow")
    shallow = Repository(tmp_path / "shallow" / "store", "the store")
    assert (build_sources(shallow, "git:HEAD", MAKE, quiet).folder / "program").read_text() == "first"
    git(store.folder, "checkout", "-q", "-b", "other")
    commit(store.folder, "second")
    git(shallow.folder, "fetch", "-q", "--depth", "1", "origin", "other:refs/remotes/origin/other")
    assert (build_sources(shallow, "git:origin/other", MAKE, quiet).folder / "program").read_text() == "second"


def test_submodules_are_fetched_from_where_those_of_the_clone_are(
    store: Repository, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GIT_ALLOW_PROTOCOL", "file")
    (tmp_path / "server" / "library").mkdir(parents=True)
    git(tmp_path / "server" / "library", "init", "-q")
    commit(tmp_path / "server" / "library", "of the library")
    git(store.folder, "remote", "add", "origin", str(tmp_path / "server" / "store"))
    git(store.folder.parent, "submodule", "--quiet", "add", "../library", "library")
    git(store.folder, "commit", "-q", "-m", "with a submodule")
    built = build_sources(store, "git:HEAD", MAKE, quiet).folder.parent
    assert (built / "library" / "name").read_text() == "of the library"
    assert not (build_sources(store, "git:HEAD~1", MAKE, quiet).folder.parent / "library").exists(), "it had none"


def test_other_users_find_what_root_has_built(
    store: Repository, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("XDG_CACHE_HOME")
    monkeypatch.setattr(git_builds, "OF_ROOT", tmp_path / "var")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setenv("HOME", str(tmp_path / "root"))
    (tmp_path / "root").mkdir(mode=0o700)
    (tmp_path / "var").mkdir()
    assert build_sources(store, "git:HEAD", MAKE, quiet).folder.is_relative_to(tmp_path / "var")


def test_a_revision_that_somebody_has_deleted_is_built_again(store: Repository) -> None:
    shutil.rmtree(build_sources(store, "git:HEAD", MAKE, quiet).folder.parent)
    assert (build_sources(store, "git:HEAD", MAKE, quiet).folder / "program").read_text() == "first"
    shutil.rmtree(build_sources(store, "git:HEAD", MAKE, quiet).folder.parent)
    commit(store.folder, "second")
    assert (build_sources(store, "git:HEAD", MAKE, quiet).folder / "program").read_text() == "second"
