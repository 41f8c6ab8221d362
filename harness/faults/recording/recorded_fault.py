"""Defines a fault as a run has recorded it. All times are nanoseconds from the start of the run."""

from __future__ import annotations

from typing import Any

import msgspec

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.fault_type import FaultType
from splitbrain.harness.faults.step import FaultStep


class FaultPhaseRecord(msgspec.Struct, frozen=True):
    """One line of faults.jsonl. It records that a fault reached a stage, such as installed or healed."""

    phase: str
    at_ns: int
    evidence: dict[str, Any]


class RecordedFault(msgspec.Struct):
    """A fault of a recorded run, with the stages that it reached, such as installed and healed.

    The field `resolved` holds the targets and parameters that were actually chosen for the fault.
    """

    id: str
    family: str
    kind: str
    description: str
    phases: list[FaultPhaseRecord] = []
    resolved: dict[str, Any] = {}
    restored_steps: list[FaultStep] = []  # from the loader; they count if `phases` has no steps

    @property
    def type(self) -> FaultType:
        return FAULT_TYPES[self.family]

    def phase_time_ns(self, *phases: str) -> int | None:
        """Returns the time at which the fault reached a stage, such as healed, or None if it never did.

        If several stages are given, they are tried in order, and the first one that the fault reached is used.
        """
        return next((record.at_ns for phase in phases for record in self.phases if record.phase == phase), None)

    def phase_evidence(self, *phases: str) -> dict[str, Any]:
        """Returns what the harness observed at a stage of the fault, such as installed or healed.

        The given stages are tried in order, and the first one that has observations is used.
        """
        evidence_by_phase = {record.phase: record.evidence for record in self.phases}
        return next((evidence_by_phase[phase] for phase in phases if evidence_by_phase.get(phase)), {})

    @property
    def start_ns(self) -> int:
        return self.phase_time_ns(FaultPhase.INSTALLED, FaultPhase.REQUESTED) or 0

    @property
    def end_ns(self) -> int | None:
        """Returns the time at which the fault ended, or None if it was still active at the end of the run."""
        return self.phase_time_ns(
            FaultPhase.HEALED,
            FaultPhase.HEAL_FAILED,
            FaultPhase.UNSUPPORTED,
            FaultPhase.FAILED,
            FaultPhase.HEAL_CONFIRMED,
        )

    def overlaps_interval(self, start_ns: float, end_ns: float) -> bool:
        return self.start_ns <= end_ns and (self.end_ns is None or self.end_ns >= start_ns)

    @property
    def took_effect(self) -> bool:
        return self.phase_time_ns(FaultPhase.TOOK_EFFECT) is not None

    @property
    def has_recovered(self) -> bool:
        return self.phase_time_ns(FaultPhase.HEAL_CONFIRMED) is not None

    @property
    def is_confirmed(self) -> bool:
        """Returns whether the harness has verified both that the fault took effect and that healing it worked."""
        return self.took_effect and self.has_recovered

    @property
    def display_name(self) -> str:
        """Returns a description that includes the fault's type, such as `kill leader` or `partition (halves)`."""
        if self.family in self.description:
            return self.description
        return f"{self.family} ({self.description})"

    @property
    def affected_links(self) -> list[tuple[str, str]]:
        """Returns the network links that the fault acted on, as (source, target) pairs."""
        return [(str(source), str(target)) for source, target in self.resolved.get("edges") or []]

    @property
    def nodes(self) -> list[str]:
        """Returns the nodes that the fault targeted. For a network fault, these are the ends of the affected links."""
        for key in ("nodes", "targets", "node"):
            if targets := self.resolved.get(key):
                if isinstance(targets, str):
                    return [targets]
                return [str(node) for node in targets]
        return sorted({node for link in self.affected_links for node in link})
