"""Tests that the detection table is complete, matches docs/planted-bugs.md, and that its recorded seeds still fail."""

from __future__ import annotations

import json
import re

import pytest

from benchmarks.bugs import chaos_plan_for_bug
from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.campaigns.bug_detection_stats import Detection, read_bug_detection_stats
from splitbrain.harness.commands.list import MIN_TABLE_WIDTH
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.sim.run import simulate
from splitbrain.raftnode.bugs import BUGS
from tests.support.source_tree import ROOT

DETECTIONS = read_bug_detection_stats()
FOUND_BUGS = [pytest.param(row, id=row.bug) for row in DETECTIONS if row.found]
MAX_EVENTS = 100_000  # Many tests simulate the recorded seeds, so these must be short.


def test_table_has_exactly_one_row_for_each_planted_bug() -> None:
    assert [row.bug for row in DETECTIONS] == list(BUGS)


def test_simulator_finds_most_planted_bugs_quickly() -> None:
    """Random search on one core must find at least 36 bugs within 10 minutes each, and 26 of them within 10 s."""
    always_found = [row for row in DETECTIONS if row.found == row.searches >= 3 and row.limit_seconds <= 600]
    assert len(always_found) >= 36
    assert sum(row.cpu_seconds <= 10 for row in always_found) >= 26
    required_bugs = {"commits-older-term", "vote-cleared-by-step-down", "commit-past-match", "ack-past-check"}
    assert required_bugs <= {row.bug for row in always_found}


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize("row", FOUND_BUGS)
def test_recorded_seed_of_each_bug_still_has_the_recorded_failure(row: Detection) -> None:
    """After a change to what seeds generate, `python -m benchmarks.bugs --outdated` records new seeds."""
    assert row.seed is not None
    simulation = simulate(generate_scenario(chaos_plan_for_bug(row.bug, row.seed)))
    assert simulation.failure == row.failure, simulation.analysis.findings
    assert simulation.event_count < MAX_EVENTS


@pytest.mark.thorough
def test_correct_build_passes_the_recorded_seeds() -> None:
    """Up to one seed in ten may be inconclusive, but only because a storm waited for events that never happened."""
    seeds = {row.seed for row in DETECTIONS if row.seed is not None}
    idle_seeds = []
    for seed in sorted(seeds):
        simulation = simulate(generate_scenario(chaos_plan_for_bug("", seed)))
        assert simulation.outcome in {Outcome.PASS, Outcome.INCONCLUSIVE}, (seed, simulation.analysis.findings)
        if simulation.outcome == Outcome.INCONCLUSIVE:
            assert {finding.check for finding in simulation.analysis.findings} == {Check.PASS_CRITERION}, (
                seed,
                simulation.analysis.findings,
            )
            idle_seeds.append(seed)
    assert len(idle_seeds) * 10 <= len(seeds), idle_seeds


def test_documentation_of_planted_bugs_matches_the_table() -> None:
    page = (ROOT / "docs" / "planted-bugs.md").read_text(encoding="utf-8")
    found_count = sum(row.found > 0 for row in DETECTIONS)
    assert f"find {found_count} of the {len(DETECTIONS)} planted bugs." in " ".join(page.split())
    sections = [set(re.findall(r"`([\w-]+)`", part)) & set(BUGS) for part in page.split("\n## ")]
    assert {bug.name for bug in BUGS.values() if bug.bare} in sections
    assert {row.bug for row in DETECTIONS if row.found < row.searches} in sections


def test_list_command_does_not_wrap_commands(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    assert run_command_line(["list", "bugs"]) == 0
    output = capsys.readouterr().out
    assert all(bug.command.removeprefix("./splitbrain") in output for bug in BUGS.values())


@pytest.mark.parametrize("width", [80, MIN_TABLE_WIDTH])
def test_list_command_prints_the_table(
    width: int, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", str(width))
    assert run_command_line(["list", "bugs", "--measured"]) == 0
    output = capsys.readouterr().out
    assert all(name in output for name in BUGS)
    assert "…" not in output
    assert run_command_line(["list", "bugs", "--measured", "--json"]) == 0
    assert [row["bug"] for row in json.loads(capsys.readouterr().out)["bugs"]] == list(BUGS)
    assert run_command_line(["list", "faults", "--measured"]) == 2
