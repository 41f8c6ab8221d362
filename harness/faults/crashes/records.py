"""Types the parameters and the evidence of a crash fault, and describes crashes for verdicts and reports."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.disk.crash_point_coverage import RESTART_PHASES, NodePhase, parse_fault_kind_from_crash_method
from splitbrain.harness.disk.disk_fault_interface import PowerCutLosses
from splitbrain.harness.faults.storage.records import parse_losses
from splitbrain.harness.util.msgspec_race_workaround import make_struct_decoding_thread_safe

CRASH_TYPE_NAME = "crash"


@make_struct_decoding_thread_safe
class Crash(msgspec.Struct, frozen=True, omit_defaults=True):
    """A crash that has happened, with everything that a replay needs to repeat it."""

    phase: NodePhase
    method: str
    point: str
    # `late` is True if the crash came later than planned, for example after a restart instead of during it.
    late: bool = False
    # `listening` is True if the node may be crashed only after it has started to accept connections.
    listening: bool = False
    # If the node was crashed during a maintenance action, such as a compaction, this is the name of that action.
    action: str | None = None


@make_struct_decoding_thread_safe
class CrashParameters(msgspec.Struct, frozen=True):
    """The parameters of a `crash` fault. The run chooses the phase, method and point if they are not set."""

    phase: NodePhase | None = None
    method: str | None = None
    point: str | None = None
    late: bool = False
    # The most crashes in a row, if no point is set. With 0, the node is only brought into its phase.
    max_crashes: int = msgspec.field(default=1, name="crashes")
    writes: bool = False  # whether to crash at a write(2)
    spares_majority: bool = False
    restart_again: bool = False  # whether the node restarts once more after it has recovered
    promote: bool = False  # whether it is then made the leader

    @classmethod
    def from_fault(cls, fault: Fault) -> CrashParameters:
        """Returns the defaults for other fault types, and for a crash that `validate_crash_parameters` rejects."""
        if fault.family != CRASH_TYPE_NAME:
            return cls()
        try:
            return msgspec.convert(fault.parameters, cls)
        except msgspec.ValidationError:
            return cls()


class CrashEvidence(msgspec.Struct, frozen=True, omit_defaults=True):
    """Shows that a real node has reached its crash point."""

    point: str
    lost: PowerCutLosses | None = None

    @classmethod
    def from_step(cls, fault: Fault, step: FaultProgress) -> CrashEvidence | None:
        """Returns None unless this step of the fault reports a crash."""
        if fault.family != CRASH_TYPE_NAME or "point" not in step.evidence:
            return None
        lost = step.evidence.get("lost")
        return cls(step.evidence["point"], parse_losses(lost) if lost else None)


def is_first_start_crash(fault: Fault) -> bool:
    return fault.family == CRASH_TYPE_NAME and fault.parameters.get("phase") == NodePhase.FIRST_START


CALL_DESCRIPTIONS = {
    "sync": "syncing",
    "create": "creating",
    "rename": "renaming a file to",
    "unlink": "removing",
    "truncate": "truncating",
    "allocate": "allocating space for",
    "write": "writing to",
}
KIND_DESCRIPTIONS = {"kill": "was killed", "power": "lost power", "stall": "was stalled", "error": "got an I/O error"}
PHASE_DESCRIPTIONS = {
    NodePhase.FIRST_START: "while it was starting for the first time",
    NodePhase.LEADER: "while it was the leader",
    NodePhase.FOLLOWER: "while it was a follower",
    NodePhase.SERVING: "while it was serving",
    NodePhase.MAINTENANCE: "during maintenance",
    NodePhase.RESTART: "while it was restarting",
    NodePhase.CATCH_UP: "once it had restarted to catch up",  # It may still be loading its data, or long be serving.
    NodePhase.QUORUM: "while it was rejoining to complete a majority",
}
FIRST_START_ADVICE = (
    "if the adapter's own set-up was interrupted, start the node through `sh -c`: a search then spares its first start"
)
FIRST_START_RULE = "first-start"
AFTER_FIRST_START_KILL = "after a kill during the first start"
FIRST_START_FACTS = (
    "no data was at stake, since no client had sent anything before that crash",
    "if an interrupted first start needs an operator, set `survives_first_start_crash = False` in the adapter",
    FIRST_START_ADVICE,
)


def parse_crashes_from_fault_parameters(parameters: Mapping[str, Any]) -> list[Crash]:
    """Returns the crashes that a `crash` fault's parameters specify, in order.

    The list is empty if the parameters do not yet name a system call to crash at.
    """
    try:
        return msgspec.convert([dict(parameters), *parameters.get("again", ())], list[Crash])
    except (msgspec.ValidationError, TypeError):
        return []


def encode_crashes_as_fault_parameters(crashes: Sequence[Crash]) -> dict[str, Any]:
    """Converts crashes to the parameters of a `crash` fault, so that a replay can repeat them."""
    first, *further = msgspec.to_builtins(list(crashes))
    return {**first, "again": further}


def describe_crashes(node: str, parameters: Mapping[str, Any]) -> str | None:
    """Returns a clause such as "n2 was killed before creating `snap/*.snap` while it was restarting".

    Returns None if the fault with these parameters has not crashed the node.
    """
    crashes = parse_crashes_from_fault_parameters(parameters)
    if not crashes:
        return None
    verb = KIND_DESCRIPTIONS.get(parse_fault_kind_from_crash_method(crashes[0].method), "crashed")
    return f"{node} {verb} {', and again '.join(map(describe_crash_location, crashes))}"


def format_crash_label(parameters: Mapping[str, Any]) -> str | None:
    """Returns a label for progress lines and the timeline, such as "kill before `create snap/*.snap` (catch-up)"."""
    labels = [
        f"{crash.method} `{crash.point}` ({crash.phase})" for crash in parse_crashes_from_fault_parameters(parameters)
    ]
    return ", then ".join(labels) or None


def describe_crash_location(crash: Crash, *, is_starting: bool = False) -> str:
    """The phase is only what the crash was aimed at. `is_starting` says that the node had not begun to serve."""
    call, _, path = crash.point.partition(" ")
    preposition = crash.method.rpartition(" ")[2]
    if preposition == "in":
        preposition = "when"
    file = "its data folder" if path == "." else f"`{path}`"
    moment = PHASE_DESCRIPTIONS[crash.phase]
    if crash.phase in RESTART_PHASES and is_starting:
        moment = PHASE_DESCRIPTIONS[NodePhase.RESTART]
    elif crash.phase in RESTART_PHASES and crash.late:
        moment = "some time after a restart"
    description = f"{preposition} {CALL_DESCRIPTIONS.get(call, call)} {file} {moment}"
    if crash.action:
        description += f" (`{crash.action}`)"
    return description
