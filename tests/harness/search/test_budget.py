"""`run --budget` makes runs that continue each other, and spends no time on reports of passes."""

import json
from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.commands import run as run_command
from splitbrain.harness.commands.budget import budget_seconds
from splitbrain.harness.plan import Plan
from splitbrain.harness.progress import Quiet
from splitbrain.harness.results import result_of
from splitbrain.harness.run import run
from splitbrain.harness.search import memory_file
from splitbrain.harness.usage import UsageError


@pytest.mark.parametrize("text, seconds", [("90", 90), ("1e2", 100), ("10m", 600), ("1.5h", 5400), (None, None)])
def test_a_budget_is_seconds_or_a_duration(text, seconds):
    assert budget_seconds(text) == seconds


@pytest.mark.parametrize("text", ["", "0", "0m", "-1", "inf", "ten", "10 minutes"])
def test_any_other_budget_is_refused(text):
    with pytest.raises(UsageError, match="--budget must be"):
        budget_seconds(text)


def search(monkeypatch, outcome, operations):
    """Spends a budget of 100 s on runs of 30 s by a clock that the test sets. Returns which runs may draw a pass."""
    draws = []

    def fake_run(plan, *_, draw_pass):
        draws.append(draw_pass)
        return msgspec.structs.replace(result_of(plan, outcome, []), operations={"ok": operations})

    monkeypatch.setattr(run_command, "run", fake_run)
    monkeypatch.setattr(run_command.time, "monotonic", lambda: 30.0 * len(draws))
    run_command._many(Plan(), range(1000), 100)
    return draws


def test_only_the_last_pass_of_a_budget_gets_a_report(monkeypatch):
    assert search(monkeypatch, "pass", 500) == [False, False, False, True]


def test_a_store_that_does_not_start_ends_the_search(monkeypatch):
    assert len(search(monkeypatch, "infrastructure", 0)) == 1
    assert len(search(monkeypatch, "infrastructure", 500)) == 4


@pytest.mark.slow
@pytest.mark.thorough
def test_a_second_run_continues_the_first_unless_it_is_part_of_a_comparison(tmp_path):
    plan = Plan(nodes=3, faults=("chaos",), seconds=10, rate=50, concurrency=6, out=str(tmp_path))
    first, second = (run(plan, Quiet(), draw_pass=False) for _ in range(2))
    assert second.coverage.so_far == first.coverage.this_run + second.coverage.this_run
    schedules = [json.loads(Path(record.run, "schedule.json").read_text()) for record in (first, second)]
    assert schedules[0] != schedules[1]
    for record in (first, second):
        assert Path(record.run, "report.html").exists() == (record.outcome != "pass")
    assert run(plan, Quiet(), draw_pass=False, remember=False).coverage is None
    assert memory_file.load(plan).totals.runs == 2
