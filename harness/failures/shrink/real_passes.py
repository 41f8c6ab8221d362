"""Proposes smaller versions of a scenario that repeats its faults on real nodes. This module makes no runs."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from msgspec.structs import replace

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.load_variation import list_optional_requests
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.episodes import Episode, build_repeating_scenario
from splitbrain.harness.failures.held_places import HeldPlaces, remove_holds
from splitbrain.harness.failures.scripted_faults import (
    generate_simpler_crash_faults,
    has_scripted_faults,
    split_maintenance_fault_by_action,
)
from splitbrain.harness.failures.shrink.passes import replace_scenario_fields, restrict_scenario_to_nodes
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.compound.catalog import makes_demands, takes_steps
from splitbrain.harness.faults.scheduling.rounds import FORMER_LEADER_PARAMETER, LeaderExchange, split_round_from_id
from splitbrain.harness.outcome import Check
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.search.request_coverage import list_suspect_requests
from splitbrain.workloads.scripted_load import extract_operations_to_replay

SMALL_CLIENT_COUNT = 6
SMALL_NODE_COUNT = 3
MIN_RUN_SECONDS = 3.0


def keep_faults(scenario: Scenario, faults: Sequence[Fault]) -> Scenario:
    """Returns a scenario of the same length. So the fewer faults it has, the more rounds."""
    return build_repeating_scenario(scenario, [tuple(faults)], scenario.plan.seconds)


def remove_episodes(scenario: Scenario, suspects: Sequence[Episode]) -> Iterator[Scenario]:
    """Keeps one of the two main suspects, both, or half of all. Then removes one at a time, the least suspect first."""
    half = len(suspects) // 2
    selections = [suspects[:1], suspects[1:2], suspects[:2], suspects[:half], suspects[half:], suspects]
    selections += [[other for other in suspects if other is not removed] for removed in reversed(suspects)]
    for selection in selections:
        ids = {fault.id for episode in selection for fault in episode}
        if 0 < len(ids) < len(scenario.faults):
            yield keep_faults(scenario, [fault for fault in scenario.faults if fault.id in ids])


def remove_single_faults(scenario: Scenario, suspects: Sequence[Episode]) -> Iterator[Scenario]:
    yield from remove_episodes(scenario, [(fault,) for episode in suspects for fault in episode])


def narrow_holds(scenario: Scenario, failed_run: RunFiles) -> Iterator[Scenario]:
    for faults in HeldPlaces(failed_run).narrow(scenario.faults):
        yield replace(scenario, faults=faults)


def omit_holds(scenario: Scenario) -> Iterator[Scenario]:
    faults = remove_holds(scenario.faults)
    if faults and faults != scenario.faults:
        yield keep_faults(scenario, faults)


def simplify_scripted_faults(scenario: Scenario, failed_run: RunFiles) -> Iterator[Scenario]:
    evidence = [recorded.phase_evidence(FaultPhase.INSTALLED) for recorded in failed_run.faults]
    actions = list(dict.fromkeys(name for item in evidence for name in item.get("actions", ())))
    faults = scenario.faults
    for index, fault in enumerate(faults):
        simpler = (*generate_simpler_crash_faults(fault), *split_maintenance_fault_by_action(fault, actions))
        for variant in (*_pin_crash_points(fault, failed_run), *simpler):
            yield replace(scenario, faults=(*faults[:index], variant, *faults[index + 1 :]))


def _pin_crash_points(fault: Fault, failed_run: RunFiles) -> Iterator[Fault]:
    """Gives a crash without a point each of those that its rounds have chosen, the latest first."""
    if "point" in fault.parameters:
        return
    for recorded in reversed(failed_run.faults):
        chosen = recorded.resolved.get("parameters", {})
        if split_round_from_id(recorded.id)[0] == fault.id and "point" in chosen:
            yield replace(fault, parameters={**fault.parameters, **chosen})


def reset_varied_settings(scenario: Scenario) -> Iterator[Scenario]:
    """Resets all of them, and then one at a time."""
    options = scenario.plan.varied_options
    if options:
        yield replace_scenario_fields(scenario, varied_options=())
    for removed in options:
        yield replace_scenario_fields(scenario, varied_options=tuple(other for other in options if other != removed))


def flatten_load(scenario: Scenario) -> Iterator[Scenario]:
    """Replaces a varied load with a steady one: at the usual rate, or else at the highest."""
    plan = scenario.plan
    if plan.load_periods:
        for scale in (1, max(period.rate_scale for period in plan.load_periods)):
            yield replace_scenario_fields(scenario, load_periods=(), rate=plan.rate * scale)


def group_optional_requests(scenario: Scenario, failed_run: RunFiles) -> list[list[str]]:
    """Returns the kinds of request to remove: the innocent ones, and then the suspects. Variants precede operations."""
    history = read_json_lines(failed_run.folder / "history.jsonl")
    wrong_operations = [verdict.get("first_impossible") for verdict in failed_run.checks]
    suspects = list_suspect_requests(scenario.plan, history, wrong_operations)
    suspects += [kind.partition(":")[0] for kind in suspects]
    kinds = list_optional_requests(scenario.plan)[::-1]
    return [[kind for kind in kinds if kind not in suspects], [kind for kind in kinds if kind in suspects]]


def omit_requests(scenario: Scenario, kinds: Collection[str]) -> Iterator[Scenario]:
    """Omits these kinds of request, except for an operation of which a variant remains."""
    needed = {kind.partition(":")[0] for kind in list_optional_requests(scenario.plan) if kind not in kinds}
    if omitted := set(kinds) - needed:
        yield replace_scenario_fields(
            scenario, omitted_requests=tuple(sorted(omitted.union(scenario.plan.omitted_requests)))
        )


def shorten_run(scenario: Scenario) -> Iterator[Scenario]:
    """Keeps one round, or half of the time. Steps keep their few rounds, since elections may go either way."""
    if any(map(takes_steps, scenario.faults)):
        return
    for seconds in (MIN_RUN_SECONDS, max(MIN_RUN_SECONDS, scenario.plan.seconds / 2)):
        shorter = build_repeating_scenario(scenario, [scenario.faults], seconds)
        if shorter.plan.seconds < scenario.plan.seconds:
            yield shorter


def remove_nodes_and_clients(scenario: Scenario) -> Iterator[Scenario]:
    plan = scenario.plan
    if plan.nodes > SMALL_NODE_COUNT and not plan.roles:
        kept_nodes = plan.node_ids[:SMALL_NODE_COUNT]
        renamed = tuple(_rename_former_leader(fault, kept_nodes[0]) for fault in scenario.faults)
        faults = restrict_scenario_to_nodes(replace(scenario, faults=renamed), kept_nodes).faults
        yield keep_faults(replace_scenario_fields(scenario, nodes=SMALL_NODE_COUNT), faults)
    counts = [max(SMALL_CLIENT_COUNT, plan.nodes), plan.concurrency // 2]
    if plan.concurrency <= SMALL_CLIENT_COUNT:
        counts.append(plan.concurrency - 1)
    # A demand reaches a node through that node's own client.
    fewest = plan.nodes if any(map(makes_demands, scenario.faults)) else 1
    for count in counts:
        if fewest <= count < plan.concurrency:
            yield replace_scenario_fields(scenario, concurrency=count)


def _rename_former_leader(fault: Fault, node: str) -> Fault:
    if FORMER_LEADER_PARAMETER not in fault.parameters:
        return fault
    parameters = LeaderExchange().reorder_nodes(fault, node).parameters
    return replace(fault, parameters={**parameters, FORMER_LEADER_PARAMETER: node})


def reduce_load(scenario: Scenario, violation: Finding, failed_run: RunFiles) -> Iterator[Scenario]:
    """Keeps only the violated workload, then only the operations on the violated key, or else a lower rate."""
    if scenario.operations is not None:
        return
    if violation.check == Check.HISTORY and len(scenario.plan.workloads) > 1:
        yield replace_scenario_fields(scenario, workloads=(violation.subject,))
    if has_scripted_faults(scenario):
        return  # They wait for updates between their steps, so less load would only make the run longer.
    violated_key = (failed_run.invalid_verdict or {}).get("key")
    operations = extract_operations_to_replay(read_json_lines(failed_run.folder / "history.jsonl"))
    if operations_on_key := tuple(operation for operation in operations if operation.key == violated_key):
        yield replace(scenario, operations=operations_on_key)
    if scenario.plan.rate * scenario.plan.seconds >= 4:
        yield replace_scenario_fields(scenario, rate=scenario.plan.rate / 4)
