"""Tests which runs an experiment makes, and that its claims follow from them. The store and the clock are fakes."""

import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.harness.cluster import ClusterError, Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding, worst_outcome
from splitbrain.harness.driver.scenario import Scenario, encode_scenario
from splitbrain.harness.failures import experiment, other_violations
from splitbrain.harness.failures.episode_names import name_faults
from splitbrain.harness.failures.suspect_faults import has_failed_before_any_fault
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.causes.experiment import Conclusion, Trial, conclude_experiment, read_experiment
from splitbrain.harness.reports.records import RecordedFault
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.runner.run_result import make_run_result
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.harness.black_box_run import STALE_READ_AT_N1, write_black_box_run
from tests.support.harness.sample_run_folder import write_run_folder

ORDER = {"order": ["n1", "n2", "n3", "n4", "n5"]}
KILL = Fault("kill-1", "kill", "kill", ("leader",), ORDER, 12 * SECOND, 19 * SECOND)
PAUSE = Fault("pause-1", "pause", "pause", ("leader",), ORDER, 3 * SECOND, 10 * SECOND)
PASS = [Finding(Outcome.PASS, Check.GUARANTEE_HELD)]
INCONCLUSIVE = [Finding(Outcome.INCONCLUSIVE, Check.UNDECIDED)]
OTHER_VIOLATION = [Finding(Outcome.VIOLATION, Check.HISTORY, rules.INVENTED, evidence="7 was never written")]
RUN_SECONDS = 30


@pytest.fixture(scope="module")
def sample_run(tmp_path_factory):
    folder = write_run_folder(tmp_path_factory.mktemp("failed") / "run", violation=True, rate=60)
    scenario = Scenario(Plan(faults=("kill", "pause")), Conditions(), (PAUSE, KILL))
    (folder / "scenario.json").write_bytes(encode_scenario(scenario))
    return folder


class FakeStore:
    def __init__(self, folder):
        self.folder = folder
        self.failure = read_run(folder).findings
        self.scenarios = []
        self.rendered = []

    def experiment(self, behave, budget_seconds=1000):
        """`behave` maps the fault types of a run to its findings."""
        self.behave = behave
        experiment.run_experiment(self.folder, self.folder.parent, budget_seconds, SilentProgress())
        return read_experiment(self.folder)

    def run_scenario(self, scenario, *_, **__):
        self.scenarios.append(scenario)
        folder = Path(scenario.plan.out, scenario.plan.name, str(len(self.scenarios)))
        folder.mkdir(parents=True)
        findings = self.behave({fault.family for fault in scenario.faults})
        result = make_run_result(scenario.plan, worst_outcome(finding.outcome for finding in findings), ["a reason"])
        return replace(result, run=str(folder), findings=findings)

    def fail_with_any_fault(self, faults):
        return self.failure if faults else PASS


@pytest.fixture
def store(sample_run, tmp_path, monkeypatch):
    store = FakeStore(shutil.copytree(sample_run, tmp_path / "run"))
    monkeypatch.setattr(experiment, "run_scenario", store.run_scenario)
    monkeypatch.setattr(experiment, "write_report", store.rendered.append)
    monkeypatch.setattr(other_violations, "write_report", store.rendered.append)
    monkeypatch.setattr(experiment, "rank_suspect_episodes", lambda *_: [(KILL,), (PAUSE,)])
    monkeypatch.setattr(experiment, "MAX_EXPERIMENT_SECONDS", 1000)
    monkeypatch.setattr("time.monotonic", lambda: RUN_SECONDS * len(store.scenarios))
    return store


@pytest.mark.parametrize(
    "control, trial, conclusion",
    [
        ((0, 3), (3, 3), Conclusion.FAULTS_ARE_ENOUGH),
        ((0, 5), (4, 5), Conclusion.FAULTS_ARE_ENOUGH),
        ((0, 2), (2, 2), Conclusion.UNDECIDED),
        ((0, 0), (8, 8), Conclusion.UNDECIDED),
        ((0, 8), (1, 8), Conclusion.UNDECIDED),
        ((1, 8), (8, 8), Conclusion.NEEDS_NO_FAULT),
    ],
)
def test_conclusion_follows_from_the_counts(control, trial, conclusion):
    assert conclude_experiment(Trial("", (), *control), [Trial("a kill", ("kill-1",), *trial)]).conclusion == conclusion


def test_failure_that_needs_no_fault_gets_no_run_with_faults(store):
    assert store.experiment(lambda _: store.failure).sentence == "needs no fault: 3 of 3 runs without faults"
    assert {(scenario.faults, scenario.plan.faults) for scenario in store.scenarios} == {((), ())}
    assert store.rendered == [store.folder]
    assert list(store.folder.parent.iterdir()) == [store.folder]


@pytest.mark.parametrize("needed", [{"kill"}, {"pause"}, {"kill", "pause"}])
def test_needed_faults_are_found_with_a_control_of_the_same_length(store, needed):
    result = store.experiment(lambda faults: store.failure if needed <= faults else PASS)
    assert set(result.sufficient_fault_ids) == {f"{name}-1" for name in needed}
    assert result.sentence.endswith("is enough: 3 of 3 runs, and 0 of 3 without faults")
    assert len({scenario.plan.seconds for scenario in store.scenarios}) == 1


def test_episode_that_fails_is_reduced_to_the_fault_that_is_enough(store, monkeypatch):
    monkeypatch.setattr(experiment, "rank_suspect_episodes", lambda *_: [(PAUSE, KILL)])
    result = store.experiment(lambda faults: store.failure if "kill" in faults else PASS)
    assert result.sufficient_fault_ids == ("kill-1",)


def test_failure_that_never_comes_back_is_undecided(store):
    assert store.experiment(lambda _: PASS).conclusion == Conclusion.UNDECIDED


@pytest.mark.parametrize("findings", [INCONCLUSIVE, [Finding(Outcome.VIOLATION, Check.HISTORY, rules.STALE_OR_LOST)]])
def test_runs_without_a_verdict_count_for_nothing(store, findings):
    result = store.experiment(lambda faults: store.failure if faults else findings)
    assert (result.conclusion, result.control.runs) == (Conclusion.UNDECIDED, 0)


@pytest.mark.parametrize("rule", [rules.STALE_OR_LOST, rules.REPLACED_TWICE])
def test_stale_read_without_faults_says_nothing_about_an_undecided_anomaly(store, monkeypatch, rule):
    monkeypatch.setattr(experiment, "find_primary_violation", lambda _: Finding(Outcome.VIOLATION, Check.HISTORY, rule))
    assert store.experiment(lambda _: store.failure).conclusion == Conclusion.UNDECIDED


def test_other_violation_is_kept_and_a_run_that_stopped_at_it_does_not_count(store):
    result = store.experiment(lambda faults: store.failure if faults else OTHER_VIOLATION)
    assert result.control == Trial(failed=0, runs=3)
    stops = [scenario.plan.stop_at_violation for scenario in store.scenarios if not scenario.faults]
    assert stops == [True, False, False, False]
    (other,) = result.other_violations
    assert Path(other.run).is_dir()
    assert Path(other.run) in store.rendered
    assert other.run in result.lines[1]


def test_experiment_keeps_its_budget_and_can_be_continued(store):
    assert store.experiment(store.fail_with_any_fault, 5) is None
    assert store.experiment(store.fail_with_any_fault, 4.9 * RUN_SECONDS).conclusion == Conclusion.UNDECIDED
    assert len(store.scenarios) == 4
    for _ in range(2):
        result = store.experiment(store.fail_with_any_fault)
        assert (result.sufficient_fault_ids, len(store.scenarios)) == (("kill-1",), 6)
        assert result.wall_seconds == 6 * RUN_SECONDS


def test_ctrl_c_keeps_the_counts_so_far(store):
    runs = iter([store.failure, [Finding(Outcome.INCONCLUSIVE, Check.INTERRUPTED)]])
    with pytest.raises(KeyboardInterrupt):
        store.experiment(lambda _: next(runs))
    assert read_experiment(store.folder).control == Trial(failed=1, runs=1)
    assert store.rendered == [store.folder]


@pytest.mark.parametrize("error", [ClusterError, ZeroDivisionError])
def test_error_in_an_experiment_is_not_raised(store, error):
    def fail(_):
        raise error

    assert store.experiment(fail) is None
    assert len(store.scenarios) == 1


def test_external_cluster_gets_no_experiment():
    assert experiment.can_experiment_with(Plan())
    assert not experiment.can_experiment_with(Plan(cluster="external"))


def test_cluster_that_never_came_up_gets_no_experiment(store):
    (store.folder / "history.jsonl").unlink()
    assert store.experiment(store.fail_with_any_fault) is None


@pytest.mark.parametrize(
    "family, target, nodes, parameters, phrase",
    [
        ("power", "all", ORDER["order"], {}, "a power cut of all nodes"),
        ("kill", "leader", ["n2"], {}, "a kill and restart of the leader"),
        ("crash", "one", ["n2"], {"point": "sync log", "phase": "follower"}, "a crash and restart of one node ("),
        ("crash", "one", ["n2"], {"point": "sync log", "phase": "quorum"}, "the crash fault "),
    ],
)
def test_fault_is_named_by_the_nodes_that_it_hits(family, target, nodes, parameters, phrase):
    fault = Fault("f", family, "kill", (target,), {**ORDER, "method": "kill before", **parameters}, 1, 2)
    recorded = RecordedFault("f", family, "kill", "", resolved={"nodes": nodes})
    assert name_faults([fault], Plan(), [recorded]).startswith(phrase)


def test_violation_before_any_fault_takes_no_further_run(store):
    (store.folder / "faults.jsonl").write_text("")
    assert store.experiment(lambda _: PASS).conclusion == Conclusion.NEEDS_NO_FAULT
    assert (store.scenarios, store.rendered) == ([], [store.folder])


@pytest.mark.parametrize("final_value, needs_no_fault", [(2, True), (1, False)])
def test_update_that_lagged_before_a_kill_may_have_been_lost_by_it(tmp_path, final_value, needs_no_fault):
    later_reads = [(9.0, 9.01, "read", None, final_value, node) for node in ("n1", "n2", "n3")]
    kill = ("kill", "kill", {"nodes": ["n2"]}, 4.0, 5.0)
    run = read_run(write_black_box_run(tmp_path, [*STALE_READ_AT_N1[:3], *later_reads], faults=[kill]))
    assert has_failed_before_any_fault(run) == needs_no_fault


def test_other_violations_of_one_run_are_named_in_one_line(store):
    findings = [*OTHER_VIOLATION, Finding(Outcome.VIOLATION, Check.HISTORY, rules.LOST)]
    _, line = store.experiment(lambda _: findings).lines
    assert rules.INVENTED in line
    assert rules.LOST in line
