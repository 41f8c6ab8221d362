"""Tests that a history gets the same verdict from `run`, seed searches, `replay`, `shrink`, `export` and `check`."""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path
from typing import Any

import msgspec
import pytest

from benchmarks.ordered_histories import Simulation
from splitbrain.harness.adapters.builtin.operation_http_requests import OPERATIONS
from splitbrain.harness.campaigns import seed_search
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.failure import Failure, identify_primary
from splitbrain.harness.diagnosis.findings import FailedCheck
from splitbrain.harness.driver.loop_state import LoopState
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.failures import export, replay
from splitbrain.harness.failures.shrink import simulated
from splitbrain.harness.runner import simulated_cluster_session
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.sim import run as sim_run
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import is_read
from splitbrain.workloads.mix import WorkloadMix
from tests.support.harness.cli import RunCli
from tests.support.harness.timer_store import TimerRun

Events = list[dict[str, Any]]
IMPOSSIBLE_VALUE_BY_TYPE: dict[type, Any] = {
    int: -1,
    type(None): -1,
    str: "unheard-of",
    bool: None,
    list: [-1],
    dict: {"a": -5},
}


def make_plan(workload: str) -> Plan:
    return Plan(cluster="sim", nodes=3, seconds=10.0, rate=12.0, concurrency=3, faults=(), workloads=(workload,))


def make_valid_history(workload: str) -> Events:
    """Returns a history of a correct store. Under eventual consistency, all reads before the final ones are stale."""
    if {WORKLOADS[workload].asked(f) for f in WORKLOADS[workload].kinds} <= OPERATIONS:
        events = simulate(generate_scenario(make_plan(workload))).history
    elif workload == "ordered":
        events = [{**event, "node": "n1", "op": str(event["i"])} for event in Simulation().iter_events(40)]
    elif WORKLOADS[workload].timer_seconds:
        events = TimerRun(workload, 1).record_history(3)
    elif workload == "watch":
        events = make_watch_history([[2, "k1", 1], [3, "k2", 2]])
    else:
        events = make_sequential_history(workload)
    if WORKLOADS[workload].eventual:
        early = {event["process"] for event in events if event["type"] == "invoke" and not event.get("final")}
        for event in events:
            if event["type"] == "invoke":
                (early.discard if event.get("final") else early.add)(event["process"])
            elif event["process"] in early and event["type"] == "ok" and is_read(event["f"], None):
                event["value"] = type(event["value"])()  # The read returns an empty value.
    return events


def make_sequential_history(workload: str) -> Events:
    """Builds a sequential history for a set, queue or log workload that the built-in store does not support."""
    generator, contents, events = WorkloadMix([WORKLOADS[workload]], 1), defaultdict[str, list[Any]](list), []
    operations = [(generator.next_op(now, 1), {}) for now in range(40)]
    for number, (op, final) in enumerate([*operations, *((op, {"final": True}) for op in generator.final_ops())]):
        assert op is not None
        elements = contents[op.key]
        if op.value is not None and op.f != "poll":
            elements.append(op.value)
        common = {
            "process": number,
            "workload": workload,
            "f": op.f,
            "key": op.key,
            "op": str(number),
            "node": "n1",
            "worker": 0,
        }
        if op.f in {"receive", "drain"}:
            result = elements.pop(0) if elements else None
        elif op.f == "read":
            result = list(elements)
        else:
            result = op.value
        if workload == "kafka":
            result = [len(elements) - 1, op.value] if op.f == "send" else list(map(list, enumerate(elements)))
        events.append({**common, **final, "type": "invoke", "t": 2 * number, "value": op.value})
        events.append({**common, "type": "ok", "t": 2 * number + 1, "value": result})
    return [{"i": index, **event} for index, event in enumerate(events)]


def make_watch_history(delivered: list[Any]) -> Events:
    steps = [
        ("write", "k1", 1, 2),
        ("write", "k2", 2, 3),
        ("watch", "k", None, {"stream": 1, "start": 1, "events": delivered}),
    ]
    events = []
    for number, (f, key, argument, result) in enumerate(steps):
        common = {
            "process": number,
            "workload": "watch",
            "f": f,
            "key": key,
            "op": str(number),
            "node": "n1",
            "worker": 0,
        }
        events.append({**common, "type": "invoke", "i": 2 * number, "t": 2 * number, "value": argument})
        events.append({**common, "type": "ok", "i": 2 * number + 1, "t": 2 * number + 1, "value": result})
    return events


def make_invalid_history(workload: str) -> Events:
    """Returns a history whose last result is impossible, or in which two clients get the same lock or id."""
    if workload == "watch":
        return make_watch_history([[3, "k2", 2]])
    events, operations_with_result = make_valid_history(workload), WORKLOADS[workload].answers - {"generate"}
    successes = [event for event in events if event["type"] == "ok"]
    if workload == "ordered":
        successes[-1]["value"] = {"entries": [["a", -1, None]]}
        return events
    if workload == "long-fork":  # Two clients read two writes, and each of them sees only one.
        read = next(
            event["value"] for event in reversed(successes) if sum(step[2] is not None for step in event["value"]) > 1
        )
        pair = [event for event in successes if [step[1] for step in event["value"]] == [step[1] for step in read]][-2:]
        for event, missing in zip(pair, (0, 1), strict=True):
            event["value"] = [[*step[:2], None if at == missing else step[2]] for at, step in enumerate(read)]
        return events
    if last := next((event for event in reversed(successes) if event["f"] in operations_with_result), None):
        steps = last["value"] if last["f"] == "txn" else []
        last["value"] = [
            [*step[:2], IMPOSSIBLE_VALUE_BY_TYPE[type(step[2])]] for step in steps
        ] or IMPOSSIBLE_VALUE_BY_TYPE[type(last["value"])]
        return events
    first = next(event for event in successes if event["f"] in {"generate", "acquire"})
    invocation = next(event for event in events if event["op"] == first["op"])
    for process in (10**6, 10**6 + 1):
        duplicate = {"process": process, "op": f"again {process}"}
        if invocation["value"] is not None:
            duplicate["value"] = process  # The lock goes to a different holder.
        events += [{**invocation, **duplicate, "i": len(events)}, {**first, **duplicate, "i": len(events) + 1}]
    return events


@pytest.mark.parametrize("make_history", [make_valid_history, make_invalid_history])
@pytest.mark.parametrize("workload", WORKLOADS)
@pytest.mark.thorough
def test_all_commands_give_a_history_the_same_verdict(
    workload: str, make_history: Any, splitbrain: RunCli, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    events = make_history(workload)

    def record_history(loop: LoopState, *_: Any) -> None:
        for event in events:
            loop.recording.append_history_event(dict(event))
        loop.recording.close()
        loop.log.ending.completed = True

    monkeypatch.setattr(sim_run, "drive_simulated_run", record_history)
    monkeypatch.setattr(simulated_cluster_session, "drive_simulated_run", record_history)
    plan = msgspec.structs.replace(make_plan(workload), out=str(tmp_path))
    scenario, failure = generate_scenario(plan), FailedCheck("history", workload)
    result = run_scenario(scenario, SilentProgress())
    expected = identify_primary(result.findings) or Failure("history")
    check_result = splitbrain("check", result.run, "--json")
    assert {
        "run": result.failure == failure,
        "hunt": seed_search.simulate_seed(plan).failure == failure,
        "shrink": simulated.reproduces_failure(scenario, expected),
        "export": export._reproduce_failure(scenario, expected) is not None,
        "replay": replay._simulate_in_memory(scenario, "").failure == failure,
        "check": msgspec.json.decode(check_result.stdout)["verdict"] == "invalid",
        "status": check_result.returncode == 1,
    } == dict.fromkeys(
        ("run", "hunt", "shrink", "export", "replay", "check", "status"), make_history is make_invalid_history
    )
