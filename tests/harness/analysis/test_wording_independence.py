"""Tests that rewording a message changes no signature, failure group, known failure or exit status."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.checker import Verdict
from splitbrain.harness.analysis import analyze, consistency
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import (
    Finding,
    convert_violations_to_failure_records,
)
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.reports.text import findings as findings_module
from splitbrain.harness.sim.invariants import shadow_state
from splitbrain.harness.sim.run import simulate
from splitbrain.workloads.watch import WATCH_GUARANTEES
from tests.support.harness.cli import RunCli
from tests.support.harness.recorded_seeds import get_recorded_seed
from tests.support.sampling import REPETITION

CAMPAIGN = """
name = "words"
[[matrix]]
seeds = [7000001, 7000002, 7000003, 7000004]
clusters = ["sim"]
faults = ["chaos"]
builds = ["current", "bug:quorum-half", "bug:vote-twice"]
"""


def reverse_text(text: str) -> str:
    return text[::-1]


@pytest.fixture
def reverse_all_messages(monkeypatch: pytest.MonkeyPatch) -> Callable[[], None]:
    """Returns a function after whose call all messages of the checker, the invariants and the findings are reversed."""

    def reverse_messages() -> None:
        real_check, real_init, real_format_reason = (
            consistency.check_workload_history,
            shadow_state.InvariantViolation.__init__,
            findings_module.format_finding_as_line,
        )

        def check_with_reversed_text(*arguments: Any) -> Verdict:
            verdict = real_check(*arguments)
            return msgspec.structs.replace(
                verdict, explanation=reverse_text(verdict.explanation), reason=reverse_text(verdict.reason)
            )

        def init_with_reversed_text(self: Any, name: str, message: str, node: str, cause: str = "") -> None:
            real_init(self, name, reverse_text(message), node, cause)

        def format_reversed_reason(finding: Finding) -> str:
            return reverse_text(real_format_reason(finding))

        monkeypatch.setattr(analyze, "check_workload_history", check_with_reversed_text)
        monkeypatch.setattr(shadow_state.InvariantViolation, "__init__", init_with_reversed_text)
        monkeypatch.setattr(findings_module, "format_finding_as_line", format_reversed_reason)

    return reverse_messages


def identify_failures(findings: list[Finding]) -> tuple[Any, ...]:
    return (
        compute_violation_signatures(findings),
        convert_violations_to_failure_records(findings),
    )


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize(
    "bug",
    [
        "quorum-half",
        "no-dedup",
        "read-without-quorum",
        "follower-read-no-wait",
        pytest.param("timeout-says-no", marks=pytest.mark.thorough),
    ],
)
@pytest.mark.parametrize("further_seeds", [0, pytest.param(12, marks=REPETITION)])
def test_rewording_messages_does_not_change_signatures(
    bug: str, further_seeds: int, reverse_all_messages: Callable[[], None]
) -> None:
    plan = Plan(cluster="sim", faults=("chaos",), build=f"bug:{bug}")
    seeds = [get_recorded_seed(bug), *range(7_000_001, 7_000_001 + further_seeds)]
    plans = [msgspec.structs.replace(plan, seed=seed) for seed in seeds]
    before = [simulate(generate_scenario(seeded)).analysis for seeded in plans]
    assert any(analysis.outcome == "violation" for analysis in before)
    reverse_all_messages()
    after = [simulate(generate_scenario(seeded)).analysis for seeded in plans]
    assert [analysis.outcome for analysis in after] == [analysis.outcome for analysis in before]
    assert [identify_failures(analysis.findings) for analysis in after] == [
        identify_failures(analysis.findings) for analysis in before
    ]
    violations = [analysis for analysis in before if analysis.outcome == "violation"]
    assert findings_module.format_findings_as_lines(violations[0].findings) != findings_module.format_findings_as_lines(
        after[before.index(violations[0])].findings
    )


@pytest.mark.thorough
def test_rewording_messages_does_not_change_campaign_groups(
    splitbrain: RunCli, reverse_all_messages: Callable[[], None], tmp_path: Path
) -> None:
    file, results = tmp_path / "words.toml", str(tmp_path / "results")
    file.write_text(CAMPAIGN)

    def run_campaign() -> tuple[int, list[dict[str, Any]]]:
        result = splitbrain("campaign", str(file), "--results", results, "--json")
        groups = msgspec.json.decode(splitbrain("triage", "words", "--results", results, "--json").stdout)["groups"]
        names = ("id", "signature", "also", "status", "runs", "builds")
        return result.returncode, [{name: group[name] for name in names} for group in groups]

    status, groups = run_campaign()
    assert status == 1
    assert len(groups) > 1
    assert splitbrain("triage", "words", "--results", results, "--known", "all").returncode == 0
    reverse_all_messages()
    status, later_groups = run_campaign()
    assert status == 0, "all of them are known"
    assert later_groups == [{**group, "status": "known"} for group in groups]


@pytest.mark.parametrize(
    "workload, promise, message",
    [
        ("register", "linearizable", "register is not linearizable"),
        ("g-set", "eventually consistent", "g-set is not eventually consistent"),
        ("echo", "linearizable", "echo gave wrong answers"),
        ("kafka", "eventually consistent", "kafka gave wrong answers"),
        ("set", "stale reads", "set is not as promised (stale reads)"),
    ],
)
def test_only_workloads_checked_for_an_order_are_called_not_linearizable(
    workload: str, promise: str, message: str
) -> None:
    finding = Finding("violation", "history", subject=workload, promise=promise, evidence="5 was lost")
    assert findings_module.format_finding_as_line(finding) == f"safety: {message}: 5 was lost"


def test_watch_violation_names_its_rule() -> None:
    finding = Finding("violation", "history", "watch-early-progress", subject="watch", promise=WATCH_GUARANTEES)
    assert "watch is not as promised (watch-early-progress)" in findings_module.format_finding_as_line(finding)


@pytest.mark.parametrize("workload, message", [("register", "linearizable"), ("echo", "right answers")])
def test_pass_claims_linearizability_only_if_an_order_was_checked(workload: str, message: str) -> None:
    finding = Finding("pass", "kept", subject=workload, promise="linearizable", evidence="the run had no faults")
    assert findings_module.format_finding_as_line(finding).startswith(f"{message}; the run had no faults")
