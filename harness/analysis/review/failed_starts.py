"""Decides when to abandon a node that keeps failing to start: to stop restarting it, and to stop waiting for it.

A start has *failed* if the process exits before it has served for a moment. An abandoned node is a violation, but a
correct node may exit, even by a panic, until its peers are back or a lock has expired. So only evidence condemns it: it
has used up its time with no fault in force, or the same exit has been a violation before. Its words can only help it.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from itertools import takewhile

from splitbrain.harness.analysis.review.excuses import EXCUSES_WITHOUT_FAULT
from splitbrain.harness.analysis.review.node_exits import JudgedExit, NodeExits, sign_exit
from splitbrain.harness.cluster import FINAL_PHASES
from splitbrain.harness.diagnosis.failure import Failure, Match, identify, match_failure
from splitbrain.harness.diagnosis.signatures import has_message
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.nodes.crash_kinds import get_last_line
from splitbrain.harness.nodes.error_lines import NETWORK_ERROR
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.record.run_log import RunLog

# More than `CRASH_LOOP_EXITS`, which end the load: a node that only requests bring down can then still be read.
MAX_FAILED_STARTS = 5

PASSING_OBSTACLE = re.compile(
    r"(?<!b)lock|(?<![a-z])lease|session|expir|\bpid|peer|leader|primary|master|quorum|majority|\bjoin|connect|reach"
    r"|resolve|unavailable|busy|in use|\bheld|another|already|\bstill|\byet\b|ready|wait|retry|again|later|temporar"
    rf"|in progress|(?<!be )repair(ed|ing)|no such host|unknown ?host|service not known|{NETWORK_ERROR.pattern}",
    re.IGNORECASE,
)
FOLDERS = re.compile(r"/\S*/")


def list_failed_starts(exits: NodeExits, node: str) -> list[JudgedExit]:
    """Returns the node's latest failed starts in a row that have one cause, and that no fault explains."""
    own = exits.list_restarted(node)

    def is_repeat(each: JudgedExit) -> bool:
        has_no_fault = each.judgment.excuse is None or each.judgment.rule in EXCUSES_WITHOUT_FAULT
        return has_no_fault and each.name == own[-1].name and each.fields.get("at_start", False)

    return list(takewhile(is_repeat, reversed(own)))[::-1]


def should_abandon(exits: NodeExits, node: str, list_down_nodes: Callable[[], list[str]]) -> bool:
    if node in exits.log.nodes.abandoned or not _is_start_hopeless(exits, node):
        return False
    if exits.list_restarted(node)[-1].is_node_crash:
        return True
    return not any(_may_come_up(exits, peer) for peer in list_down_nodes() if peer != node)


def _may_come_up(exits: NodeExits, node: str) -> bool:
    return node not in exits.log.nodes.abandoned and (
        not list_failed_starts(exits, node) or may_be_waiting(exits, node)
    )


def _is_start_hopeless(exits: NodeExits, node: str) -> bool:
    log, starts = exits.log, list_failed_starts(exits, node)
    # With damaged files a node may stay down, and it takes the whole wait to judge the others.
    if len(starts) < MAX_FAILED_STARTS or node in find_corrupted_nodes(log):
        return False
    last = starts[-1]
    if any(other.is_node_crash and other.name == last.name for other in exits.list_restarted(node)):
        return True  # It is a violation already.
    if _is_disturbed(log, node, since_ns=starts[-2].at_ns):
        return False
    # Missing the default timeout is no violation.
    allowed_ns = log.recovery_timeout_ns if log.recovery.declared_timeout_seconds else log.longest_wait_ns
    return last.at_ns - max(starts[0].at_ns, log.last_heal_ns) >= allowed_ns or not may_be_waiting(exits, node)


def may_be_waiting(exits: NodeExits, node: str) -> bool:
    """Returns whether the node's last exit has never been a violation, or names an obstacle that may pass this time."""
    last = exits.list_restarted(node)[-1]
    words = last.crash.message or get_last_line(last.fields)
    return not _is_expected(exits.log, last) or bool(PASSING_OBSTACLE.search(FOLDERS.sub("", words)))


def _is_expected(log: RunLog, last: JudgedExit) -> bool:
    """A signature without a message, such as `exit`, says nothing about the special cases that it covers."""
    seen = identify(sign_exit(log, last, last.facts.message))
    return any(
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
