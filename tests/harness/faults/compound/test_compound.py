"""Tests that compound faults take effect, clean up, let a correct store pass, and find the bugs that they target."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from splitbrain.harness.analysis.fault_steps import list_logged_steps
from splitbrain.harness.cluster import Fault
from splitbrain.harness.clusters import local_cluster
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES
from splitbrain.harness.faults.compound.catalog import (
    COMPOUND_FAULTS,
    expand_compound_fault_name,
    list_supported_compound_faults,
)
from splitbrain.harness.faults.compound.scenario_scripting_api import Script
from splitbrain.harness.faults.step import Effect
from splitbrain.harness.migrations.fault_steps import parse_script_step
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.sampling import tiered_params

TYPE_BY_EFFECT = {
    Effect.KILL: "kill",
    Effect.POWER_CUT: "power",
    Effect.PAUSE: "pause",
    Effect.CUT_OFF: "partition",
    Effect.CLOCK: "clock",
}
SIMULATED_KINDS = [
    "followers-lose-power",
    *(name for name, compound in COMPOUND_FAULTS.items() if compound.simulated_run is None),
]


def plan_with_compound_faults(kinds, nodes=3, seconds_per_fault=3.0, rate=100.0, **options):
    """Returns a plan in which compound faults of these kinds follow each other."""
    length_ns = round(seconds_per_fault * SECOND)
    parameters = {"order": tuple(f"n{number}" for number in range(1, nodes + 1)), "seed": 1}
    faults = tuple(
        Fault(f"compound-{number}", "compound", kind, ("all",), parameters, start_ns, start_ns + length_ns - 1)
        for number, kind in enumerate(kinds, 1)
        for start_ns in [2 * SECOND + (number - 1) * length_ns]
    )
    seconds = 5.0 + seconds_per_fault * len(kinds)
    return Plan(
        nodes=nodes,
        faults=("compound",),
        scheduled_faults=faults,
        seconds=seconds,
        rate=rate,
        concurrency=9,
        **options,
    )


def simulate_compound_fault(kind, **options):
    return simulate(generate_scenario(plan_with_compound_faults([kind], cluster="sim", **options)))


def read_script_steps(run):
    (healed,) = [step for step in run.log.faults.steps if step.phase == FaultPhase.HEALED]
    return [parse_script_step(line)[1] for line in healed.evidence["steps"]]


@pytest.mark.parametrize("rate", tiered_params([40.0, 100.0], gate=[40.0]))
@pytest.mark.parametrize("kind", SIMULATED_KINDS)
def test_correct_store_passes_each_simulated_compound_fault(kind, rate):
    run = simulate_compound_fault(kind, rate=rate)
    assert run.outcome == Outcome.PASS, run.analysis.findings
    assert any("effect" in record.evidence for record in run.log.faults.steps)
    used_types = {TYPE_BY_EFFECT.get(step.effect) for step in list_logged_steps(run.log)}
    assert used_types - {None} <= COMPOUND_FAULTS[kind].fault_types, "`chaos,-TYPE` relies on these"


@pytest.mark.thorough
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("kind", ["deposed-leader", "relapse"])
def test_promoted_node_is_the_last_leader(kind, nodes):
    steps = read_script_steps(simulate_compound_fault(kind, nodes=nodes, seconds_per_fault=4.0, rate=20.0))
    leaders = [step.removesuffix(" leads") for step in steps if step.endswith(" leads")]
    killed = [step.removeprefix("killed ") for step in steps if step.startswith("killed ")]
    assert len(set(leaders)) > 1
    assert leaders[-1] == (killed[0] if killed else leaders[0])


def test_isolated_leader_is_asked_to_remove_one_more_peer_each_time():
    steps = read_script_steps(simulate_compound_fault("isolated-removal", rate=20.0))
    leader = next(step for step in steps if step.startswith("isolated ")).split()[1]
    first, second = sorted({"n1", "n2", "n3"} - {leader})
    start = steps.index(f"isolated {leader}") + 1
    assert steps[start : start + 2] == [
        f"asked {leader} to remove {each}" for each in (second, f"{first} and {second}")
    ]


def test_wait_for_successor_ignores_claim_of_returning_leader():
    """Covers an isolated leader that still claims its old term for a moment after it is reconnected."""
    terms = {"n1": 2, "n2": 0, "n3": 0}
    controls = SimpleNamespace(
        has_leader=True,
        time_scale=1.0,
        failover_seconds=[],
        now_seconds=lambda: 0.0,
        is_serving=lambda _node: True,
        leader_term=terms.get,
    )
    script = Script(plan_with_compound_faults(["handover"]).scheduled_faults[0], controls, terms)
    assert script.current_leader() == "n1"
    wait = script.wait_for_successor("n2")
    # The first resumption only sleeps, because the claim of n1 is obsolete.
    wait.send(None)
    terms["n3"] = 4
    with pytest.raises(StopIteration, match="n3"):
        wait.send(None)


@pytest.mark.thorough
def test_compound_fault_that_is_cut_short_undoes_its_faults():
    run = simulate_compound_fault("relapse", seconds_per_fault=0.5)
    assert read_script_steps(run)[-1].startswith("started ")
    assert run.outcome == Outcome.PASS, run.analysis.findings


def test_compound_fault_with_same_parameters_takes_same_steps():
    first, second = (simulate_compound_fault("swizzle", rate=20.0) for _ in range(2))
    assert read_script_steps(first) == read_script_steps(second)


@pytest.mark.thorough
@pytest.mark.parametrize(
    "kind, bug",
    [
        ("lagging-follower", "vote-for-stale-log"),
        ("deposed-leader", "vote-compares-length-only"),
        ("late-responses", "lease-from-ack"),
        ("paused-leader", "obeys-older-term"),
        ("stopped-clock", "read-without-quorum"),
        ("followers-lose-power", "ack-before-fsync"),
    ],
)
def test_compound_fault_finds_its_target_bug_within_six_seeds(kind, bug):
    runs = (simulate_compound_fault(kind, build=f"bug:{bug}", seed=seed) for seed in range(1, 7))
    assert any(run.outcome == Outcome.VIOLATION for run in runs)


def test_compound_faults_use_only_schedulable_fault_types():
    assert {fault_type for compound in COMPOUND_FAULTS.values() for fault_type in compound.fault_types} <= set(
        SCHEDULABLE_TYPES
    )


def test_compound_fault_is_excluded_with_the_fault_types_that_it_uses():
    def possible_kinds(*excluded_types, node_count=3, has_leader=True):
        names = list_supported_compound_faults(excluded_types, node_count=node_count, has_leader=has_leader)
        return {name.removeprefix("compound:") for name in names}

    assert possible_kinds() == set(COMPOUND_FAULTS) - {"stopped-clock", "promotion"}
    assert possible_kinds() - possible_kinds("clock") == {"clock-rollback"}
    assert "relapse" in possible_kinds("power") - possible_kinds("kill")
    assert "swizzle" in possible_kinds(has_leader=False)
    assert "handover" not in possible_kinds(has_leader=False)
    assert not possible_kinds("compound")
    assert not possible_kinds(node_count=2)


def test_plain_name_expands_to_compound_faults_that_suit_the_store():
    names = ("pause", "compound")
    assert expand_compound_fault_name(names, (), node_count=3, has_leader=True) == names
    assert expand_compound_fault_name(names, {"kill"}, node_count=3, has_leader=False) == (
        "pause",
        "compound:swizzle",
    )


def run_on_real_nodes(kinds, tmp_path):
    """Runs the compound faults on a local cluster, and returns the phases that each of them reported."""
    result = run_scenario(
        generate_scenario(plan_with_compound_faults(kinds, seconds_per_fault=6.0, out=str(tmp_path))),
        SilentProgress(),
        report=False,
    )
    assert result.outcome in {Outcome.PASS, Outcome.INCONCLUSIVE}, result.reasons
    phases = {}
    for line in map(json.loads, Path(result.run, "faults.jsonl").read_text().splitlines()):
        phases.setdefault(line["kind"], set()).add(line["phase"])
    return phases


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("kind", SIMULATED_KINDS)
def test_each_compound_fault_takes_effect_on_real_nodes(kind, tmp_path):
    assert {FaultPhase.TOOK_EFFECT, FaultPhase.HEAL_CONFIRMED} <= run_on_real_nodes([kind], tmp_path)[kind]


@pytest.mark.slow
@pytest.mark.thorough
def test_without_namespaces_only_compound_faults_that_need_disks_are_skipped(tmp_path, monkeypatch):
    def refuse_namespaces(*_arguments):
        raise HostError("namespaces are restricted")

    monkeypatch.setattr(local_cluster, "NamespaceNetwork", refuse_namespaces)
    phases = run_on_real_nodes(["followers-lose-power", "late-connection", "late-data", "paused-leader"], tmp_path)
    assert FaultPhase.NOT_REACHED in phases["followers-lose-power"]
    for kind in ("late-connection", "late-data", "paused-leader"):
        assert {FaultPhase.TOOK_EFFECT, FaultPhase.HEAL_CONFIRMED} <= phases[kind]
