"""The detection table: no bug is missing, docs/planted-bugs.md sums it up, and each recorded seed still fails as it did."""

from __future__ import annotations

import json
import re
import time
from statistics import median

import pytest

from benchmarks.bugs import plan_of
from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.campaigns.detection_table import Detection, read_detections
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.sim.run import simulate
from splitbrain.raftnode.bugs import BUGS
from tests.support.source_tree import ROOT

ROWS = read_detections()
FOUND = [pytest.param(row, id=row.bug) for row in ROWS if row.found]
SECONDS = 3 * 1.0  # of processor time, three times what is asked: on a busy core the same work takes longer


def test_the_table_has_a_row_for_every_bug_and_none_without_a_bug() -> None:
    assert [row.bug for row in ROWS] == list(BUGS)


def test_the_simulator_finds_most_bugs_soon() -> None:
    """At least 36 within 10 minutes on one core each, at least 26 within 10 s, by random search alone."""
    always = [row for row in ROWS if row.found == row.searches >= 3 and row.limit_seconds <= 600]
    assert len(always) >= 36
    assert sum(row.cpu_seconds <= 10 for row in always) >= 26
    named = {"commits-older-term", "vote-cleared-by-step-down", "commit-past-match", "ack-past-check"}
    assert named <= {row.bug for row in always}


@pytest.mark.parametrize("row", FOUND)
def test_the_recorded_seed_of_a_bug_fails_as_it_did(row: Detection) -> None:
    """One recorded seed a bug, each in under a second. After a change of what seeds draw, benchmarks.bugs
    --mend records others.
    """
    assert row.seed is not None
    begun = time.process_time()
    done = simulate(generate_scenario(plan_of(row.bug, row.seed)))
    assert done.failure == row.failure, done.judgement.findings
    assert time.process_time() - begun < SECONDS


@pytest.mark.thorough
def test_the_right_node_passes_the_recorded_seeds() -> None:
    """A storm may wait in vain for its moments, so that its run proves nothing: one seed in ten, and for no other reason."""
    seeds = {row.seed for row in ROWS if row.seed is not None}
    idle = []
    for seed in sorted(seeds):
        done = simulate(generate_scenario(plan_of("", seed)))
        assert done.outcome in {"pass", "inconclusive"}, (seed, done.judgement.findings)
        if done.outcome == "inconclusive":
            assert {each.check for each in done.judgement.findings} == {"requirement"}, (seed, done.judgement.findings)
            idle.append(seed)
    assert len(idle) * 10 <= len(seeds), idle


def test_the_page_on_planted_bugs_sums_up_the_table() -> None:
    page = (ROOT / "docs" / "planted-bugs.md").read_text(encoding="utf-8")
    found = sum(row.found > 0 for row in ROWS)
    summary = f"find {found} of the {len(ROWS)} planted bugs, half of them within half a second of processor time"
    assert summary in " ".join(page.split())
    assert 0.25 < median(row.cpu_seconds for row in ROWS) < 0.55
    sections = [set(re.findall(r"`([\w-]+)`", part)) & set(BUGS) for part in page.split("\n## ")]
    assert {bug.name for bug in BUGS.values() if bug.bare} in sections
    assert {row.bug for row in ROWS if row.found < row.searches} in sections


def test_the_command_line_shows_the_table(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "160")
    assert run_command_line(["list", "bugs", "--measured"]) == 0
    shown = capsys.readouterr().out
    assert all(name in shown for name in BUGS)
    assert run_command_line(["list", "bugs", "--measured", "--json"]) == 0
    assert [row["bug"] for row in json.loads(capsys.readouterr().out)["bugs"]] == list(BUGS)
    assert run_command_line(["list", "faults", "--measured"]) == 2
