"""Each revision of a user's store is built once in a cached clone, and the user's own clone stays unchanged."""

from __future__ import annotations

import ast
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.harness.adapters.catalog import find_and_set_up_adapter, inspect_code_under_test
from splitbrain.harness.adapters.preparation.git import build_cache
from splitbrain.harness.adapters.preparation.git_builds import (
    BuildError,
    FullDiskError,
    Repository,
    build_store_from_source,
)
from splitbrain.harness.cache_directory import MAX_CACHED_BUILDS
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.store_clone import (
    MAKE,
    build,
    commit_change,
    create_store,
    ignore_message,
    read_program,
    run_git,
)


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Repository:
    return create_store(tmp_path, monkeypatch)


def test_each_revision_is_built_once_from_its_own_sources(store: Repository) -> None:
    commit_change(store.folder, "second")
    (store.folder / "name").write_text("not committed")
    builds = [build(store, revision) for revision in ("HEAD~1", "HEAD", "HEAD")]
    assert [(built_sources.folder / "program").read_text() for built_sources in builds] == ["first", "second", "second"]
    assert builds[1].folder == builds[2].folder
    assert (builds[2].folder / "times").read_text() == "made\n"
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


def test_the_working_tree_is_built_again_only_after_a_change(store: Repository) -> None:
    """A second build could replace the program while the nodes of a parallel run start it."""
    for text in ("first", "first", "changed", "changed"):
        (store.folder / "name").write_text(text)
        build_store_from_source(store, "", MAKE, ignore_message)
        assert (store.folder / "program").read_text() == text
    assert (store.folder / "times").read_text() == "made\n" * 2


def test_a_failed_build_raises_a_usage_error_with_the_reason(store: Repository) -> None:
    with pytest.raises(UsageError, match=r"revision \w{12} cannot be built: .* ended with 3 in .*\nno compiler"):
        build_store_from_source(store, "git:HEAD", ["sh", "-c", "echo no compiler; exit 3"], ignore_message)
    with pytest.raises(UsageError, match=r"cannot be built: `no-such-program` in .*: No such file"):
        build_store_from_source(store, "", ["no-such-program"], ignore_message)
    with pytest.raises(UsageError, match="no revision 'nowhere'"):
        build_store_from_source(store, "git:nowhere", MAKE, ignore_message)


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
    monkeypatch.setattr(build_cache, "ROOT_CACHE_FOLDER", tmp_path / "var")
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


def needs(*programs):
    return pytest.mark.skipif(not all(map(shutil.which, programs)), reason=f"needs {' and '.join(programs)}")


def commit_three(store, file, template):
    for name in ("one", "two", "three"):
        (store.folder / file).write_text(template.replace("NAME", name))
        commit_change(store.folder, name)


def assert_each_runs_its_own_program(store, make, program, **options):
    """Builds all before it runs any, in the order of a bisection."""
    builds = [build(store, revision, make, **options) for revision in ("HEAD", "HEAD~2", "HEAD~1")]
    assert [subprocess.check_output([each.folder / program], text=True) for each in builds] == ["three", "one", "two"]
    return [each.is_reused for each in builds]


@pytest.mark.integration
@needs("cmake", "make", "cc")
@pytest.mark.parametrize(
    "reuse, relative_path, reused",
    [(False, "OFF", [False] * 3), (True, "ON", [False, True, True]), (True, "OFF", [False] * 3)],
)
def test_cmake_builds_each_revision_with_its_own_library(store, reuse, relative_path, reused):
    (store.folder / "CMakeLists.txt").write_text(
        "cmake_minimum_required(VERSION 3.14)\nproject(s C)\nadd_library(engine SHARED engine.c)\n"
        "add_executable(s main.c)\ntarget_link_libraries(s engine)\n"
    )
    (store.folder / "main.c").write_text("void greet(void);\nint main(void) { greet(); }\n")
    commit_three(store, "engine.c", '#include <stdio.h>\nvoid greet(void) { printf("NAME"); }\n')
    script = f"test -d build || cmake -B build -DCMAKE_BUILD_RPATH_USE_ORIGIN={relative_path}; cmake --build build"
    assert assert_each_runs_its_own_program(store, ["sh", "-c", script], "build/s", reuse=reuse) == reused


@pytest.mark.integration
@needs("cargo")
@pytest.mark.parametrize("reuse", [False, True])
@pytest.mark.parametrize("place", ["variables", "configuration"])
def test_revisions_keep_out_of_a_shared_cargo_folder(store, tmp_path, monkeypatch, place, reuse):
    shared = tmp_path / "shared"
    if place == "variables":
        monkeypatch.setenv("CARGO_TARGET_DIR", str(shared))
        monkeypatch.setenv("CARGO_BUILD_BUILD_DIR", str(shared))
    else:
        (tmp_path / ".cargo").mkdir()
        (tmp_path / ".cargo/config.toml").write_text(f'[build]\ntarget-dir = "shared"\nbuild-dir = "{shared}"\n')
    (store.folder / "Cargo.toml").write_text(
        'package = { name = "s", version = "0.1.0", edition = "2021" }\nbin = [{ name = "s", path = "main.rs" }]\n'
    )
    commit_three(store, "main.rs", 'fn main() { print!("NAME") }\n')
    reused = assert_each_runs_its_own_program(store, ["cargo", "build", "--offline"], "target/debug/s", reuse=reuse)
    assert reused == [False, reuse, reuse]
    assert not shared.exists()


def test_a_build_keeps_only_the_folders_that_lie_in_its_clone(store, tmp_path, monkeypatch):
    (store.folder / ".cargo").mkdir()
    (store.folder / ".cargo/config.toml").write_text('build.target-dir = "own"\n')
    commit_change(store.folder, "second")
    (tmp_path / "cargo").mkdir()
    (tmp_path / "cargo/config.toml").write_text('include = ["more.toml"]\nbuild.target-dir = "/shared"\n')
    (tmp_path / "cargo/more.toml").write_text('build.build-dir = "{cargo-cache-home}/{workspace-path-hash}"\n')
    variables = {"CARGO_HOME": tmp_path / "cargo", "MIX_BUILD_ROOT": "/shared", "DUNE_BUILD_DIR": "own"}
    for name, value in (variables | {"GOCACHE": "/by-content", "PWD": store.folder}).items():
        monkeypatch.setenv(name, str(value))
    script = "import os; open('program', 'w').write(repr(dict(os.environ)))"
    built = build(store, make=[sys.executable, "-c", script])
    seen = ast.literal_eval(read_program(built))
    assert (seen["DUNE_BUILD_DIR"], seen["GOCACHE"], seen["PWD"]) == ("own", "/by-content", str(built.folder))
    assert seen["CARGO_BUILD_BUILD_DIR"] == str(built.folder / "target")
    assert not {"MIX_BUILD_ROOT", "CARGO_BUILD_TARGET_DIR"} & seen.keys()


@needs("make")
def test_reuse_rebuilds_only_what_has_changed(store):
    (store.folder / "other").write_text("unchanged")
    (store.folder / "Makefile").write_text(
        "all: build/name build/other\nbuild/%: %\n\tmkdir -p build; cp $< $@; echo $< >> times\n"
    )
    commit_change(store.folder, "second")
    commit_change(store.folder, "third")
    first, second = (build(store, revision, ["make"], reuse=True) for revision in ("HEAD~1", "HEAD"))
    assert (second.folder / "times").read_text().split() == ["name", "other", "name"]
    assert [(each.folder / "build/name").read_text() for each in (first, second)] == ["second", "third"]


def test_a_revision_that_fails_only_with_reuse_is_built_clean(store):
    commit_change(store.folder, "second")
    make = ["sh", "-c", "mkfifo times && cat name > program"]
    builds = [build(store, revision, make, reuse=True) for revision in ("HEAD~1", "HEAD")]
    assert [(read_program(each), each.is_reused) for each in builds] == [("first", False), ("second", False)]


@pytest.mark.parametrize("script", ['ln -sf "$PWD/name" program', 'echo "#!$PWD/name" > program; chmod +x program'])
def test_a_build_that_is_bound_to_its_path_is_not_copied(store, script):
    built = build(store, make=["sh", "-c", script], reuse=True)
    assert read_program(built) in {"first", f"#!{built.folder}/name\n"}


ADAPTER = """
from splitbrain.systems import ClientProgram, System

class Store(System):
    repository = "clone/store"
    make = ["sh", "-c", "test -e program || cat name > program"]
    reuses_builds = {reuse}
    client = ClientProgram(
        ["true"], operations=["read", "write"], from_source=True, make=["sh", "-c", "echo $CARGO_TARGET_DIR > times"]
    )

    def command(self, node, nodes):
        return [self.source / "program"]
"""


def write_adapter(tmp_path, reuse):
    (tmp_path / "adapter.py").write_text(ADAPTER.format(reuse=reuse))
    return str(tmp_path / "adapter.py")


def set_up(adapter, revision, print_message=ignore_message):
    return find_and_set_up_adapter(adapter, f"git:{revision}", {"cluster": "local", "seed": 1}, print_message)


def test_a_clean_build_replaces_a_reused_one(store, tmp_path):
    adapter = write_adapter(tmp_path, reuse=True)
    commit_change(store.folder, "second")
    messages = []

    def is_reused(revision, **options):
        return inspect_code_under_test(adapter, f"git:{revision}", "local", messages.append, (), **options).is_reused

    assert [is_reused("HEAD~1"), is_reused("HEAD"), is_reused("HEAD", clean=True)] == [False, True, False]
    assert [is_reused("HEAD"), is_reused("HEAD", clean=True), is_reused("HEAD~1", clean=True)] == [False] * 3
    assert len(messages) == 3
    assert Path(set_up(adapter, "HEAD").choice.source, "program").read_text() == "second"
    assert len(list(tmp_path.glob("cache/splitbrain/store-builds/revisions/*"))) == 2


def test_reuse_needs_a_boolean(store, tmp_path):
    with pytest.raises(ClusterError, match="reuses_builds is 'no'; it must be True or False"):
        set_up(write_adapter(tmp_path, reuse="'no'"), "HEAD")


@pytest.mark.parametrize("name", ["server", "server.py"])
def test_a_cached_build_that_lacks_its_program_is_built_again(store, name):
    make = ("sh", "-c", "touch server server.py; chmod +x server")
    program = build_store_from_source(store, "git:HEAD", make, ignore_message).folder / name
    program.unlink()
    assert build_store_from_source(store, "git:HEAD", make, ignore_message).folder == program.parent
    assert program.exists()


def test_a_reused_build_is_not_used_once_reuse_is_off(store):
    commit_change(store.folder, "second")
    assert [build(store, revision, reuse=True).is_reused for revision in ("HEAD~1", "HEAD")] == [False, True]
    assert (build(store).folder / "times").read_text() == "made\n"


def test_the_client_program_of_a_revision_shares_no_build_folder(store, tmp_path, monkeypatch):
    monkeypatch.setenv("CARGO_TARGET_DIR", str(tmp_path / "shared"))
    assert Path(set_up(write_adapter(tmp_path, reuse=False), "HEAD").choice.source, "times").read_text() == "\n"


def build_new_revision(store, make=MAKE):
    commit_change(store.folder, run_git(store.folder, "rev-parse", "HEAD"))
    return build(store, make=make).folder


def test_old_unused_revisions_are_evicted(store):
    folders = []
    for number in range(MAX_CACHED_BUILDS + 2):
        folders.append(build_new_revision(store))
        if number != 1:
            os.utime(folders[-1].parents[1], (number, number))  # This marks the revision as last used in 1970.
    build_new_revision(store)
    assert [folder.exists() for folder in folders[:3]] == [False, True, False], "the second one was used today"


@pytest.mark.parametrize("is_old", [True, False])
def test_failed_builds_are_evicted(store, tmp_path, is_old):
    leftovers = [tmp_path / "cache/splitbrain" / name for name in ("store-builds/revisions/failed",)]
    for folder in leftovers:
        (folder / "clone").mkdir(parents=True)
        if is_old:
            os.utime(folder, (0, 0))
    build(store)
    assert [folder.exists() for folder in leftovers] == [not is_old]


def test_the_size_limit_spares_the_builds_that_are_in_use(store, tmp_path, monkeypatch):
    monkeypatch.setenv("SPLITBRAIN_BUILD_CACHE_GB", "0.0035")
    make = ["sh", "-c", "head -c 1000000 /dev/urandom > program"]
    folders = [build_new_revision(store, make) for _ in range(4)]
    assert [folder.exists() for folder in folders] == [False, True, True, True]
    monkeypatch.setenv("SPLITBRAIN_BUILD_CACHE_GB", "0")
    running = set_up(write_adapter(tmp_path, reuse=False), "HEAD").with_settings(seed=2)
    folders = [Path(running.choice.source), *(build_new_revision(store) for _ in range(3))]
    assert [folder.exists() for folder in folders] == [True, False, True, True]
    del running
    build_new_revision(store)
    assert not folders[0].exists()


def test_an_invalid_size_limit_is_rejected(store, monkeypatch):
    monkeypatch.setenv("SPLITBRAIN_BUILD_CACHE_GB", "10G")
    with pytest.raises(UsageError, match="must be a number of gigabytes"):
        build(store)


@pytest.mark.parametrize("reuse", [False, True])
def test_a_full_disk_is_not_the_fault_of_the_revision(store, tmp_path, monkeypatch, reuse):
    monkeypatch.setattr(build_cache, "MIN_FREE_BYTES", 2**62)
    with pytest.raises(FullDiskError, match="the disk is full"):
        build(store, make=["sh", "-c", "LC_ALL=C cat name > /dev/full; seq 100; exit 1"], reuse=reuse)
    assert not list(tmp_path.glob("cache/**/name"))


def test_the_words_of_a_full_disk_do_not_excuse_a_revision(store, monkeypatch):
    for name, value in {"MIN_FREE_BYTES": 0, "MIN_FREE_INODES": 0, "QUOTA_PROBE_BYTES": 1}.items():
        monkeypatch.setattr(build_cache, name, value, raising=False)
    with pytest.raises(BuildError):
        build(store, make=["sh", "-c", "echo 'main.c:1: fail(No space left on device)'; exit 1"])


@pytest.mark.parametrize("reuse", [False, True])
@pytest.mark.parametrize("name, expected", [("CFLAGS", "new\n"), ("RUSTFLAGS", "new\n"), ("MAKEFLAGS", "old\n")])
def test_other_flags_give_another_build(store, monkeypatch, name, expected, reuse):
    make = ["sh", "-c", f"test -e program || echo ${name} > program"]
    monkeypatch.setenv(name, "old")
    build(store, make=make, reuse=reuse)
    monkeypatch.setenv(name, "new")
    assert read_program(build(store, make=make, reuse=reuse)) == expected


def test_another_compiler_gives_another_build(store, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    builds = []
    for version in ("1", "2", "1"):
        (tmp_path / "cc").write_text(f"#!/bin/sh\necho {version}")
        (tmp_path / "cc").chmod(0o755)
        builds.append(build(store, make=["sh", "-c", "cc > program"]))
    assert list(map(read_program, builds)) == ["1\n", "2\n", "1\n"]
    assert builds[0].folder == builds[2].folder
