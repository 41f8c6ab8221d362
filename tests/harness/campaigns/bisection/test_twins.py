"""Tests that consecutive commits with identical outputs share their runs, and that only the first is a suspect."""

from bisect import bisect_right
from random import Random

import msgspec
import pytest

from splitbrain.harness.adapters.catalog import CodeUnderTest
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState
from splitbrain.harness.campaigns.bisection.record import CommitEvidence, Trial
from splitbrain.harness.campaigns.bisection.result import summarize_search
from splitbrain.harness.campaigns.bisection.twins import join_twins
from tests.support.harness.scripted_bisection import LOST, ScriptedReproducer, make_run
from tests.support.harness.scripted_search import (
    fail_at_random,
    fail_from,
    finish,
    list_suspects,
    make_search,
    record,
    script,
)


def change_at(*indexes):
    return lambda commit: str(bisect_right(indexes, int(commit)))


def make_range(digests, branch=()):
    """Takes a character for each commit. "." has not been built, and "?" has runs but no digest."""
    return [
        CommitEvidence(
            str(index),
            "",
            outputs_digest=digest.strip(".?"),
            trials=[] if digest == "." else [Trial("replay")],
            is_on_branch=index in branch,
        )
        for index, digest in enumerate(digests)
    ]


@pytest.mark.parametrize(
    "digests, branch, runs",
    [
        pytest.param("abbc", (), {0: 1, 1: 2, 3: 1}, id="neighbours"),
        pytest.param("ab..bbc", (), {0: 1, 1: 3, 6: 1}, id="with untried commits between"),
        pytest.param("aabb", (), {0: 2, 2: 2}, id="at each end"),
        pytest.param("abcb", (), {0: 1, 1: 1, 2: 1, 3: 1}, id="not across other outputs"),
        pytest.param("ab?b", (), {0: 1, 1: 1, 2: 1, 3: 1}, id="not across runs of unknown outputs"),
        pytest.param("a??b", (), {0: 1, 1: 1, 2: 1, 3: 1}, id="not without named outputs"),
        pytest.param("a.a", (), {0: 1, 1: 0, 2: 1}, id="not both ends"),
        pytest.param("aaaa", (1, 2), {0: 1, 1: 2, 3: 1}, id="only within a branch"),
    ],
)
def test_first_of_identical_commits_gets_their_runs(digests, branch, runs):
    commits = join_twins(make_range(digests, branch))
    assert {int(each.commit): sum(trial.count for trial in each.trials) for each in commits} == runs
    assert [int(each.commit) for first in commits for each in (first, *first.twins)] == list(range(len(digests)))
    assert msgspec.json.decode(msgspec.json.encode(commits), type=list[CommitEvidence]) == commits


@pytest.mark.parametrize("is_named, suspect", [(True, "5"), (False, "19")])
def test_commit_that_changes_no_output_is_no_suspect_even_if_only_it_has_failed(is_named, suspect):
    search = make_search()
    for index, runs in ((0, [make_run()] * 40), (30, [make_run(LOST)] * 5), (18, [make_run()] * 40)):
        record(search, index, *runs)
    record(search, 19, *[make_run(LOST)] * 3)
    for commit in ("18", "19", "5"):
        search.record_build(commit, "same" if is_named else "")
    assert ("19" in [each.commit for each in search.conclude().suspects]) != is_named
    assert search.commits[search.find_index("19")].commit == suspect


@pytest.mark.parametrize("parallel", [1, 4])
@pytest.mark.parametrize("changes", [(12,), (5, 12, 20), (11, 12, 13)])
def test_answer_is_confirmed_against_the_real_parent(changes, parallel):
    run_commit = fail_at_random(Random(1), lambda index: 0.5 * (index >= 12))
    search = finish(make_search(script(run_commit, hash_outputs=change_at(*changes))), parallel)
    answer = search.conclude().answer
    assert (list_suspects(search), answer.last_good, answer.confirmation.parent) == ([12], "11", "11")
    assert sum(each.failures + each.passes for each in search.commits) > search.run_count - parallel


@pytest.mark.parametrize("first_bad, state", [(0, BisectionState.OLDER), (99, BisectionState.IMPOSSIBLE)])
def test_ends_with_identical_outputs_leave_no_commit_to_blame(first_bad, state):
    is_bad = fail_from(first_bad)
    reproducer = script(lambda index: is_bad(index) if index else make_run(), hash_outputs=change_at())
    assert finish(make_search(reproducer)).conclude().state == state


@pytest.mark.parametrize("merge_changes_outputs, suspect", [(False, 20), (True, 30)])
def test_merge_that_joins_its_last_commit_is_not_blamed_for_it(merge_changes_outputs, suspect):
    search = finish(make_search(script(fail_from(30))))
    search.reproducers = [script(fail_from(suspect), hash_outputs=change_at(20, 30 if merge_changes_outputs else 99))]
    search._enter_merge(search.conclude(), [CommitEvidence(name, "") for name in ("0", "20", "30")])
    assert list_suspects(finish(search)) == [suspect]


class ReusedBuilds(ScriptedReproducer):
    """The change of commit 12 reaches reused builds only from `stale_from` on."""

    def __init__(self, stale_from, hash_outputs):
        super().__init__(
            lambda commit: make_run(LOST) if self.has_bug(commit) else make_run(), hash_outputs=hash_outputs
        )
        self.clean, self.stale_from = set(), stale_from

    def has_bug(self, commit):
        return int(commit) >= (12 if commit in self.clean else self.stale_from)

    def build_commit(self, commit, _progress, *, clean):
        self.clean |= {commit} if clean else set()
        outputs = f"{self.has_bug(commit)} {self._hash_outputs(commit)}"
        return CodeUnderTest(commit, is_reused=commit not in self.clean, outputs_digest=outputs)


@pytest.mark.parametrize("parallel", [1, 3])
@pytest.mark.parametrize("stale_from", [0, 5, 12, 20, 99])
@pytest.mark.parametrize("other_changes", [(), (3, 9, 16, 25)])
def test_commit_whose_change_a_reused_build_has_missed_is_still_found(stale_from, other_changes, parallel):
    search = finish(make_search(ReusedBuilds(stale_from, change_at(*other_changes))), parallel)
    assert list_suspects(search) == [12]
    assert summarize_search(search).answer.has_distrusted_reuse == (stale_from != 12)
