"""Tests how the benchmark of guilty commits draws its repositories, judges a night's answers, and resumes."""

import asyncio
import json
import os
import shutil
import subprocess
import sys

import pytest

from benchmarks.guilty_commits import changes
from benchmarks.guilty_commits.__main__ import measure
from benchmarks.guilty_commits.changes import BugKind
from benchmarks.guilty_commits.nights import Settings
from benchmarks.guilty_commits.repositories import (
    Bug,
    Commit,
    History,
    Trap,
    check_out,
    draw_history,
    run_git,
    write_repository,
)
from benchmarks.guilty_commits.table import format_table
from benchmarks.guilty_commits.verdicts import (
    Answer,
    Details,
    SearchState,
    Suspect,
    Verdict,
    judge_night,
    names_innocent,
)

SEEDS = range(1000, 1060)
LOSS = "adapter: lost-update"
EXIT = "adapter: exit/Assertion `reply_length > #' failed./in send_reply"


def find_history(*traps):
    return next(history for history in map(draw_history, SEEDS) if set(traps) <= set(history.traps))


def test_a_seed_always_gives_the_same_repository(tmp_path):
    first, again, other = (
        write_repository(draw_history(seed), tmp_path / name) for seed, name in [(1000, "a"), (1000, "b"), (1001, "c")]
    )
    assert first == again
    assert first[-1] != other[-1]


def test_the_guilty_commit_is_the_first_with_its_bug():
    histories = [draw_history(seed) for seed in SEEDS]
    assert {trap for history in histories for trap in history.traps} == set(Trap)
    for history in histories:
        commit_range = history.find_ancestors(history.head) - history.find_ancestors(history.good)
        assert 8 <= len(commit_range) <= 30
        assert history.can_build(history.head)
        for bug in history.bugs:
            guilty = history.find_guilty(bug)
            files = [history.render_files(index)[bug.change.path] for index in range(history.head + 1)]
            buggy = [index for index, text in enumerate(files) if bug.change.new in text]
            assert guilty in commit_range
            assert all(guilty in history.find_ancestors(index) for index in buggy)
            assert guilty in buggy
            assert history.head in buggy or bug != history.bugs[0]


def test_after_a_pull_the_good_commit_is_a_second_parent(tmp_path):
    history = find_history(Trap.PULL)
    hashes = write_repository(history, tmp_path / "store")
    _, first_parent, second_parent = run_git(tmp_path / "store", "rev-list", "--merges", "--parents", "main").split()
    assert second_parent == hashes[history.good]
    assert hashes[history.find_guilty(history.bugs[0])] in run_git(tmp_path / "store", "rev-list", first_parent)


@pytest.mark.skipif(not (shutil.which("make") and shutil.which("cc")), reason="needs make and a C compiler")
def test_a_broken_commit_does_not_build_and_its_revert_does(tmp_path):
    history = draw_history(1001)
    hashes = write_repository(history, tmp_path / "store")
    edits = [commit.change for commit in history.commits]
    for change, builds in [(changes.BREAK_BUILD, False), (changes.BREAK_BUILD.revert(), True)]:
        check_out(tmp_path / "store", hashes[edits.index(change)])
        make = subprocess.run(["make"], cwd=tmp_path / "store", capture_output=True, check=False)
        assert (make.returncode == 0) == builds == history.can_build(edits.index(change))


def make_example():
    """Commits 2 and 3 do not build. The main bug comes with 3, and the second one with 6, in a branch that 7 merges."""
    main, second = (
        Bug(kind, 50, changes.plant_bug(kind, "die", 50)) for kind in (BugKind.DROPPED_WRITE, BugKind.REPLY_ASSERTION)
    )
    history = History([], [main, second])
    harmless, broken = changes.RENAME_FUNCTION, changes.BREAK_BUILD
    history.add_commits(0, [harmless, broken, main.change, broken.revert(), harmless])
    history.add_commits(4, [second.change])
    history.commits.append(Commit("Merge", (5, 6), None))
    return history


def answer(signature, *suspects, state="found", **details):
    return Answer(state, signature, tuple(Suspect(str(each)) for each in suspects), details=Details(**details))


@pytest.mark.parametrize(
    "answers, verdict",
    [
        pytest.param([answer(LOSS, 3)], Verdict.SOLVED, id="the guilty commit"),
        pytest.param([answer(LOSS, 5)], Verdict.WRONG, id="an innocent commit"),
        pytest.param([], Verdict.UNSOLVED, id="no answer"),
        pytest.param([answer(LOSS, 3, state="unfinished")], Verdict.UNSOLVED, id="a right guess"),
        pytest.param([answer(LOSS, 5, state="unfinished")], Verdict.UNSOLVED, id="a wrong guess"),
        pytest.param([answer(LOSS, 5, renamed_from="other")], Verdict.UNSOLVED, id="perhaps only renamed"),
        pytest.param([answer(LOSS, 5, has_own_signature=False)], Verdict.UNSOLVED, id="perhaps another bug"),
        pytest.param([answer(LOSS, 4, 3, 2)], Verdict.SOLVED, id="commits that no run tells apart"),
        pytest.param([answer(LOSS, 5, 4, 3)], Verdict.UNSOLVED, id="too many commits"),
        pytest.param([answer(LOSS, 4, 2)], Verdict.WRONG, id="several innocent commits"),
        pytest.param([answer(EXIT, 6)], Verdict.UNSOLVED, id="only the second bug"),
        pytest.param([answer(LOSS, 3), answer(EXIT, 6)], Verdict.SOLVED, id="both bugs"),
        pytest.param([answer(LOSS, 3), answer(EXIT, 3)], Verdict.WRONG, id="the other bug's commit"),
        pytest.param([answer(LOSS, 3), answer(EXIT, 7)], Verdict.SOLVED, id="the merge that brought a bug"),
        pytest.param([answer(LOSS, 7)], Verdict.WRONG, id="a merge that came after the bug"),
        pytest.param([answer("adapter: liveness", 3)], Verdict.UNSOLVED, id="a consequence of a bug"),
        pytest.param([answer("adapter: liveness", 5)], Verdict.WRONG, id="a failure that no commit caused"),
    ],
)
def test_answers_are_judged(answers, verdict):
    assert judge_night(make_example(), list("01234567"), answers, seconds=600) == verdict


def test_a_right_answer_after_ten_minutes_is_late():
    assert judge_night(make_example(), list("01234567"), [answer(LOSS, 3)], seconds=601) == Verdict.LATE


@pytest.mark.parametrize("commit, verdict", [("3", Verdict.RISE), ("5", Verdict.UNSOLVED)])
def test_a_confirmed_rise_is_counted_apart(commit, verdict):
    unfinished = Answer("unfinished", LOSS, search=SearchState(Suspect(commit)))
    assert judge_night(make_example(), list("01234567"), [unfinished], seconds=600) == verdict


@pytest.mark.parametrize(
    "headline, is_wrong",
    [
        ("Probably since {3} (Bug): it fails in 2 of 2 runs", False),
        ("Probably since {5} (Note): it fails in 2 of 2 runs", True),
        ("Since one of 2 commits, which no run can tell apart: {4} (Revert) and {3} (Bug)", False),
        ("Since {3} (Bug): it fails; probably far more frequent since {5} (Note)", True),
        ("Since {7} (Merge)", False),
        ("First seen on Monday (build {5})", False),
        ("Older than these commits: the good end of {0}..{5} has it too", False),
    ],
)
def test_headlines_are_judged(headline, is_wrong):
    hashes = [digit * 40 for digit in "01234567"]
    assert names_innocent(make_example(), hashes, headline.format(*(each[:12] for each in hashes))) == is_wrong


def test_the_older_bug_is_in_the_good_commit_only_with_its_trap():
    for history in map(draw_history, SEEDS):
        has_bug = "if (main_die" in history.render_files(history.good)[history.bugs[0].change.path]
        assert has_bug == (Trap.OLDER_BUG in history.traps)


def test_the_merge_of_the_main_bug_solves_nothing():
    history = make_example()
    history.bugs.reverse()
    assert judge_night(history, list("01234567"), [answer(EXIT, 7)], seconds=1) == Verdict.UNSOLVED


# Its nights are green at first. Then they blame the head, or hang in the repository that the file `hang` names.
FAKE_SPLITBRAIN = """
import json, os, subprocess, sys, time
from pathlib import Path

with open("../calls", "a") as calls:
    print(Path.cwd().name, file=calls)
if not Path("results").exists():
    Path("results/nightly").mkdir(parents=True)
    sys.exit(0)
if Path("../hang").exists() and Path("../hang").read_text() == Path.cwd().name:
    Path("../pid").symlink_to(str(os.getpid()))
    time.sleep(600)
head = subprocess.check_output(["git", "-C", "store", "rev-parse", "HEAD"], text=True).strip()
entry = {"state": "found", "signature": "lost-update", "suspects": [{"commit": head}], "runs": 7}
Path("results/nightly/bisections.json").write_text(json.dumps([entry]))
Path("results/nightly-2").mkdir()
Path("results/nightly-2/summary.md").write_text(f"# Campaign\\n\\n## New: a loss\\n\\nSince {head[:12]} (Head).\\n")
sys.exit(1)
"""


def test_an_interruption_ends_the_night_and_only_its_repository_starts_anew(tmp_path):
    launcher = tmp_path / "splitbrain"
    launcher.write_text(f"#!{sys.executable}{FAKE_SPLITBRAIN}")
    launcher.chmod(0o755)
    (tmp_path / "hang").write_text("1001")

    def play():
        return measure([1000, 1001], tmp_path, Settings(launcher, jobs=1), parallel=1)

    async def interrupt():
        task = asyncio.create_task(play())
        while not task.done() and not (tmp_path / "pid").is_symlink():  # noqa: ASYNC110 - another process writes it
            await asyncio.sleep(0.02)
        task.cancel()
        await task

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(interrupt())
    with pytest.raises(ProcessLookupError):
        os.kill(int((tmp_path / "pid").readlink().name), 0)
    assert json.loads((tmp_path / "1000.json").read_text())["verdict"] == "wrong"
    assert not (tmp_path / "1001.json").exists()

    (tmp_path / "hang").unlink()
    results = asyncio.run(play())
    assert (tmp_path / "calls").read_text().split() == ["1000"] * 2 + ["1001"] * 4
    assert f"| all |{' 0 of 2 [0, 66 %] |' * 2}{' 2 of 2 [34, 100 %] |' * 2} 7 |" in format_table(results)
