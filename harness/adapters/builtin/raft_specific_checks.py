"""Defines the checks that are specific to the built-in Raft store, and recognizes its failed assertions."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.adapters.store_specific_checks import (
    ASSERTION_MARKER,
    ExtraCheck,
    FailedAssertion,
    StoreSpecificChecks,
    extract_assertion_message,
)

ASSERTION_EXIT_CODE = 70  # A node exits with EX_SOFTWARE from sysexits.h after a failed assertion.
# A node prints this text if it finds that data which it had synced is missing from its disk.
DURABLE_DATA_LOST = "what this node has promised is lost"
# A node prints this text if a leader tells it to truncate entries that are committed.
COMMITTED_ENTRY_TRUNCATED = "that is committed: nodes that elected"


def classify_builtin_node_exit(exit_code: int | None, last_lines: Sequence[str]) -> FailedAssertion | None:
    """Returns the failed assertion that made a node exit, or None if the node exited for another reason."""
    has_marker = any(ASSERTION_MARKER in line or DURABLE_DATA_LOST in line.lower() for line in last_lines)
    if exit_code != ASSERTION_EXIT_CODE and not has_marker:
        return None
    message = extract_assertion_message(last_lines)
    if any(COMMITTED_ENTRY_TRUNCATED in line for line in last_lines):
        return FailedAssertion(message, cause="state-machine-safety")
    return FailedAssertion(message)


BUILTIN_HOOKS = StoreSpecificChecks(
    classify_exit=classify_builtin_node_exit,
    names_assertion_sites=False,  # The simulator gives no stack, and an assertion has one name on all clusters.
    extra_checks=frozenset({ExtraCheck.RAFT_DISKS, ExtraCheck.MAJORITY_WRITES}),
    # If no leader is elected, the error message normally advises the user to fix the adapter or raise its timeouts.
    # Omit that advice, because the harness's defaults were chosen for this store.
    no_leader_advice=None,
)
