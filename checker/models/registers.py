"""Models a register: a single value with read, write, compare-and-set and delete."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from ..history import FAIL, OK, History, Op, freeze
from ..history_columns import FAIL_CODE, OK_CODE, Columns
from ..value_interning import NONE_CODE, Flags, thaw
from .base import NO_STATE, NOTHING, Assignment, BuiltInModel, Effect, State, format_frozen_value
from .micro_operations import APPENDS, READS, WRITES, find_transaction_format_error
from .revisions.etcd import to_register_operations
from .user_model_validation import is_builtin_model

_CAS_MISMATCH = "cas-mismatch"
_UNUSED_CODE = -2
"""An ID that no value has. It stands in for a value that never occurs in the history, so that nothing matches it."""


class Register(BuiltInModel):
    """A single value with read, write, cas (whose value is [expected, new]) and delete (which sets it to nil).

    A cas that fails with the error ["cas-mismatch", actual] counts as a read of the value `actual`. Other failures are
    ignored, as in Knossos and Porcupine.

    The state is the tuple (value,). A bare value would not work for nil, because `step` returns None to mean "illegal".
    """

    name = "register"
    functions = frozenset({"read", "write", "cas", "delete"})
    init: State = (None,)

    def parse_initial_value(self, init: Any) -> State | None:
        return (freeze(init),)

    def readonly(self, op: Op) -> bool:
        same = op.f == "cas" and freeze(op.value[0]) == freeze(op.value[1])
        return same or op.type == FAIL or super().readonly(op)

    def blind(self, op: Op) -> bool:
        return op.f in {"write", "put", "delete"}

    def effect(self, op: Op) -> Effect | None:
        """Returns the value that the register must hold before the operation, and the value that it holds afterwards.

        Returns None if the operation says nothing about the register (an indeterminate read, for example), or if it is
        illegal for every value.
        """
        if op.f in {"read", "get"}:
            if op.type != OK:
                return None
            return Effect((freeze(op.result),), NOTHING)
        if op.f in {"write", "put"}:
            return Effect(NOTHING, (freeze(op.value),))
        if op.f == "delete":
            return Effect(NOTHING, (None,))
        expected, new = op.value
        if op.type != FAIL:
            return Effect((freeze(expected),), (freeze(new),))
        if not self.observes(op):
            return None
        # A failed cas that reports the value it found acts as a read of that value. If the value is the expected one,
        # the cas should have succeeded, so the failure is impossible.
        actual = freeze(op.error[1])
        if actual == freeze(expected):
            return None
        return Effect((actual,), NOTHING)

    def assignment(self, columns: Columns) -> Assignment | None:
        """Returns arrays that give, for each operation, the value that it must find and the value that it writes.

        For example, cas(1, 2) must find 1 and writes 2. The arrays store each value as its index in `columns.values`.
        """
        values = columns.values
        first_of_pair, second_of_pair = values.element_codes()
        is_read = columns.f == columns.function_code("read")
        is_write = columns.f == columns.function_code("write")
        is_delete = columns.f == columns.function_code("delete")
        is_cas = columns.f == columns.function_code("cas")
        is_failed = columns.type == FAIL_CODE
        error_tags = first_of_pair[columns.error]
        mismatch_code = values.find_code(_CAS_MISMATCH) or _UNUSED_CODE
        is_mismatch = is_failed & is_cas & (error_tags >= 0) & (error_tags == mismatch_code)
        expected = np.where(is_cas, first_of_pair[columns.value], columns.result)
        actual = np.where(is_mismatch, second_of_pair[columns.error], expected)
        # A cas that reports a mismatch although it found the expected value is always illegal. The arrays built here
        # cannot express that. So return None if the history has such a cas, and the checker will fall back to the
        # model's slower methods.
        is_contradictory = is_mismatch & (actual == expected)
        if is_contradictory.any() or not (is_read | is_write | is_delete | is_cas).all():
            return None
        initial = values.find_code(thaw(self.init[0]))
        if initial is None:
            # Each value is encoded as its index in `values`. The initial value is not in that list, so encode it as the
            # first unused index.
            initial = len(values)
        written = np.where(is_cas, second_of_pair[columns.value], np.where(is_write, columns.value, NONE_CODE))
        return Assignment(
            requires=np.where(is_write | is_delete, NO_STATE, actual),
            produces=np.where(is_read | is_failed, NO_STATE, written),
            matters=np.where(is_failed, is_mismatch, ~is_read | (columns.type == OK_CODE)),
            initial=initial,
            states=len(values) + 1,
        )

    def suits(self, history: History) -> bool:
        """Returns whether a register is a good guess for the history's model.

        The answer is no if the history has transactions. It is also no if clients write single values but read back
        collections, because that suggests a set or a list.
        """
        has_read_collection = False
        for op in history:
            if op.value and _is_collection(op.value) and _is_transaction(op.value):
                return False
            written = [op.value]
            if op.f == "cas" and isinstance(op.value, list | tuple):
                written = list(op.value[1:])
            if op.f == "append" or any(map(_is_collection, written)):
                return True
            if op.type == OK and op.f in {"read", "get"} and op.result is not None:
                if not _is_collection(op.result):
                    return True
                has_read_collection = True
        return not has_read_collection

    def unfolded(self, op: Op, operations: Sequence[Op]) -> Sequence[Op] | None:
        """Translates a request recorded by etcd's robustness tests into register operations."""
        return to_register_operations(op, self.name)

    def describe(self, state: State) -> str:
        return format_frozen_value(state[0])

    def observes(self, op: Op) -> bool:
        """Returns whether a failed operation still reveals the register's value.

        Only a cas with the error ["cas-mismatch", actual] does: it found the value `actual`.
        """
        return (
            op.f == "cas" and isinstance(op.error, list | tuple) and len(op.error) == 2 and op.error[0] == _CAS_MISMATCH
        )

    def doubtful(self, columns: Columns) -> Flags:
        """Returns a boolean array that marks the operations that may be malformed. Only these are validated.

        Two kinds of cas are marked:
        - A cas whose value is not [expected, new].
        - A cas that returned false, if the model is user-defined. For a built-in model, the checker converts such a cas
          to `fail`, but a user-defined model would wrongly apply it.
        """
        first_of_pair, _ = columns.values.element_codes()
        is_malformed = first_of_pair[columns.value] < 0
        if not is_builtin_model(self):
            is_malformed |= columns.result == (columns.values.find_code(False) or _UNUSED_CODE)
        is_suspect: Flags = (columns.f == columns.function_code("cas")) & is_malformed
        return is_suspect

    def refuses(self, op: Op) -> str:
        if op.f == "cas" and not (isinstance(op.value, list | tuple) and len(op.value) == 2):
            return f"the value of a cas must be [expected, new], this is {op.value!r}"
        # Some clients record a failed cas as `ok` with the result false. The checker corrects this only for built-in
        # models. A user-defined model would wrongly apply the cas, so ask the user to record it as `fail`.
        if op.f == "cas" and op.type == OK and op.result is False and not is_builtin_model(self):
            return "it returned false, so it changed nothing: record its type as fail"
        return ""


def _is_collection(value: Any) -> bool:
    return isinstance(value, list | tuple | set | frozenset | Mapping)


def _is_transaction(value: Any) -> bool:
    return not find_transaction_format_error(value, READS | WRITES | APPENDS, "")
