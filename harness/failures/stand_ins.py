"""Chooses stand-ins: faults that do on purpose what a suspect step may have done by luck.

A kill may have landed between two file operations, or just after its node had caught up. A pause may have ended just
after a failover. Repeating such a step rarely hits that moment again, but crash points and compound faults wait for it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from splitbrain.checker import rules
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.crash_point_coverage import NodePhase
from splitbrain.harness.failures.episodes import Episode
from splitbrain.harness.faults.crashes.crash import CRASH
from splitbrain.harness.faults.step import Effect
from splitbrain.harness.reports.causes.incident import Symptom, find_incident
from splitbrain.harness.reports.causes.suspects import list_suspect_steps
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.steps.reader import list_fault_steps
from splitbrain.harness.search.allowed_faults import allowed_variants_by_fault_type
from splitbrain.harness.util.units import SECOND

ID_PREFIX = "stand-in-"
STAND_INS_FOR_DAMAGE: dict[Effect, tuple[str, ...]] = {
    Effect.KILL: ("crash:kill", "compound:relapse"),
    Effect.POWER_CUT: ("crash:power", "compound:relapse"),
}
STAND_INS_FOR_STALE_READS: dict[Effect, tuple[str, ...]] = {
    Effect.PAUSE: ("compound:paused-leader",),
    Effect.CUT_OFF: ("compound:late-responses",),
    Effect.CLOCK: ("compound:clock-rollback",),
}


def choose_stand_ins(plan: Plan, run: RunFiles) -> list[Episode]:
    """Returns those for the most suspect step at the node that showed the violation.

    The store need not survive faults that the failed run could not have had, so those are left out.
    """
    incident = find_incident(run)
    if plan.roles or incident is None or incident.finding is None:
        return []
    names_by_effect: dict[Effect, tuple[str, ...]] = {}
    if incident.symptom in {Symptom.WRONG_STATE, Symptom.NODE_FAILURE}:
        names_by_effect |= STAND_INS_FOR_DAMAGE
    if incident.finding.rule in {rules.STALE, rules.STALE_VALUE, rules.STALE_OR_LOST}:
        names_by_effect |= STAND_INS_FOR_STALE_READS
    allowed = {name for names in allowed_variants_by_fault_type(plan).values() for name in names}
    for step in list_suspect_steps(run, incident.finding, list_fault_steps(run)):
        if step.effect in names_by_effect and incident.witness in {"", *step.nodes}:
            names = [name for name in names_by_effect[step.effect] if name in allowed]
            return [(_build_stand_in(plan, name, number),) for number, name in enumerate(names, 1)]
    return []


def has_stand_ins(faults: Iterable[Fault]) -> bool:
    return any(fault.id.startswith(ID_PREFIX) for fault in faults)


def _build_stand_in(plan: Plan, name: str, number: int) -> Fault:
    family, _, kind = name.partition(":")
    parameters: dict[str, Any] = {"order": list(plan.node_ids)}
    if family == CRASH.name:
        # Without a point, each round takes the one that was tried least.
        phase = NodePhase.LEADER if plan.has_leader else NodePhase.SERVING
        parameters |= {"phase": phase.value, "promote": True}
        target = "one"
    else:
        parameters["seed"] = number
        target = "all"
    return Fault(f"{ID_PREFIX}{number}", family, kind, (target,), parameters, number * SECOND, (number + 1) * SECOND)
