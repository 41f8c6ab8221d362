"""The trace: every record has its cause, it costs the run nothing, and it is small."""

from __future__ import annotations

import gzip
import json
from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.analysis.findings import INTERRUPTED_MESSAGE
from splitbrain.harness.campaigns.seed_search import search_seeds
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.runner import run_result
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.sim.invariants.step_checks import InvariantChecker
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.sim.trace import TraceRecorder
from splitbrain.harness.util.progress import SilentProgress

CHAOS = Plan(cluster="sim", faults=("chaos",))


def test_a_traced_run_goes_the_same_way_and_its_causes_come_before_their_effects() -> None:
    """Same seed, same trace hash, with tracing on or off; every event has a cause, which precedes it."""
    for seed in (3, 4, 5):
        scenario = generate_scenario(msgspec.structs.replace(CHAOS, seed=seed))
        trace = TraceRecorder(InvariantChecker())
        traced = simulate(scenario, observer=trace)
        assert traced.log.trace_hash == simulate(scenario).log.trace_hash
        assert [record["i"] for record in trace.records] == list(range(len(trace.records)))
        for record in trace.records:
            assert all(cause < record["i"] for cause in record.get("c", ()))
            assert record["k"] in {"up", "down", "durable"} or record.get("c"), record
        sends = [record for record in trace.records if record["k"] == "send"]
        arrived = {cause for record in trace.records if record["k"] == "step" for cause in record.get("c", ())}
        assert sum(record["i"] in arrived for record in sends) > len(sends) // 2


def test_a_trace_tells_who_sent_what_and_what_changed() -> None:
    trace = TraceRecorder(InvariantChecker())
    simulate(generate_scenario(msgspec.structs.replace(CHAOS, seed=4)), observer=trace)
    office = next(record for record in trace.records if record.get("d", {}).get("role") == "leader")
    votes = [trace.records[cause] for cause in office["c"]]
    assert all(record["k"] in {"send", "step"} for record in votes)
    granted = [record for record in trace.records if record["k"] == "send" and record["m"][0] == "vote"]
    assert {record["to"] for record in granted} >= {office["n"]}


def test_an_event_takes_at_most_forty_bytes_compressed() -> None:
    """At most 40 bytes an event compressed, with causes and state changes."""
    trace = TraceRecorder(InvariantChecker())
    simulate(generate_scenario(msgspec.structs.replace(CHAOS, seed=5)), observer=trace)
    lines = b"".join(msgspec.json.encode(record) + b"\n" for record in trace.records)
    assert len(gzip.compress(lines)) <= 40 * len(trace.records)


def test_a_failing_run_keeps_its_trace(tmp_path: Path) -> None:
    plan = msgspec.structs.replace(CHAOS, build="bug:vote-twice", out=str(tmp_path))
    found = search_seeds(plan, range(1, 50), None, SilentProgress(), processes=2).violation
    assert found is not None
    record = run_plan(msgspec.structs.replace(plan, seed=found.seed), SilentProgress())
    lines = gzip.decompress((Path(record.run) / "trace.jsonl.gz").read_bytes()).splitlines()
    assert len(lines) > 10
    assert json.loads(lines[0])["k"] == "up"


def test_ctrl_c_while_the_trace_is_written_does_not_hide_a_violation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ctrl-C: 1 if a violation was proved."""

    def interrupted(*_: object, **__: object) -> None:
        raise KeyboardInterrupt

    plan = msgspec.structs.replace(CHAOS, build="bug:vote-twice", out=str(tmp_path))
    found = search_seeds(plan, range(1, 50), None, SilentProgress(), processes=2).violation
    assert found is not None
    monkeypatch.setattr(run_result, "simulate", interrupted)
    record = run_plan(msgspec.structs.replace(plan, seed=found.seed), SilentProgress())
    assert record.outcome == "violation"
    assert INTERRUPTED_MESSAGE in record.reasons
