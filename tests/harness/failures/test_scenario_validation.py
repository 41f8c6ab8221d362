"""Tests that invalid values in scenarios are explained, and that faults which Raft need not survive are recognized."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import FailedCheck
from splitbrain.harness.driver.scenario import Scenario, encode_scenario, generate_scenario
from splitbrain.harness.failures.scenario_validation import (
    explain_unsurvivable_faults,
    find_scenario_problems,
    validate_scenario,
)
from splitbrain.harness.failures.shrink.simulated import repair_or_reject_shrunk_scenario, shrink_simulated_run
from splitbrain.harness.faults.scheduling.triggers import drop_references_to_removed_faults
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.raftnode.messages import Limits
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.scripted_load import PlannedOp

ORDER = ("n1", "n2", "n3")
PLAN = Plan(cluster="sim", nodes=3, seconds=3.0, concurrency=3, faults=("chaos",))
KILL = Fault("k", "kill", "kill", ("leader",), {"order": ORDER}, Trigger(on="leader-elected"), 2 * 10**9)
WRITE = PlannedOp(5, 0, "register", "write", "r1", 7)
VALID_SCENARIO = Scenario(PLAN, Conditions(), (KILL,), (WRITE,), failure=FailedCheck("history", "register"))


def with_plan(**changes: object) -> Scenario:
    return msgspec.structs.replace(VALID_SCENARIO, plan=msgspec.structs.replace(PLAN, **changes))


def with_fault(**changes: object) -> Scenario:
    return msgspec.structs.replace(VALID_SCENARIO, faults=(msgspec.structs.replace(KILL, **changes),))


def with_operation(**changes: object) -> Scenario:
    return msgspec.structs.replace(VALID_SCENARIO, operations=(msgspec.structs.replace(WRITE, **changes),))


def with_workload_operation(workload: str, f: str, value: object) -> Scenario:
    plan = msgspec.structs.replace(VALID_SCENARIO.plan, workloads=(workload,))
    return msgspec.structs.replace(with_operation(workload=workload, f=f, value=value), plan=plan)


def with_limits(**changes: int) -> Scenario:
    return msgspec.structs.replace(VALID_SCENARIO, conditions=Conditions(limits=Limits(**changes)))


INVALID_SCENARIOS = [
    (with_plan(nodes=0), "plan.nodes is 0; expected: a number from 1 to 25"),
    (with_plan(cluster="mars"), "plan.cluster is 'mars'; expected: one of docker, elsewhere, local, sim"),
    (with_plan(seconds=float("nan")), "plan.seconds is nan"),
    (with_plan(recovery_seconds=-1.0), "plan.recovery_seconds is -1.0"),
    (with_plan(build="bug:no-such"), "plan.build is 'bug:no-such'; expected: current, bug:"),
    (with_limits(election_min=-5), "conditions.limits.election_min is -5; expected: a number from 1"),
    (with_limits(window=0), "conditions.limits.window is 0"),
    (with_limits(election_min=10**18), "conditions.limits.election_min is 1000000000000000000"),
    (with_fault(family="gremlin"), "faults[0].family is 'gremlin'; expected: one of clock, clog"),
    (with_fault(targets=("n9",)), "faults[0].targets is 'n9'; "),
    (with_fault(targets=("$f",)), "faults[0].targets is '$f'; expected: one of $k"),
    (with_fault(parameters={}), "faults[0].parameters.order is None; expected: some of n1, n2, n3"),
    (with_fault(family="delay", kind="slow-all"), "faults[0].parameters.delay_ms is None"),
    (with_fault(parameters={"order": ("n1", "n1")}), "faults[0].parameters.order is ('n1', 'n1')"),
    (
        with_fault(family="partition", kind="leaders-apart", parameters={"order": ("n1",)}),
        "faults[0].parameters.order is ('n1',); expected: at least two of n1, n2, n3",
    ),
    (
        with_fault(parameters={"order": ORDER, "effects": "2"}),
        "faults[0].parameters.effects is '2'; expected: an integer",
    ),
    (with_fault(parameters={"order": ORDER, "times": 1.5}), "faults[0].parameters.times is 1.5; expected: an integer"),
    (with_fault(parameters={"order": ORDER, "stagger_ns": -5}), "faults[0].parameters.stagger_ns is -5"),
    (with_fault(parameters={"order": ORDER, "rate_ppm": "fast"}), "faults[0].parameters.rate_ppm is 'fast'"),
    (with_fault(parameters={"order": ORDER, "learners": 3}), "faults[0].parameters.learners is 3; expected: a list"),
    (with_fault(parameters={"order": ORDER, "voters": ["n9"]}), "faults[0].parameters.voters is ['n9']"),
    (with_fault(parameters={"order": ORDER, "hold": "no"}), "faults[0].parameters.hold is 'no'; expected: true or"),
    (with_fault(parameters={"order": ORDER, "heir": "n9"}), "faults[0].parameters.heir is 'n9'"),
    (msgspec.structs.replace(VALID_SCENARIO, conditions=Conditions(founders=4)), "conditions.founders is 4"),
    (with_operation(key="k" * 513), f"operations[0].key is '{'k' * 513}'; expected: a key of 1 to 512 bytes"),
    (with_operation(key="healed"), "operations[0].key is 'healed'"),
    (
        msgspec.structs.replace(VALID_SCENARIO, operations=(WRITE, PlannedOp(6, 1, "append", "append", "r1", 7))),
        "operations[1].key is 'r1'; expected: a key that register does not use",
    ),
    (
        with_fault(family="clock", kind="jump", parameters={"order": ORDER, "jump_ns": -1}),
        "faults[0].parameters.jump_ns is -1",
    ),
    (with_fault(family="partition", kind="thirds"), "faults[0].kind is 'thirds'"),
    (with_fault(at=-1), "faults[0].at is -1"),
    (with_fault(at=Trigger(on="full-moon")), "faults[0].at.on is 'full-moon'"),
    (with_fault(at=Trigger(on="x:healed")), "faults[0].at.on is 'x'; expected: one of k"),
    (with_fault(until=Trigger(on="cut", nth=0)), "faults[0].until.nth is 0"),
    (with_fault(until=Trigger(on="cut", node="n4")), "faults[0].until.node is 'n4'"),
    (msgspec.structs.replace(VALID_SCENARIO, faults=(KILL, KILL)), "faults[1].id is 'k'; expected: a unique id"),
    (with_operation(worker=3), "operations[0].worker is 3; expected: a number from 0 to 2"),
    (with_operation(f="append"), "operations[0].f is 'append'; expected: one of cas, read, write"),
    (with_operation(workload="bank"), "operations[0].workload is 'bank'"),
    (with_operation(f="cas", value=3), "operations[0].value is 3; expected: [the expected value, the new one]"),
    (
        with_workload_operation("bank", "transfer", {"from": "account-0", "amount": 5}),
        'expected: {"from": account, "to": account,',
    ),
    (
        with_workload_operation("multi", "txn", [["x", "m0-a", 1]]),
        "expected: a list of steps, each [r or w or append, key, value]",
    ),
]


def test_unknown_workload_is_reported_with_those_that_are_registered_now() -> None:
    with pytest.raises(UsageError) as raised:
        validate_scenario(with_plan(workloads=("quarrel",)), "scenario.json")
    assert f"plan.workloads is 'quarrel'; expected: one of {', '.join(sorted(WORKLOADS))}" in str(raised.value)


@pytest.mark.parametrize("scenario, message", INVALID_SCENARIOS)
def test_invalid_value_is_reported_with_its_path_and_the_expected_values(scenario: Scenario, message: str) -> None:
    with pytest.raises(UsageError) as raised:
        validate_scenario(scenario, "scenario.json")
    assert str(raised.value).startswith("scenario.json is not valid: ")
    assert message in str(raised.value)


@pytest.mark.parametrize("command", [["replay"], ["shrink"], ["export", "--cluster", "local"]])
@pytest.mark.parametrize("scenario", [INVALID_SCENARIOS[0][0], INVALID_SCENARIOS[9][0], INVALID_SCENARIOS[17][0]])
def test_every_command_rejects_an_invalid_scenario_without_a_traceback(
    command: list[str], scenario: Scenario, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "scenario.json"
    file.write_bytes(encode_scenario(scenario))
    assert run_command_line([*command, str(file)]) == 2
    stderr = capsys.readouterr().err
    assert "is not valid: " in stderr
    assert "Traceback" not in stderr


def test_generated_scenarios_are_valid() -> None:
    assert list(find_scenario_problems(VALID_SCENARIO)) == []
    for seed in range(60):
        for faults in (("chaos",), ("chaos", "-kill", "-partition")):
            scenario = generate_scenario(Plan(cluster="sim", faults=faults, seed=seed))
            assert list(find_scenario_problems(scenario)) == [], seed
            assert explain_unsurvivable_faults(scenario) is None
    for seed in range(10):
        scenario = generate_scenario(Plan(faults=("partition", "kill", "pause", "delay"), seed=seed))
        assert list(find_scenario_problems(scenario)) == []


def with_bit_rot(*targets: str, nodes: int = 3) -> Scenario:
    order = tuple(f"n{number + 1}" for number in range(nodes))
    rot = Fault("r", "rot", "rot", targets, {"order": order}, 10**9, 2 * 10**9)
    return msgspec.structs.replace(with_plan(nodes=nodes), faults=(rot,))


def test_bit_rot_is_survivable_only_on_one_node_of_at_least_three() -> None:
    for survivable in (with_bit_rot("one"), with_bit_rot("n2"), with_bit_rot("actor", nodes=5)):
        assert explain_unsurvivable_faults(survivable) is None
        assert repair_or_reject_shrunk_scenario(survivable) is not None
    for unsurvivable in (
        with_bit_rot("one", nodes=2),
        with_bit_rot("one", nodes=1),
        with_bit_rot("n1", "n2"),
        with_bit_rot("majority", nodes=5),
    ):
        assert "rot on" in explain_unsurvivable_faults(unsurvivable)
        assert repair_or_reject_shrunk_scenario(unsurvivable) is None, "the shrinker must reject such a candidate"
        with pytest.raises(UsageError, match="Raft does not guarantee anything here"):
            shrink_simulated_run(unsurvivable, 1.0, SilentProgress())


def test_references_to_a_missing_fault_are_removed() -> None:
    faults_end_ns = 9 * 10**9
    ends_with_missing = msgspec.structs.replace(KILL, id="a", until=Trigger(on="x:healed", within=5 * 10**9))
    starts_with_missing = msgspec.structs.replace(KILL, id="b", at=Trigger(on="x:installed"))
    targets_removed = msgspec.structs.replace(KILL, id="c", targets=("$b",))
    independent = msgspec.structs.replace(KILL, id="d", until=Trigger(on="installed"))
    remaining = drop_references_to_removed_faults(
        [KILL, ends_with_missing, starts_with_missing, targets_removed, independent], faults_end_ns
    )
    assert [fault.id for fault in remaining] == ["k", "a", "d"]
    assert [fault.until for fault in remaining] == [KILL.until, 5 * 10**9, independent.until]
