"""Defines extra checks for particular stores, such as comparing the Raft logs on the nodes' disks.

Only the stores that come with Splitbrain can have extra checks. A user's adapter cannot add any, because the checks run
in the harness process, which never executes a user's adapter.

`harness/adapters/shipped.py` looks up which checks a store has.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum

from splitbrain.harness.util.secrets.masking import mask_secrets_for_signature

# The text that identifies a failed assertion in a node's output. Rust's `assert!` and many other programs print it.
ASSERTION_MARKER = "assertion failed"


@dataclass(frozen=True)
class FailedAssertion:
    """Describes a node that stopped itself because it had detected a bug in the store."""

    message: str  # The message is empty if the node printed no text for the assertion.
    # The safety property that the assertion protects, such as "state-machine-safety", or "" if unknown. The run's
    # report stores this value in the field `part`.
    cause: str = ""


class ExtraCheck(StrEnum):
    """Names an optional check in `harness/analysis/raft/`, which runs only for the stores that enable it."""

    # RAFT_DISKS compares the Raft logs on the nodes' disks. It needs the built-in store's file format.
    RAFT_DISKS = "raft-disks"
    MAJORITY_WRITES = "majority-writes"  # A node that is cut off from the majority must not acknowledge updates.


def extract_assertion_message(last_lines: Sequence[str]) -> str:
    """Returns the text after the last "assertion failed: " in a node's output, or "" if there is none."""
    for line in reversed(last_lines):
        _, marker, message = line.rpartition(f"{ASSERTION_MARKER}: ")
        if marker:
            return mask_secrets_for_signature(message)
    return ""


def find_assertion_in_output(_exit_code: int | None, last_lines: Sequence[str]) -> FailedAssertion | None:
    """Returns the failed assertion that made a node exit, if its last output lines contain "assertion failed"."""
    if any(ASSERTION_MARKER in line for line in last_lines):
        return FailedAssertion(extract_assertion_message(last_lines))
    return None


@dataclass(frozen=True)
class StoreSpecificChecks:
    """Says which extra checks the harness runs for a store, and how it recognizes the store's failed assertions.

    Most stores use the defaults.
    """

    # `classify_exit` takes a node's exit code and last output lines, and returns the failed assertion, if there is one.
    # It is not called for a node that a fault has killed.
    classify_exit: Callable[[int | None, Sequence[str]], FailedAssertion | None] = find_assertion_in_output
    names_assertion_sites: bool = True
    extra_checks: frozenset[ExtraCheck] = frozenset()
    has_uncut_services: bool = False  # Splitbrain offers the nodes a database that no fault is meant to cut off.
    # The harness prints this hint to the user if a newly started cluster elects no leader.
    no_leader_advice: str | None = (
        "check `is_leader` in the adapter; if the store needs longer, raise `time_scale` in its adapter"
    )
