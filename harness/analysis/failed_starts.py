"""Decides when to abandon a node that keeps failing to start: to stop restarting it, and to stop waiting for it.

A start has *failed* if the process exits before it has served for a moment. An abandoned node is a violation, but a
correct node may exit, even by a panic, until its peers are back or a lock has expired. So only evidence condemns it: it
has used up its time with no fault in force, or the same exit has been a violation before. Its words can only help it.
"""

from __future__ import annotations

import re
from itertools import takewhile

from splitbrain.harness.analysis.excuses import EXCUSES_WITHOUT_FAULT
from splitbrain.harness.cluster import FINAL_PHASES
from splitbrain.harness.diagnosis.failure import Failure, Match, match_failure
from splitbrain.harness.diagnosis.signatures import has_message
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.nodes.crash_kinds import get_last_line
from splitbrain.harness.nodes.crashes.exit_reader import read_crash
from splitbrain.harness.nodes.error_lines import NETWORK_ERROR
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import NodeExit

# More than `CRASH_LOOP_EXITS`, which end the load: a node that only requests bring down can then still be read.
MAX_FAILED_STARTS = 5

PASSING_OBSTACLE = re.compile(
    r"(?<!b)lock|(?<![a-z])lease|session|expir|\bpid|peer|leader|primary|master|quorum|majority|\bjoin|connect|reach"
    r"|resolve|unavailable|busy|in use|\bheld|another|already|\bstill|\byet\b|ready|wait|retry|again|later|temporar"
    rf"|in progress|(?<!be )repair(ed|ing)|no such host|unknown ?host|service not known|{NETWORK_ERROR.pattern}",
    re.IGNORECASE,
)
FOLDERS = re.compile(r"/\S*/")


def list_failed_starts(log: RunLog, node: str) -> list[NodeExit]:
    """Returns the node's latest failed starts in a row that have one cause, and that no fault explains."""
    exits = log.nodes.exits.get(node, [])

    def is_repeat(node_exit: NodeExit) -> bool:
        is_unexplained = node_exit.excuse is None or node_exit.excuse in EXCUSES_WITHOUT_FAULT
        return is_unexplained and node_exit.name == exits[-1].name and node_exit.fields.get("at_start", False)

    return list(takewhile(is_repeat, reversed(exits)))[::-1]


def is_start_hopeless(log: RunLog, node: str) -> bool:
    starts = list_failed_starts(log, node)
    # With damaged files a node may stay down, and it takes the whole wait to judge the others.
    if len(starts) < MAX_FAILED_STARTS or node in find_corrupted_nodes(log):
        return False
    last = starts[-1]
    if any(other.excuse is None and other.name == last.name for other in log.nodes.exits[node]):
        return True  # It is a violation already.
    if _is_disturbed(log, node, since_ns=starts[-2].at_ns):
        return False
    # Missing the default timeout is no violation.
    allowed_ns = log.recovery_timeout_ns if log.recovery.declared_timeout_seconds else log.longest_wait_ns
    return last.at_ns - max(starts[0].at_ns, log.last_heal_ns) >= allowed_ns or not may_be_waiting(log, node)


def may_be_waiting(log: RunLog, node: str) -> bool:
    """Returns whether the node's last exit has never been a violation, or names an obstacle that may pass this time."""
    fields = log.nodes.exits[node][-1].fields
    words = read_crash(fields).message or get_last_line(fields)
    return not _is_expected(log, node) or bool(PASSING_OBSTACLE.search(FOLDERS.sub("", words)))


def _is_expected(log: RunLog, node: str) -> bool:
    """A signature without a message, such as `exit`, says nothing about the special cases that it covers."""
    seen = next(
        (
            Failure(crash.signature, former_signatures=crash.former_signatures)
            for crash in reversed(log.nodes.excused_crashes)
            if crash.node == node
        ),
        None,
    )
    return seen is not None and any(
        match_failure(expected, seen) is Match.SAME
        and (has_message(expected.signature) or match_failure(seen, expected) is Match.SAME)
        for expected in map(Failure, log.expected.signatures)
    )


def _is_disturbed(log: RunLog, node: str, since_ns: int) -> bool:
    """Returns whether a fault has been in force, apart from one that has killed this node and now waits for it."""
    for fault in log.schedule:
        steps = log.steps_by_phase(fault.id)
        ends_ns = [step.at for phase, step in steps.items() if phase == FaultPhase.HEALED or phase in FINAL_PHASES]
        if FaultPhase.REQUESTED not in steps or (ends_ns and min(ends_ns) <= since_ns):
            continue
        targets = {target for step in steps.values() for target in step.resolved.get("nodes", ())}
        if targets != {node} or not FAULT_TYPES[fault.family].kills_nodes:
            return True
    return False
