"""Files an outage under what accounts for it: a wider outage, or the crash of its node. One cause has one entry.

A stuck key drags down its kind of operation, a kind drags down all nodes, and a sick node drags down all kinds. Where
the failures happened tells which it is. An outage is a *part* of others only if it does not hold without the requests
that they account for. So a node that refuses is found even while every cas fails.

For example, clients send 300 writes to three nodes in turn:

| the failed writes | in a slump | the cause |
|---|---|---|
| all 100 at n3 | writes, and the updates at n3 | the updates at n3 |
| 180, at all nodes | writes, and the updates at each node | writes |

If every outage were reported, one bug would have several signatures. If only one were, its mark or its excuse would
hide an unrelated failure.

A crash accounts for the requests at its own node, until that is restarted. Only the crashes of a majority account for
those at other nodes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import NamedTuple

from splitbrain.harness.analysis.fault_steps import list_logged_steps
from splitbrain.harness.analysis.outages import Extent, Outage
from splitbrain.harness.analysis.service import Reply, ServiceLog, find_last_answer_ns, find_most_frequent_error
from splitbrain.harness.analysis.slumps import Share
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.links import MARGIN_NS
from splitbrain.harness.record.calm_periods import (
    find_crash_loop_start_ns,
    find_nodes_down_by_exits,
    has_lost_majority,
    list_outage_exits,
    measure_calm_ns,
)
from splitbrain.harness.record.client_errors import VARIABLE_NUMBERS
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import NEVER_NS
from splitbrain.workloads.catalog import WORKLOADS

MIN_LOCAL_SHARE = 0.9  # of a kind's failures; with so many, stuck keys or sick nodes account for its slump
HALT_MARGINS = 5  # A thread may be stuck for a while before it gives up and panics.


class Halt(NamedTuple):
    """The time in which a crash keeps its node from serving."""

    crash: Finding
    start_ns: int
    end_ns: int = NEVER_NS  # the node's next restart
    restart_ns: int | None = None  # the one before the crash; None if exits keep the node down


# --- Under a wider outage ---


def separate_parts(
    log: RunLog, service: ServiceLog, outages: Sequence[Outage]
) -> tuple[list[Outage], list[tuple[Outage, Outage]]]:
    """Returns the outages that stand by themselves, and each of the others with the one that it is a part of."""
    causes: dict[Outage, Callable[[Reply], bool]] = {}
    parts = []
    for outage in sorted(outages, key=lambda each: _rank(log, each, outages)):
        wider = {cause: accounts_for for cause, accounts_for in causes.items() if _overlaps(cause, outage)}
        if whole := _find_whole(outage, wider):
            parts.append((outage, whole))
        else:
            causes[outage] = _make_account(log, service, outage)
    return list(causes), parts


def _overlaps(cause: Outage, outage: Outage) -> bool:
    """What has ended is no part of what has lasted, and a delay accounts only for its own time."""
    if cause.absence or outage.absence:
        return False
    if cause.allowed_ns is None:
        return not outage.has_ended
    return outage.allowed_ns is not None and cause.start_ns <= outage.end_ns and outage.start_ns <= cause.end_ns


def _find_whole(outage: Outage, wider: dict[Outage, Callable[[Reply], bool]]) -> Outage | None:
    if not outage.replies:
        return next((cause for cause in wider if _needs(outage, cause)), None)
    if outage.holds_without(lambda reply: any(accounts_for(reply) for accounts_for in wider.values())):
        return None
    failed = [reply for reply in outage.replies if reply.error is not None]
    return max(wider, key=lambda cause: sum(map(wider[cause], failed)))


def _needs(outage: Outage, cause: Outage) -> bool:
    """Decides for an outage that no request shows, such as a closed port."""
    if cause.keys or cause.allowed_ns is not None:
        return False
    is_total = cause.extent in {Extent.CLUSTER, Extent.READS} and not cause.nodes
    if outage.extent is Extent.MEMBERSHIP:
        return is_total or bool(cause.nodes) or cause.extent is Extent.UPDATES
    return outage.extent is Extent.PORT and (is_total or not set(outage.nodes).isdisjoint(cause.nodes))


def _make_account(log: RunLog, service: ServiceLog, cause: Outage) -> Callable[[Reply], bool]:
    """Returns a function that tells whether the outage accounts for a request."""
    has_all_kinds = cause.extent in {Extent.CLUSTER, Extent.PORT} or _has_lost_updates_too(log, service, cause)
    slump, error = cause.slump, VARIABLE_NUMBERS.sub("#", find_most_frequent_error(cause.replies))

    def accounts_for(reply: Reply) -> bool:
        kind = reply.kind
        if (cause.nodes and reply.node not in cause.nodes) or (cause.keys and not set(cause.keys) & {*reply.keys}):
            return False
        if slump is None:
            is_of_kind = kind.is_read if cause.extent is Extent.READS else not kind.is_read
            return has_all_kinds or (is_of_kind and kind.workload in (cause.workloads or log.plan.workloads))
        if kind.is_read != slump.service.is_read or slump.service.workload not in {"", kind.workload}:
            return False
        return slump.service.f in {"", kind.f} or VARIABLE_NUMBERS.sub("#", reply.error or "") == error

    return (lambda _: False) if cause.extent is Extent.MEMBERSHIP else accounts_for


def _has_lost_updates_too(log: RunLog, service: ServiceLog, cause: Outage) -> bool:
    """Returns whether that which serves no reads has also ended up without an answer to an update."""
    if cause.extent is not Extent.READS or cause.allowed_ns is not None:
        return False
    updates = service.select(is_read=False, node=next(iter(cause.nodes), ""))
    own = [reply for reply in updates if not cause.keys or set(cause.keys) & {*reply.keys}]
    last_ns = max((reply.invoked_ns for reply in own), default=0)
    return find_last_answer_ns(own) <= max(log.recovery.start_ns, last_ns - log.max_outage_ns)


def _rank(log: RunLog, outage: Outage, outages: Sequence[Outage]) -> tuple[bool, int, bool, object]:
    """Puts causes first. Of a workload's kinds, the plainest leads, so the mark of a lesser failure hides no worse."""
    order = [Extent.CLUSTER, Extent.READS, Extent.UPDATES, Extent.KEY, Extent.SERVICE, Extent.PORT, Extent.MEMBERSHIP]
    is_delay = outage.allowed_ns is not None and outage.extent is not Extent.MEMBERSHIP
    others = [each for each in outages if (each.allowed_ns is not None) == is_delay and _is_at_same_time(each, outage)]
    place = 3 * order.index(Extent.READS if is_delay and outage.extent is Extent.PORT else outage.extent)
    if outage.extent is Extent.KEY and _comes_from_slump(outage, others):
        place = 3 * order.index(Extent.SERVICE) + 2
    if not outage.slump:
        return is_delay, place, False, ()
    place += 1 if outage.nodes else 2 if _is_local(log, outage, others) else 0
    return is_delay, place, not _is_plain_update(outage), outage.slump.service


def _is_at_same_time(one: Outage, other: Outage) -> bool:
    return one.start_ns <= other.end_ns and other.start_ns <= one.end_ns


def _comes_from_slump(stuck: Outage, outages: Sequence[Outage]) -> bool:
    """Returns whether the plain updates of other keys have fared no better than those of a stuck one, beyond chance."""
    keys = {key for each in outages if each.extent is Extent.KEY for key in each.keys}
    for each in filter(_is_plain_update, outages):
        failed = [reply for reply in each.replies if reply.error is not None]
        is_of_keys = sum(not keys.isdisjoint(reply.keys) for reply in failed) >= MIN_LOCAL_SHARE * len(failed)
        if each.slump and each.slump.service.workload in stuck.workloads and not is_of_keys:
            share = Share.of([reply for reply in each.replies if reply.invoked_ns >= stuck.start_ns])
            return not Share(0, len(stuck.replies)).is_below(share)
    return False


def _is_local(log: RunLog, of_kind: Outage, outages: Iterable[Outage]) -> bool:
    """Returns whether nearly all failures of a kind were at sick nodes, and some node had none.

    Not so if no node answers the kind, and the sick ones serve other kinds: clients may just prefer those nodes.
    """
    kind = of_kind.replies[0].kind
    at_nodes = [each for each in outages if each.nodes and each.slump and each.slump.service.is_read == kind.is_read]
    other_kinds = Share.of([reply for each in at_nodes for reply in each.replies if reply.kind != kind])
    if not Share.of(of_kind.replies).answered and other_kinds.fraction >= MIN_LOCAL_SHARE:
        return False
    sick_nodes = {node for each in at_nodes for node in each.nodes}
    counts = Counter(reply.node for reply in of_kind.replies if reply.error is not None)
    has_healthy_node = any(node not in sick_nodes or not counts[node] for node in log.plan.topology.client_nodes)
    return has_healthy_node and sum(counts[node] for node in sick_nodes) >= MIN_LOCAL_SHARE * counts.total()


def _is_plain_update(outage: Outage) -> bool:
    service = outage.slump.service if outage.slump else None
    return bool(
        service and service.workload and not service.is_read and service.f == WORKLOADS[service.workload].update
    )


# --- Under a crash ---


def list_halts(log: RunLog, exits: Iterable[Finding], panics: Sequence[Finding]) -> list[Halt]:
    """Takes the findings about exits, and each occurrence of a crash that has left its process alive."""
    down = find_nodes_down_by_exits(log).union(log.nodes.abandoned)
    by_node = {each.node: each for each in sorted(exits, key=lambda each: (each.is_violation, each.at_ns or 0))}
    halts = [Halt(by_node[node], find_crash_loop_start_ns(log, [node])) for node in sorted(down & by_node.keys())]
    restarts = _list_restarts(log) if panics else []
    for panic in panics:
        at_ns, own = panic.at_ns or 0, [at_ns for at_ns, node in restarts if node == panic.node]
        end_ns = min((each for each in own if each > at_ns), default=NEVER_NS)
        halts.append(Halt(panic, at_ns, end_ns, max((each for each in own if each < at_ns), default=0)))
    return halts


def find_crash(log: RunLog, outage: Outage, halts: Iterable[Halt]) -> Finding | None:
    """Returns the crash that the outage is a symptom of."""
    fitting = {halt.crash.node: halt for halt in reversed([each for each in halts if _fits(log, each, outage)])}
    if not fitting:
        return None
    own = [fitting[node] for node in outage.nodes if node in fitting]
    if own and (len(own) == len(outage.nodes) or outage.extent is Extent.PORT):
        return own[0].crash
    proved = [halt for halt in fitting.values() if halt.crash.is_failure]
    stopped = [halt.crash.node for halt in proved if _has_stopped_service(log, halt, outage)]
    is_explained = (
        has_lost_majority(log, stopped)
        or (stopped and outage.extent is Extent.MEMBERSHIP)
        or not outage.holds_without(lambda reply: _is_halted(log, reply, fitting.values()))
    )
    return min(proved, key=lambda halt: halt.start_ns).crash if proved and is_explained else None


def _fits(log: RunLog, halt: Halt, outage: Outage) -> bool:
    """A crash is not the cause of what had failed well before it, nor of what has outlasted its process."""
    if halt.restart_ns is None:
        return outage.allowed_ns is None or outage.start_ns + min(outage.length_ns, outage.allowed_ns) >= halt.start_ns
    if outage.has_ended and not halt.start_ns <= outage.end_ns <= halt.end_ns:
        return False
    failing_ns = measure_calm_ns(log, min(halt.start_ns, max(outage.served_ns, halt.restart_ns)), halt.start_ns)
    return (outage.has_ended or halt.end_ns == NEVER_NS) and failing_ns < HALT_MARGINS * MARGIN_NS * log.time_scale


def _has_stopped_service(log: RunLog, halt: Halt, outage: Outage) -> bool:
    """A panic after which the store has gone on serving explains nothing at other nodes."""
    if halt.restart_ns is None or len(log.plan.node_ids) == 1:
        return True
    return measure_calm_ns(log, halt.start_ns, max(halt.start_ns, outage.served_ns)) < MARGIN_NS * log.time_scale


def _is_halted(log: RunLog, reply: Reply, halts: Collection[Halt]) -> bool:
    margin_ns = MARGIN_NS * log.time_scale
    return any(reply.node == halt.crash.node and reply.completed_ns > halt.start_ns - margin_ns for halt in halts)


def _list_restarts(log: RunLog) -> list[tuple[int, str]]:
    """Returns when which node lost its process."""
    kills = [(step.start_ns, node) for step in list_logged_steps(log) if step.takes_nodes_down for node in step.nodes]
    exits = (each for each in list_outage_exits(log) if not each.event.fields.get("was_cut_short"))
    return [*kills, *((each.at_ns, each.event.node) for each in exits)]
