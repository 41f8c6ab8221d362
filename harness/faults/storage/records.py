"""Types the parameters and the evidence of power cuts and file damage (`power` and `rot`).

Schedules and `faults.jsonl` store these records as JSON objects, beside other keys. Field names are part of that
format.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.disk.damage_targets import ANY_FILE
from splitbrain.harness.disk.disk_fault_interface import PowerCutLosses
from splitbrain.harness.util.msgspec_race_workaround import make_struct_decoding_thread_safe

NO_LOSSES = PowerCutLosses(0, 0, 0, 0, [])


def parse_losses(stored: Mapping[str, Any]) -> PowerCutLosses:
    """Reads one node's losses. Earlier releases stored fewer fields."""
    return msgspec.convert({**msgspec.to_builtins(NO_LOSSES), **stored}, PowerCutLosses)


@make_struct_decoding_thread_safe
class PowerCutParameters(msgspec.Struct, frozen=True):
    """The parameters of a `power` fault, or of another fault that cuts the power."""

    # This seed decides which unsynced writes survive, whole or torn. With 0, none does.
    survival_seed: int = msgspec.field(default=0, name="survives")
    torn_bytes: int = 0  # for compound, crash and disk faults: how much of a lost append is left

    @classmethod
    def from_fault(cls, fault: Fault) -> PowerCutParameters:
        return msgspec.convert(fault.parameters, cls)


class PowerCutEvidence(msgspec.Struct, frozen=True):
    lost: dict[str, PowerCutLosses]  # by node; empty in the simulator

    @classmethod
    def from_step(cls, step: FaultProgress) -> PowerCutEvidence:
        return cls({node: parse_losses(losses) for node, losses in step.evidence.get("lost", {}).items()})


@make_struct_decoding_thread_safe
class DamageParameters(msgspec.Struct, frozen=True):
    """The parameters of a `rot` fault. `DamageRequest` explains them."""

    file: str = ANY_FILE
    place: float = 0.3
    seed: int = 0

    @classmethod
    def from_fault(cls, fault: Fault) -> DamageParameters:
        return msgspec.convert(fault.parameters, cls)


@make_struct_decoding_thread_safe
class DamageEvidence(msgspec.Struct, frozen=True):
    """The damage that a `rot` fault has done to a real node's file."""

    description: str = msgspec.field(name="damage")
    file: str
    offset: int = msgspec.field(name="byte")
    resembles_lost_write: bool

    @staticmethod
    def is_in(step: FaultProgress) -> bool:
        """Returns False for other steps, in the simulator, and for schedules that name no file."""
        return "damage" in step.evidence

    @classmethod
    def from_step(cls, step: FaultProgress) -> DamageEvidence:
        return msgspec.convert(step.evidence, cls)
