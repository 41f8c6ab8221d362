"""The rules that lower an outage. The first one that has evidence decides, and without any the outage stands.

Only a recorded fact sets an outage aside: damaged files, a fault that Splitbrain could not undo, or what the run has
suffered from the machine (`slowdowns.py`). A *doubt* is another possible reason, and leaves it unexplained. A rule
about some kind of error applies only if the outage does not hold without those errors, or they would hide a defect.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from splitbrain.harness.analysis.late_recoveries import list_unconfirmed_recoveries
from splitbrain.harness.analysis.outages import MIN_WAITED_SHARE, Extent, Outage
from splitbrain.harness.analysis.review import majority_outages
from splitbrain.harness.analysis.review.slowdowns import (
    describe_stall,
    doubt_delay,
    doubt_timeouts,
    explain_by_stall,
    explain_delay,
    explain_timeouts,
)
from splitbrain.harness.analysis.service import find_longest_gap
from splitbrain.harness.analysis.slumps import CHANCE, SUSPICIOUS_CHANCE, Share, may_be_conflicts
from splitbrain.harness.config.spec import EXTERNAL_CLUSTER
from splitbrain.harness.diagnosis.lowered import Level
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.record.calm_periods import find_nodes_down_by_exits, has_fault_in_force
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import NEVER_NS

DAMAGED_NODE = "damaged-node"


class Rule(NamedTuple):
    name: str
    to: Level
    find_evidence: Callable[[RunLog, Outage], str | None]


def find_lowering(log: RunLog, outage: Outage) -> tuple[Rule, str] | None:
    """A doubt adds nothing to an outage that is no violation anyway."""
    rules = MAJORITY_RULES if outage.absence else (*EXCUSES, *(DOUBTS if outage.finding.is_violation else ()))
    return next(((rule, evidence) for rule in rules if (evidence := rule.find_evidence(log, outage))), None)


def _get_end_ns(outage: Outage) -> int:
    return outage.end_ns if outage.has_ended else NEVER_NS


def _is_partial(outage: Outage) -> bool:
    """Returns whether the store has gone on serving some of what the outage is about."""
    return bool(outage.slump or outage.keys) or outage.allowed_ns is not None


# --- Excuses ---


def _find_damaged_node(log: RunLog, outage: Outage) -> str | None:
    is_silent = outage.nodes and outage.allowed_ns is None and not outage.slump
    return "its files had been damaged" if is_silent and find_corrupted_nodes(log).issuperset(outage.nodes) else None


def _find_damage(log: RunLog, outage: Outage) -> str | None:
    """A store may turn read-only to protect damaged files, and every node takes part in a change of members."""
    damaged = find_corrupted_nodes(log, _get_end_ns(outage))
    if outage.extent is Extent.PORT:
        damaged &= set(outage.nodes)
    elif outage.extent not in {Extent.UPDATES, Extent.KEY, Extent.MEMBERSHIP}:
        return None
    return f"files of {min(damaged)} had been damaged" if damaged else None


def _find_failed_heal(log: RunLog, outage: Outage) -> str | None:
    if outage.extent in {Extent.MEMBERSHIP, Extent.CLUSTER}:
        return None
    failed = (step for step in log.faults.steps if step.phase == FaultPhase.HEAL_FAILED)
    return next((f"{step.fault} could not be ended" for step in failed if step.at <= _get_end_ns(outage)), None)


def _blame_machine(log: RunLog, outage: Outage) -> str | None:
    """A busy machine makes a store slow, but not dead. And it delays a start only while that node is working."""
    if outage.length_ns <= 0:
        return None
    if outage.allowed_ns is None:
        return explain_by_stall(log, outage.start_ns, outage.end_ns, log.max_outage_ns)
    nodes = outage.nodes if outage.extent is Extent.PORT else ()
    return explain_delay(log, outage.start_ns, outage.end_ns, outage.allowed_ns, nodes)


def _blame_machine_for_timeouts(log: RunLog, outage: Outage) -> str | None:
    """A starved store also refuses requests, since it keeps electing. So any collapse counts."""
    if outage.is_collapse:
        return explain_timeouts(log, outage.start_ns, outage.end_ns)
    if not (outage.slump and _doubt_slowness(log, outage)):
        return None
    return explain_timeouts(log, outage.start_ns, outage.end_ns, has_coped=outage.slump.usual == outage.slump.seen)


EXCUSES = (
    Rule(DAMAGED_NODE, Level.SHORTFALL, _find_damaged_node),
    Rule("damaged-files", Level.EXCUSED, _find_damage),
    Rule("failed-heal", Level.EXCUSED, _find_failed_heal),
    Rule("machine", Level.SHORTFALL, _blame_machine),
    Rule("machine", Level.SHORTFALL, _blame_machine_for_timeouts),
)


# --- Doubts ---


def _doubt_request(_log: RunLog, outage: Outage) -> str | None:
    """The adapter may have a wrong path or password."""
    if outage.has_worked:
        return None
    if outage.extent is Extent.UPDATES:
        return "they have never worked, too few were sent, or the adapter raised; see the client errors"
    return "such a read has never succeeded" if outage.extent is Extent.READS else "no update of it has ever worked"


def _doubt_promise(log: RunLog, outage: Outage) -> str | None:
    is_promised = bool(log.recovery.declared_timeout_seconds)
    if outage.allowed_ns is not None:
        return None if is_promised and outage.length_ns > log.max_outage_ns else "the adapter promises no shorter time"
    is_short = outage.length_ns < MIN_WAITED_SHARE * log.longest_wait_ns
    is_of_load = outage.extent in {Extent.SERVICE, Extent.KEY}
    return "the load ended before the overtime" if is_of_load and is_short and not is_promised else None


def _doubt_slowness(log: RunLog, outage: Outage) -> str | None:
    """No guarantee limits latency. But a store that answers nothing for the whole recovery timeout is not just slow."""
    share, timeout_count = Share.of(outage.replies), sum(reply.is_timeout for reply in outage.replies)
    if not (outage.slump and share.answered and 2 * timeout_count > share.total - share.answered):
        return None
    gap = find_longest_gap(outage.replies, outage.start_ns)
    has_hung = gap.length_ns > log.max_outage_ns and gap.is_hang
    if has_hung or outage.holds_without(lambda reply: reply.is_timeout):
        return None
    return "the store may only have become slower"


def _doubt_rejections(_log: RunLog, outage: Outage) -> str | None:
    if (
        outage.slump
        and may_be_conflicts(outage.replies)
        and not outage.holds_without(lambda each: each.may_be_conflict)
    ):
        return "the rejections may be conflicts; the adapter can mark those with RolledBack or CasMismatch"
    return None


def _doubt_usual_share(_log: RunLog, outage: Outage) -> str | None:
    slump, share = outage.slump, Share.of(outage.replies)
    chance = CHANCE if share.answered or outage.allowed_ns is None else SUSPICIOUS_CHANCE
    if slump and slump.usual != slump.seen and not share.is_below(slump.seen, chance):
        return "the faults began too early to show how many requests it usually answers"
    return None


def _doubt_down_nodes(log: RunLog, outage: Outage) -> str | None:
    """The others should serve, unless the store has shards."""
    exited = {each.event.node for each in log.nodes.recorded_exits if each.at_ns < _get_end_ns(outage)}
    down = exited & find_nodes_down_by_exits(log)
    if down and _is_partial(outage) and not outage.has_ended:
        return f"the other nodes may need {join_with_and(sorted(down))}, which kept exiting"
    return None


def _doubt_adapter(log: RunLog, outage: Outage) -> str | None:
    failed = [op for op in log.operations.failed if outage.start_ns <= op.at_ns <= _get_end_ns(outage)]
    is_of_load = outage.absence or outage.extent in {Extent.SERVICE, Extent.KEY}
    if is_of_load and 2 * sum(bool(op.adapter_error) for op in failed) > len(failed):
        return "the adapter raised programming errors; see the client errors"
    return None


def _doubt_external_cluster(log: RunLog, outage: Outage) -> str | None:
    is_untouched = log.plan.cluster == EXTERNAL_CLUSTER and not log.faults.steps
    is_unreadable = outage.extent in {Extent.READS, Extent.CLUSTER} and outage.allowed_ns is None
    return "an external cluster may be full, or have other users" if is_untouched and not is_unreadable else None


def _doubt_machine(log: RunLog, outage: Outage) -> str | None:
    if outage.length_ns <= 0:
        return None
    doubt = describe_stall(log) or doubt_delay(log, outage.start_ns, outage.end_ns, log.max_outage_ns)
    return doubt or (doubt_timeouts(log, outage.start_ns, outage.end_ns) if outage.is_collapse else None)


def _doubt_faults(log: RunLog, outage: Outage) -> str | None:
    if outage.extent is Extent.CLUSTER:
        return None
    if not outage.has_ended and has_fault_in_force(log):
        return "a fault was still in force"
    confirmed = {step.fault for step in log.faults.steps if step.phase == FaultPhase.HEAL_CONFIRMED}
    confirmed |= {recovery.fault.id for recovery in list_unconfirmed_recoveries(log) if recovery.awaits_ports}
    for step in log.faults.steps:
        if step.phase == FaultPhase.HEALED and step.fault not in confirmed and step.at <= _get_end_ns(outage):
            return f"the end of {step.fault} was not confirmed"
    return None


def _doubt_short_wait(log: RunLog, outage: Outage) -> str | None:
    return describe_short_wait(log) if outage.allowed_ns is None else None


def describe_short_wait(log: RunLog) -> str | None:
    """See `harness/driver/known_waits.py`."""
    is_cut_short = log.recovery.standstill and log.recovery.standstill.is_cut_short
    return "the store may only recover slowly; `replay` waits in full" if is_cut_short else None


DOUBTS = (
    Rule("never-worked", Level.UNEXPLAINED, _doubt_request),
    Rule("slowness", Level.UNEXPLAINED, _doubt_slowness),
    Rule("conflicts", Level.UNEXPLAINED, _doubt_rejections),
    Rule("presumed-share", Level.UNEXPLAINED, _doubt_usual_share),
    Rule("exiting-nodes", Level.UNEXPLAINED, _doubt_down_nodes),
    Rule("adapter-errors", Level.UNEXPLAINED, _doubt_adapter),
    Rule("short-wait", Level.UNEXPLAINED, _doubt_short_wait),
    Rule("not-promised", Level.UNEXPLAINED, _doubt_promise),
    Rule("external-cluster", Level.UNEXPLAINED, _doubt_external_cluster),
    Rule("machine", Level.UNEXPLAINED, _doubt_machine),
    Rule("fault-in-force", Level.UNEXPLAINED, _doubt_faults),
)
MAJORITY_RULES = (
    Rule(majority_outages.NOT_JUDGED, Level.EXCUSED, majority_outages.find_other_reason),
    Rule(majority_outages.NOT_JUDGED, Level.EXCUSED, _find_damage),
    Rule(majority_outages.NOT_JUDGED, Level.EXCUSED, _find_failed_heal),
    Rule("control", Level.EXCUSED, majority_outages.find_failed_control),
    Rule("not-promised", Level.EXCUSED, majority_outages.find_missing_promise),
    Rule("machine", Level.SHORTFALL, _blame_machine),
    Rule("machine", Level.SHORTFALL, _blame_machine_for_timeouts),
    Rule("slowness", Level.UNEXPLAINED, majority_outages.doubt_slowness),
    Rule("conflicts", Level.UNEXPLAINED, majority_outages.doubt_rejections),
    Rule("adapter-errors", Level.UNEXPLAINED, _doubt_adapter),
    Rule("not-promised", Level.UNEXPLAINED, majority_outages.doubt_promise),
    Rule("machine", Level.UNEXPLAINED, _doubt_machine),
)
