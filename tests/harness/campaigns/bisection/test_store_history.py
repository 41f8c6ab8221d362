"""Tests which commits of a real repository a bisection suspects, and how it shows one."""

import re
import shlex
import subprocess

import pytest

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


@pytest.fixture
def pulled(tmp_path):
    """The author has committed "Local" on "Change 0", and then pulled "Change 1"."""
    base, good = create_repository(tmp_path, ["0", "1"])
    run_git(tmp_path, "reset", "--quiet", "--hard", base)
    (tmp_path / "local.py").write_text("local")
    local = commit_all(tmp_path, "Local")
    run_git(tmp_path, "merge", "--no-commit", good)
    return StoreHistory(Repository(tmp_path, "store")), base, good, local, commit_all(tmp_path, "Merge")


def test_range_after_a_pull_has_the_authors_commits_and_their_base(pulled):
    history, base, good, *_ = pulled
    commits = [(each.subject, each.is_on_branch) for each in history.list_range(good, "HEAD")]
    assert commits == [("Change 1", False), ("Change 0", True), ("Local", True), ("Merge", False)]
    assert list_subjects(history, base) == ["Local", "Merge"]


def test_range_inside_a_merge_leaves_out_what_the_good_end_has(pulled):
    history, base, good, _, merge = pulled
    assert [each.subject for each in history.list_merged(base, merge)] == ["Change 0", "Change 1", "Merge"]
    assert history.list_merged(good, merge) == history.list_merged(base, good) == []


def test_command_shows_the_change_between_the_last_good_and_the_first_bad_commit(pulled):
    history, base, good, local, merge = pulled

    def list_shown_files(*commits):
        shown = subprocess.run(shlex.split(history.format_show_command(*commits)), capture_output=True, check=True)
        return sorted(re.findall(r"\+\+\+ b/(.*)", shown.stdout.decode()))

    assert list_shown_files(local, base) == list_shown_files(merge, good) == ["local.py"]
    assert list_shown_files(merge, local) == ["store.py"]
    assert list_shown_files(merge, base) == list_shown_files(merge) == ["local.py", "store.py"]


CHECK = 'void apply(void) {\n    check(ok, "the log has a gap");\n}\n'
OLD = CHECK + "int main(void) { apply(); }\n"


@pytest.mark.parametrize(
    "source, new, is_renamed",
    [
        (OLD.replace("apply", "commit_entry"), "the log has a gap/in commit_entry", True),
        (OLD.replace("has a gap", "lacks an entry"), "the log lacks an entry/in apply", True),
        (OLD.replace("a gap", "a gap at %d"), "the log has a gap at index #/in apply", False),
        (OLD.replace('gap");', 'gap");\n    check(up, "the term went back");'), "the term went back/in apply", False),
        (CHECK + OLD.replace("apply", "load"), "the log has a gap/in load", False),
    ],
    ids=["function", "message", "words from elsewhere", "second assertion", "second function"],
)
def test_only_a_change_that_replaces_its_words_renames_a_crash(tmp_path, source, new, is_renamed):
    commits = create_repository(tmp_path, [OLD, source])
    history = StoreHistory(Repository(tmp_path, "store"))
    assert history.is_renamed(*commits, "exit/the log has a gap/in apply", f"exit/{new}") == is_renamed
