"""Tests that a killed or interrupted campaign resumes without losing or repeating runs, and never hides a violation."""

from __future__ import annotations

import tempfile
from contextlib import suppress
from pathlib import Path

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from splitbrain.harness.adapters.catalog import CodeUnderTest
from splitbrain.harness.campaigns import campaign as campaign_module
from splitbrain.harness.campaigns.campaign_outcome import CampaignReport
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.jobs import JobResult, SeedResult
from splitbrain.harness.campaigns.known_failures import write_known_failures
from splitbrain.harness.campaigns.night_table import CellTally
from splitbrain.harness.campaigns.progress_journal import read_journal
from splitbrain.harness.campaigns.recovery import recover_runs_missing_from_journal
from splitbrain.harness.cluster import Fault
from splitbrain.harness.commands.campaign import _print_campaign_summary
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.failures.scenario_file import decode_scenario
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.stored_run import read_stored_run
from splitbrain.harness.runner.run_result import make_run_result
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness import fake_campaign
from tests.support.harness.fake_campaign import (
    GENERIC_VIOLATION,
    INTERRUPTION,
    SMALL_CAMPAIGN,
    FakeRunner,
    expand_to_cells,
    run_fake_campaign,
)


class SimulatedKill(BaseException):
    """Stands for SIGKILL. It is not an `Exception`, so the harness does not catch it."""


def interrupt_campaign_at_seed_2(out: Path) -> CampaignReport:
    return run_fake_campaign(out, FakeRunner(lambda plan: INTERRUPTION if plan.seed == 2 else None))


def write_history_with_violation(folder: Path) -> None:
    """Writes a history in which a read returns a value that was never written, followed by an incomplete line."""
    read = {"workload": "register", "op": "a", "process": 0, "f": "read", "key": "r1", "value": None}
    events = [{**read, "type": "invoke"}, {**read, "type": "ok", "value": 7}]
    lines = [msgspec.json.encode({**event, "i": index, "t": index}) for index, event in enumerate(events)]
    (folder / "history.jsonl").write_bytes(b"\n".join([*lines, b'{"i":2,"t']))


def test_killed_campaign_resumes_with_the_remaining_runs_and_keeps_its_violations(tmp_path: Path) -> None:
    def kill_in_third_run(plan: Plan) -> Finding | None:
        if len(first_runner.runs) == 3:
            raise SimulatedKill
        return GENERIC_VIOLATION if plan.build != "current" else None

    first_runner = FakeRunner(kill_in_third_run)
    with pytest.raises(SimulatedKill):
        run_fake_campaign(tmp_path, first_runner)
    second_runner = FakeRunner()
    report = run_fake_campaign(tmp_path, second_runner)
    assert second_runner.runs == [("current", 2), ("bug:no-dedup", 2)]
    assert (report.ended, report.outcome) == (True, Outcome.VIOLATION)
    assert len(list(tmp_path.glob("small-*"))) == 1
    assert "4 of 4 runs done (1 violation, 3 pass)" in (report.folder / "summary.md").read_text()


def test_configuration_without_a_run_is_named(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    report = run_fake_campaign(tmp_path, FakeRunner())
    report.results.tallies[1] = CellTally()
    _print_campaign_summary(report, [], [], report.outcome)
    (line,) = [line for line in capsys.readouterr().out.splitlines() if line.startswith("not run")]
    assert "bug:no-dedup" in line


def test_incomplete_journal_line_is_ignored(tmp_path: Path) -> None:
    with (interrupt_campaign_at_seed_2(tmp_path).folder / "runs.jsonl").open("ab") as journal:
        journal.write(b'{"cell":0,"num')
    report = run_fake_campaign(tmp_path, FakeRunner())
    assert (report.ended, report.results.run_count, len(list(read_journal(report.folder)))) == (True, 4, 4)


def test_journal_of_an_earlier_release_gets_signatures_from_its_reasons(tmp_path: Path) -> None:
    reason = "safety: vote-quorum: n3 leads term 1 with too few votes"
    record = replace(make_run_result(Plan(), Outcome.VIOLATION, []), reasons=[reason])
    row = SeedResult(1, Outcome.VIOLATION, (1, 0, 0), 1.0, reasons=(reason,))
    (tmp_path / "runs.jsonl").write_bytes(msgspec.json.encode(JobResult(0, 0, record, [row])) + b"\n")
    (result,) = read_journal(tmp_path)
    assert [finding.rule for finding in result.record.findings] == ["vote-quorum"]
    assert result.rows[0].reasons_by_signature == {"vote-quorum": reason}


def test_violation_in_the_history_of_a_crashed_run_is_not_retried_away(tmp_path: Path) -> None:
    def crash_after_writing_history(plan: Plan) -> None:
        if (plan.build, plan.seed) == ("current", 1):
            folder = tmp_path / plan.name / "20261124T000009.000Z-local-current-1"
            folder.mkdir(parents=True)
            write_history_with_violation(folder)
            (folder / "run.json").write_bytes(msgspec.json.encode({"plan": plan, "build": {"name": "current"}}))
            raise ZeroDivisionError

    runner = FakeRunner(crash_after_writing_history)
    report = run_fake_campaign(tmp_path, runner, replace(SMALL_CAMPAIGN, retries=2))
    assert (report.ended, report.outcome, len(runner.runs)) == (True, Outcome.VIOLATION, 4)

    # Its conditions are recovered too, or no mark with conditions would cover it.
    write_known_failures(tmp_path / "known.toml", [KnownFailure(report.groups[0].signatures[0], requests=("read",))])
    assert run_fake_campaign(tmp_path, runner).outcome == Outcome.PASS


@pytest.mark.parametrize("was_analyzed", [True, False], ids=["analyzed", "not analyzed"])
def test_violation_that_missed_the_journal_is_recovered_and_not_rerun(tmp_path: Path, *, was_analyzed: bool) -> None:
    def kill_in_first_run(_plan: Plan) -> None:
        raise SimulatedKill

    with pytest.raises(SimulatedKill):
        run_fake_campaign(tmp_path, FakeRunner(kill_in_first_run))
    folder = tmp_path / "small" / "20261124T000000.000Z-local-current-1"
    folder.mkdir()
    run_json = {"plan": expand_to_cells(SMALL_CAMPAIGN)[0].make_plan_for_seed(1), "build": {"name": "current"}}
    if was_analyzed:
        run_json |= {"outcome": "violation", "reasons": ["safety: seen"]}
    else:
        write_history_with_violation(folder)
    (folder / "run.json").write_bytes(msgspec.json.encode(run_json))
    runner = FakeRunner()
    report = run_fake_campaign(tmp_path, runner)
    assert runner.runs == [("bug:no-dedup", 1), ("current", 2), ("bug:no-dedup", 2)]
    assert (report.ended, report.outcome) == (True, Outcome.VIOLATION)


@pytest.mark.parametrize("role", ["follower", "restarted"])
def test_recovered_violation_has_the_role_of_the_node_in_its_signature(tmp_path: Path, role: str) -> None:
    """Without the node's role, a known failure would get another signature, and count as new."""
    cells = expand_to_cells(SMALL_CAMPAIGN)
    events = []
    for f, value, node in (("write", 1, "n1"), ("write", 2, "n1"), ("read", 1, "n2"), ("read", 2, "n2")):
        operation = {"workload": "register", "process": 0, "f": f, "key": "r1", "value": value, "node": node}
        events += [{**operation, "type": "invoke"}, {**operation, "type": "ok"}]
    lines_by_file = {
        "history.jsonl": [{**event, "i": index, "t": 10 + index} for index, event in enumerate(events)],
        "cluster.jsonl": [{"t": 1, "node": "n1", "kind": "leader-elected", "term": 1}],
        "run.json": [{"plan": cells[0].make_plan_for_seed(1), "build": {"name": "current"}}],
    }
    if role == "restarted":
        lines_by_file["schedule.json"] = [[Fault("f1", "kill", "kill", ("n2",), {"order": ["n1", "n2", "n3"]}, 1, 2)]]
        lines_by_file["faults.jsonl"] = [
            {"fault": "f1", "family": "kill", "phase": "installed", "t": 1, "resolved": {"nodes": ["n2"]}},
            {"fault": "f1", "family": "kill", "phase": "healed", "t": 1},
        ]
    folder = tmp_path / "20261124T000000.000Z-local-current-1"
    folder.mkdir()
    for name, lines in lines_by_file.items():
        (folder / name).write_bytes(b"".join(msgspec.json.encode(line) + b"\n" for line in lines))

    (result,) = recover_runs_missing_from_journal(tmp_path, cells, SilentProgress())
    assert result.rows[0].signatures == (f"stale-read/{role}",)
    assert Check.PASS_CRITERION not in {finding.check for finding in result.record.findings}


def test_finished_chaos_run_is_recognized_by_its_command_and_not_rerun(tmp_path: Path) -> None:
    """Chaos fills the plan with random values, so the plan in run.json differs from the plan of the cell."""
    campaign = Campaign("small", (Matrix(seeds="1..2", clusters=("sim",), faults=("chaos",)),))
    run_fake_campaign(tmp_path, FakeRunner(lambda plan: INTERRUPTION if plan.seed == 1 else None), campaign)
    folder = tmp_path / "small" / "20261124T000001.000Z-sim-current-1"
    folder.mkdir()
    run_json = {
        "plan": replace(expand_to_cells(campaign)[0].plan, nodes=3, seconds=12.0),
        "outcome": "pass",
        "reasons": ["fine"],
        "command": "./splitbrain run --cluster sim --faults chaos --seed 1",
    }
    (folder / "run.json").write_bytes(msgspec.json.encode(run_json))
    runner = FakeRunner()
    assert run_fake_campaign(tmp_path, runner, campaign).ended
    assert runner.runs == [("current", 2)]


def test_violation_of_a_killed_search_is_recovered_although_its_load_was_varied(tmp_path: Path) -> None:
    campaign = Campaign("small", (Matrix(seeds="1..2", faults=("chaos",)),))
    run_fake_campaign(tmp_path, FakeRunner(lambda _: INTERRUPTION), campaign)
    folder = tmp_path / "small" / "20261124T000001.000Z-local-current-1"
    folder.mkdir()
    run_json = {
        "plan": replace(expand_to_cells(campaign)[0].plan, nodes=3, omitted_requests=("cas",)),
        "outcome": "violation",
        "reasons": ["wrong"],
        "findings": [GENERIC_VIOLATION],
        "command": "./splitbrain run --faults chaos --seed 1 --vary-load keys,-cas",
    }
    (folder / "run.json").write_bytes(msgspec.json.encode(run_json))
    runner = FakeRunner()
    assert run_fake_campaign(tmp_path, runner, campaign).outcome == Outcome.VIOLATION
    assert runner.seeds == [2]


@given(
    faults=st.sampled_from(["chaos", "kill"]),
    overhead_seconds=st.sampled_from([2, 10]),
    steered=st.sampled_from([(), ("cache=small",)]),
    failure=st.sampled_from([GENERIC_VIOLATION, Finding(Outcome.INCONCLUSIVE, Check.EXIT, evidence="n2 exited")]),
    failing_run=st.integers(1, 3),
    deaths=st.dictionaries(st.integers(1, 3), st.sampled_from([MemoryError, SimulatedKill]), min_size=1),
)
@settings(max_examples=25, deadline=None)
def test_stored_failure_counts_whichever_process_dies_after_storing_it(
    faults, overhead_seconds, steered, failure, failing_run, deaths
) -> None:
    """A night lengthens the runs of chaos if they have much overhead, and the search may steer their settings."""
    runner = FakeRunner(lambda _: failure if len(runner.runs) == failing_run else None)

    def run(plan: Plan, *arguments):
        result = runner(replace(plan, options=steered), *arguments)
        if death := deaths.get(len(runner.runs)):
            raise death
        return replace(result, load_seconds=plan.seconds, wall_seconds=plan.seconds + overhead_seconds)

    campaign = Campaign("night", (Matrix(seeds="1..3", faults=(faults,)),), time="5h", retries=2)
    with tempfile.TemporaryDirectory() as out:
        report = None
        while report is None:
            with suppress(SimulatedKill):
                report = run_fake_campaign(Path(out), run, campaign)
    assert (report.outcome, runner.seeds) == (failure.outcome, [1, 2, 3])


def test_real_runs_store_the_key_of_their_job_but_their_scenarios_do_not(tmp_path: Path) -> None:
    campaign = Campaign("small", (Matrix(seeds="1..2", clusters=("sim",), faults=("none",), time=10, rate=10),))
    folder = run_fake_campaign(tmp_path, None, campaign).folder
    stored = [read_stored_run(path.parent) for path in sorted(folder.glob("2*/run.json"))]
    assert [run.plan.job_key for run in stored] == [(0, 0, False), (0, 1, False)]
    scenarios = [decode_scenario(path.read_bytes()) for path in folder.glob("2*/scenario.json")]
    assert [scenario.plan.job_key for scenario in scenarios] == [None, None]


def test_ended_campaign_starts_over_in_a_new_folder(tmp_path: Path) -> None:
    first = run_fake_campaign(tmp_path, FakeRunner())
    runner = FakeRunner()
    second = run_fake_campaign(tmp_path, runner)
    assert len(runner.runs) == 4
    assert first.folder != second.folder
    assert (tmp_path / "small").resolve() == second.folder


@pytest.mark.parametrize("change", ["matrix", "build", "harness", "fresh"])
def test_campaign_starts_over_if_its_matrix_or_code_has_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    """Otherwise one campaign would mix the results of two different builds."""
    interrupt_campaign_at_seed_2(tmp_path)
    campaign = SMALL_CAMPAIGN
    if change == "matrix":
        campaign = replace(campaign, matrix=(Matrix(seeds=(1, 2, 3)),))
    elif change == "build":
        monkeypatch.setattr(campaign_module, "inspect_code_under_test", lambda *_: CodeUnderTest("0123456789ab"))
    elif change == "harness":
        monkeypatch.setattr(fake_campaign, "hash_source_files_once", lambda *_: "0123456789ab")
    runner = FakeRunner()
    report = run_fake_campaign(tmp_path, runner, campaign, fresh=change == "fresh")
    assert len(runner.runs) == report.metadata.planned_jobs


def test_running_campaign_cannot_be_resumed_by_a_second_process(tmp_path: Path) -> None:
    """The two processes would overwrite each other's journal and summary, and could lose a violation."""
    second_runner = FakeRunner()

    def try_to_resume_at_seed_2(plan: Plan) -> Finding | None:
        if plan.seed == 1:
            return GENERIC_VIOLATION
        with pytest.raises(UsageError, match=r"the campaign small is already running in .*--fresh"):
            run_fake_campaign(tmp_path, second_runner)
        return None

    report = run_fake_campaign(tmp_path, FakeRunner(try_to_resume_at_seed_2))
    assert second_runner.runs == []
    assert (report.ended, report.outcome) == (True, Outcome.VIOLATION)
    assert "4 of 4 runs done (2 violation, 2 pass)" in (report.folder / "summary.md").read_text()


def test_fresh_campaign_gets_its_own_folder_while_another_one_is_running(tmp_path: Path) -> None:
    second_folders: list[Path] = []

    def start_second_campaign_once(_plan: Plan) -> Finding:
        if not second_folders:
            second_folders.append(run_fake_campaign(tmp_path, FakeRunner(), fresh=True).folder)
        return GENERIC_VIOLATION

    report = run_fake_campaign(tmp_path, FakeRunner(start_second_campaign_once))
    assert "violation" in (report.folder / "summary.md").read_text().splitlines()[0]
    assert "pass" in (second_folders[0] / "summary.md").read_text().splitlines()[0]


@pytest.mark.parametrize("text", ["[]", "{}", '{"plan": 5}', '{"plan": {}, "outcome": "odd", "reasons": []}'])
def test_malformed_run_json_does_not_prevent_resuming(tmp_path: Path, text: str) -> None:
    interrupt_campaign_at_seed_2(tmp_path)
    (tmp_path / "small" / "malformed").mkdir()
    (tmp_path / "small" / "malformed" / "run.json").write_text(text)
    report = run_fake_campaign(tmp_path, FakeRunner())
    assert (report.ended, report.outcome) == (True, Outcome.PASS)


@pytest.mark.parametrize(
    "text", ["", "{", '{"version": 1, "plans": [], "done": []}'], ids=["empty", "incomplete", "version 1"]
)
def test_campaign_with_unusable_metadata_starts_over(tmp_path: Path, text: str) -> None:
    first = interrupt_campaign_at_seed_2(tmp_path)
    (first.folder / "campaign.json").write_text(text)
    runner = FakeRunner()
    second = run_fake_campaign(tmp_path, runner)
    assert second.folder != first.folder
    assert (len(runner.runs), second.ended) == (4, True)


def test_interrupted_run_does_not_count_and_is_repeated_on_resume(tmp_path: Path) -> None:
    first_runner = FakeRunner(lambda _: INTERRUPTION if len(first_runner.runs) == 2 else None)
    report = run_fake_campaign(tmp_path, first_runner)
    assert first_runner.runs == [("current", 1), ("bug:no-dedup", 1)]
    assert (report.ended, report.outcome, report.results.run_count) == (False, Outcome.INCONCLUSIVE, 1)
    # A count of the seeds that were not run would be wrong, because it would omit the interrupted runs.
    assert "Not run" not in (report.folder / "summary.md").read_text()
    assert all("has not ended" in (report.folder / name).read_text() for name in ("summary.md", "index.html"))

    second_runner = FakeRunner()
    assert run_fake_campaign(tmp_path, second_runner).ended
    assert second_runner.runs[0] == ("bug:no-dedup", 1)
