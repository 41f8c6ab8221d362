"""Validates the parameters of a crash fault that a user has written or edited."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from splitbrain.harness.cluster import ClusterError, Fault
from splitbrain.harness.disk.crash_point_coverage import (
    CALL_KINDS,
    KILLING_FAULT_KINDS,
    NodePhase,
    parse_syscall_from_crash_point,
)
from splitbrain.harness.faults.crashes.syscall_crash import CRASH_METHODS
from splitbrain.harness.faults.fault_type import InvalidParameter

# These parameters locate a crash: what the node is doing, how it is crashed, and at which system call.
LOCATION_PARAMETERS = ("phase", "method", "point")
BOOLEAN_PARAMETERS = ("late", "listening", "promote", "restart_again", "spares_majority", "writes")
# The parameter `again` lists further crashes that follow a node's first crash. They may happen only while the node
# restarts, or while it catches up with the leader.
RECOVERY_PHASES = (NodePhase.RESTART, NodePhase.CATCH_UP)


def validate_crash_parameters(fault: Fault) -> None:
    """Raises `ClusterError` for the first invalid parameter."""
    for name, value, expected in find_invalid_crash_parameters(fault):
        raise ClusterError(f"the parameter {name} of {fault.id} must be {expected}, not {value!r}")


def find_invalid_crash_parameters(fault: Fault) -> Iterator[InvalidParameter]:
    parameters = fault.parameters
    yield from _validate_single_crash("", parameters, fault.kind, list(NodePhase))
    if parameters.get("phase") == NodePhase.FIRST_START and fault.kind != "kill":
        expected = f"a later phase, because only the kind kill can be in {NodePhase.FIRST_START}"
        yield InvalidParameter("phase", parameters["phase"], expected)
    count = parameters.get("crashes", 0)
    if type(count) is not int or count < 0:
        yield InvalidParameter("crashes", count, "a whole number that is not negative")
    yield from _validate_further_crashes(fault)


def _validate_further_crashes(fault: Fault) -> Iterator[InvalidParameter]:
    crashes = fault.parameters.get("again", ())
    if not isinstance(crashes, list | tuple):
        yield InvalidParameter("again", crashes, "a list of crashes")
        return
    if not crashes:
        return
    if reason := _why_no_crash_can_follow(fault):
        yield InvalidParameter("again", crashes, f"an empty list, {reason}")
    for index, crash in enumerate(crashes):
        if _has_crash_location(crash):
            yield from _validate_single_crash(f"again[{index}].", crash, fault.kind, RECOVERY_PHASES)
        else:
            yield InvalidParameter(f"again[{index}]", crash, "an object with a phase, a method and a point")


def _why_no_crash_can_follow(fault: Fault) -> str | None:
    """Returns why this fault cannot include a second crash during the node's recovery, or None if it can."""
    phase = fault.parameters.get("phase")
    if fault.kind not in KILLING_FAULT_KINDS:
        return f"because no crash follows one of the kind {fault.kind}"
    if phase in (NodePhase.FIRST_START, NodePhase.QUORUM):
        return f"because no crash follows one in the phase {phase}"
    if not _has_crash_location(fault.parameters):
        return "unless the first crash has a phase, a method and a point"
    return None


def _has_crash_location(crash: object) -> bool:
    return isinstance(crash, Mapping) and all(name in crash for name in LOCATION_PARAMETERS)


def _validate_single_crash(
    name_prefix: str, crash: Mapping[str, Any], kind: str, phases: Sequence[str]
) -> Iterator[InvalidParameter]:
    for name, allowed in (("phase", phases), ("method", list(CRASH_METHODS.get(kind, ())))):
        if name in crash and crash[name] not in allowed:
            yield InvalidParameter(name_prefix + name, crash[name], f"one of {', '.join(allowed)}")
    point = crash.get("point")
    if "point" in crash and not (isinstance(point, str) and parse_syscall_from_crash_point(point) in CALL_KINDS):
        expected = f"a call ({', '.join(CALL_KINDS)}) and a path, such as 'sync wal/*.wal'"
        yield InvalidParameter(name_prefix + "point", point, expected)
    if not isinstance(crash.get("action"), str | None):
        yield InvalidParameter(name_prefix + "action", crash["action"], "the name of a maintenance action")
    for name in BOOLEAN_PARAMETERS:
        if not isinstance(crash.get(name, False), bool):
            yield InvalidParameter(name_prefix + name, crash[name], "true or false")
