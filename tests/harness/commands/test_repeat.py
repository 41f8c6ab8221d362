"""`splitbrain repeat`: claims of others, each by runs of its own."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
import typer
from msgspec.structs import replace

from splitbrain.harness.analysis.findings import Finding
from splitbrain.harness.commands import repeat
from splitbrain.harness.commands.repeat import FOLDER, read_report
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.reports.format_findings import RULE_PHRASES
from splitbrain.harness.runner.run_result import RunResult, make_run_result
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.cli import RunCli

REPORT = """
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
def test_each_claim_is_tried_until_it_shows(tmp_path: Path, splitbrain: RunCli) -> None:
    (tmp_path / "report.toml").write_text(REPORT)
    done = splitbrain("repeat", str(tmp_path / "report.toml"), "--out", str(tmp_path), "--json")
    assert done.returncode == 1, done.stderr
    first, *others = json.loads(done.stdout)["claims"]
    assert first["result"] == "seen"
    assert (Path(first["run"]) / "run.json").exists()
    assert [(each["result"], each["runs"]) for each in others] == [("not seen", 2), ("not tried", 0)]
    assert "read-safety" in others[0]["why"]


@pytest.mark.parametrize(
    "outcomes, result, status", [(["inconclusive"] * 2, "not tried", 3), (["inconclusive", "pass"], "not seen", 0)]
)
def test_runs_that_are_inconclusive_try_nothing(
    outcomes: list[str],
    result: str,
    status: int,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    report = REPORT.partition("[[claim]]")[0] + "[[claim]]" + REPORT.split("[[claim]]")[2]
    (tmp_path / "report.toml").write_text(report)
    ends = iter(outcomes)
    monkeypatch.setattr(repeat, "_run", lambda _: make_run_result(Plan(), next(ends), ["no fault took effect"]))
    with pytest.raises(typer.Exit) as ended:
        repeat.command(str(tmp_path / "report.toml"), json=True)
    (claim,) = json.loads(capsys.readouterr().out)["claims"]
    assert (claim["result"], claim["why"], ended.value.exit_code) == (result, "no fault took effect", status)


def test_a_violation_of_another_kind_is_named_as_a_claim_would_name_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "report.toml").write_text(REPORT)
    result = make_run_result(Plan(), "violation", ["a lost update"])
    result = replace(result, findings=[Finding("violation", "history", "value-replaced-twice")])
    monkeypatch.setattr(repeat, "_run", lambda _: result)
    with pytest.raises(typer.Exit):
        repeat.command(str(tmp_path / "report.toml"), json=True)
    claim, *_ = json.loads(capsys.readouterr().out)["claims"]
    assert (claim["result"], claim["why"]) == ("not seen", "value-replaced-twice: a lost update")


def test_ctrl_c_keeps_the_claims_that_were_tried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "report.toml").write_text(REPORT)

    def run(options: list[str]) -> RunResult:
        if len(ends) == 10:
            raise KeyboardInterrupt
        ends.append(options)
        return make_run_result(Plan(), "pass", [])

    ends: list[list[str]] = []
    monkeypatch.setattr(repeat, "_run", run)
    with pytest.raises(KeyboardInterrupt):
        repeat.command(str(tmp_path / "report.toml"), json=True)
    (claim,) = json.loads(capsys.readouterr().out)["claims"]
    assert (claim["result"], claim["runs"]) == ("not seen", 10)


def test_a_report_of_ones_own_that_is_wrong_is_explained(tmp_path: Path, splitbrain: RunCli) -> None:
    (tmp_path / "report.toml").write_text(REPORT.replace("shows", "show"))
    done = splitbrain("repeat", str(tmp_path / "report.toml"))
    assert (done.returncode, "unknown field `show`" in done.stderr) == (2, True)
    (tmp_path / "report.toml").write_text(REPORT.replace("untried", "run"))
    done = splitbrain("repeat", str(tmp_path / "report.toml"))
    assert (done.returncode, "either `run` and `shows`, or `untried`" in done.stderr) == (2, True)
    done = splitbrain("repeat", "jepsen:nothing")
    assert (done.returncode, "unknown report 'jepsen:nothing'" in done.stderr) == (2, True)


@pytest.mark.parametrize(
    "claim, why",
    [
        ("claim = []", "length >= 1"),
        ("[[claim]]\nsays = ''\nrun = \"--system 'etcd\"\nshows = ['lost-update']", "No closing quotation"),
        ("[[claim]]\nsays = ''\nrun = '--system etcd'\nshows = ['lost-update']\nruns = 0", "int` >= 1"),
    ],
)
def test_a_report_that_could_try_nothing_is_refused(claim: str, why: str, tmp_path: Path) -> None:
    (tmp_path / "report.toml").write_text(REPORT.partition("[[claim]]")[0] + claim)
    with pytest.raises(UsageError, match=why):
        read_report(tmp_path / "report.toml")


def test_reports_that_ship_name_rules_that_findings_have() -> None:
    for path in FOLDER.glob("*.toml"):
        for claim in read_report(path).claim:
            assert set(claim.shows) <= set(RULE_PHRASES), claim


def repeat_mariadb(
    settings: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> list[dict[str, Any]]:
    """Repeats Jepsen's report on a mock MariaDB that loses updates unless snapshot=ON, and returns the claims."""

    def run(options: list[str]) -> RunResult:
        if "--set=snapshot=ON" in options:
            return make_run_result(Plan(), "pass", [])
        result = make_run_result(Plan(), "violation", ["a missed update"])
        return replace(result, findings=[Finding("violation", "history", "missed-update")])

    monkeypatch.setattr(repeat, "_run", run)
    with pytest.raises(typer.Exit):
        repeat.command("jepsen:mariadb-galera-12.1.2", options=settings, json=True)
    return json.loads(capsys.readouterr().out)["claims"]


@pytest.mark.parametrize(
    "settings, result", [([], "not seen"), (["snapshot=ON"], "not seen"), (["snapshot=OFF"], "not tried")]
)
def test_innodbs_documented_anomaly_does_not_count_as_jepsens_finding(
    settings: list[str], result: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    lost_update, *_ = repeat_mariadb(settings, monkeypatch, capsys)
    assert lost_update["result"] == result
    assert lost_update["command"].count("snapshot=") <= 1


@pytest.mark.parametrize("settings, expected", [([], "--set=flush=0"), (["flush=1"], "--set=flush=1")])
def test_the_users_setting_replaces_that_of_a_claim(
    settings: list[str], expected: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    crash = repeat_mariadb(settings, monkeypatch, capsys)[2]
    assert [word for word in crash["command"].split() if "flush" in word] == [expected]
