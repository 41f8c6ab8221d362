"""Tests that the causal trace is complete and small, does not change the run, and is saved for failing runs."""

from __future__ import annotations

import gzip
import json
from pathlib import Path
from typing import Any, NoReturn

import msgspec
import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario, generate_scenario
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.sim.invariants.invariant_checker import InvariantChecker
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.sim.trace import TraceRecorder
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.recorded_seeds import get_recorded_seed
from tests.support.sampling import seeds


def make_chaos_scenario(seed: int) -> Scenario:
    return generate_scenario(Plan(cluster="sim", faults=("chaos",), seed=seed))


def record_trace(seed: int) -> tuple[list[dict[str, Any]], str]:
    """Returns the trace records and the trace hash of a chaos run."""
    recorder = TraceRecorder(InvariantChecker())
    run = simulate(make_chaos_scenario(seed), observer=recorder)
    return recorder.records, run.log.ending.trace_hash


def make_failing_plan(out: Path) -> Plan:
    seed = get_recorded_seed("vote-twice")
    return Plan(cluster="sim", faults=("chaos",), build="bug:vote-twice", seed=seed, out=str(out))


@pytest.mark.thorough
@pytest.mark.parametrize("seed", seeds(3, 6))
def test_traced_run_has_the_same_hash_and_its_causes_precede_their_effects(seed: int) -> None:
    records, trace_hash = record_trace(seed)
    assert trace_hash == simulate(make_chaos_scenario(seed)).log.ending.trace_hash
    assert [record["i"] for record in records] == list(range(len(records)))
    for record in records:
        assert all(cause < record["i"] for cause in record.get("c", ()))
        assert record["k"] in {"up", "down", "durable"} or record.get("c"), record
    sends = [record for record in records if record["k"] == "send"]
    step_causes = {cause for record in records if record["k"] == "step" for cause in record.get("c", ())}
    assert sum(send["i"] in step_causes for send in sends) > len(sends) // 2


def test_trace_shows_the_votes_that_made_a_node_leader() -> None:
    records, _ = record_trace(4)
    election = next(record for record in records if record.get("d", {}).get("role") == "leader")
    assert all(records[cause]["k"] in {"send", "step"} for cause in election["c"])
    vote_receivers = {record["to"] for record in records if record["k"] == "send" and record["m"][0] == "vote"}
    assert election["n"] in vote_receivers


def test_compressed_trace_takes_at_most_forty_bytes_per_record() -> None:
    records, _ = record_trace(5)
    lines = b"".join(msgspec.json.encode(record) + b"\n" for record in records)
    assert len(gzip.compress(lines)) <= 40 * len(records)


@pytest.mark.usefixtures("without_reports")
def test_failing_run_saves_its_trace(tmp_path: Path) -> None:
    result = run_plan(make_failing_plan(tmp_path), SilentProgress())
    lines = gzip.decompress((Path(result.run) / "trace.jsonl.gz").read_bytes()).splitlines()
    assert len(lines) > 10
    assert json.loads(lines[0])["k"] == "up"


def test_ctrl_c_while_the_trace_is_recorded_does_not_hide_the_violation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def raise_keyboard_interrupt(*_: object, **__: object) -> NoReturn:
        raise KeyboardInterrupt

    plan = make_failing_plan(tmp_path)
    monkeypatch.setattr("splitbrain.harness.sim.run.simulate", raise_keyboard_interrupt)
    result = run_plan(plan, SilentProgress())
    assert result.outcome == Outcome.VIOLATION
    assert Check.INTERRUPTED in [finding.check for finding in result.findings]
