"""Reads the crashes of a fault from its parameters, and puts them into the words that verdicts and reports use."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.harness.disk.crash_coverage import NodePhase, fault_kind_of_method


class Crash(msgspec.Struct, frozen=True, omit_defaults=True):
    """A crash that has happened, with all that a replay needs to repeat it."""

    phase: NodePhase
    method: str
    point: str
    late: bool = False  # the trap was armed only after the node had finished the work of the phase
    listening: bool = False  # the trap let the point pass until the node listened
    action: str | None = None  # the maintenance action that was running


CALL_WORDS = {
    "sync": "syncing",
    "create": "creating",
    "rename": "renaming a file to",
    "unlink": "removing",
    "truncate": "truncating",
    "allocate": "allocating space for",
    "write": "writing to",
}
KIND_WORDS = {"kill": "was killed", "power": "lost power", "stall": "was stalled", "error": "got an I/O error"}
PHASE_WORDS = {
    NodePhase.FIRST_START: "while it was starting for the first time",
    NodePhase.LEADER: "while it was the leader",
    NodePhase.FOLLOWER: "while it was a follower",
    NodePhase.SERVING: "while it was serving",
    NodePhase.MAINTENANCE: "during maintenance",
    NodePhase.RESTART: "while it was restarting",
    NodePhase.CATCH_UP: "while it was catching up",
    NodePhase.QUORUM: "while it was rejoining to complete a majority",
}
FIRST_START_ADVICE = (
    "if the adapter's own set-up was interrupted, start the node through `sh -c`: a search then spares its first start"
)


def crashes_from_parameters(parameters: Mapping[str, Any]) -> list[Crash]:
    """Returns the crashes that a fault's parameters name, in order; none if the fault has not chosen its point yet."""
    try:
        return msgspec.convert([dict(parameters), *parameters.get("again", ())], list[Crash])
    except (msgspec.ValidationError, TypeError):
        return []


def crashes_to_parameters(crashes: Sequence[Crash]) -> dict[str, Any]:
    """Returns the parameters with which a fault repeats these crashes."""
    first, *again = msgspec.to_builtins(list(crashes))
    return {**first, "again": again}


def describe_crashes(node: str, parameters: Mapping[str, Any]) -> str | None:
    """Returns a clause such as "n2 was killed before creating `snap/*.snap` while it was catching up".

    Returns None if the fault with these parameters has not met a crash point.
    """
    crashes = crashes_from_parameters(parameters)
    if not crashes:
        return None
    first, *again = crashes
    verb = KIND_WORDS.get(fault_kind_of_method(first.method), "crashed")
    places = [_describe_place(first), *(f"and again {_describe_place(crash)}" for crash in again)]
    return f"{node} {verb} {', '.join(places)}"


def label_crashes(parameters: Mapping[str, Any]) -> str | None:
    """Returns a label for progress lines and the timeline, such as "kill before `create snap/*.snap` (catch-up)"."""
    labels = [f"{crash.method} `{crash.point}` ({crash.phase})" for crash in crashes_from_parameters(parameters)]
    return ", then ".join(labels) or None


def _describe_place(crash: Crash) -> str:
    call, _, path = crash.point.partition(" ")
    moment = crash.method.rpartition(" ")[2]
    file = "its data folder" if path == "." else f"`{path}`"
    action = f" (`{crash.action}`)" if crash.action else ""
    return (
        f"{'when' if moment == 'in' else moment} {CALL_WORDS.get(call, call)} {file} {PHASE_WORDS[crash.phase]}{action}"
    )
