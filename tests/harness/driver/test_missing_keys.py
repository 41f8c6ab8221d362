"""Tests compare-and-sets on missing keys: who sends them, and what happens to adapters that mishandle them."""

from __future__ import annotations

import zlib
from pathlib import Path

import msgspec
import pytest

from splitbrain.checker import check
from splitbrain.harness.adapter_check.conformance import run_adapter_check
from splitbrain.harness.adapter_check.step_catalog import list_steps
from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.analysis.consistency import check_workload_history
from splitbrain.harness.cluster import Completion, OperationAttempt
from splitbrain.harness.clusters.local_cluster import open_local_cluster
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.client_error_tracker import ErrorTracker, PersistentAdapterError
from splitbrain.harness.driver.scenario import encode_scenario, generate_scenario
from splitbrain.harness.failures.scenario_file import decode_scenario
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.generator import GENERATOR_VERSION, UNWRITTEN_VALUE, Op, is_cas_on_missing_key
from splitbrain.workloads.mix import WorkloadMix
from splitbrain.workloads.register import KV, REGISTER

ADAPTERS = Path(__file__).parents[1] / "adapters" / "wrong" / "missing_keys.py"


@pytest.mark.parametrize("version, checksum", [(1, 4108493192), (2, 3206292410)])
def test_requests_of_a_generator_version_never_change(version: int, checksum: int) -> None:
    mix = WorkloadMix([REGISTER, KV], 1, version)
    requests = []
    for now in range(1000):
        op = mix.next_op(now, 1)
        assert op is not None
        requests.append((op.f, op.key, op.value))
        mix.observe(msgspec.structs.replace(op, type="ok"))
    assert zlib.crc32(repr(requests).encode()) == checksum


@pytest.mark.parametrize("faults", [(), ("chaos",)])
def test_stored_scenario_keeps_its_generator_version(faults: tuple[str, ...]) -> None:
    plan = Plan(cluster="sim", nodes=3, workloads=("register",), faults=faults, seconds=3, rate=30)
    stored = msgspec.json.decode(encode_scenario(generate_scenario(plan)))

    def has_cas_on_missing_key() -> bool:
        history = simulate(decode_scenario(msgspec.json.encode(stored))).log.history
        return any(is_cas_on_missing_key(event["f"], event["value"]) for event in history)

    assert has_cas_on_missing_key()
    del stored["generator_version"]
    assert not has_cas_on_missing_key()
    with pytest.raises(UsageError, match="generator_version"):
        decode_scenario(msgspec.json.encode({**stored, "generator_version": GENERATOR_VERSION + 1}))


def test_adapter_that_raises_only_for_missing_keys_does_not_stop_the_run() -> None:
    tracker = ErrorTracker(create_empty_run_log(Plan(), ()))
    completion = Completion(0, "c0-1", (OperationAttempt("n1", error="KeyError", body={"adapter_error": "KeyError"}),))

    def keep_raising(expected: int) -> None:
        for second in range(10):
            tracker.record_completion(Op("kv", "cas", "k1", [expected, 2]), completion, second * SECOND)

    keep_raising(UNWRITTEN_VALUE)
    with pytest.raises(PersistentAdapterError):
        keep_raising(1)


@pytest.mark.parametrize("outcome", ["fail", "info"])
def test_verdict_warns_if_missing_keys_went_untested(outcome: str) -> None:
    events = [
        {"process": 1, "workload": "register", "key": "r1", "type": event_type, "f": f, "value": value}
        for f, value, completion in (("read", None, "ok"), ("cas", [UNWRITTEN_VALUE, 1], outcome))
        for event_type in ("invoke", completion)
    ]
    verdict = check_workload_history("register", events, "linearizable", check)
    assert verdict.verdict == "valid"
    assert ("missing key" in " ".join(verdict.warnings)) == (outcome == "info")


@pytest.mark.thorough
@pytest.mark.slow
@pytest.mark.parametrize("name", ["CreatesKey", "RaisesKeyError"])
def test_adapter_check_names_the_problem_and_lets_the_adapter_run(name: str) -> None:
    adapter = find_and_set_up_adapter(f"{ADAPTERS}:{name}", "", {"cluster": "local", "seed": 1}, print)
    steps = [step for step in list_steps() if step.description.startswith("comparing and setting")]
    result = run_adapter_check(adapter, open_local_cluster, print, steps, 1)
    assert result.findings == []
    messages = [warning.problem for warning in result.warnings] if name == "CreatesKey" else result.notes
    assert "for a key that was never written" in " ".join(messages)
