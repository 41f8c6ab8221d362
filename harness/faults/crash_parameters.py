"""Checks the parameters of a crash fault that a user has written or changed."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from splitbrain.harness.cluster import ClusterError, Fault
from splitbrain.harness.disk.crash_coverage import CALL_KINDS, KILLING_FAULT_KINDS, NodePhase, call_kind_of_point
from splitbrain.harness.faults.crash_series import CRASH_METHODS

Problem = tuple[str, object, str]  # the parameter, its value, and what is expected

PLACE = ("phase", "method", "point")
FLAGS = ("late", "listening", "promote", "restart_again", "spares_majority", "writes")
RECOVERY_PHASES = (NodePhase.RESTART, NodePhase.CATCH_UP)


def validate_crash_parameters(fault: Fault) -> None:
    """Raises `ClusterError` for the first bad parameter."""
    for name, value, expected in find_invalid_crash_parameters(fault):
        raise ClusterError(f"the parameter {name} of {fault.id} must be {expected}, not {value!r}")


def find_invalid_crash_parameters(fault: Fault) -> Iterator[Problem]:
    parameters = fault.parameters
    yield from _check_crash("", parameters, fault.kind, list(NodePhase))
    if parameters.get("phase") == NodePhase.FIRST_START and fault.kind != "kill":
        yield (
            "phase",
            parameters["phase"],
            f"a later phase, because only the kind kill can be in {NodePhase.FIRST_START}",
        )
    count = parameters.get("crashes", 0)
    if type(count) is not int or count < 0:
        yield "crashes", count, "a whole number that is not negative"
    yield from _check_further_crashes(fault)


def _check_further_crashes(fault: Fault) -> Iterator[Problem]:
    parameters = fault.parameters
    crashes = parameters.get("again", ())
    if not isinstance(crashes, list | tuple):
        yield "again", crashes, "a list of crashes"
        return
    if not crashes:
        return
    if fault.kind not in KILLING_FAULT_KINDS:
        yield "again", crashes, f"an empty list, because no crash follows one of the kind {fault.kind}"
    elif parameters.get("phase") in (NodePhase.FIRST_START, NodePhase.QUORUM):
        yield "again", crashes, f"an empty list, because no crash follows one in the phase {parameters['phase']}"
    elif not _names_place(parameters):
        yield "again", crashes, "an empty list, unless the first crash has a phase, a method and a point"
    for index, crash in enumerate(crashes):
        if _names_place(crash):
            yield from _check_crash(f"again[{index}].", crash, fault.kind, RECOVERY_PHASES)
        else:
            yield f"again[{index}]", crash, "an object with a phase, a method and a point"


def _names_place(crash: object) -> bool:
    return isinstance(crash, Mapping) and all(name in crash for name in PLACE)


def _check_crash(prefix: str, crash: Mapping[str, Any], kind: str, phases: Sequence[str]) -> Iterator[Problem]:
    for name, allowed in (("phase", phases), ("method", list(CRASH_METHODS.get(kind, ())))):
        if name in crash and crash[name] not in allowed:
            yield prefix + name, crash[name], f"one of {', '.join(allowed)}"
    point = crash.get("point")
    if "point" in crash and not (isinstance(point, str) and call_kind_of_point(point) in CALL_KINDS):
        yield prefix + "point", point, f"a call ({', '.join(CALL_KINDS)}) and a path, such as 'sync wal/*.wal'"
    if not isinstance(crash.get("action"), str | None):
        yield prefix + "action", crash["action"], "the name of a maintenance action"
    for name in FLAGS:
        if not isinstance(crash.get(name, False), bool):
            yield prefix + name, crash[name], "true or false"
