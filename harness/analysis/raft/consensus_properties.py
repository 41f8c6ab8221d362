"""What consensus promises, promise by promise, and how much of each a run has seen: `checks/promises.json`.

These are the words in which people speak of it; the verdicts are those of the other checks, which see more. Only one promise is judged
here alone: our own node refuses its clients where it has no majority. An update that it acknowledged, though it was asked and answered while
the node was cut off with less than half of the others, is a violation whatever the history says. Other stores may have good reasons,
such as a primary that never changes; of them it is only told.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.harness.adapters.api import LINEARIZABLE
from splitbrain.harness.analysis.raft.invariants import RaftCheck
from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.cluster import NANOSECONDS, Edge, Fault
from splitbrain.harness.faults.catalog import NODE_KILLING_TYPES, SIMULTANEOUS_OUTAGE_TYPES
from splitbrain.harness.faults.description_helpers import format_nodes
from splitbrain.harness.faults.membership import MEMBERS
from splitbrain.harness.faults.partition import PARTITION, SYMMETRIC_PARTITION_KINDS
from splitbrain.harness.util.text import format_count, join_with_and
from splitbrain.workloads.catalog import WORKLOADS

ELECTION_TIMEOUT_SECONDS = 0.6  # our longest election timeout; other stores take `tempo` times as long
VALUES = frozenset(
    {"cas-register", "register", "key-value", "kv"}
)  # models of workloads whose reads return what was written
LISTS = frozenset({"append"})
UPDATES = frozenset({"write", "put", "cas", "append", "delete"})
LOGS = frozenset({"election-safety", "log-matching", "leader-completeness"}) | frozenset(
    {"leader-append-only", "vote-quorum", "one-vote-a-term"}
)
MINORITY_WRITE_RULE = "consistency-over-availability"
PROPERTIES_FILE = "checks/promises.json"


class ConsensusProperty(msgspec.Struct, frozen=True):
    """`holds` None: nothing was seen of it."""

    name: str
    description: str = msgspec.field(name="says")
    holds: bool | None
    evidence: str = msgspec.field(name="seen")  # how much was looked at, or what broke it


class AnsweredOperation(msgspec.Struct, frozen=True):
    """An operation and its answer."""

    workload: str
    f: str
    key: str
    asked: Any
    value: Any
    type: str
    node: str  # that answered
    start: int
    end: int
    sent: int  # how often


Objects = dict[tuple[str, str], list[AnsweredOperation]]
"""(workload, key) -> its operations."""


def evaluate_consensus_properties(log: RunLog, raft: RaftCheck, *, requires_majority: bool) -> list[ConsensusProperty]:
    """All of them, of one run. `raft` is what the nodes' own events say.

    `by_majority`: the store is known to need one for each update.
    """
    done = list(_operations(log.history))
    objects: Objects = {}
    for operation in done:
        objects.setdefault((operation.workload, operation.key), []).append(operation)
    values = {name: each for name, each in objects.items() if _model(name) in VALUES | LISTS}
    lists = {name: each for name, each in objects.items() if _model(name) in LISTS}
    return [
        _agreement(values if log.plan.promises == LINEARIZABLE else {}, raft),
        _validity(values),
        _termination(log, done),
        _consistency(log, done, by_majority=requires_majority),
        _durability(log, lists),
        _exactly_once(lists, done),
        _logs(raft),
        _recovery(log),
    ]


def _model(name: tuple[str, str]) -> str:
    workload = WORKLOADS[name[0]]
    return "" if workload.eventual or workload.promise else workload.model


def _operations(events: Iterable[Mapping[str, Any]]) -> Iterator[AnsweredOperation]:
    """All of them. Those that were still open at the end may have taken effect."""
    asked: dict[int, Mapping[str, Any]] = {}  # process -> what is open
    for event in events:
        if event["type"] == "invoke":
            asked[event["process"]] = event
        elif (invoked := asked.pop(event["process"], None)) is not None:
            yield AnsweredOperation(
                workload=event["workload"],
                f=event["f"],
                key=event["key"],
                asked=invoked["value"],
                value=event["value"],
                type=event["type"],
                node=event.get("node", ""),
                start=invoked["t"],
                end=event["t"],
                sent=max(1, len(event.get("attempts", ()))),
            )
    for invoked in asked.values():
        what, value, at = (invoked["workload"], invoked["f"], invoked["key"]), invoked["value"], invoked["t"]
        yield AnsweredOperation(*what, asked=value, value=value, type="info", node="", start=at, end=at, sent=1)


# --- one function a promise -----------------------------------------------------------------------------------------------


def _agreement(objects: Objects, raft: RaftCheck) -> ConsensusProperty:
    says = "all nodes decide the same"
    keys, differing = 0, ""
    for (_, key), operations in objects.items():
        updates = [each for each in operations if each.f in UPDATES]
        if any(each.type == "info" for each in updates):
            continue  # it may still take effect between two reads
        last = max((each.end for each in updates), default=0)
        reads = {each.node: each.value for each in operations if _was_read(each) and each.start > last}
        keys += len(reads) > 1
        if any(value != next(iter(reads.values())) for value in reads.values()):
            differing = (
                differing or f"{key} was read differently at {join_with_and(sorted(reads))} after its last update"
            )
    broken = differing or _broken(raft, {"state-machine-safety"})
    logs = f"; the logs agree at {format_count(raft.commits, 'commit')}" if raft.commits else ""
    seen = f"{format_count(keys, 'key')} read with the same value from several nodes at the end{logs}"
    return ConsensusProperty("agreement", says, _holds(keys + raft.commits, broken), broken or seen)


def _validity(objects: Objects) -> ConsensusProperty:
    says = "only what a client has asked for is decided"
    count, foreign = 0, ""
    for (_, key), operations in objects.items():
        written = {_plain(each.asked[1] if each.f == "cas" else each.asked) for each in operations if each.f in UPDATES}
        for read in operations:
            if _was_read(read) and read.value is not None:
                found = read.value if isinstance(read.value, list) else [read.value]
                count += 1
                if strange := [each for each in found if _plain(each) not in written]:
                    foreign = foreign or f"{key} was read as {strange[0]!r}, which nobody had written"
    return ConsensusProperty(
        "validity",
        says,
        _holds(count, foreign),
        foreign or f"{format_count(count, 'read')} of values that clients wrote",
    )


def _termination(log: RunLog, done: Sequence[AnsweredOperation]) -> ConsensusProperty:
    """The final reads ask every node: one that sends its clients to another node answers them, too."""
    says = "once the faults are over, every node answers"
    healed = max((step.at for step in log.fault_steps if step.phase == "healed"), default=0)
    first: dict[str, int] = {}
    for each in done:
        if each.type != "info" and each.end > healed:
            first.setdefault(each.node, each.end)
    if log.plan.cluster == "sim" and log.findings_of_checks("invariant"):
        return ConsensusProperty("termination", says, None, "the run ended when a node broke a rule")
    if not healed or not log.completed:
        return ConsensusProperty("termination", says, None, "no fault ended in this run")
    silent = {node for _, node in log.unresponsive_nodes}
    if not log.final_read_count:  # the cluster did not recover, so no node was asked in particular
        silent = {each.node for each in done if each.node and each.end > healed} - first.keys()
    if silent:
        return ConsensusProperty(
            "termination", says, False, f"{', '.join(sorted(silent))} did not answer after the last fault"
        )
    late = (max(first.values(), default=healed) - healed) / NANOSECONDS
    timeouts = late / (ELECTION_TIMEOUT_SECONDS * log.plan.time_scale)
    others = [node for node in log.plan.node_ids if log.final_read_count and node not in {*first, *log.refused_starts}]
    sent_on = f"; {join_with_and(others)} sent clients to other nodes" if others else ""
    seen = f"all answered within {late:.2f} s of the last fault, {timeouts:.1f} election timeouts{sent_on}"
    return ConsensusProperty("termination", says, _holds(len(first), ""), seen)


def _consistency(log: RunLog, done: Sequence[AnsweredOperation], *, by_majority: bool) -> ConsensusProperty:
    says = "a node without a majority refuses updates rather than diverge"
    refused, broken = 0, ""
    updates = [each for each in done if each.f in UPDATES and not WORKLOADS[each.workload].eventual]
    for since, until, nodes in _minorities(log):
        for each in updates:
            if each.node in nodes and each.start >= since and each.end <= until:
                refused += each.type != "ok"
                if each.type == "ok" and not broken:
                    broken = (
                        f"{each.node} acknowledged {each.f} of {each.key} at {each.end / NANOSECONDS:.3f} s, cut off"
                        f" with {format_nodes(sorted(nodes - {each.node}))} from the majority since {since / NANOSECONDS:.3f} s"
                    )
    if broken and not by_majority:
        return ConsensusProperty(
            MINORITY_WRITE_RULE, says, None, f"this store works in another way, or is broken: {broken}"
        )
    seen = f"{format_count(refused, 'update')} refused or unanswered where there was no majority"
    return ConsensusProperty(MINORITY_WRITE_RULE, says, _holds(refused, broken), broken or seen)


def find_minority_write(log: RunLog) -> str:
    """Which update a node acknowledged without a majority; "" if none did."""
    if next(_minorities(log), None) is None:
        return ""
    promise = _consistency(log, list(_operations(log.history)), by_majority=True)
    return promise.evidence if promise.holds is False else ""


def _minorities(log: RunLog) -> Iterator[tuple[int, int, frozenset[str]]]:
    """Since when and until when which nodes were together cut off from a majority. Where members change, as in chaos, it is not known what that is."""
    if not log.baseline_end_ns or any(fault.family == MEMBERS.name for fault in log.schedule):
        return
    cuts = [
        fault for fault in log.schedule if fault.family == PARTITION.name and fault.kind in SYMMETRIC_PARTITION_KINDS
    ]
    for fault in cuts:
        steps = {step.phase: step for step in log.fault_steps if step.fault == fault.id}
        shown = steps.get("installed" if log.plan.cluster == "sim" else "bitten")
        if shown is None or "healed" not in steps:
            continue
        edges = steps["installed"].resolved.get("edges", ())
        nodes = fault.parameters["order"]
        for side in _sides(nodes, edges):
            if len(side) * 2 <= len(nodes):
                yield shown.at, _end(fault, steps["healed"].at), side


def _end(fault: Fault, healed: int) -> int:
    """Before this nobody had begun to heal it."""
    return min(healed - NANOSECONDS, fault.until) if isinstance(fault.until, int) else healed - NANOSECONDS


def _sides(nodes: Iterable[str], cut: Iterable[Edge]) -> Iterator[frozenset[str]]:
    """The groups of nodes that can still speak with each other, by whatever way."""
    gone = {(a, b) for a, b in cut}
    left = set(nodes)
    while left:
        side, waiting = set[str](), [min(left)]
        while waiting:
            node = waiting.pop()
            side.add(node)
            waiting += [each for each in sorted(left - side) if (node, each) not in gone and (each, node) not in gone]
        left -= side
        yield frozenset(side)


def _durability(log: RunLog, lists: Objects) -> ConsensusProperty:
    says = "what was acknowledged is never lost"
    kept, lost = 0, ""
    for (_, key), operations in lists.items():
        reads = [each for each in operations if _was_read(each)]
        last = max(reads, key=lambda each: each.start, default=None)
        if last is None:
            continue
        held = {_plain(each) for each in _elements(last.value)}
        for each in operations:
            if each.f == "append" and each.type == "ok" and each.end < last.start:
                kept += _plain(each.asked) in held
                if _plain(each.asked) not in held:
                    lost = lost or f"{each.asked} was acknowledged in {key}, and the last read of it lacks it"
    down = {fault.id for fault in log.schedule if fault.family in SIMULTANEOUS_OUTAGE_TYPES}
    hit = [step for step in log.fault_steps if step.phase == "installed" and step.fault in down]
    everybody = len(log.plan.node_ids)
    downs = sum(len(step.resolved.get("nodes", ())) == everybody for step in hit) if everybody > 1 else 0
    through = f", through {format_count(downs, 'moment')} with all nodes down" if downs else ""
    seen = f"{format_count(kept, 'acknowledged append')} in the last reads{through}"
    return ConsensusProperty("durability", says, _holds(kept, lost), lost or seen)


def _exactly_once(lists: Objects, done: Sequence[AnsweredOperation]) -> ConsensusProperty:
    says = "a repeated request takes effect once"
    twice, count = "", 0
    for (_, key), operations in lists.items():
        for each in operations:
            if _was_read(each) and each.value:
                count += 1
                elements = _elements(each.value)
                if not twice and len({_plain(element) for element in elements}) < len(elements):
                    twice = f"{key} was read with an element twice"
    again = sum(each.type == "ok" and each.sent > 1 and each.f in UPDATES for each in done)
    seen = f"{format_count(count, 'read')} of lists without an element twice; {format_count(again, 'update')} sent more than once"
    return ConsensusProperty("exactly-once", says, _holds(count, twice), twice or seen)


def _logs(raft: RaftCheck) -> ConsensusProperty:
    says = "one leader per term, and logs that agree wherever they have the same entry"
    broken = _broken(raft, LOGS)
    seen = f"{format_count(raft.leaders, 'leader')} elected, no two in one term; {format_count(raft.commits, 'commit')} compared"
    if raft.disks:
        seen += f"; at the end {format_count(raft.disks, 'disk')} had the same log up to index {raft.committed[0]:,}"
    told = seen if raft.leaders else "the nodes write no protocol events"
    return ConsensusProperty("terms-and-logs", says, _holds(raft.leaders, broken), broken or told)


def _recovery(log: RunLog) -> ConsensusProperty:
    says = "a node that was down soon serves again"
    took = []
    for fault in log.schedule:
        steps = {step.phase: step.at for step in log.fault_steps if step.fault == fault.id}
        if fault.family in NODE_KILLING_TYPES and {"healed", "heal-shown"} <= steps.keys():
            took.append((steps["heal-shown"] - steps["healed"]) / NANOSECONDS)
    if not took:
        return ConsensusProperty("bounded-recovery", says, None, "no node was down")
    soon = f", within {max(took):.1f} s" if max(took) else ""  # a simulated node starts in no time
    return ConsensusProperty("bounded-recovery", says, True, f"after {format_count(len(took), 'outage')}{soon}")


# --- words and values -----------------------------------------------------------------------------------------------------


def _broken(raft: RaftCheck, rules: Collection[str]) -> str:
    """What the nodes' own events say of the first of these rules that one of them broke."""
    return next((f"{each.rule}: {each.evidence}" for each in raft.findings if each.rule in rules), "")


def _holds(count: int, broken: str) -> bool | None:
    return False if broken else True if count else None


def _was_read(each: AnsweredOperation) -> bool:
    return each.f in {"read", "get"} and each.type == "ok"


def _elements(value: Any) -> list[Any]:
    """Those of a list; a wrong store may answer with anything."""
    return value if isinstance(value, list) else []


def _plain(value: Any) -> str:
    """Something that can be compared and put into a set."""
    return repr(value)
