"""Tests how the sightings of a failure fall into periods, what is said about those, and the charts that show them."""

from collections import Counter
from itertools import pairwise
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState, Suspect
from splitbrain.harness.campaigns.bisection.record import Bisection, write_bisections
from splitbrain.harness.campaigns.failure_groups import CampaignSummary, GroupSummary
from splitbrain.harness.campaigns.history.commits import Commit, CommitRange
from splitbrain.harness.campaigns.history.lives import derive_lives
from splitbrain.harness.campaigns.history.records import CombinationRuns, ComparedBuilds, HamperedRuns
from splitbrain.harness.campaigns.history.states import State, list_failures
from splitbrain.harness.campaigns.history.trends import trace_failure_rate, trace_speed
from splitbrain.harness.campaigns.matrix import Combination, Recheck
from splitbrain.harness.campaigns.rechecks import WANTED_FAILURES
from splitbrain.harness.campaigns.sightings import GroupStatus, Target
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.marks import KnownFailure, TriageStatus
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.util.stats import Estimate
from tests.support.harness.aliases import make_aliases

STALE = "stale-read"
POWER = ConditionSet(faults=("power",))


def make_night(commit, failed=0, runs=50, combination="sim", began="2027-01-03 02:00:00", status="new", **fields):
    identity = BuildIdentity(commit=commit.rstrip("+"), dirty=commit.endswith("+"))
    failures = [((STALE,), failed)] * bool(failed)
    key = Combination("current", "local", faults=(combination,))
    counts = CombinationRuns(combination, "current", identity, runs, runs, failures, key=key, **fields)
    sightings = {
        "sightings": [Target("current").make_sighting(STALE, POWER)],
        "sighting_counts": [{combination: failed}],
    }
    group = GroupSummary("id", STALE, [], GroupStatus(status), failed, Estimate(None), {}, [], "", [], "", **sightings)
    return CampaignSummary(began, "", runs, [group] * bool(failed), commit, combinations=[counts])


def join(one, other):
    """Returns one night with the combinations of both."""
    group, *_ = groups = [*one.groups, *other.groups]
    group.sighting_counts[0].update(groups[-1].sighting_counts[0])
    one.groups[:] = [group]
    one.combinations.extend(other.combinations)
    return one


def follow(*nights, known=(), results=Path("/nowhere")):
    """Takes the oldest night first, and returns the current periods."""
    return list_failures(derive_lives(results, nights, known).values())


def find(*earlier, tonight="bad", status="new"):
    """`earlier` begins with the newest night."""
    return follow(*reversed(earlier), make_night(tonight, 11, began="2027-01-03 02:00:30", status=status))[0]


def test_only_a_night_that_ran_the_combination_vouches_for_its_build():
    other = make_night("docker-only", combination="docker")
    assert (find(other).last_without, find(other).commit_range) == ("", None)
    assert "may be older" in find(other).describe_start()[-1]
    assert find(other, make_night("good")).commit_range == ("good", "bad")


def test_build_that_has_the_failure_is_never_called_free_of_it():
    failure = find(make_night("bad"), make_night("good"))
    assert (failure.period.lucky_runs_before, failure.commit_range) == (50, ("good", "bad"))
    assert "bad" not in failure.last_without
    assert follow(make_night("bad", 20), make_night("bad"))[0].state is State.UNSEEN


def test_few_runs_vouch_only_together():
    few = [make_night(commit, runs=8) for commit in ("c", "b", "a")]
    assert (find(*few).commit_range, find(*few).period.has_clear_start) == (("b", "bad"), True)
    assert "too few" in find(few[0]).describe_start()[-1]
    assert "too few" not in find(*few).describe_start()[-1]


@pytest.mark.parametrize("runs, status, first", [(2, "new", "old"), (50, "new", "bad"), (2, "back", "bad")])
def test_gap_ends_a_period_only_if_it_is_no_luck(runs, status, first):
    failure = find(make_night("gap", runs=runs), make_night("old", 9), status=status)
    assert (failure.period.first.build.commit, failure.state) == (first, State.OPEN if first == "old" else State.BACK)


def test_changed_files_are_no_end_of_a_bisection():
    assert find(make_night("good+")).commit_range is None
    assert find(make_night("good"), tonight="bad+").commit_range is None


@pytest.mark.parametrize("began", ["2027-01-03 01:00:00", "2027-01-03 02:00:00"])
def test_two_nights_of_one_day_are_told_apart_without_their_builds(began):
    failure = find(make_night("", began=began), tonight="")
    assert failure.last_without < failure.first_seen


@pytest.mark.parametrize("runs, state", [(71, State.UNSEEN), (72, State.GONE)])
def test_failure_is_gone_once_its_rate_would_have_shown_it_with_95_percent(runs, state):
    (failure,) = follow(make_night("a", 5), make_night("b", runs=runs))
    assert (failure.state, "too few" in failure.describe_end()) == (state, state is State.UNSEEN)


@pytest.mark.parametrize("position", [0, 9], ids=["after", "before"])
@pytest.mark.parametrize("build, state", [("old", State.UNSEEN), ("other", State.GONE)])
def test_quiet_runs_of_a_build_that_has_the_failure_count_for_its_rate(position, build, state):
    nights = [make_night(build, runs=20) for _ in range(9)]
    nights.insert(position, make_night("old", 3, runs=20))
    assert follow(*nights, make_night("new", runs=120))[0].state is state


@pytest.mark.parametrize("builds, state", [("aaaa", State.GONE), ("abcd", State.UNSEEN)])
def test_each_build_with_the_failure_raises_the_bar(builds, state):
    assert follow(*(make_night(build, 5) for build in builds), make_night("e", runs=50))[0].state is state


@pytest.mark.parametrize(
    "recheck, labels", [(Recheck("run", "sim", 0), [State.OPEN]), (None, [State.OPEN, "Partly gone"])]
)
def test_a_combination_has_not_lost_a_failure_that_its_recheck_still_shows(recheck, labels):
    nights = [
        join(make_night(commit, failed), make_night(commit, 5, 10, "replay", recheck=recheck))
        for commit, failed in (("a", 30), ("b", 0))
    ]
    assert [each.label for each in follow(*nights)] == labels


def is_called_gone_despite_rechecks(rng, rate):
    """Plays 20 nights. Only the first has the failure in another run, and each has time for 30 rechecks."""
    nights, total = [], 0
    for number in range(20):
        failed = runs = 0
        while failed < max(1, WANTED_FAILURES - total) and runs < 30:
            failed, runs = failed + (rng.random() < rate), runs + 1
        total += failed
        own = make_night(f"c{number}", failed, runs, "replay", recheck=Recheck("run", "sim", 0))
        nights.append(join(make_night(f"c{number}", 1), own) if number == 0 else own)
        if not failed and number and follow(*nights)[0].state is State.GONE:
            return True
    return False


@pytest.mark.parametrize("rate", [0.02, 0.1, 0.3])
def test_rechecks_that_stop_at_their_answer_seldom_call_an_unfixed_bug_gone(rate):
    assert sum(is_called_gone_despite_rechecks(Random(seed), rate) for seed in range(100)) <= 5


def is_ever_called_gone(rng, rate, runs, nights_per_build):
    """Plays 60 nights with a bug that nobody fixes. Returns None if it never shows."""
    counts = [sum(rng.random() < rate for _ in range(runs)) for _ in range(60)]
    nights = [make_night(f"c{number // nights_per_build}", count, runs) for number, count in enumerate(counts)]
    seen = [number for number, count in enumerate(counts) if count]
    if not seen:
        return None
    last_quiet = (end for start, end in pairwise([*seen, len(nights)]) if end > start + 1)
    return (
        any(follow(*nights[:end])[0].state is State.GONE for end in last_quiet) or follow(*nights)[0].period.is_return
    )


@pytest.mark.slow
@pytest.mark.parametrize("count, max_share", [(30, 0.1), pytest.param(300, 0.05, marks=pytest.mark.thorough)])
@pytest.mark.parametrize(
    "rate, runs, nights_per_build", [(0.002, 50, 1), (0.01, 50, 1), (0.05, 20, 1), (0.2, 10, 1), (0.01, 50, 7)]
)
def test_unfixed_bug_is_seldom_called_gone(rate, runs, nights_per_build, count, max_share):
    answers = Counter(is_ever_called_gone(Random(seed), rate, runs, nights_per_build) for seed in range(count))
    assert answers[True] <= max_share * (answers[True] + answers[False])


@pytest.mark.parametrize(
    "suspects, reached, state",
    [
        (["sync a"], "sync b", State.UNSEEN),
        (["sync a"], "sync a", State.GONE),
        (["sync a", "sync b"], "sync b", State.GONE),
        (["sync a", ""], "sync b", State.GONE),
    ],
)
def test_failure_at_a_crash_point_is_gone_only_by_runs_that_reach_it(suspects, reached, state):
    def crash(count, point, *signatures):
        return HamperedRuns(signatures, ConditionSet(), is_cut_short=False, count=count, crash_points=(point,))

    nights = [make_night("a", 10, hampered=[crash(10, point, STALE)]) for point in suspects]
    for night, point in zip(nights, suspects, strict=True):
        night.groups[0].sightings[0] = replace(night.groups[0].sightings[0], crash_point=point)
    (failure,) = follow(*nights, make_night("b", hampered=[crash(50, reached)]))
    assert (failure.state, "`sync a`" in failure.describe_end()) == (state, state is State.UNSEEN)


@pytest.mark.parametrize("other, state", [("stale-or-lost", State.UNSEEN), ("exit", State.GONE)])
def test_runs_with_a_related_form_do_not_show_that_it_is_gone(other, state):
    later = make_night("b")
    later.combinations[0].failures.append(((other,), 50))
    assert follow(make_night("a", 20), later)[0].state is state


def test_good_news_is_told_once_and_with_the_commits_in_between():
    nights = make_night("a", 5), make_night("b", runs=40), make_night("c", runs=40)
    for base, night in zip("ab", nights[1:], strict=True):
        night.commit_ranges.append(CommitRange(base, night.folder, 1, (Commit(night.folder, "Fix", "Ann"),)))
    (failure,) = follow(*nights)
    assert (failure.is_news, [each.hash for each in failure.fixes.commits]) == (True, ["c", "b"])
    assert not follow(*nights, make_night("d"))[0].is_news


@pytest.mark.parametrize("avoided, state", [(POWER, State.UNSEEN), (ConditionSet(faults=("clock",)), State.GONE)])
def test_failure_that_was_only_avoided_is_not_gone(avoided, state):
    assert (
        follow(
            make_night("a", 20), make_night("b", hampered=[HamperedRuns((), avoided, is_cut_short=False, count=50)])
        )[0].state
        is state
    )


def test_runs_that_another_failure_has_ended_early_show_nothing():
    later = make_night("b", hampered=[HamperedRuns(("exit",), ConditionSet(), is_cut_short=True, count=50)])
    assert follow(make_night("a", 20), later)[0].state is State.UNSEEN


def test_one_sighting_says_little_about_the_rate():
    assert follow(make_night("a", 1, runs=20), make_night("b", runs=200))[0].state is State.UNSEEN


def test_failure_that_this_release_has_renamed_is_not_gone():
    old, new = make_night("a", 20), make_night("b", 20)
    old.groups[0].sighting_counts.clear()
    (sighting,) = new.groups[0].sightings
    renamed = replace(
        sighting, failure=replace(sighting.failure, signature="other", aliases=make_aliases("1.3", STALE))
    )
    new.groups[0] = replace(new.groups[0], id="other", signature="other", sightings=[renamed])
    new.combinations[0].failures[:] = [(("other",), 20)]
    assert [(each.life.id, each.state) for each in follow(old, new)] == [("other", State.OPEN)]


def test_failure_that_is_only_a_symptom_now_is_not_gone():
    later = make_night("b")
    later.symptoms.append(STALE)
    assert follow(make_night("a", 20), later)[0].state is State.UNSEEN


@pytest.mark.parametrize("signature, state", [(STALE, State.GONE), ("lost-update", State.UNSEEN)])
def test_regression_counts_at_the_rate_that_shrinking_has_measured(signature, state):
    regression = make_night("b", runs=7, combination="kept", reproduces=signature, recurrence=(8, 10))
    assert follow(make_night("a", 1), regression)[0].state is state


@pytest.mark.parametrize("clean_runs, count", [(50, 2), (3, 1)])
def test_combination_that_was_spared_has_a_period_of_its_own(clean_runs, count):
    first = join(make_night("a", 20), make_night("a", runs=clean_runs, combination="five"))
    second = join(make_night("b", 20), make_night("b", 20, combination="five"))
    assert len(follow(first, second)) == count


@pytest.mark.parametrize("state, first", [(BisectionState.OLDER, "a"), (BisectionState.UNFINISHED, "c")])
def test_bisection_that_finds_it_in_the_clean_build_joins_the_periods(tmp_path, state, first):
    (tmp_path / "c").mkdir()
    write_bisections(tmp_path / "c", [Bisection(state, "sim", STALE)])
    (failure,) = follow(make_night("a", 5), make_night("b", runs=100), make_night("c", 5), results=tmp_path)
    assert failure.period.first.build.commit == first


def make_two(commit, in_sim, in_docker, runs=50):
    """Returns a night with two combinations."""
    return join(make_night(commit, in_sim, runs), make_night(commit, in_docker, combination="docker"))


def store_answer(results, night, **fields):
    (results / night).mkdir()
    suspects = (Suspect(night, "First bug", 0.99),)
    write_bisections(results / night, [Bisection(BisectionState.FOUND, "sim", STALE, suspects=suspects, **fields)])


def outline(failures):
    return [(each.label, each.period.combinations, bool(each.culprit)) for each in failures]


@pytest.mark.parametrize(
    "commit, clean_runs, expected",
    [
        ("b", 50, [("Still there", ["docker"], False), ("Partly gone", ["sim"], True)]),
        ("b", 2, [("Still there", ["sim", "docker"], True)]),
        ("a", 50, [("Still there", ["sim", "docker"], True)]),
    ],
    ids=["gone", "too few runs", "the same build"],
)
def test_failure_that_leaves_one_combination_takes_its_commit_along(tmp_path, commit, clean_runs, expected):
    store_answer(tmp_path, "a")
    assert outline(follow(make_two("a", 20, 2), make_two(commit, 0, 5, clean_runs), results=tmp_path)) == expected


def test_return_to_a_combination_that_it_had_left_needs_a_commit_of_its_own(tmp_path):
    store_answer(tmp_path, "a")
    failures = follow(make_two("a", 20, 2), make_two("b", 0, 5), make_two("c", 30, 5), results=tmp_path)
    assert outline(failures) == [("Back", ["sim"], False), ("Still there", ["docker"], False)]
    assert failures[0].commit_range == ("b", "c")


def test_stray_sighting_does_not_revive_the_commit_or_the_rate_of_a_fixed_bug(tmp_path):
    store_answer(tmp_path, "a")
    failures = follow(make_two("a", 20, 2), make_two("b", 0, 5), make_two("c", 1, 5), results=tmp_path)
    assert outline(failures) == [("Still there", ["docker"], False), ("Back", ["sim"], False)]
    assert failures[1].period.count_by_combination()["sim"].failed == 1


def test_return_after_a_stray_sighting_does_not_inherit_the_commit_of_another_combination(tmp_path):
    store_answer(tmp_path, "a")
    counts = zip("abcd", (5, 5, 5, 5), (20, 0, 1, 30), strict=True)
    failures = follow(*(make_two(*each) for each in counts), results=tmp_path)
    assert outline(failures) == [("Still there", ["sim"], True), ("Still there", ["docker"], False)]
    assert [each.count_tonight() for each in failures] == ["5 of 50 runs (sim)", "30 of 50 runs (docker)"]


@pytest.mark.parametrize(
    "counts, expected",
    [
        ((1, 0, 0, 30), "(build c3): 30 of 50 runs, and 1 of 150 before"),
        ((0, 3, 3, 30, 28), "(build c3): 58 of 100 runs, and 6 of 150 before"),
        ((3, 3, 30, 3), ""),
        ((1, 0, 1, 4), ""),
        ((20, 22, 35), ""),
    ],
    ids=["tonight", "it lasts", "undone", "chance", "less than twice"],
)
def test_jump_of_the_rate_is_not_put_down_to_the_first_commit(counts, expected):
    (failure,) = follow(*(make_two(f"c{number}", failed, 5) for number, failed in enumerate(counts)))
    assert [expected in line for line in failure.describe_jump()] == [True] * bool(expected)
    assert set(failure.describe_jump()) <= set(failure.describe_origin())


@pytest.mark.parametrize("runs_beside, state", [(7, State.UNSEEN), (1, State.GONE)])
def test_regression_that_passes_while_the_failure_occurs_cannot_show_it_gone(runs_beside, state):
    def make_regression(commit, runs):
        return make_night(commit, runs=runs, combination="kept", reproduces=STALE, recurrence=(8, 10))

    first = join(make_night("a", 1), make_regression("a", runs_beside))
    assert follow(first, make_regression("b", 7))[0].state is state


KNOWN = [KnownFailure(STALE)]


@pytest.mark.parametrize("gap", [0, 1])
@pytest.mark.parametrize("status, state", [("risen", State.UNSEEN), ("known", State.GONE)])
def test_rare_failure_is_not_gone_when_its_rise_is_undone(status, state, gap):
    before = make_night("a", 1, status="known"), *[make_night("lucky")] * gap
    assert follow(*before, make_night("b", 45, status=status), make_night("c", runs=10), known=KNOWN)[0].state is state


@pytest.mark.parametrize("runs, state", [(3, State.UNSEEN), (50, State.GONE)])
def test_combination_that_only_a_rise_has_reached_counts_at_the_usual_rate(runs, state):
    risen = join(make_night("b", 30, status="risen"), make_night("b", 40, combination="docker", status="risen"))
    nights = make_night("a", 10, status="known"), risen, make_night("c", runs=runs, combination="docker")
    assert follow(*nights, known=KNOWN)[0].state is state


def test_accepted_rise_counts_for_the_rate():
    accepted = [make_night(f"c{number}", 10, status="known") for number in range(9)]
    nights = make_night("a", 1, status="known"), make_night("b", 10, status="risen"), *accepted, make_night("d")
    assert follow(*nights, known=KNOWN)[0].state is State.GONE


@pytest.mark.parametrize(
    "failed, status, has_commit",
    [(18, "risen", True), (48, "risen", False), (6, "known", True), (1, "known", False)],
    ids=["it lasts", "a second rise", "a lucky night", "undone"],
)
def test_commit_of_a_rise_holds_only_while_the_rate_does(tmp_path, failed, status, has_commit):
    store_answer(tmp_path, "b", status=GroupStatus.RISEN)
    nights = make_night("a", 1, status="known"), make_night("b", 15, status="risen")
    (failure,) = follow(*nights, make_night("c", failed, status=status), known=KNOWN, results=tmp_path)
    assert bool(failure.culprit) == has_commit


@pytest.mark.parametrize(
    "nights, state",
    [
        ([("a", 9, "new")], State.AWAITING),
        ([("a", 9, "new"), ("b", 9, "back")], State.NOT_FIXED),
        ([("a", 9, "new"), ("b", 0, "new"), ("c", 9, "back")], State.BACK_AFTER_FIX),
    ],
)
def test_mark_of_a_fix_is_no_evidence(nights, state):
    made = (make_night(commit, failed, status=status) for commit, failed, status in nights)
    assert follow(*made, known=[KnownFailure(STALE, status=TriageStatus.FIXED)])[0].state is state


def trace(*nights):
    return [(bar.build, bar.text) for bar in trace_failure_rate("sim", nights).bars]


def test_chart_has_a_bar_for_each_build_that_ran_the_combination():
    nights = make_night("b", 10), make_night("b", 0), make_night("x", combination="docker"), make_night("a")
    assert trace(*nights) == [("a", "0 of 50"), ("b", "10 of 100")]
    assert trace(*nights[:2]) == [("01-03", "0 of 50"), ("01-03", "10 of 50")]
    assert len(trace(make_night("b+"), make_night("b+"), make_night("a"))) == 3


def test_speed_is_drawn_against_one_baseline_and_more_is_always_worse():
    def compare(commit, baseline, throughput):
        ratios = {"p50": Estimate(1.0, 0.9, 1.1), "throughput": Estimate(throughput, 0.4, 0.6), "cpu": Estimate(3.0)}
        identity, limit = BuildIdentity(commit=commit), "p50=10%,throughput=10%"
        compared = ComparedBuilds("sim", identity, baseline, BuildIdentity(), Outcome.PASS, "", ratios, limit, "")
        return CampaignSummary("2027-01-03 02:00:00", "", 0, [], comparisons=[compared])

    nights = [compare("c", "git:v2", 0.5), compare("b", "git:v1", 0.5), compare("a", "git:v2", 1.0)]
    throughput, latency = trace_speed(nights[0].comparisons[0], nights)
    assert [(bar.build, bar.text) for bar in throughput.bars] == [("a", "0 % more"), ("c", "50 % less")]
    assert (throughput.is_bad(throughput.bars[-1]), latency.is_bad(latency.bars[-1])) == (True, False)
