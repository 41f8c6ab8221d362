"""Tests `splitbrain repeat`, which tries to reproduce the claims of published reports."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
import typer
from msgspec.structs import replace

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.adapters.shipped import REQUIRED_PACKAGES
from splitbrain.harness.commands import repeat
from splitbrain.harness.commands.declarations.repeat import RepeatArgs
from splitbrain.harness.commands.repeat import PUBLISHED_REPORTS_FOLDER, read_published_bug_report
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.anomalies import ANOMALY_TYPES
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.runner.run_result import RunResult, make_run_result
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.cli import RunCli

REPORT_TOML = """
title = "Two stores & [a third]"
url = "https://example.com"
published = 2026-01-01

[[claim]]
says = "A leader reads without a quorum"
run = "--cluster sim --build bug:read-without-quorum --workload register --faults partition --time 10 --rate 60"
shows = ["read-safety"]

[[claim]]
says = "A stale read is a lost update"
run = "--cluster sim --build bug:read-without-quorum --workload register --faults partition --time 10 --rate 60"
shows = ["lost-update"]
runs = 2

[[claim]]
says = "Disks rot"
untried = "nobody can wait so long"
"""


@pytest.mark.thorough
def test_each_claim_is_tried_until_it_is_reproduced(tmp_path: Path, splitbrain: RunCli) -> None:
    (tmp_path / "report.toml").write_text(REPORT_TOML)
    process = splitbrain("repeat", str(tmp_path / "report.toml"), "--out", str(tmp_path), "--json")
    assert process.returncode == 1, process.stderr
    first, *others = json.loads(process.stdout)["claims"]
    assert first["result"] == "seen"
    assert (Path(first["run"]) / "run.json").exists()
    assert [(claim["result"], claim["runs"]) for claim in others] == [("not tried", 2), ("not tried", 0)]
    assert "read-safety" in others[0]["why"]


@pytest.mark.parametrize(
    "outcomes, result, status", [(["inconclusive"] * 2, "not tried", 3), (["inconclusive", "pass"], "not seen", 0)]
)
def test_claim_counts_as_not_tried_if_all_its_runs_are_inconclusive(
    outcomes: list[str],
    result: str,
    status: int,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    report = REPORT_TOML.partition("[[claim]]")[0] + "[[claim]]" + REPORT_TOML.split("[[claim]]")[2]
    (tmp_path / "report.toml").write_text(report)
    remaining_outcomes = iter(outcomes)
    monkeypatch.setattr(
        repeat,
        "_run_in_subprocess",
        lambda _: make_run_result(Plan(), next(remaining_outcomes), ["no fault took effect"]),
    )
    with pytest.raises(typer.Exit) as exit_info:
        repeat.reproduce_published_report(RepeatArgs(str(tmp_path / "report.toml"), json=True))
    (claim,) = json.loads(capsys.readouterr().out)["claims"]
    assert (claim["result"], claim["why"], exit_info.value.exit_code) == (result, "no fault took effect", status)


def test_violation_of_another_rule_is_reported_with_that_rule(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "report.toml").write_text(REPORT_TOML)
    result = make_run_result(Plan(), "violation", ["a lost update"])
    result = replace(result, findings=[Finding("violation", "history", "value-replaced-twice")])
    monkeypatch.setattr(repeat, "_run_in_subprocess", lambda _: result)
    with pytest.raises(typer.Exit):
        repeat.reproduce_published_report(RepeatArgs(str(tmp_path / "report.toml"), json=True))
    claim, *_ = json.loads(capsys.readouterr().out)["claims"]
    assert (claim["result"], claim["why"]) == ("not seen", "value-replaced-twice: a lost update")


def test_ctrl_c_prints_the_results_of_the_finished_claims(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "report.toml").write_text(REPORT_TOML)

    def fake_run(options: list[str]) -> RunResult:
        if len(finished_runs) == 10:
            raise KeyboardInterrupt
        finished_runs.append(options)
        return make_run_result(Plan(), "pass", [])

    finished_runs: list[list[str]] = []
    monkeypatch.setattr(repeat, "_run_in_subprocess", fake_run)
    with pytest.raises(KeyboardInterrupt):
        repeat.reproduce_published_report(RepeatArgs(str(tmp_path / "report.toml"), json=True))
    (claim,) = json.loads(capsys.readouterr().out)["claims"]
    assert (claim["result"], claim["runs"]) == ("not seen", 10)


def mock_runs(outcomes: list[str], monkeypatch: pytest.MonkeyPatch) -> list[list[str]]:
    """Gives the next runs these outcomes, and lets all later runs pass. The returned list collects their options."""
    started_runs: list[list[str]] = []
    remaining_outcomes = iter(outcomes)

    def fake_run(options: list[str]) -> RunResult:
        started_runs.append(options)
        return make_run_result(Plan(), next(remaining_outcomes, "pass"), ["n1 exited with 127"])

    monkeypatch.setattr(repeat, "_run_in_subprocess", fake_run)
    return started_runs


@pytest.mark.parametrize("options", [[], ["--cluster", "local"], ["--json"]])
def test_shipped_store_that_is_not_installed_stops_the_command_before_any_run(
    options: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(REQUIRED_PACKAGES, "stores/nats_jetstream.py", {"no-such-server": "its-package"})
    started_runs = mock_runs([], monkeypatch)
    assert run_command_line(["repeat", "jepsen:nats-2.12.1", *options]) == 4
    output = capsys.readouterr()
    assert (started_runs, output.out) == ([], "")
    assert "nats-stream is not installed" in output.err
    assert "`apt install its-package`" in output.err


@pytest.mark.parametrize("options", [["--cluster", "docker"], ["--set", "program=/opt/nats-server"]])
def test_store_from_another_place_need_not_be_installed(options: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(REQUIRED_PACKAGES, "stores/nats_jetstream.py", {"no-such-server": "its-package"})
    started_runs = mock_runs([], monkeypatch)
    assert run_command_line(["repeat", "jepsen:nats-2.12.1", *options]) == 0
    assert started_runs


@pytest.mark.parametrize(
    "outcomes, status, run_count",
    [(["infrastructure"], 4, 1), (["pass", "infrastructure"], 0, 12), ([*["pass"] * 10, "infrastructure"], 0, 12)],
)
def test_store_that_does_not_start_stops_the_command_only_in_the_first_run(
    outcomes: list[str],
    status: int,
    run_count: int,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    (tmp_path / "report.toml").write_text(REPORT_TOML)
    started_runs = mock_runs(outcomes, monkeypatch)
    assert run_command_line(["repeat", str(tmp_path / "report.toml")]) == status
    assert len(started_runs) == run_count
    assert ("no claim was tried: n1 exited with 127" in capsys.readouterr().err) == (status == 4)


def test_invalid_or_unknown_report_is_a_usage_error(tmp_path: Path, splitbrain: RunCli) -> None:
    (tmp_path / "report.toml").write_text(REPORT_TOML.replace("shows", "show"))
    process = splitbrain("repeat", str(tmp_path / "report.toml"))
    assert (process.returncode, "unknown field `show`" in process.stderr) == (2, True)
    (tmp_path / "report.toml").write_text(REPORT_TOML.replace("untried", "run"))
    process = splitbrain("repeat", str(tmp_path / "report.toml"))
    assert (process.returncode, "either `run` and `shows`, or `untried`" in process.stderr) == (2, True)
    process = splitbrain("repeat", "jepsen:nothing")
    assert (process.returncode, "unknown report 'jepsen:nothing'" in process.stderr) == (2, True)


@pytest.mark.parametrize(
    "claim, message",
    [
        ("claim = []", "length >= 1"),
        ("[[claim]]\nsays = ''\nrun = \"--system 'etcd\"\nshows = ['lost-update']", "No closing quotation"),
        ("[[claim]]\nsays = ''\nrun = '--system etcd'\nshows = ['lost-update']\nruns = 0", "int` >= 1"),
    ],
)
def test_report_without_a_testable_claim_is_rejected(claim: str, message: str, tmp_path: Path) -> None:
    (tmp_path / "report.toml").write_text(REPORT_TOML.partition("[[claim]]")[0] + claim)
    with pytest.raises(UsageError, match=message):
        read_published_bug_report(tmp_path / "report.toml")


def test_shipped_reports_name_only_existing_rules() -> None:
    for path in PUBLISHED_REPORTS_FOLDER.glob("*.toml"):
        for claim in read_published_bug_report(path).claims:
            assert set(claim.confirming_rules) <= set(ANOMALY_TYPES), claim


def repeat_mariadb_report(
    settings: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> list[dict[str, Any]]:
    """Repeats Jepsen's report on a mock MariaDB that loses updates unless snapshot=ON, and returns the claims."""

    def fake_run(options: list[str]) -> RunResult:
        if "--set=snapshot=ON" in options:
            return make_run_result(Plan(), "pass", [])
        result = make_run_result(Plan(), "violation", ["a missed update"])
        return replace(result, findings=[Finding("violation", "history", "missed-update")])

    monkeypatch.setattr(repeat, "_run_in_subprocess", fake_run)
    monkeypatch.setattr(repeat, "find_missing_programs", lambda _: {})
    with pytest.raises(typer.Exit):
        repeat.reproduce_published_report(RepeatArgs("jepsen:mariadb-galera-12.1.2", options=settings, json=True))
    return json.loads(capsys.readouterr().out)["claims"]


@pytest.mark.parametrize(
    "settings, result", [([], "not seen"), (["snapshot=ON"], "not seen"), (["snapshot=OFF"], "not tried")]
)
def test_innodbs_documented_anomaly_does_not_count_as_jepsens_finding(
    settings: list[str], result: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    lost_update, *_ = repeat_mariadb_report(settings, monkeypatch, capsys)
    assert lost_update["result"] == result
    assert lost_update["command"].count("snapshot=") <= 1


@pytest.mark.parametrize("settings, expected", [([], "--set=flush=0"), (["flush=1"], "--set=flush=1")])
def test_user_setting_replaces_the_setting_of_a_claim(
    settings: list[str], expected: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    crash = repeat_mariadb_report(settings, monkeypatch, capsys)[2]
    assert [argument for argument in crash["command"].split() if "flush" in argument] == [expected]
