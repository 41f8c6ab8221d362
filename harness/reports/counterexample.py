"""The counterexample of a violation, as data: the operations that matter, what was going on, and Porcupine's picture of it.

The verdict says which operations those are; what the cluster and the faults did then is looked up here. Pages are
drawn elsewhere (`report.py`).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from typing import Any

import msgspec

from splitbrain.checker.formats.porcupine import PageAnnotation, PageOperation, PagePartition, build_visualization
from splitbrain.harness.reports.node_logs import LogLine, log_lines
from splitbrain.harness.reports.run_loader import (
    NEVER,
    RecordedFault,
    RecordedOperation,
    RunFiles,
    leader_at,
    list_elections,
    shorten,
)
from splitbrain.harness.reports.timeline import FAMILY_COLOURS, OTHER_FAMILY, label, question, returned, text_of, who
from splitbrain.workloads.generator import READS

MILLISECOND = 1_000_000
SECOND = 1_000_000_000
BEFORE, AFTER = 4 * SECOND, SECOND  # what went wrong: so much of the logs is read


class CounterexampleRow(msgspec.Struct, frozen=True):
    """One operation of the counterexample, as a table shows it."""

    index: int
    process: str
    operation: str
    result: str
    type: str
    start_ms: float = msgspec.field(name="start")  # milliseconds from the start of the run
    end_ms: float | None = msgspec.field(name="end")
    node: str
    states: str  # the state that it left in the longest order that fits; of the impossible one, the states that were possible
    impossible: bool
    attempts_summary: str = msgspec.field(
        default="", name="tried"
    )  # the nodes that were asked, with their answers, if one attempt was not enough
    ordering_reason: str = msgspec.field(
        default="", name="why"
    )  # of transactions that form a cycle: why this one has to come before the next one


class ContextFact(msgspec.Struct, frozen=True):
    """Something that was going on at the time, in a sentence; `tone` is a colour's name."""

    name: str
    description: str = msgspec.field(name="says")
    tone: str = ""


def counterexample_rows(run: RunFiles) -> list[CounterexampleRow]:
    """The operations of the core in the order of their invocations, and the first impossible one.

    They are shown as they were recorded: a core may have forgotten answers that it does not need.
    """
    verdict = run.invalid_verdict or {}
    first = verdict.get("first_impossible") or {}
    states = dict(_prefix(verdict))
    possible = " or ".join(shorten_state(str(state)) for state in verdict.get("possible_states") or [])
    if possible and not verdict.get("possible_states_complete", True):
        possible += " or others"
    if cycle := cycle_of(run):
        found = [msgspec.structs.replace(_row(each, "", impossible=False), ordering_reason=why) for each, why in cycle]
        return [msgspec.structs.replace(row, operation=f"T{n}: {row.operation}") for n, row in enumerate(found, 1)]
    return [
        _row(operation, possible, impossible=True)
        if operation.invocation.i == first.get("invoke_index")
        else _row(operation, shorten_state(states.get(operation.invocation.i, "")), impossible=False)
        for operation in core_operations(run)
    ]


def core_operations(run: RunFiles) -> list[RecordedOperation]:
    """The operations that contradict each other, in the order of their invocations."""
    verdict = run.invalid_verdict or {}
    indices = {op.get("invoke_index") for op in [*(verdict.get("core") or []), verdict.get("first_impossible") or {}]}
    return [operation for operation in run.operations if operation.invocation.i in indices]


def cycle_of(run: RunFiles) -> list[tuple[RecordedOperation, str]]:
    """Transactions each of which has to come before the next one, and the last before the first, with the reasons; none if others were shown."""
    verdict = run.invalid_verdict or {}
    core = [op.get("invoke_index") for op in verdict.get("core") or []]
    asked = {operation.invocation.i: operation for operation in run.operations}
    for anomaly in (verdict.get("anomalies") or {}).values():
        places = [op.get("invoke_index") for op in anomaly.get("transactions") or []]
        if places and places == core and asked.keys() >= set(core):
            return [(asked[place], edge["because"]) for place, edge in zip(core, anomaly["cycle"], strict=True)]
    return []


def _row(operation: RecordedOperation, states: str, *, impossible: bool) -> CounterexampleRow:
    return CounterexampleRow(
        index=operation.invocation.i,
        process=str(operation.invocation.process),
        operation=question(operation.invocation.f, operation.invocation.value, 90),
        result=_result(operation),
        type=operation.type,
        start_ms=operation.start_ns / MILLISECOND,
        end_ms=None if operation.end_ns is None else operation.end_ns / MILLISECOND,
        node=operation.node,
        states=states,
        impossible=impossible,
        attempts_summary=_tried(operation),
    )


def _tried(operation: RecordedOperation) -> str:
    if operation.completion is None or operation.attempt_count < 2:
        return ""
    return "asked " + ", ".join(
        f"{each.get('node')}: {each.get('error') or 'ok'}" for each in operation.completion.attempts
    )


def shorten_state(text: str, most: int = 90) -> str:
    """A state in words, with its middle left out where it is long: what differs is mostly at the end."""
    return text if len(text) <= most else f"{text[: most // 3]} \N{HORIZONTAL ELLIPSIS} {text[-most // 2 :]}"


def _result(operation: RecordedOperation) -> str:
    done = operation.completion
    if done is None:
        return "no answer was recorded"
    if done.type == "ok":
        return returned(operation, 110) if operation.has_result else "ok"
    if operation.error == "cas-mismatch" and isinstance(done.error, list) and len(done.error) > 1:
        return f"refused: the value is {shorten(done.error[1])}"
    word = "failed" if done.type == "fail" else "unknown"
    return f"{word} ({operation.error})" if operation.error else word


def impossible_operation(run: RunFiles) -> RecordedOperation | None:
    """The first impossible operation as it was recorded."""
    first = ((run.invalid_verdict or {}).get("first_impossible") or {}).get("invoke_index")
    return next((operation for operation in run.operations if operation.invocation.i == first), None)


def violating_operation(run: RunFiles) -> RecordedOperation | None:
    """The operation with which a history went wrong: the first impossible one, else the one that ended last of those that contradict each other."""
    last = max(core_operations(run), key=lambda each: each.end_ns or each.start_ns, default=None)
    return impossible_operation(run) or last


def lines_of_logs(run: RunFiles) -> list[LogLine]:
    """The lines of the nodes' logs that say most about what went wrong."""
    last, broken, core = violating_operation(run), run.broken_invariant, core_operations(run)
    if last is None and broken is None:
        return []
    at, node = (last.end_ns or last.start_ns, last.node) if last else (broken.at_ns, broken.node) if broken else (0, "")
    first = min([at, *(each.start_ns for each in core)])
    moments = [(at, node), *((each.end_ns or each.start_ns, each.node) for each in core)]
    moments += [(span.start_ns, span.node) for span in list_elections(run) if first <= span.start_ns <= at]
    sought = {pair for each in core for pair in _written(each)}
    return log_lines(run, first - BEFORE, min(at + AFTER, run.end_ns), moments, sought)


def _written(operation: RecordedOperation) -> Iterator[tuple[str, str]]:
    """The keys and values that an update brought."""
    f, key, value = operation.invocation.f, operation.invocation.key, operation.invocation.value
    steps = value if f == "txn" else [("w", key, value[-1] if f == "cas" else value)]
    yield from ((text_of(key), text_of(value)) for kind, key, value in steps if kind != "r" and value is not None)


def describe_violation_context(run: RunFiles) -> list[ContextFact]:
    """What an engineer asks next: when it broke, which faults were active, and who led."""
    broken, found = run.broken_invariant, _when(run)
    if found is None:
        return []
    where = f", at {broken.node}" if broken and broken.node else ""
    facts = [ContextFact("Broken at", f"{broken.at_ns / SECOND:.3f} s{where}")] if broken else []
    return [*facts, *_faults(run, *found), *_leader(run, found[1])]


def _when(run: RunFiles) -> tuple[int, int] | None:
    """From when to when the operation took with which it went wrong, or when an invariant broke."""
    operation, broken = violating_operation(run), run.broken_invariant
    if operation is not None:
        return operation.start_ns, operation.end_ns or operation.start_ns
    return (broken.at_ns, broken.at_ns) if broken else None


def faults_active_at_violation(run: RunFiles) -> list[RecordedFault]:
    """The faults that stood then."""
    found = _when(run)
    return _active(run, *found) if found else []


def _active(run: RunFiles, start: int, end: int) -> list[RecordedFault]:
    return [fault for fault in run.faults if fault.start_ns <= end and (fault.end_ns is None or fault.end_ns >= start)]


def _faults(run: RunFiles, start: int, end: int) -> list[ContextFact]:
    facts = []
    for fault in _active(run, start, end):
        until = f" to {fault.end_ns / SECOND:.3f}" if fault.end_ns is not None else ""
        bit = "took effect" if fault.took_effect else "no evidence that it took effect"
        says = f"{fault.display_name}: {who(fault)}, {fault.start_ns / SECOND:.3f}{until} s, {bit}"
        facts.append(ContextFact("Active fault", says, fault.family))
    before = [fault for fault in run.faults if fault.end_ns is not None and fault.end_ns < start]
    if facts or not before:
        return facts or [ContextFact("Active fault", "none, and none before")]
    last = max(before, key=lambda fault: fault.end_ns or 0)
    ago = (start - (last.end_ns or 0)) / SECOND
    return [
        ContextFact("Active fault", f"none; the last one ended {ago:.2f} s earlier: {last.display_name}, {who(last)}")
    ]


def _leader(run: RunFiles, moment: int) -> list[ContextFact]:
    newest = leader_at(run, moment)
    if newest is None:
        return []
    since = f"elected at {newest.start_ns / SECOND:.3f} s" if newest.start_ns > 0 else "since the start"
    return [ContextFact("Leader", f"{newest.node}, {since}{f' in term {newest.term}' if run.has_raft_events else ''}")]


def porcupine(run: RunFiles) -> dict[str, Any]:
    """The key in question in the format of Porcupine's visualiser (visualization.go), with faults and elections noted.

    The order of events decides, not their times (peers: Porcupine's own rules): ranks are places in the order of events,
    and annotations stand between those. Operations that certainly did nothing are left out, reads without an answer too.
    """
    verdict = run.invalid_verdict or {}
    prefix = _prefix(verdict)
    known = {index for index, _ in prefix} | {operation.invocation.i for operation in core_operations(run)}
    shown = [
        operation
        for operation in run.operations
        if operation.invocation.i in known or _counts(operation, verdict.get("key"))
    ]
    marks = _annotations(run)
    moments = [event.t for event in run.events]
    places = {event.i: 2 * place + 1 for place, event in enumerate(run.events)}
    operations = [
        PageOperation(
            client=int(each.invocation.process) if str(each.invocation.process).lstrip("-").isdigit() else 0,
            start=places[each.invocation.i],
            end=_returned(each, places),
            original_start=each.start_ns,
            original_end=NEVER if _returned(each, places) == NEVER else each.end_ns,
            description=label(each, 160),
            metadata=f"key {each.invocation.key}, {each.node or 'no node'}",
        )
        for each in shown
    ]
    between = [
        PageAnnotation(2 * bisect_right(moments, start), 2 * bisect_right(moments, end), more)
        for start, end, more in marks
    ]
    partial = _partial(prefix, shown)
    return build_visualization([PagePartition(operations, [partial] if partial else [])], between)


def _prefix(verdict: dict[str, Any]) -> list[tuple[Any, str]]:
    """The longest order that fits: the number of each operation's event, and the state that it left."""
    steps = verdict.get("prefix") or []
    return [((step.get("op") or {}).get("invoke_index"), str(step.get("state"))) for step in steps]


def _counts(operation: RecordedOperation, key: Any) -> bool:
    if operation.invocation.key != key or operation.type == "fail":
        return False
    return operation.type == "ok" or operation.invocation.f not in READS


def _returned(operation: RecordedOperation, places: dict[int, int]) -> int:
    return NEVER if operation.completion is None or operation.type == "info" else places[operation.completion.i]


def _partial(prefix: list[tuple[Any, str]], shown: list[RecordedOperation]) -> list[dict[str, Any]]:
    places = {operation.invocation.i: place for place, operation in enumerate(shown)}
    return [{"Index": places[index], "StateDescription": state} for index, state in prefix if index in places]


def _annotations(run: RunFiles) -> list[tuple[int, int, dict[str, Any]]]:
    """Faults and elections, from when to when, as the picture has them."""
    colours = {each.id: FAMILY_COLOURS.get(each.family, OTHER_FAMILY) for each in run.faults}
    found = [
        (each.start_ns, each.end_ns, "nemesis", each.description, f"{each.id}: {who(each)}", colours[each.id])
        for each in run.faults
    ]
    found += [
        (each.start_ns, each.start_ns, each.node, f"leader of term {each.term}", "", "") for each in list_elections(run)
    ]
    names = ("Tag", "Description", "Details", "BackgroundColor", "ClientId", "Annotation", "TextColor")
    return [
        (
            max(0, start),
            max(0, start, run.end_ns if end is None else end),
            dict(zip(names, (*words, 0, True, ""), strict=True)),
        )
        for start, end, *words in found
    ]
