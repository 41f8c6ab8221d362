"""Tests what the history says about the beginning of a failure, and the charts that show it."""

import pytest

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.campaigns.failure_groups import CampaignSummary
from splitbrain.harness.campaigns.history.onsets import find_onset
from splitbrain.harness.campaigns.history.records import CombinationRuns, ComparedBuilds
from splitbrain.harness.campaigns.history.trends import trace_failure_rate, trace_speed
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.util.stats import Estimate


def make_night(commit, failed=0, runs=50, combination="sim", began="2027-01-03 02:00:00"):
    identity = BuildIdentity(commit=commit.rstrip("+"), dirty=commit.endswith("+"))
    counts = CombinationRuns(combination, "current", identity, runs, runs, [(("stale-read",), failed)] * bool(failed))
    return CampaignSummary(began, "", runs, [], combinations=[counts])


def find(*earlier, tonight="bad", **options):
    """`earlier` begins with the newest night."""
    night = make_night(tonight, 11, began="2027-01-03 02:00:30")
    return find_onset(
        ["stale-read"], night.began, night.combinations, earlier, lambda each: each.combinations[0].failed, **options
    )


def test_only_a_night_that_ran_the_combination_vouches_for_its_build():
    other = make_night("docker-only", combination="docker")
    assert (find(other).last_without, find(other).commit_range) == ("", None)
    assert "may be older" in find(other).describe()[-1]
    assert find(other, make_night("good")).commit_range == ("good", "bad")


def test_build_that_has_the_failure_is_never_called_free_of_it():
    onset = find(make_night("bad"), make_night("good"))
    assert (onset.lucky_runs, onset.commit_range) == (50, ("good", "bad"))
    assert "bad" not in onset.last_without


def test_few_runs_vouch_only_together():
    few = [make_night(commit, runs=8) for commit in ("c", "b", "a")]
    assert (find(*few).commit_range, find(*few).is_convincing) == (("b", "bad"), True)
    assert "too few" in find(few[0]).describe()[-1]
    assert "too few" not in find(*few).describe()[-1]


@pytest.mark.parametrize("runs, was_fixed, first", [(2, False, "old"), (50, False, "bad"), (2, True, "bad")])
def test_gap_ends_a_failure_only_if_it_is_no_luck(runs, was_fixed, first):
    onset = find(make_night("gap", runs=runs), make_night("old", 9), was_fixed=was_fixed)
    assert ([build.commit for build in onset.builds], onset.earlier_nights) == ([first], int(first == "old"))


def test_changed_files_are_no_end_of_a_bisection():
    assert find(make_night("good+")).commit_range is None
    assert find(make_night("good"), tonight="bad+").commit_range is None


@pytest.mark.parametrize("began", ["2027-01-03 01:00:00", "2027-01-03 02:00:00"])
def test_two_nights_of_one_day_are_told_apart_without_their_builds(began):
    onset = find(make_night("", began=began), tonight="")
    assert onset.last_without < onset.first_seen


def trace(*nights):
    return [(bar.build, bar.text) for bar in trace_failure_rate("sim", nights, lambda runs: runs.failed).bars]


def test_chart_has_a_bar_for_each_build_that_ran_the_combination():
    nights = make_night("b", 10), make_night("b", 0), make_night("x", combination="docker"), make_night("a")
    assert trace(*nights) == [("a", "0 of 50"), ("b", "10 %")]
    assert trace(*nights[:2]) == [("01-03", "0 of 50"), ("01-03", "20 %")]
    assert len(trace(make_night("b+"), make_night("b+"), make_night("a"))) == 3


def test_speed_is_drawn_against_one_baseline_and_more_is_always_worse():
    def compare(commit, baseline, throughput):
        ratios = {"p50": Estimate(1.0, 0.9, 1.1), "throughput": Estimate(throughput, 0.4, 0.6), "cpu": Estimate(3.0)}
        identity, limit = BuildIdentity(commit=commit), "p50=10%,throughput=10%"
        compared = ComparedBuilds("sim", identity, baseline, BuildIdentity(), Outcome.PASS, "", ratios, limit, "")
        return CampaignSummary("2027-01-03 02:00:00", "", 0, [], comparisons=[compared])

    nights = [compare("c", "git:v2", 0.5), compare("b", "git:v1", 0.5), compare("a", "git:v2", 1.0)]
    throughput, latency = trace_speed(nights[0].comparisons[0], nights)
    assert [(bar.build, bar.text) for bar in throughput.bars] == [("a", "+0 %"), ("c", "+100 %")]
    assert (throughput.is_bad(throughput.bars[-1]), latency.is_bad(latency.bars[-1])) == (True, False)
