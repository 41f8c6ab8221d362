"""Tests user-defined faults: their declaration, their place in schedules, and their lifecycle on fake nodes."""

from __future__ import annotations

import textwrap
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.harness.adapters.admin_method_calls import OperatorCalls
from splitbrain.harness.adapters.api import Node
from splitbrain.harness.adapters.clients.adapter_bugs import is_programming_error
from splitbrain.harness.adapters.declarations.custom_faults import CustomFaultRunner
from splitbrain.harness.adapters.loader import (
    AdapterChoice,
    AdapterError,
    AdapterProgrammingError,
    load_adapter,
    read_capabilities,
)
from splitbrain.harness.analysis.pass_criteria import evaluate_pass_criteria
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.plan_validation import validate_plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.failures.schedule_file import load_fault_schedule_into_plan
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults import custom_fault
from splitbrain.harness.faults.catalog import describe_fault
from splitbrain.harness.faults.context import FaultTargets
from splitbrain.harness.faults.scheduling.sequencer import FaultSequencer
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.units import SECOND
from tests.support.harness.fault_fixture import NODES, FaultFixture
from tests.support.harness.plans import fit_plan_to_adapter

ADAPTER = """
from splitbrain.systems import CustomFault, NotDone, Role, System

class Working(CustomFault):
    def do(self, node, nodes, rng):
        self.number = rng.randrange(10**9)
        self.system.calls.append(f"do {{node.name}}")

    def evidence(self, node, nodes):
        return f"moved {{self.number}}"

class Reshard(Working):
{methods}

class Store(System):
    custom_faults = {declaration}
    calls = []

    def read(self, node, key): ...
    def write(self, node, key, value): ...
"""
UNDO = "def undo(self, node, nodes): self.system.calls.append(f'undo {node.name}')\n"


def write_adapter(folder: Path, methods: str = "pass", declaration: str = '{"reshard": Reshard}') -> str:
    file = folder / "store.py"
    file.write_text(ADAPTER.format(methods=textwrap.indent(methods, "    "), declaration=declaration))
    return str(file)


def fit_plan(plan: Plan) -> Plan:
    return fit_plan_to_adapter(validate_plan(plan), read_capabilities(load_adapter(AdapterChoice(plan.system))))


# --- Declarations and names ---


@pytest.mark.parametrize(
    "methods, declaration, message",
    [
        ("def do(self, node): ...", '{"a": Reshard}', r"must be do\(self, node, nodes, rng\) \(store.py:13\)"),
        ("evidence = CustomFault.evidence", '{"a": Reshard}', r"has no method evidence\(self, node, nodes\)"),
        ("def __init__(self, size): ...", '{"a": Reshard}', "__init__ must work without arguments"),
        ("pass", '{"a": Reshard()}', "subclasses of CustomFault"),
        ("pass", '{"kill": Reshard}', "already has that word"),
        ("pass", '{"rolling": Reshard}', "already has that word"),
        ("pass", '{"a:b": Reshard}', "use lowercase letters"),
    ],
)
def test_mistake_in_the_declaration_is_explained(tmp_path: Path, methods: str, declaration: str, message: str) -> None:
    with pytest.raises((AdapterError, UsageError), match=message):
        fit_plan(Plan(system=write_adapter(tmp_path, methods, declaration)))


@pytest.mark.parametrize("declaration", ['{"slow": 3}', "[Reshard]"])
def test_attribute_without_custom_faults_is_an_error(tmp_path: Path, declaration: str) -> None:
    with pytest.raises(AdapterError, match="it must be a dict from names to subclasses of CustomFault"):
        read_capabilities(load_adapter(AdapterChoice(write_adapter(tmp_path, declaration=declaration))))


@pytest.mark.parametrize("faults", [("reshrad",), ("reshrad:leader",), ("chaos", "-reshrad")])
def test_misspelled_name_gets_a_suggestion(tmp_path: Path, faults: tuple[str, ...]) -> None:
    with pytest.raises(UsageError, match="unknown fault 'reshrad'; did you mean reshard"):
        fit_plan(Plan(system=write_adapter(tmp_path), faults=faults))


@pytest.mark.parametrize("system", ["splitbrain", "etcd"])
def test_shipped_adapters_have_no_custom_faults(system: str) -> None:
    with pytest.raises(UsageError, match="unknown fault 'reshard'"):
        validate_plan(Plan(system=system, faults=("reshard",)))


# --- Schedules ---


def test_custom_fault_has_its_own_timeline_and_leaves_the_others_unchanged(tmp_path: Path) -> None:
    plan = Plan(system=write_adapter(tmp_path))
    without = generate_scenario(fit_plan(msgspec.structs.replace(plan, faults=("kill",)))).faults
    faults = generate_scenario(fit_plan(msgspec.structs.replace(plan, faults=("reshard:leader", "kill")))).faults
    reshards = [fault for fault in faults if fault.family == "reshard"]
    assert tuple(fault for fault in faults if fault not in reshards) == without
    assert {fault.targets for fault in reshards} == {("leader",)}
    assert len({fault.parameters["seed"] for fault in reshards}) == len(reshards) > 3


@pytest.mark.parametrize("seed", range(1, 6))
def test_every_chaos_run_has_the_custom_fault_unless_it_is_left_out(tmp_path: Path, seed: int) -> None:
    def list_types(*faults: str) -> set[str]:
        plan = fit_plan(Plan(system=write_adapter(tmp_path), faults=faults, seed=seed))
        return {fault.family for fault in generate_scenario(plan).faults}

    assert "reshard" in list_types("chaos")
    assert "reshard" not in list_types("chaos", "-reshard")


def test_schedule_file_may_name_a_custom_fault_of_its_adapter(tmp_path: Path) -> None:
    fault = Fault("f", "reshard", "reshard", ("n2",), {"order": ["n1", "n2"], "seed": 7}, SECOND, 2 * SECOND)
    schedule = tmp_path / "schedule.json"
    schedule.write_bytes(msgspec.json.encode([fault]))
    plan = load_fault_schedule_into_plan(Plan(system=write_adapter(tmp_path)), str(schedule))
    assert generate_scenario(fit_plan(plan)).faults == (fault,)
    with pytest.raises(UsageError, match="'reshard'"):
        load_fault_schedule_into_plan(Plan(), str(schedule))


def test_short_form_of_a_schedule_file_may_name_a_custom_fault(tmp_path: Path) -> None:
    schedule = tmp_path / "schedule.json"
    schedule.write_text('[{"fault": "reshard:n2", "at_seconds": 2, "duration_seconds": 1}]')
    (fault,) = load_fault_schedule_into_plan(Plan(system=write_adapter(tmp_path)), str(schedule)).scheduled_faults
    assert (fault.family, fault.targets) == ("reshard", ("n2",))


@pytest.mark.parametrize(
    "name, candidates, label", [("reshard:b", {"b1", "b2"}, "reshard (b)"), ("reshard:b2", {"b2"}, "reshard b2")]
)
def test_aimed_fault_may_run_on_the_nodes_of_its_aim(
    tmp_path: Path, name: str, candidates: set[str], label: str
) -> None:
    declaration = '{"reshard": Reshard}\n    roles = {"a": Role(count=2), "b": Role(count=2)}'
    plan = fit_plan(Plan(system=write_adapter(tmp_path, declaration=declaration), faults=(name,)))
    fault = generate_scenario(plan).faults[0]
    assert set(custom_fault._list_candidate_nodes(fault, FaultTargets(fault.targets))) == candidates
    assert describe_fault(fault) == label


@pytest.mark.parametrize("faults", [("reshard:n9",), ("reshard:leadr",), ("chaos", "reshard:n9")])
def test_unknown_aim_or_kind_is_refused(tmp_path: Path, faults: tuple[str, ...]) -> None:
    with pytest.raises(UsageError, match="unknown role, node or kind of reshard"):
        fit_plan(Plan(system=write_adapter(tmp_path), faults=faults))


def test_chaos_includes_a_kind_that_the_user_names(tmp_path: Path) -> None:
    plan = fit_plan(Plan(system=write_adapter(tmp_path), faults=("chaos", "reshard:leader")))
    assert ("leader",) in {fault.targets for fault in generate_scenario(plan).faults if fault.family == "reshard"}


def test_postponing_all_faults_includes_a_custom_fault_that_has_not_run_yet() -> None:
    sequencer = FaultSequencer()
    sequencer.postpone_all_types(5)
    assert sequencer.start_time_or_enqueue(Fault("f", "reshard", "reshard", (), {}, 10, 20), now_ns=0) == 15


# --- The lifecycle ---


class FakeNodesWithAdapter:
    """Runs an adapter's custom fault on the fake nodes, with this process in place of the client processes."""

    def __init__(self, fake_nodes: FaultFixture, file: str) -> None:
        self.fake_nodes = fake_nodes
        self.system: Any = load_adapter(AdapterChoice(file))
        self.fatal_errors: list[BaseException] = []
        self._runner = CustomFaultRunner(self.system, lambda result, _seconds: result)
        calls = OperatorCalls(self._call_adapter, lambda: 0, self.fatal_errors.append, 1.0)
        fake_nodes.context = fake_nodes.context_with(calls.make_operator(NODES, read_capabilities(self.system)))

    def _call_adapter(self, name: str, method: str, *arguments: Any, seconds: float) -> Any:
        nodes = {name: Node(name, 1, "", 1, Path(), seconds) for name in NODES}
        try:
            return self._runner.call(method, nodes[name], list(nodes.values()), *arguments)
        except Exception as error:
            raise (AdapterProgrammingError if is_programming_error(error) else AdapterError)(repr(error)) from error

    def run(self, seed: int = 1) -> dict[str, dict[str, Any]]:
        """Runs the fault with both nodes as candidates, and returns the evidence of each phase."""
        self.fake_nodes.progress.clear()
        self.fake_nodes.run_fault("reshard", NODES, seed=seed)
        return dict(self.fake_nodes.progress)


MakeCluster = Callable[[str], FakeNodesWithAdapter]


@pytest.fixture
def make_cluster(fake_nodes: FaultFixture, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> MakeCluster:
    monkeypatch.setattr(custom_fault, "RETRY_INTERVAL_NS", 0)
    return lambda methods: FakeNodesWithAdapter(fake_nodes, write_adapter(tmp_path, methods))


@pytest.fixture
def without_retries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(custom_fault, "RETRY_TIMEOUT_SECONDS", 0)


def test_fault_is_done_shown_and_undone_and_its_seed_repeats_its_choices(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(UNDO)
    phases = cluster.run()
    assert list(phases) == [FaultPhase.INSTALLED, FaultPhase.TOOK_EFFECT, FaultPhase.HEALED, FaultPhase.HEAL_CONFIRMED]
    assert cluster.system.calls == ["do n1", "undo n1"]
    assert cluster.run()[FaultPhase.TOOK_EFFECT] == phases[FaultPhase.TOOK_EFFECT]
    assert cluster.run(seed=2)[FaultPhase.TOOK_EFFECT] != phases[FaultPhase.TOOK_EFFECT]


def test_not_done_moves_the_fault_to_the_next_node(make_cluster: MakeCluster) -> None:
    methods = """
def do(self, node, nodes, rng):
    if node.name == "n1":
        raise NotDone("a replica")
    super().do(node, nodes, rng)
"""
    cluster = make_cluster(methods + UNDO)
    assert FaultPhase.TOOK_EFFECT in cluster.run()
    assert cluster.system.calls == ["do n2", "undo n2"]


def test_fault_that_every_node_refuses_is_skipped_and_not_undone(make_cluster: MakeCluster) -> None:
    cluster = make_cluster("def do(self, node, nodes, rng): raise NotDone('no keys')\n" + UNDO)
    assert cluster.run()[FaultPhase.NOT_REACHED] == {"reason": "reshard.do(n2) raised NotDone: no keys"}
    assert cluster.system.calls == []


@pytest.mark.usefixtures("without_retries")
@pytest.mark.parametrize(
    "method, reason",
    [
        ("def evidence(self, node, nodes): return None", "reshard.evidence(n1) returned none"),
        ("def do(self, node, nodes, rng): raise OSError('reset')", "reshard.do(n1) failed: OSError('reset')"),
    ],
)
def test_fault_without_evidence_has_no_effect_and_is_undone(
    make_cluster: MakeCluster, method: str, reason: str
) -> None:
    cluster = make_cluster(f"{method}\n{UNDO}")
    phases = cluster.run()
    assert phases[FaultPhase.NO_EFFECT] == {"reason": reason}
    assert FaultPhase.TOOK_EFFECT not in phases
    assert cluster.system.calls[-1] == "undo n1"
    assert cluster.fatal_errors == []


@pytest.mark.parametrize("step", ["evidence", "undo"])
def test_step_is_repeated_after_an_error_of_the_store(make_cluster: MakeCluster, step: str) -> None:
    methods = f"""
def {step}(self, node, nodes):
    self.system.calls.append("{step}")
    if self.system.calls.count("{step}") < 3:
        raise OSError("down")
    return True
"""
    cluster = make_cluster(methods)
    assert {FaultPhase.TOOK_EFFECT, FaultPhase.HEAL_CONFIRMED} <= cluster.run().keys()
    assert cluster.system.calls == ["do n1", step, step, step]


@pytest.mark.usefixtures("without_retries")
def test_undo_that_keeps_failing_is_a_failed_heal(make_cluster: MakeCluster) -> None:
    phases = make_cluster("def undo(self, node, nodes): raise OSError('down')").run()
    assert list(phases)[-1] == FaultPhase.HEAL_FAILED


@pytest.mark.parametrize("signature", ["do(self, node, nodes, rng)", "evidence(self, *_)", "undo(self, *_)"])
def test_bug_in_a_method_stops_the_run_at_once(make_cluster: MakeCluster, signature: str) -> None:
    cluster = make_cluster(f"def {signature}: return self.typo")
    cluster.run()
    (error,) = cluster.fatal_errors
    assert f"the adapter is wrong: reshard.{signature.partition('(')[0]}(n1) raised AttributeError" in str(error)


# --- Pass criteria ---


def list_unmet_fault_criteria(*faults: tuple[str, int, FaultPhase]) -> list[str]:
    """Evaluates a run whose faults are given as (type, start in seconds, effect). Each of them lasts two seconds."""
    schedule = tuple(
        Fault(f"{name}-{start}", name, name, ("one",), {}, start * SECOND, (start + 2) * SECOND)
        for name, start, _ in faults
    )
    log = create_empty_run_log(Plan(faults=tuple({name for name, _, _ in faults})), schedule)
    for fault, (_, start, effect) in zip(schedule, faults, strict=True):
        for offset, phase in enumerate((FaultPhase.INSTALLED, effect, FaultPhase.HEAL_CONFIRMED)):
            log.faults.steps.append(FaultProgress(fault.id, phase, (start + offset) * SECOND))
    return [item.name for item in evaluate_pass_criteria(log) if not item.met and "took effect" in item.name]


def test_only_another_fault_excuses_missing_evidence_and_only_if_there_is_evidence_at_another_time() -> None:
    failed, worked = ("reshard", 5, FaultPhase.NO_EFFECT), ("reshard", 20, FaultPhase.TOOK_EFFECT)
    overlapping_kill, later_kill = ("kill", 4, FaultPhase.TOOK_EFFECT), ("kill", 10, FaultPhase.TOOK_EFFECT)
    assert list_unmet_fault_criteria(failed, worked, later_kill) == ["reshard-5 (reshard) took effect"]
    assert list_unmet_fault_criteria(failed, worked, overlapping_kill) == []
    assert list_unmet_fault_criteria(failed, overlapping_kill) == ["reshard faults that took effect"]
    assert list_unmet_fault_criteria(("kill", 20, FaultPhase.NO_EFFECT), worked) == ["kill-20 (kill one) took effect"]
