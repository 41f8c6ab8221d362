"""Extracts the counterexample of a violation from a run, together with the faults and the leader at that time.

The checker's verdict identifies operations by the index of their invocation. Its "core" is a small set of operations
that contradict each other, and "first_impossible" is the first operation that no valid order can explain.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from splitbrain.checker import rules
from splitbrain.checker.explain.text_formatting import format_value
from splitbrain.checker.verdict import SUPPORTING
from splitbrain.harness.diagnosis.anomalies import get_anomaly_type
from splitbrain.harness.faults.recording.recorded_fault import RecordedFault
from splitbrain.harness.reports.leader_history import find_latest_election_per_node_group
from splitbrain.harness.reports.records import NodeInterval, RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.text.faults import format_fault_targets
from splitbrain.harness.reports.text.operations import (
    ELLIPSIS,
    abbreviate_value,
    format_request,
    format_result,
    list_attempt_results,
)
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import MILLISECOND, SECOND

MAX_STATE_LENGTH = 90
MAX_LISTED_STATES = 6
MAX_NAMED_ELEMENTS = 3


class CounterexampleRow(msgspec.Struct, frozen=True):
    """One operation in the table of a counterexample. `splitbrain show --json` prints these fields."""

    index: int
    process: str
    operation: str
    result: str
    type: str
    start_ms: float = msgspec.field(name="start")
    end_ms: float | None = msgspec.field(name="end")
    node: str
    # The model's state after this operation.
    # If the operation cannot be linearized, this lists the states that were possible before it.
    states: str
    impossible: bool
    # If the client retried the operation, this lists the node and the result of each attempt.
    attempts_summary: str = msgspec.field(name="tried", default="")
    # In a dependency cycle of transactions, this explains why the transaction must precede the next one.
    ordering_reason: str = msgspec.field(name="why", default="")
    conflicting: bool = False  # one of two responses, either of which may be the wrong one
    # The client's number, if known. A client gets a new process after each unknown outcome.
    client: int | None = None

    @property
    def sender(self) -> str:
        if self.client is None:
            return f"process {self.process}"
        return f"client {self.client}" + ("" if str(self.client) == self.process else f" as process {self.process}")


class ContextFact(msgspec.Struct, frozen=True):
    """A fact about the cluster at the time of a violation, such as an active fault.

    `splitbrain show --json` prints these fields. `tone` is the fault's type.
    """

    name: str
    description: str = msgspec.field(name="says")
    tone: str = ""


def is_user_invariant_violation(run: RunFiles) -> bool:
    """Returns whether the run's counterexample shows a response that breaks an invariant of the user's workload."""
    return (run.invalid_verdict or {}).get("rule") == rules.BROKEN_INVARIANT


def is_counterexample_sufficient(run: RunFiles) -> bool:
    """Returns whether the checker has verified that the operations in the table are invalid by themselves."""
    return bool((run.invalid_verdict or {}).get("core_is_sufficient"))


def find_first_nonlinearizable_index(run: RunFiles) -> int | None:
    """Returns the history index at which the first non-linearizable operation was invoked, or None."""
    first_impossible = (run.invalid_verdict or {}).get("first_impossible") or {}
    return first_impossible.get("invoke_index")


def find_nonlinearizable_operation(run: RunFiles) -> RecordedOperation | None:
    index = find_first_nonlinearizable_index(run)
    return next((operation for operation in run.operations if operation.invocation.i == index), None)


def list_counterexample_operations(run: RunFiles) -> list[RecordedOperation]:
    """Returns the operations of the checker's counterexample, in invocation order.

    These are the operations that contradict each other, plus the first one that the checker could not linearize.
    """
    indices = {*_list_core_indices(run.invalid_verdict or {}), find_first_nonlinearizable_index(run)}
    return [operation for operation in run.operations if operation.invocation.i in indices]


def _list_core_indices(verdict: dict[str, Any]) -> list[int]:
    return [op.get("invoke_index") for op in verdict.get("core") or [] if SUPPORTING not in op]


def _list_supporting_operations(run: RunFiles) -> list[RecordedOperation]:
    """Includes those that the headline is about, since the checker may have proved the violation with others."""
    verdict = run.invalid_verdict or {}
    indices = {op.get("invoke_index") for op in verdict.get("core") or [] if SUPPORTING in op}
    fate = verdict.get("fate") or {}
    indices.update(event.get("invoke_index") for name in ("update", "first_wrong") if (event := fate.get(name)))
    indices.difference_update(operation.invocation.i for operation in list_counterexample_operations(run))
    return [operation for operation in run.operations if operation.invocation.i in indices]


def get_result(operation: RecordedOperation) -> Any:
    return operation.completion.value if operation.completion else None


def find_disputed_element(run: RunFiles) -> Any:
    """Returns the element of a list or set that the violation is about, or None. A shortened list may hide it."""
    verdict = run.invalid_verdict or {}
    if (value := (verdict.get("fate") or {}).get("value")) is not None:
        return None if isinstance(value, list) else value
    result = (verdict.get("first_impossible") or {}).get("result")
    if not isinstance(result, list):
        return None
    added = [op.get("value") for op in verdict.get("core") or [] if op.get("f") in {"add", "append"}]
    lacking = [element for element in added if element not in result]
    return lacking[0] if len(lacking) == 1 else None


def describe_list_difference(run: RunFiles, read: RecordedOperation) -> str:
    """Says how a list differs from the counterexample's other reads, such as "lacks 5". Returns "" for other values."""
    result = get_result(read)
    if read.invocation.f != "read" or not isinstance(result, list):
        return ""
    if (element := find_disputed_element(run)) is not None:
        name, count = abbreviate_value(element), result.count(element)
        if count > 1:
            return f"has {name} {count} times"
        return f"has {name}" if count else f"lacks {name}"
    for other in reversed(list_counterexample_operations(run)):
        is_same_read = (other.invocation.f, other.invocation.key) == ("read", read.invocation.key)
        if is_same_read and isinstance(other_result := get_result(other), list) and other_result != result:
            own = _omit_later_elements(run, result, other)
            return _compare_lists(own, _omit_later_elements(run, other_result, read))
    return ""


def _omit_later_elements(run: RunFiles, elements: list[Any], read: RecordedOperation) -> list[Any]:
    """Leaves out what `read` rightly lacks, because it was only added afterwards."""
    expected = set(map(repr, get_result(read)))
    later: set[str] = set()
    for operation in run.operations:
        request = operation.invocation
        is_same_key = (request.workload, request.key) == (read.invocation.workload, read.invocation.key)
        if is_same_key and request.f in {"add", "append"}:
            if operation.start_ns > read.last_event_ns:
                later.add(repr(request.value))
            else:
                expected.add(repr(request.value))
    later -= expected
    return [element for element in elements if repr(element) not in later]


def _compare_lists(own: list[Any], other: list[Any]) -> str:
    parts = []
    for verb, first, second in (("has", own, other), ("lacks", other, own)):
        shared = set(map(repr, second))
        if names := [abbreviate_value(element) for element in first if repr(element) not in shared]:
            if len(names) > MAX_NAMED_ELEMENTS:
                names[MAX_NAMED_ELEMENTS:] = [f"{len(names) - MAX_NAMED_ELEMENTS} more"]
            parts.append(f"{verb} {join_with_and(names)}")
    if parts:
        return ", but ".join(parts)
    for position, (element, other_element) in enumerate(zip(own, other, strict=False), start=1):
        if element != other_element:
            return f"has {abbreviate_value(element)} at position {position}"
    return ""


def find_wrong_response(run: RunFiles) -> RecordedOperation | None:
    """Returns None if no single response is the wrong one, as in a cycle of transactions."""
    verdict = run.invalid_verdict or {}
    if not get_anomaly_type(verdict.get("rule") or "").is_wrong_read or verdict.get("first_impossible"):
        return find_nonlinearizable_operation(run)
    readers = _list_core_indices(verdict)[:1]
    return next((operation for operation in run.operations if operation.invocation.i in readers), None)


def find_violating_operation(run: RunFiles) -> RecordedOperation | None:
    """Returns the operation to blame for a violation.

    This is the first operation that the checker could not linearize. If the checker named no such operation, it is the
    counterexample's operation that ended last.
    """
    last_to_end = max(list_counterexample_operations(run), key=lambda operation: operation.last_event_ns, default=None)
    return find_wrong_response(run) or last_to_end


def find_dependency_cycle(run: RunFiles) -> list[tuple[RecordedOperation, str]]:
    """Returns the cycle of transactions that the checker found, or [] if the counterexample is not a cycle.

    Each transaction is paired with the reason why it must come before the next one.
    """
    verdict = run.invalid_verdict or {}
    core_indices = _list_core_indices(verdict)
    operations_by_index = {operation.invocation.i: operation for operation in run.operations}
    if not core_indices or not operations_by_index.keys() >= set(core_indices):
        return []
    for anomaly in (verdict.get("anomalies") or {}).values():
        if [op.get("invoke_index") for op in anomaly.get("transactions") or []] == core_indices:
            edges = zip(core_indices, anomaly["cycle"], strict=True)
            return [(operations_by_index[index], edge["because"]) for index, edge in edges]
    return []


def list_linearized_prefix(verdict: dict[str, Any]) -> list[tuple[int | None, str]]:
    """Returns the longest valid order of operations that the checker found.

    Each element has the history index of an invocation, and the model's state after that operation.
    """
    steps = verdict.get("prefix") or []
    return [((step.get("op") or {}).get("invoke_index"), str(step.get("state"))) for step in steps]


def build_counterexample_table_rows(
    run: RunFiles, conflicting: Sequence[RecordedOperation] = ()
) -> list[CounterexampleRow]:
    """Returns one table row for each operation of the counterexample.

    The operations are taken from the history, and not from the checker's verdict. The verdict omits results that are
    not needed to prove the violation, but the table should show what the clients really saw.
    """
    support = _list_supporting_operations(run)
    if cycle := find_dependency_cycle(run):
        return [
            *(_build_cycle_row(number, *edge) for number, edge in enumerate(cycle, start=1)),
            *(_build_operation_row(operation, "", is_impossible=False) for operation in support),
        ]
    verdict = run.invalid_verdict or {}
    impossible_index = find_first_nonlinearizable_index(run)
    state_by_index = dict(list_linearized_prefix(verdict))
    rows = []
    operations = {each.invocation.i: each for each in (*list_counterexample_operations(run), *support, *conflicting)}
    for index, operation in sorted(operations.items()):
        if index == impossible_index:
            row = _build_operation_row(operation, _format_possible_states(verdict), is_impossible=True)
        else:
            state = _abbreviate_state(state_by_index.get(index, ""))
            row = _build_operation_row(operation, state, is_impossible=False)
        if ELLIPSIS in row.result and (difference := describe_list_difference(run, operation)):
            row = msgspec.structs.replace(row, result=f"{difference}: {row.result}")
        rows.append(msgspec.structs.replace(row, conflicting=operation in conflicting))
    return rows


def _build_cycle_row(number: int, transaction: RecordedOperation, ordering_reason: str) -> CounterexampleRow:
    row = _build_operation_row(transaction, "", is_impossible=False)
    return msgspec.structs.replace(row, operation=f"T{number}: {row.operation}", ordering_reason=ordering_reason)


def _build_operation_row(operation: RecordedOperation, states: str, *, is_impossible: bool) -> CounterexampleRow:
    worker, process = operation.invocation.worker, str(operation.invocation.process)
    return CounterexampleRow(
        index=operation.invocation.i,
        process=process,
        client=worker if worker >= 0 else None,
        operation=format_request(operation, 90),
        result=_format_completion(operation),
        type=operation.type,
        start_ms=operation.start_ns / MILLISECOND,
        end_ms=None if operation.end_ns is None else operation.end_ns / MILLISECOND,
        node=operation.node,
        states=states,
        impossible=is_impossible,
        attempts_summary=_summarize_retries(operation),
    )


def _summarize_retries(operation: RecordedOperation) -> str:
    if operation.attempt_count < 2:
        return ""
    return "asked " + ", ".join(f"{node}: {result}" for node, result in list_attempt_results(operation))


def _saw_possible_state(verdict: dict[str, Any]) -> bool:
    """The verdicts of 1.1 do not say it, so their texts are compared."""
    match verdict:
        case {"saw_possible_state": bool(saw)}:
            return saw
        case {"first_impossible": {"f": "cas", "type": "ok", "value": [expected, _]}, "possible_states": possible}:
            return format_value(expected) in possible
    return False


def _format_possible_states(verdict: dict[str, Any]) -> str:
    if _saw_possible_state(verdict):
        return ""
    names = [_abbreviate_state(str(state)) for state in verdict.get("possible_states") or []]
    if len(names) > MAX_LISTED_STATES:
        names[MAX_LISTED_STATES - 2 : -1] = [ELLIPSIS]
    states = " or ".join(names)
    if states and not verdict.get("possible_states_complete", True):
        states += " or others"
    return states


def _abbreviate_state(state: str) -> str:
    """Shortens the text of a long value, such as a list, by cutting out its middle.

    The end is kept, because two versions of such a value usually differ at the end.
    """
    if len(state) <= MAX_STATE_LENGTH:
        return state
    return f"{state[: MAX_STATE_LENGTH // 3]} {ELLIPSIS} {state[-MAX_STATE_LENGTH // 2 :]}"


def _format_completion(operation: RecordedOperation) -> str:
    completion, error_code = operation.completion, operation.error_code
    if completion is None:
        return "no response was recorded"
    if completion.type == "ok":
        if operation.has_result:
            return format_result(operation, 110)
        return "ok"
    if error_code == "cas-mismatch" and isinstance(completion.error, list) and len(completion.error) > 1:
        return f"refused: the value is {abbreviate_value(completion.error[1])}"
    label = "failed" if completion.type == "fail" else "unknown"
    if error_code:
        return f"{label} ({error_code})"
    return label


def describe_faults_and_leader_at_violation(run: RunFiles) -> list[ContextFact]:
    """Returns when the violation happened, which faults were active then, and which node was the leader."""
    interval_ns = _find_violation_interval_ns(run)
    if interval_ns is None:
        return []
    start_ns, end_ns = interval_ns
    facts = []
    if broken := run.broken_invariant:
        time_and_node = f"{broken.at_ns / SECOND:.3f} s"
        if broken.node:
            time_and_node += f", at {broken.node}"
        facts.append(ContextFact("Broken at", time_and_node))
    if active_faults := list_faults_active_at_violation(run):
        facts += [ContextFact("Active fault", _describe_active_fault(fault), fault.family) for fault in active_faults]
    else:
        facts.append(ContextFact("Active fault", _describe_last_ended_fault(run, start_ns)))
    for role, election in find_latest_election_per_node_group(run, end_ns).items():
        name = f"Leader of {role}" if role else "Leader"
        facts.append(ContextFact(name, _describe_leader(election, with_term=run.has_raft_events)))
    return facts


def list_faults_active_at_violation(run: RunFiles) -> list[RecordedFault]:
    interval_ns = _find_violation_interval_ns(run)
    if interval_ns is None:
        return []
    return [fault for fault in run.faults if fault.overlaps_interval(*interval_ns)]


def _find_violation_interval_ns(run: RunFiles) -> tuple[int, int] | None:
    """Returns when the violation happened, as (start, end), or None if that is unknown.

    This is the time span of the violating operation. An invariant breaks at a single instant, which is then both the
    start and the end.
    """
    if operation := find_violating_operation(run):
        return operation.start_ns, operation.last_event_ns
    if broken := run.broken_invariant:
        return broken.at_ns, broken.at_ns
    return None


def _describe_active_fault(fault: RecordedFault) -> str:
    period = f"{fault.start_ns / SECOND:.3f}"
    if fault.end_ns is not None:
        period += f" to {fault.end_ns / SECOND:.3f}"
    effect = "took effect" if fault.took_effect else "no evidence that it took effect"
    return f"{fault.display_name}: {format_fault_targets(fault)}, {period} s, {effect}"


def _describe_last_ended_fault(run: RunFiles, before_ns: int) -> str:
    ended = [(fault.end_ns, fault) for fault in run.faults if fault.end_ns is not None and fault.end_ns < before_ns]
    if not ended:
        return "none, and none before"
    end_ns, fault = max(ended, key=lambda pair: pair[0])
    gap_seconds = (before_ns - end_ns) / SECOND
    return f"none; the last one ended {gap_seconds:.2f} s earlier: {fault.display_name}, {format_fault_targets(fault)}"


def _describe_leader(election: NodeInterval, *, with_term: bool) -> str:
    if election.start_ns > 0:
        text = f"{election.node}, elected at {election.start_ns / SECOND:.3f} s"
    else:
        text = f"{election.node}, since the start"
    if with_term:
        text += f" in term {election.term}"
    return text
