"""Parses a history of the model `versioned` in one pass, without keeping its `Op` objects."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable

import msgspec

from ...history import FAIL, INFO, OK, ColumnarOperations, History, Op
from ...history_columns import FAIL_CODE, INFO_CODE, NEVER
from ...ignored_input import Ignored, IgnoredKind
from .version_fields import READS, VERSION_NAMES, CallOutcome, ParsedPayload, VersionedCall, VersionLayout

_UNCLEAR_FAILURES = "failed operations that name no broken condition"
_ERRONEOUS_READS = "reads that report an error"


class ParsedOp(msgspec.Struct, gc=False):
    """What the model needs of an `Op`."""

    f: str
    key: Hashable
    type: str
    invoked: int
    returned: int | None
    call: VersionedCall


class ParsedHistory:
    """In `operations` and `history`, types match the responses. For example, the result "ErrMaybe" means `info`."""

    def __init__(self, history: History, layout: VersionLayout) -> None:
        self.layout = layout
        self.operations: list[ParsedOp] = []
        self._other_version_names = layout.names.intersection(VERSION_NAMES) - {layout.version_name}
        self._lines_by_result: dict[str, list[int | None]] = defaultdict(list)
        self._lines_by_field: dict[str, list[int | None]] = defaultdict(list)
        retyped: dict[int, Op] = {}
        may_ignore_any = self._other_version_names or layout.reads_have_store_revision or layout.ignores_plain_results()
        applied = CallOutcome.APPLIED
        for row, op in enumerate(history):
            request, response = layout.parse_request(op), layout.parse_response(op)
            call = layout.build_call(op, request, response)
            if call.outcome is not applied or may_ignore_any or request.unused or response.unused:
                self._note_ignored_result(op, call)
                self._note_ignored_fields(op, call, request, response)
                if (typed := _with_implied_type(op, call)) is not op:
                    op = retyped[row] = typed
            self.operations.append(ParsedOp(op.f, op.key, op.type, op.invoked, op.returned, call))
        self.history = _replace_operations(history, retyped)

    def list_ignored_input(self) -> list[Ignored]:
        """Returns notes that tell the user which results, failures and fields of the history were not checked."""
        results = sorted(
            self._lines_by_result.items(), key=lambda item: (item[0] in {_UNCLEAR_FAILURES, _ERRONEOUS_READS}, item[0])
        )
        return [
            *(Ignored(IgnoredKind.RESULT, name, len(lines), lines[0]) for name, lines in results),
            *(Ignored(IgnoredKind.FIELD, name, len(lines), lines[0]) for name, lines in self._lines_by_field.items()),
        ]

    def _note_ignored_result(self, op: Op, call: VersionedCall) -> None:
        if self.layout.ignores_plain_results() and self.layout.get_informative_result(op) is not None:
            self._lines_by_result[op.f].append(op.line)
        if is_refused_without_condition(call) or (call.outcome is CallOutcome.FAILED and call.conditions):
            self._lines_by_result[_UNCLEAR_FAILURES].append(op.line)
        if op.type == OK and op.f in READS and call.outcome is CallOutcome.UNKNOWN:
            self._lines_by_result[_ERRONEOUS_READS].append(op.line)

    def _note_ignored_fields(
        self, op: Op, call: VersionedCall, request: ParsedPayload, response: ParsedPayload
    ) -> None:
        layout = self.layout
        parts = request.parts | response.parts
        names = {*map(str, request.unused), *map(str, response.unused), *self._other_version_names.intersection(parts)}
        if layout.version_name in parts:
            expected = {None, *(test.version for test in call.conditions)}
            is_unexpected = call.outcome is not CallOutcome.APPLIED and layout.reported_version(op) not in expected
            if is_unexpected or layout.ignores_response_version(op):
                names.add(layout.version_name)
        for name in sorted(names):
            self._lines_by_field[name].append(op.line)


def is_refused_without_condition(call: VersionedCall) -> bool:
    """Returns whether the store reported a failed precondition for a request that has none, such as a plain put."""
    return not call.conditions and call.outcome is CallOutcome.REFUSED


def _with_implied_type(op: Op, call: VersionedCall) -> Op:
    if call.outcome is CallOutcome.UNKNOWN:
        return msgspec.structs.replace(op, type=INFO, result=None, returned=None)
    if op.type == FAIL or call.outcome is CallOutcome.APPLIED:
        return op
    return msgspec.structs.replace(op, type=FAIL, error=call.outcome)


def _replace_operations(history: History, retyped: dict[int, Op]) -> History:
    if not isinstance(history.operations, ColumnarOperations):
        return History(retyped.get(row, op) for row, op in enumerate(history))
    types, returned = history.columns.type.copy(), history.columns.returned.copy()
    info_rows = [row for row, op in retyped.items() if op.type == INFO]
    types[list(retyped)] = FAIL_CODE
    types[info_rows] = INFO_CODE
    returned[info_rows] = NEVER
    columns = msgspec.structs.replace(history.columns, type=types, returned=returned)
    return History.of_columns(columns, {**history.kept, **retyped})
