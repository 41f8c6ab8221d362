"""Moves take effect, leave nothing behind, spare a correct store, and find the kinds of bugs that they aim at."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from splitbrain.harness.cluster import NANOSECONDS, Fault
from splitbrain.harness.clusters import local_cluster
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES
from splitbrain.harness.faults.compound.catalog import (
    COMPOUND_FAULTS,
    expand_to_possible_compound_faults,
    possible_compound_kinds,
)
from splitbrain.harness.faults.compound.script import Script, parse_script_step
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.progress import SilentProgress

SIMULATED_MOVES = [
    "followers-lose-power",
    *(name for name, move in COMPOUND_FAULTS.items() if move.simulated_run is None),
]


def plan_with(moves, nodes=3, seconds_per_move=3.0, **options):
    """Returns a plan in which the moves follow each other."""
    length_ns = round(seconds_per_move * NANOSECONDS)
    parameters = {"order": tuple(f"n{number}" for number in range(1, nodes + 1)), "seed": 1}
    faults = tuple(
        Fault(f"compound-{number}", "compound", move, ("all",), parameters, start_ns, start_ns + length_ns - 1)
        for number, move in enumerate(moves, 1)
        for start_ns in [2 * NANOSECONDS + (number - 1) * length_ns]
    )
    seconds = 5.0 + seconds_per_move * len(moves)
    return Plan(
        nodes=nodes,
        faults=("compound",),
        scheduled_faults=faults,
        seconds=seconds,
        rate=100.0,
        concurrency=9,
        **options,
    )


def simulate_move(move, **options):
    return simulate(generate_scenario(plan_with([move], cluster="sim", **options)))


def steps_of(run):
    (healed,) = [step for step in run.log.progress if step.phase == "healed"]
    return [parse_script_step(line)[1] for line in healed.evidence["steps"]]


@pytest.mark.parametrize("move", SIMULATED_MOVES)
def test_a_correct_store_survives_each_move(move):
    run = simulate_move(move)
    assert run.outcome == "pass", run.judgement.findings


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("move", ["deposed-leader", "relapse"])
def test_the_chosen_node_leads_in_the_end(move, nodes):
    steps = steps_of(simulate_move(move, nodes=nodes, seconds_per_move=4.0))
    leaders = [step.removesuffix(" leads") for step in steps if step.endswith(" leads")]
    killed = [step.removeprefix("killed ") for step in steps if step.startswith("killed ")]
    assert len(set(leaders)) > 1
    assert leaders[-1] == (killed[0] if killed else leaders[0])


def test_a_returning_leader_is_not_taken_for_the_successor():
    """A leader that was cut off still claims its old term for a moment when it comes back."""
    terms = {"n1": 2, "n2": 0, "n3": 0}
    controls = SimpleNamespace(
        has_leader=True,
        tempo=1.0,
        failover_seconds=[],
        now_seconds=lambda: 0.0,
        is_serving=lambda _node: True,
        leader_term=terms.get,
    )
    script = Script(plan_with(["handover"]).scheduled_faults[0], controls, terms)
    assert script.current_leader() == "n1"
    wait = script.wait_for_successor("n2")
    wait.send(None)  # it sleeps instead of returning
    terms["n3"] = 4
    with pytest.raises(StopIteration, match="n3"):
        wait.send(None)


def test_a_move_that_is_cut_short_undoes_its_faults():
    run = simulate_move("relapse", seconds_per_move=0.5)
    assert steps_of(run)[-1].startswith("started ")
    assert run.outcome == "pass", run.judgement.findings


def test_a_move_depends_on_its_parameters_alone():
    assert steps_of(simulate_move("swizzle")) == steps_of(simulate_move("swizzle"))


@pytest.mark.parametrize(
    "move, bug",
    [
        ("lagging-follower", "vote-for-stale-log"),
        ("deposed-leader", "vote-compares-length-only"),
        ("late-responses", "lease-from-ack"),
        ("paused-leader", "obeys-older-term"),
        ("stopped-clock", "read-without-quorum"),
        ("followers-lose-power", "ack-before-fsync"),
    ],
)
def test_a_few_tries_of_a_move_find_the_bug_that_it_aims_at(move, bug):
    runs = (simulate_move(move, build=f"bug:{bug}", seed=seed) for seed in range(1, 7))
    assert any(run.outcome == "violation" for run in runs)


def test_moves_name_only_families_that_can_be_left_out():
    assert {family for move in COMPOUND_FAULTS.values() for family in move.fault_types} <= set(SCHEDULABLE_TYPES)


def test_moves_are_left_out_with_the_families_that_they_use():
    def kinds(*families, node_count=3, has_leader=True):
        names = possible_compound_kinds(families, node_count=node_count, has_leader=has_leader)
        return {name.removeprefix("compound:") for name in names}

    assert kinds() == set(COMPOUND_FAULTS) - {"stopped-clock"}
    assert kinds() - kinds("clock") == {"clock-rollback"}
    assert "relapse" in kinds("power") - kinds("kill")
    assert "swizzle" in kinds(has_leader=False)
    assert "handover" not in kinds(has_leader=False)
    assert not kinds("compound")
    assert not kinds(node_count=2)


def test_the_family_stands_for_the_moves_that_suit_the_store():
    names = ("pause", "compound")
    assert expand_to_possible_compound_faults(names, (), node_count=3, has_leader=True) == names
    assert expand_to_possible_compound_faults(names, {"kill"}, node_count=3, has_leader=False) == (
        "pause",
        "compound:swizzle",
    )


def run_on_real_nodes(moves, tmp_path):
    """Returns the last phases of the faults that took effect or were passed over, by the name of the move."""
    record = run_scenario(
        generate_scenario(plan_with(moves, seconds_per_move=6.0, out=str(tmp_path))), SilentProgress(), report=False
    )
    assert record.outcome in {"pass", "inconclusive"}, record.reasons
    phases = {}
    for line in map(json.loads, Path(record.run, "faults.jsonl").read_text().splitlines()):
        phases.setdefault(line["kind"], set()).add(line["phase"])
    return phases


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("move", SIMULATED_MOVES)
def test_each_move_takes_effect_on_real_nodes(move, tmp_path):
    assert {"bitten", "heal-shown"} <= run_on_real_nodes([move], tmp_path)[move]


@pytest.mark.slow
@pytest.mark.thorough
def test_without_namespaces_moves_work_through_relays_unless_they_need_disks(tmp_path, monkeypatch):
    def refuse(*_arguments):
        raise HostError("namespaces are restricted")

    monkeypatch.setattr(local_cluster, "NamespaceNetwork", refuse)
    phases = run_on_real_nodes(["followers-lose-power", "late-connection", "paused-leader"], tmp_path)
    assert "not-reached" in phases["followers-lose-power"]
    assert {"bitten", "heal-shown"} <= phases["late-connection"] & phases["paused-leader"]
