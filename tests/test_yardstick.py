"""Tests that no broken store of the yardstick gets a green night, and that no correct one is blamed."""

import re
from functools import cache
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns.bisection.bisected_failure import BisectedFailure
from splitbrain.harness.campaigns.campaign_outcome import summarize_failure_groups
from splitbrain.harness.campaigns.compare.paired_runs import ComparisonSpec
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.commands import repeat
from splitbrain.harness.commands.declarations.triage import TriageArgs
from splitbrain.harness.commands.run_groups import summarize_groups
from splitbrain.harness.commands.run_output import exit_status_for_runs
from splitbrain.harness.commands.triage import list_or_mark_campaign_failures
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.evidence import has_failure
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.findings import EXIT_STATUS
from splitbrain.harness.diagnosis.gaps import Gap
from splitbrain.harness.diagnosis.presence import SoughtFailure
from splitbrain.harness.diagnosis.signatures import select_failures
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures import replay
from splitbrain.harness.failures.same_failure import judge_repeat
from splitbrain.harness.failures.shrink.real import _RealShrinker
from splitbrain.harness.failures.sim_to_real import TranslatedSchedule
from splitbrain.harness.reports.causes.experiment import Trial
from splitbrain.harness.runner.classification import list_sightings
from splitbrain.harness.simenv.environment_parameters import Conditions
from tests.support.harness import corpus
from tests.support.harness.fake_campaign import FakeRunner, run_fake_campaign
from tests.support.harness.scripted_comparison import compare_results
from tests.support.harness.yardstick.behaviours import CASES
from tests.support.harness.yardstick.runs import RECORDINGS, find_mistake, judge_run, run_case
from tests.support.sampling import seeds

pytestmark = pytest.mark.integration

BROKEN = [name for name, case in CASES.items() if case.signatures]
CORRECT = [name for name in CASES if name not in BROKEN]
# The gate adds only the first of these to a mix. Unexplained failures lead, since they are the easiest to overlook.
ADDED = sorted(Random(1).sample(BROKEN, len(BROKEN)), key=lambda name: CASES[name].outcome == "violation")


@pytest.fixture(scope="module")
def recorded(tmp_path_factory):
    """Returns a function that gives the result of a case's recorded run."""
    parent = tmp_path_factory.mktemp("yardstick")
    return cache(lambda name: judge_run(corpus.unpack(name, parent, RECORDINGS)))


@pytest.mark.parametrize("name", CASES)
def test_recorded_run_gets_the_expected_verdict(recorded, name):
    if mistake := find_mistake(CASES[name], recorded(name)):
        pytest.fail(mistake, pytrace=False)


def ask_callers(run, signature, folder, monkeypatch):
    """Returns, for each part that looks for a failure, whether it takes the run to show that the failure is absent."""
    failure, scenario = Failure(signature), Scenario(Plan(), Conditions(), (), signature=signature)
    monkeypatch.setattr(repeat, "_run_in_subprocess", lambda _: run)
    claim = repeat._try_claim(repeat.Claim("", "--time 1", (signature,)), [], range(1), is_first_claim=False)
    replays = replay.compute_replay_statistics("local", scenario, [run], TranslatedSchedule((), (), ()))
    shrinker = Mock(_failure=failure, _control=Trial(), _accepted=[])
    _RealShrinker._judge_run(shrinker, scenario, run)
    (night,) = run_night(folder, [run]).combinations
    return {
        "bisect": BisectedFailure(failure).is_checked_by(run),
        "experiment": has_failure([signature], run.observation.without_unexplained()) is False,
        "night": night.count_able(SoughtFailure((failure,))) == 1,
        "repeat": claim.status == repeat.ClaimStatus.NOT_SEEN,
        "replay": replays.times - replays.same - replays.untested == 1,
        "shrink": shrinker._control.runs == 1,
    }


UNTESTED = {
    "assertion-after-error.disk-no-space-one.local": Gap.UNEXPLAINED,
    "assertion-after-logged-error.disk-no-space-one.local": Gap.UNEXPLAINED,
    "exit-then-outage.none.local": Gap.MISSED_REQUIREMENT,
    "hang-after-port.kill-all.local": Gap.MISSED_REQUIREMENT,
    "hang-after-port.kill-n2.local": Gap.MISSED_REQUIREMENT,
    "hang-before-port.kill-all.local": Gap.MISSED_REQUIREMENT,
    "hang-before-port.kill-n2.docker": Gap.MISSED_REQUIREMENT,
    "malformed.none.local": Gap.UNEXPLAINED,
    "no-new-leader.partition-isolate-leader.docker": Gap.MISSED_REQUIREMENT,
    "read-only-leader.kill-leader.local": Gap.MISSED_REQUIREMENT,
    "segfault-at-first-start.none.local": Gap.NO_LOAD,
    "unrelated-exit-on-clock.clock-jump-one.local": Gap.UNEXPLAINED,
}


@pytest.mark.parametrize("name", CASES)
def test_callers_agree_on_whether_a_run_shows_that_a_failure_is_absent(recorded, tmp_path, monkeypatch, name):
    run, signature = recorded(name), "dirty-read"  # No recorded run has it.
    answers = ask_callers(run, signature, tmp_path, monkeypatch)
    assert answers == dict.fromkeys(answers, name not in UNTESTED)
    assert judge_repeat(Failure(signature), run).gap == UNTESTED.get(name)
    assert replay._shows_no_failure(run) == (name in CORRECT), "the pytest fixture looks for any failure"


@pytest.mark.thorough
@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=pytest.mark.docker if case.cluster == "docker" else ()) for name, case in CASES.items()],
)
def test_real_run_gets_the_expected_verdict(tmp_path, name):
    result = judge_run(run_case(CASES[name], tmp_path))
    if mistake := find_mistake(CASES[name], result):
        if re.search("waited for a processor|this machine stalled", mistake):  # The rules then rightly accuse no store.
            pytest.skip(mistake)
        pytest.fail(f"{result.run}: {mistake}", pytrace=False)


@pytest.mark.parametrize(
    "rules, is_right",
    [(["lost-update", "stale-or-lost"], True), (["stale-or-lost"], False), (["lost-update", "stale-read"], False)],
)
def test_yardstick_accepts_a_sign_of_a_loss_only_beside_the_loss(recorded, rules, is_right):
    case = CASES["forgets.kill-all.local"]
    result = recorded(case.name)
    [loss] = select_failures(result.findings).values()
    findings = [replace(loss, rule=rule, part="") for rule in rules]
    assert (find_mistake(case, replace(result, findings=findings)) is None) == is_right


def test_recordings_are_small_and_have_no_paths_of_a_machine(recorded):
    assert corpus.list_names(RECORDINGS) == sorted(CASES)
    assert sum(path.stat().st_size for path in RECORDINGS.iterdir()) < 1_500_000
    files = [path for name in CASES for path in Path(recorded(name).run).rglob("*.*")]
    assert [path for path in files if corpus.MACHINE_FOLDER.search(corpus.read_plain(path))] == []


def draw_mix(rng, broken):
    """Returns the names of a night's runs. Some of its failures come more than once."""
    failing = rng.sample(broken, rng.randint(0, 4))
    names = [*failing, *rng.choices(failing, k=len(failing) // 2), *rng.choices(CORRECT, k=rng.randint(2, 6))]
    return rng.sample(names, len(names))


def run_night(folder, results):
    """Every allowance applies: the seeds are fresh, and any number of runs is tolerated."""
    remaining = iter(results)

    def run(plan, *arguments):
        result = next(remaining)
        fake = FakeRunner(lambda _: result.findings)(plan, *arguments)
        observation = replace(result.observation, run=Path(fake.run).name)
        return replace(result, run=fake.run, seed=fake.seed, build=fake.build, observation=observation)

    campaign = Campaign("nightly", (Matrix(seeds=f"fresh {len(results)}"),), tolerate=100)
    return run_fake_campaign(folder / "results", run, campaign, file_folder=folder)


def mark(folder, groups):
    if groups:
        ids = ",".join(group.id for group in groups)
        list_or_mark_campaign_failures(TriageArgs("nightly", known_=ids, results=str(folder / "results")))


def compare(results_a, results_b, known):
    def run(plan):
        return replace((results_a if plan.build == "A" else results_b)[plan.seed], seed=plan.seed, build=plan.build)

    return compare_results(run, ComparisonSpec(Plan(), "A", "B", range(len(results_b)), stop_early=False, known=known))


def name_failures(groups):
    return {(group.signature, group.is_unexplained) for group in groups}


def name_unmarked_failures(night):
    return name_failures(group for group in summarize_failure_groups(night) if group.status != "known")


def has_form_of(result, signature):
    """A crash may be signed with or without its site."""
    return any(own.startswith(signature) or signature.startswith(own) for own in select_failures(result.findings))


@pytest.mark.parametrize("seed", seeds(4 * len(ADDED)))
def test_commands_agree_on_a_failure_that_no_mark_covers(recorded, tmp_path, seed):
    rng, added = Random(seed), recorded(ADDED[seed % len(ADDED)])
    failures = select_failures(added.findings)
    signature = rng.choice(sorted(failures))  # The mix may have its other failures.
    others = [name for name in BROKEN if not has_form_of(recorded(name), signature)]
    usual = [recorded(name) for name in draw_mix(rng, others)]
    position = rng.randint(0, len(usual))
    before, after = ([*usual[:position], run, *usual[position:]] for run in (recorded(rng.choice(CORRECT)), added))
    failure = signature, failures[signature].is_unexplained
    possible = name_failures(sighting.failure for sighting in list_sightings(added))  # with their symptoms

    assert exit_status_for_runs(after) != 0
    assert failure in name_failures(summarize_groups(after)) - name_failures(summarize_groups(before))

    first_night = run_night(tmp_path, before)
    marked = [group for group in summarize_failure_groups(first_night) if rng.random() < 0.8]
    mark(tmp_path, marked)
    night = run_night(tmp_path, after)
    assert EXIT_STATUS[night.outcome] != 0
    left_unmarked = name_unmarked_failures(first_night) - name_failures(marked)
    assert {failure} <= name_unmarked_failures(night) - left_unmarked <= possible

    comparison = compare(before, after, night.known)
    assert EXIT_STATUS[comparison.outcome] != 0
    assert {failure} <= name_failures(count for count in comparison.failures if count.a != count.b) <= possible


@pytest.mark.parametrize("seed", seeds(40))
def test_night_with_only_marked_failures_is_green(recorded, tmp_path, seed):
    rng = Random(seed)
    results = [recorded(name) for name in draw_mix(rng, BROKEN)]
    mark(tmp_path, run_night(tmp_path, results).groups)
    night = run_night(tmp_path, rng.sample(results, len(results)))
    assert (night.outcome, name_unmarked_failures(night)) == ("pass", set())
    assert compare(results, results, night.known).outcome == "pass"


def test_mark_of_a_harmless_exit_does_not_cover_a_later_outage(recorded, tmp_path):
    mark(tmp_path, run_night(tmp_path, [recorded("harmless-exit.none.local")]).groups)
    night = run_night(tmp_path, [recorded("exit-then-outage.none.local")])
    assert (night.outcome, name_unmarked_failures(night)) == (
        "violation",
        {("liveness/reads/all/internal error", False)},
    )
