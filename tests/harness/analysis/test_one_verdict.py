"""A history has one verdict, whoever asks: runs, hunts, replays, `shrink`, `export`, and `check` on the folder of the run."""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.harness.adapters.builtin.requests import OPERATIONS
from splitbrain.harness.analysis.findings import Failure
from splitbrain.harness.campaigns import seed_search
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.loop import LoopState
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.failures import export_scenario, replay, shrink_sim
from splitbrain.harness.runner import cluster_lifecycle
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.sim import run as simulate_module
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import is_read
from splitbrain.workloads.mix import WorkloadMix
from tests.support.harness.cli import RunCli

Events = list[dict[str, Any]]
UNHEARD: dict[type, Any] = {
    int: -1,
    type(None): -1,
    str: "unheard-of",
    bool: None,
    list: [-1],
    dict: {"a": -5},
}


def plan_of(workload: str) -> Plan:
    return Plan(cluster="sim", nodes=3, seconds=10.0, rate=12.0, concurrency=3, faults=(), workloads=(workload,))


def right(workload: str) -> Events:
    """What clients are answered by a correct store. Where nodes may lag behind, they do until the end."""
    if {WORKLOADS[workload].asked(f) for f in WORKLOADS[workload].kinds} <= OPERATIONS:
        events = simulate(generate_scenario(plan_of(workload))).history
    else:
        events = of_one_client_after_the_other(workload)
    if WORKLOADS[workload].eventual:
        early = {event["process"] for event in events if event["type"] == "invoke" and not event.get("final")}
        for event in events:
            if event["type"] == "invoke":
                (early.discard if event.get("final") else early.add)(event["process"])
            elif event["process"] in early and event["type"] == "ok" and is_read(event["f"], None):
                event["value"] = type(event["value"])()  # nothing, yet
    return events


def of_one_client_after_the_other(workload: str) -> Events:
    """What a set, a queue or a log answers that the built-in store does not have."""
    generator, held, events = WorkloadMix([WORKLOADS[workload]], 1), defaultdict[str, list[Any]](list), []
    asked = [(generator.next_op(now, 1), {}) for now in range(40)]
    for number, (op, final) in enumerate([*asked, *((op, {"final": True}) for op in generator.final_ops())]):
        assert op is not None
        here = held[op.key]
        here += [op.value] if op.value is not None and op.f != "poll" else []
        common = {
            "process": number,
            "workload": workload,
            "f": op.f,
            "key": op.key,
            "op": str(number),
            "node": "n1",
            "worker": 0,
        }
        takes = op.f in {"receive", "drain"}
        answer = (here.pop(0) if here else None) if takes else list(here) if op.f == "read" else op.value
        if workload == "kafka":
            answer = [len(here) - 1, op.value] if op.f == "send" else list(map(list, enumerate(here)))
        events.append({**common, **final, "type": "invoke", "t": 2 * number, "value": op.value})
        events.append({**common, "type": "ok", "t": 2 * number + 1, "value": answer})
    return [{"i": place, **event} for place, event in enumerate(events)]


def wrong(workload: str) -> Events:
    """The last answer is one that no correct store gives; a lock, or an identifier, is given to two more at once."""
    events, answers = right(workload), WORKLOADS[workload].answers - {"generate"}
    done = [event for event in events if event["type"] == "ok"]
    if workload == "long-fork":  # two clients see two writes, each only one of them
        read = next(each["value"] for each in reversed(done) if sum(step[2] is not None for step in each["value"]) > 1)
        pair = [each for each in done if [step[1] for step in each["value"]] == [step[1] for step in read]][-2:]
        for event, missing in zip(pair, (0, 1), strict=True):
            event["value"] = [[*step[:2], None if at == missing else step[2]] for at, step in enumerate(read)]
        return events
    if last := next((event for event in reversed(done) if event["f"] in answers), None):
        steps = last["value"] if last["f"] == "txn" else []
        last["value"] = [[*step[:2], UNHEARD[type(step[2])]] for step in steps] or UNHEARD[type(last["value"])]
        return events
    first = next(event for event in done if event["f"] in {"generate", "acquire"})
    asked = next(event for event in events if event["op"] == first["op"])
    for process in (10**6, 10**6 + 1):
        again = {"process": process, "op": f"again {process}"}
        again |= {"value": process} if asked["value"] is not None else {}  # another holder
        events += [{**asked, **again, "i": len(events)}, {**first, **again, "i": len(events) + 1}]
    return events


@pytest.mark.parametrize("make", [right, wrong])
@pytest.mark.parametrize("workload", WORKLOADS)
@pytest.mark.thorough
def test_everybody_judges_alike(
    workload: str, make: Any, splitbrain: RunCli, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    events = make(workload)

    def answered(loop: LoopState, *_: Any) -> None:
        for event in events:
            loop.recording.append_history_event(dict(event))
        loop.recording.close()
        loop.log.completed = True

    monkeypatch.setattr(simulate_module, "drive_simulated", answered)
    monkeypatch.setattr(cluster_lifecycle, "drive_simulated", answered)
    plan = msgspec.structs.replace(plan_of(workload), out=str(tmp_path))
    scenario, failure = generate_scenario(plan), Failure("history", workload)
    result = run_scenario(scenario, SilentProgress())
    checked = splitbrain("check", result.run, "--json")
    assert {
        "run": result.failure == failure,
        "hunt": seed_search.simulate_seed(plan).failure == failure,
        "shrink": shrink_sim.reproduces_failure(scenario, failure),
        "export": export_scenario._simulate_for_failures(scenario) == [failure],
        "replay": replay._simulate_in_memory(scenario, "").failure == failure,
        "check": msgspec.json.decode(checked.stdout)["verdict"] == "invalid",
        "status": checked.returncode == 1,
    } == dict.fromkeys(("run", "hunt", "shrink", "export", "replay", "check", "status"), make is wrong)
