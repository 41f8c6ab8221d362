"""Tests which commits of a real repository a bisection suspects, and how it shows one."""

import shlex
import subprocess

from splitbrain.harness.adapters.preparation.git_builds import Repository
from splitbrain.harness.campaigns.bisection.store_history import StoreHistory
from tests.support.harness.scripted_bisection import commit_all, create_repository, run_git


def list_subjects(history, good):
    return [each.subject for each in history.list_range(good, "HEAD")[1:]]


def test_commit_outside_the_folder_of_the_store_is_a_suspect(tmp_path):
    (good,) = create_repository(tmp_path, ["0"], "store/main.rs")
    (tmp_path / "Cargo.lock").write_text("new")
    commit_all(tmp_path, "Update a\u2028dependency")
    history = StoreHistory(Repository(tmp_path / "store", "store"))
    assert list_subjects(history, good) == ["Update a\u2028dependency"]
    assert list_subjects(history._replace(paths=(".",)), good) == []


def test_commits_that_lack_the_good_end_are_left_to_their_merge(tmp_path):
    base, good = create_repository(tmp_path, ["0", "1"])
    run_git(tmp_path, "reset", "--quiet", "--hard", base)
    (tmp_path / "local.py").write_text("local")
    commit_all(tmp_path, "Local")
    run_git(tmp_path, "-c", "user.name=Test", "-c", "user.email=test@example.com", "merge", "--no-commit", good)
    merge = commit_all(tmp_path, "Merge")
    history = StoreHistory(Repository(tmp_path, "store"))
    assert list_subjects(history, good) == ["Merge"]
    assert list_subjects(history, base) == ["Local", "Merge"]
    shown = subprocess.run(shlex.split(history.format_show_command(merge)), capture_output=True, text=True, check=True)
    assert "+++ b/store.py" in shown.stdout
