"""Revisions are built from every kind of clone without changing it, and only the user's changes make a build dirty."""

import os
import shutil
from pathlib import Path

import pytest

from splitbrain.harness.adapters.preparation.git_builds import Repository
from splitbrain.harness.campaigns.history.nights import CACHE_FOLDER
from splitbrain.harness.campaigns.known_failures import write_known_failures
from splitbrain.harness.campaigns.regressions import REGRESSIONS_HEADER
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.driver.scenario import Conditions, Scenario
from splitbrain.harness.failures.bug_report import ISSUE_FILE, REPORT_FILE
from splitbrain.harness.failures.scenario_paths import encode_portable_scenario
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.run_index import CACHE_FILE
from splitbrain.harness.run_dir import RunFolder
from splitbrain.harness.search.history_file import MEMORY_FOLDER
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.store_clone import build, commit_change, create_store, read_program, run_git

FROM_LIBRARY = ["sh", "-c", "cat library/name > program"]


@pytest.fixture
def store(tmp_path, monkeypatch):
    return create_store(tmp_path, monkeypatch)


def clone_store(store, *options):
    run_git(store.folder, "config", "uploadpack.allowFilter", "true")
    run_git(store.folder.parents[1], "clone", "-q", *options, f"file://{store.folder.parent}", "users")
    return Repository(store.folder.parents[1] / "users/store", "the store")


def list_files(store):
    return {path: path.stat().st_mtime_ns for path in store.folder.parent.rglob("*") if path.is_file()}


def write(path, text="text"):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def test_sha256_commits_are_listed_and_built(tmp_path, monkeypatch):
    store = create_store(tmp_path, monkeypatch, "--object-format=sha256")
    commit = commit_change(store.folder, "second")
    assert store.list_commits("HEAD~1", "HEAD") == [(commit, "second")]
    assert read_program(build(store, "HEAD~1")) == "first"


def test_the_authors_commits_are_listed_after_a_pull(store):
    write(store.folder / "other")
    good = commit_change(store.folder, "first")
    run_git(store.folder, "reset", "-q", "--hard", "HEAD~1")
    commit_change(store.folder, "of the author")
    run_git(store.folder, "merge", "-q", "-m", "pulled", good)
    assert [subject for _, subject in store.list_commits(good, "HEAD")] == ["of the author", "pulled"]


@pytest.mark.parametrize("kind", ["blob:none", "tree:0"])
def test_nothing_is_fetched_into_a_partial_clone(store, kind):
    commit_change(store.folder, "second")
    partial = clone_store(store, f"--filter={kind}", "--origin=upstream")
    os.utime(partial.folder / "name", (0, 0))  # Some commands would refresh the index.
    before = list_files(partial)
    assert read_program(build(partial, "HEAD~1")) == "first"
    assert build(partial, "", []).metadata["dirty"] is False
    with pytest.raises(ClusterError, match="is a partial clone"):
        partial.run_git("diff", "HEAD~1", "HEAD")
    assert list_files(partial) == before


@pytest.mark.skipif(not shutil.which("git-lfs"), reason="needs git-lfs")
def test_files_in_lfs_come_from_the_clone_or_from_its_remote(store):
    run_git(store.folder, "lfs", "install", "--skip-repo")
    run_git(store.folder, "lfs", "track", "name")
    commit_change(store.folder, "second")
    commit_change(store.folder, "third")
    clone = clone_store(store)
    before = list_files(clone)
    assert read_program(build(clone, "HEAD~1")) == "second"
    shutil.rmtree(store.folder.parent)
    assert read_program(build(clone)) == "third"
    assert list_files(clone) == before


@pytest.fixture
def library(store, tmp_path):
    """Adds a submodule to the store, and returns its origin."""
    (tmp_path / "library").mkdir()
    run_git(tmp_path / "library", "init", "-q")
    commit_change(tmp_path / "library", "old")
    run_git(store.folder, "submodule", "--quiet", "add", str(tmp_path / "library"), "library")
    commit_change(store.folder, "with a submodule")
    run_git(store.folder, "config", "--global", "submodule.recurse", "true")
    return tmp_path / "library"


@pytest.mark.parametrize("reuse", [False, True])
@pytest.mark.parametrize("is_checked_out", [False, True])
def test_a_submodule_may_move_to_a_fork(store, library, tmp_path, reuse, is_checked_out):
    run_git(tmp_path, "clone", "-q", "library", "fork")
    commit_change(tmp_path / "fork", "new")
    run_git(store.folder.parent, "submodule", "--quiet", "set-url", "store/library", str(tmp_path / "fork"))
    run_git(store.folder / "library", "pull", "-q")
    commit_change(store.folder, "moved")
    if is_checked_out:
        shutil.rmtree(library)
    else:
        store = clone_store(store)
    builds = [build(store, revision, FROM_LIBRARY, reuse=reuse) for revision in ("HEAD~1", "HEAD")]
    assert [(read_program(each), each.is_reused) for each in builds] == [("old", False), ("new", reuse)]


@pytest.mark.parametrize("reuse", [False, True])
def test_a_build_sees_new_tags(store, reuse):
    make = ["sh", "-c", "git describe --tags --abbrev=0 > program"]
    run_git(store.folder, "tag", "v1")
    commit_change(store.folder, "second")
    assert read_program(build(store, make=make, reuse=reuse)) == "v1\n"
    run_git(store.folder, "tag", "-a", "-m", "v2", "v2")
    assert read_program(build(store, "v2", make, reuse=reuse)) == "v2\n"


def test_hooks_and_their_variables_do_not_apply(store, tmp_path, monkeypatch):
    commit_change(store.folder, "second")
    write(tmp_path / "hooks/post-checkout", "#!/bin/sh\nexit 1\n")
    (tmp_path / "hooks/post-checkout").chmod(0o755)
    run_git(store.folder, "config", "--global", "core.hooksPath", str(tmp_path / "hooks"))
    monkeypatch.setenv("GIT_DIR", str(store.folder.parent / ".git"))
    assert read_program(build(store, "HEAD~1", ["sh", "-c", "git log -1 --format=%s > program"])) == "first\n"


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to give the clone to another user")
def test_the_clone_of_another_owner_needs_only_what_git_advises(store, tmp_path):
    for path in (store.folder.parent, store.folder.parent / ".git"):
        os.chown(path, 4321, 4321)
    with pytest.raises(UsageError, match=r"needs git to trust the clone .* --add safe\.directory"):
        build(store)
    run_git(tmp_path, "config", "--global", "safe.directory", str(store.folder.parent))
    assert read_program(build(store)) == "first"


@pytest.mark.parametrize(
    "name", ["../.gitignore", "../beside/new.c", "new.c", "results/table.c", "library/name", "caf\udce9.c", "a.toml"]
)
def test_changes_anywhere_in_the_clone_are_recorded(store, library, name):
    run_git(store.folder, "config", "status.showUntrackedFiles", "no")
    run_git(store.folder, "config", "diff.ignoreSubmodules", "all")
    digests = {store.hash_working_tree()}
    for text in ("one", "[[failure]]"):
        write(store.folder / name, text)
        metadata = build(store, "", []).metadata
        assert (metadata["dirty"], len(metadata["changes"])) == (True, 1)
        digests.add(metadata["digest"])
    assert len(digests) == 3


@pytest.mark.parametrize("out", ["results", "../nights/of store", "."])
def test_results_are_no_changes(store, out):
    before = build(store, "").metadata
    results = store.folder / out
    if out != ".":
        write(results / "nightly.log")
    run = RunFolder(results, "runs", "local")
    run.write_json("run.json", {})
    run.update_latest_links(Outcome.VIOLATION)
    campaign = "nightly-20270101T123612Z-893309"
    for name in (CACHE_FILE, "nights.html", f"{CACHE_FOLDER}/a", f"{MEMORY_FOLDER}/a", f"{campaign}/findings.json"):
        write(results / name)
    (results / "nightly").symlink_to(campaign)
    assert build(store, "").metadata == before
    write(store.folder / "new.c")
    assert store.describe_working_tree()["changes"] == ["?? store/new.c"]


def test_marks_and_regression_tests_are_no_changes(store, library):
    write(store.folder / "marks.toml", '[[failure]]\nsignature = "a"\n')
    commit_change(store.folder, "with marks")
    before = build(store, "").metadata
    for name in ("marks.toml", "known.toml", "../ci/expected"):
        write_known_failures(store.folder / name, [KnownFailure("b")])
    write(store.folder / "kept.toml", REGRESSIONS_HEADER)
    scenario = encode_portable_scenario(Scenario(Plan(), Conditions(), ()), Path()).decode()
    for name in ("kept.json", "lost-update/scenario.json"):
        write(store.folder / name, scenario)
    for name in (ISSUE_FILE, REPORT_FILE, "test_lost_update.py", "../library/__pycache__/adapter.pyc"):
        write(store.folder / "lost-update" / name)
    assert build(store, "").metadata == before


@pytest.mark.parametrize("is_in_use", [False, True])
def test_a_submodule_out_of_reach_is_left_out_only_if_the_user_does_without_it(store, library, is_in_use):
    clone = clone_store(store)
    if is_in_use:
        run_git(clone.folder / "library", "init", "-q")
    shutil.rmtree(library)
    if is_in_use:
        with pytest.raises(ClusterError, match="git submodule failed"):
            build(clone)
    else:
        assert read_program(build(clone)) == "with a submodule"


@pytest.mark.skipif(not shutil.which("git-lfs"), reason="needs git-lfs")
@pytest.mark.slow
@pytest.mark.parametrize("by_variable", [False, True])
def test_files_in_lfs_are_fetched_although_checkouts_skip_them(store, monkeypatch, by_variable):
    run_git(store.folder, "lfs", "install", "--local", *([] if by_variable else ["--skip-smudge"]))
    monkeypatch.setenv("GIT_LFS_SKIP_SMUDGE", str(int(by_variable)))
    run_git(store.folder, "lfs", "track", "name")
    commit_change(store.folder, "second")
    assert read_program(build(store)) == "second"

    commit_change(store.folder, "third")
    shutil.rmtree(store.folder.parent / ".git/lfs/objects")
    with pytest.raises(ClusterError, match="git lfs failed"):
        build(store)
    (store.folder / "name").write_text(run_git(store.folder, "show", "HEAD:./name"))
    assert read_program(build(store)).startswith("version ")


@pytest.mark.parametrize("attributes", [".gitattributes", ".git/info/attributes"])
def test_a_filter_of_the_clone_decodes_the_files_with_its_key(store, attributes):
    write(store.folder.parent / attributes, "name filter=rot\n")
    write(store.folder.parent / ".git/key", "n-za-m")
    for direction in ("clean", "smudge"):
        run_git(store.folder, "config", f"filter.rot.{direction}", 'tr a-z "$(cat "$(git rev-parse --git-dir)/key")"')
    commit_change(store.folder, "second")
    assert run_git(store.folder, "show", "HEAD:./name") == "frpbaq"
    assert read_program(build(store)) == "second"
