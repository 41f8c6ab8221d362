"""Registers: one value that is read, written, compared and set."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from ..columns import FAIL_CODE, OK_CODE, Columns
from ..history import FAIL, OK, History, Op, freeze
from ..values import Flags, thaw
from .base import NO_STATE, NOTHING, Assignment, BuiltInModel, Effect, State, show
from .etcd import to_register_operations
from .micro_operations import APPENDS, READS, WRITES, transaction_format_error
from .user_model_guard import is_builtin_model


class Register(BuiltInModel):
    """One value: read, write, cas (value: [expected, new]) and delete (leaves None).

    A cas that was refused with error ["cas-mismatch", actual] is an observation of `actual`. A refusal that names no value
    is passed over, as in Knossos and Porcupine. States are tuples of one frozen value, since None is a value, too.
    """

    name, functions = "register", frozenset({"read", "write", "cas", "delete"})
    init: State = (None,)

    def parse_initial_value(self, init: Any) -> State | None:
        return (freeze(init),)

    def readonly(self, op: Op) -> bool:
        same = op.f == "cas" and freeze(op.value[0]) == freeze(op.value[1])
        return same or op.type == FAIL or super().readonly(op)

    def blind(self, op: Op) -> bool:
        return op.f in {"write", "put", "delete"}

    def effect(self, op: Op) -> Effect | None:
        """Every operation but an unanswered read, and a refusal that names no other value than the expected one."""
        if op.f in {"read", "get"}:
            return Effect((freeze(op.result),), NOTHING) if op.type == OK else None
        if op.f in {"write", "put"}:
            return Effect(NOTHING, (freeze(op.value),))
        if op.f == "delete":
            return Effect(NOTHING, (None,))
        expected, new = op.value
        if op.type == FAIL:
            actual = freeze(op.error[1]) if self.observes(op) else freeze(expected)
            return None if actual == freeze(expected) else Effect((actual,), NOTHING)
        return Effect((freeze(expected),), (freeze(new),))

    def assignment(self, columns: Columns) -> Assignment | None:
        """The codes of values are the numbers of states."""
        values = columns.values
        expected, new = values.element_codes()
        read, write, delete, cas = (
            columns.f == columns.function_code(name) for name in ("read", "write", "delete", "cas")
        )
        failed = columns.type == FAIL_CODE
        marks, met = expected[columns.error], new[columns.error]
        observed = failed & cas & (marks >= 0) & (marks == (values.find_code("cas-mismatch") or -2))
        asked = np.where(cas, expected[columns.value], columns.result)
        actual = np.where(observed, met, asked)
        contradicts = observed & (actual == asked)
        if contradicts.any() or not (read | write | delete | cas).all():
            return None
        initial = values.find_code(thaw(self.init[0]))
        produced = np.where(cas, new[columns.value], np.where(write, columns.value, 0))
        return Assignment(
            requires=np.where(write | delete, NO_STATE, actual),
            produces=np.where(read | failed, NO_STATE, produced),
            matters=np.where(failed, observed, ~read | (columns.type == OK_CODE)),
            initial=len(values) if initial is None else initial,
            states=len(values) + 1,
        )

    def suits(self, history: History) -> bool:
        """Reads give what was written: not lists, sets or maps where each write brought a single value; and writes are no transactions."""
        gathered = False
        for op in history:
            if (
                op.value
                and _holds_more(op.value)
                and not transaction_format_error(op.value, READS | WRITES | APPENDS, "")
            ):
                return False
            brought = op.value[1:] if op.f == "cas" and isinstance(op.value, list | tuple) else [op.value]
            if op.f == "append" or any(map(_holds_more, brought)):
                return True
            if op.type == OK and op.f in {"read", "get"} and op.result is not None:
                if not _holds_more(op.result):
                    return True
                gathered = True
        return not gathered

    def unfolded(self, op: Op, operations: Sequence[Op]) -> Sequence[Op] | None:
        return to_register_operations(op, self.name)

    def describe(self, state: State) -> str:
        return show(state[0])

    def observes(self, op: Op) -> bool:
        """A refused cas that says which value it met."""
        return (
            op.f == "cas"
            and isinstance(op.error, list | tuple)
            and len(op.error) == 2
            and op.error[0] == "cas-mismatch"
        )

    def doubtful(self, columns: Columns) -> Flags:
        """Selects each cas whose value is not a list of two, or that returned false to a user's subclass."""
        expected, _ = columns.values.element_codes()
        is_malformed = expected[columns.value] < 0
        if not is_builtin_model(self):
            is_malformed |= columns.result == (columns.values.find_code(False) or -1)
        wrong: Flags = (columns.f == columns.function_code("cas")) & is_malformed
        return wrong

    def refuses(self, op: Op) -> str:
        if op.f == "cas" and not (isinstance(op.value, list | tuple) and len(op.value) == 2):
            return f"the value of a cas must be [expected, new], this is {op.value!r}"
        # Only the built-in models get their results interpreted. A subclass would count this cas as a success.
        if op.f == "cas" and op.type == OK and op.result is False and not is_builtin_model(self):
            return "it returned false, so it changed nothing: record its type as fail"
        return ""


def _holds_more(value: Any) -> bool:
    return isinstance(value, list | tuple | set | frozenset | Mapping)
