"""Counts which kinds of fault the runs with `--faults NAMES` have tried. Chaos has a coverage of its own."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import parse_fault_type_from_name
from splitbrain.harness.faults.scheduling.aimed_faults import build_scheduling_rules_for_fault_type
from splitbrain.harness.faults.scheduling.cluster_size import fault_fits_cluster
from splitbrain.harness.faults.scheduling.triggers import is_final_restart
from splitbrain.harness.record.fault_history import phases_reached_by_each_fault
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.search.allowed_faults import format_fault_type_and_variant, list_equivalent_fault_names


def count_named_faults(log: RunLog) -> dict[str, int]:
    """Returns how many faults took effect, for each kind that the run could have had."""
    plan = log.plan
    if CHAOS in plan.faults or plan.scheduled_faults:
        return {}
    phases = phases_reached_by_each_fault(log)
    counts = Counter(
        _choose_name(plan, format_fault_type_and_variant(fault))
        for fault in log.schedule
        if FaultPhase.TOOK_EFFECT in phases.get(fault.id, ()) and not is_final_restart(fault)
    )
    return {kind: counts[kind] for kind in list_named_kinds(plan)}


def list_named_kinds(plan: Plan) -> list[str]:
    kinds = []
    for fault_type in dict.fromkeys(map(parse_fault_type_from_name, plan.faults)):
        policy = build_scheduling_rules_for_fault_type(fault_type, plan.faults, plan.topology)
        kinds += [f"{fault_type}:{variant}" for variant in (*policy.variants, *policy.long_run_variants)]
    if not plan.has_leader:  # These hit a random node, as other kinds do.
        kinds = [kind for kind in kinds if "leader" not in kind]
    return list(dict.fromkeys(_choose_name(plan, kind) for kind in kinds if fault_fits_cluster(kind, plan.nodes)))


def sum_named_faults(counts_of_runs: Iterable[Mapping[str, int]]) -> dict[str, int]:
    totals: Counter[str] = Counter()
    for counts in counts_of_runs:
        totals.update(counts)
    return dict(totals)


def _choose_name(plan: Plan, kind: str) -> str:
    return list_equivalent_fault_names(kind, plan.nodes)[0]
