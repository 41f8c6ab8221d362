"""Sentences are for people: whoever words them anew changes no signature, group, list of known failures, comparison or exit status."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.checker import Verdict
from splitbrain.harness.analysis import analyze, consistency
from splitbrain.harness.analysis.failure_signature import violation_signatures
from splitbrain.harness.analysis.findings import Finding, broken_guarantees, extract_failures
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.reports import format_findings
from splitbrain.harness.sim.invariants import shadow_state
from splitbrain.harness.sim.run import simulate
from tests.support.harness.cli import RunCli

CAMPAIGN = """
name = "words"
[[matrix]]
seeds = [7000001, 7000002, 7000003, 7000004]
clusters = ["sim"]
faults = ["chaos"]
builds = ["current", "bug:quorum-half", "bug:vote-twice"]
"""


def backwards(text: str) -> str:
    return text[::-1]


@pytest.fixture
def reworded(monkeypatch: pytest.MonkeyPatch) -> Callable[[], None]:
    """From now on each sentence is written backwards: those of the checker, of invariants, of findings and of runs."""

    def begin() -> None:
        explained, broken, said = (
            consistency.check_workload_history,
            shadow_state.InvariantViolation.__init__,
            format_findings.format_reason,
        )

        def verdict(*arguments: Any) -> Verdict:
            found = explained(*arguments)
            return msgspec.structs.replace(
                found, explanation=backwards(found.explanation), reason=backwards(found.reason)
            )

        def invariant(self: Any, name: str, sentence: str, node: str, cause: str = "") -> None:
            broken(self, name, backwards(sentence), node, cause)

        def reason(finding: Finding) -> str:
            return backwards(said(finding))

        monkeypatch.setattr(analyze, "judge_history", verdict)
        monkeypatch.setattr(shadow_state.InvariantViolation, "__init__", invariant)
        monkeypatch.setattr(format_findings, "reason", reason)

    return begin


def known_by(findings: list[Finding]) -> tuple[Any, ...]:
    return violation_signatures(findings), extract_failures(findings), broken_guarantees(findings)


@pytest.mark.parametrize("bug", ["quorum-half", "no-dedup", "read-without-quorum", "follower-read-no-wait"])
def test_a_failure_is_known_by_the_same_signature(bug: str, reworded: Callable[[], None]) -> None:
    plan = Plan(cluster="sim", faults=("chaos",), build=f"bug:{bug}")
    plans = [msgspec.structs.replace(plan, seed=7_000_000 + number) for number in range(1, 13)]
    before = [simulate(generate_scenario(each)).judgement for each in plans]
    assert any(each.outcome == "violation" for each in before)
    reworded()
    after = [simulate(generate_scenario(each)).judgement for each in plans]
    assert [each.outcome for each in after] == [each.outcome for each in before]
    assert [known_by(each.findings) for each in after] == [known_by(each.findings) for each in before]
    wrong = [each for each in before if each.outcome == "violation"]
    assert format_findings.format_reasons(wrong[0].findings) != format_findings.format_reasons(
        after[before.index(wrong[0])].findings
    )


@pytest.mark.thorough
def test_a_campaign_finds_the_same_groups_and_still_knows_them(
    splitbrain: RunCli, reworded: Callable[[], None], tmp_path: Path
) -> None:
    file, results = tmp_path / "words.toml", str(tmp_path / "results")
    file.write_text(CAMPAIGN)

    def campaign() -> tuple[int, list[dict[str, Any]]]:
        done = splitbrain("campaign", str(file), "--results", results, "--json")
        groups = msgspec.json.decode(splitbrain("triage", "words", "--results", results, "--json").stdout)["groups"]
        names = ("id", "signature", "also", "status", "runs", "builds")
        return done.returncode, [{name: group[name] for name in names} for group in groups]

    status, groups = campaign()
    assert status == 1
    assert len(groups) > 1
    assert splitbrain("triage", "words", "--results", results, "--known", "all").returncode == 0
    reworded()
    status, again = campaign()
    assert status == 0, "all of them are known"
    assert again == [{**group, "status": "known"} for group in groups]


@pytest.mark.parametrize(
    "workload, promise, words",
    [
        ("register", "linearizable", "register is not linearizable"),
        ("g-set", "eventually consistent", "g-set is not eventually consistent"),
        ("echo", "linearizable", "echo gave wrong answers"),
        ("kafka", "eventually consistent", "kafka gave wrong answers"),
        ("set", "stale reads", "set is not as promised (stale reads)"),
    ],
)
def test_only_what_is_judged_by_an_order_is_called_linearizable(workload: str, promise: str, words: str) -> None:
    found = Finding("violation", "history", subject=workload, promise=promise, evidence="5 was lost")
    assert format_findings.format_reason(found) == f"safety: {words}: 5 was lost"


@pytest.mark.parametrize("workload, words", [("register", "linearizable"), ("echo", "right answers")])
def test_a_pass_claims_an_order_only_if_one_was_looked_for(workload: str, words: str) -> None:
    found = Finding("pass", "kept", subject=workload, promise="linearizable", evidence="the run had no faults")
    assert format_findings.format_reason(found).startswith(f"{words}; the run had no faults")
