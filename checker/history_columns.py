"""Stores a history as columns of integers, one row per operation, which compiled code can use directly.

A million operations take about 230 MB while they are being read; as `Op` objects they would take five times as much.
`History.operations` creates each `Op` on demand. `history.py` defines operations and how events are paired into them.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence

import msgspec
import numpy as np
import numpy.typing as npt

from .value_interning import Integers, ValueTable

OK_CODE, FAIL_CODE, INFO_CODE = 0, 1, 2
NEVER = 1 << 62
"""The event index that stands for the return of an operation that never returned. It exceeds all real indices."""
UNKNOWN = -1
"""Stands for an index, a time or a line that is not known."""
NAMED_PROCESS_BASE = -NEVER
"""The base for storing process names in the integer column `process`.

A name is stored as this number minus the name's ID in the `ValueTable`. Process numbers are greater than this number.
"""


class Columns(msgspec.Struct, kw_only=True, eq=False):
    """Stores a history as parallel integer arrays, with one entry per operation, in order of invocation.

    Each array is named after an attribute of `Op`. The attributes are encoded as follows:

    - `process`: the process number, or a negative code for a process name (see `NAMED_PROCESS_BASE`).
    - `f`: an index into the list `names`.
    - `type`: OK_CODE, FAIL_CODE or INFO_CODE.
    - `invoked`, `returned`: the event's position in the history, or NEVER if the operation never returned.
    - Event indices, times (in nanoseconds) and line numbers: the number itself, or UNKNOWN if it was not recorded.
    - All other attributes, such as `key` and `result`: an index into the table `values`, in which 0 means None.

    An optional array, such as `node`, is None if no operation has that attribute.
    """

    names: list[str]
    values: ValueTable
    process: Integers
    f: Integers
    key: Integers
    value: Integers
    result: Integers
    error: Integers
    type: npt.NDArray[np.int8]
    invoked: Integers
    returned: Integers
    invoke_index: Integers
    return_index: Integers
    invoke_time: Integers
    return_time: Integers
    line: Integers
    node: Integers | None = None
    op: Integers | None = None
    workload: Integers | None = None
    fields: Integers | None = None
    result_fields: Integers | None = None

    def __len__(self) -> int:
        return len(self.process)

    def take(self, rows: Integers | npt.NDArray[np.bool_]) -> Columns:
        """Returns the rows selected by an index array or a mask. The result shares `names` and `values` with self."""
        arrays = {name: column[rows] for name, column in self.arrays().items() if column is not None}
        return Columns(names=self.names, values=self.values, **arrays)  # type: ignore[arg-type]

    def arrays(self) -> dict[str, Integers | None]:
        """Returns the columns by name."""
        return {name: getattr(self, name) for name in FIELDS}

    def decode_process(self, number: int) -> int | str:
        """Returns the number or name of the process that an entry of the `process` column stands for."""
        if number > NAMED_PROCESS_BASE:
            return number
        name: int | str = self.values[NAMED_PROCESS_BASE - number]
        return name

    def function_code(self, name: str) -> int:
        """Returns the number that stands for a function in the `f` column, or -1 if no operation has that function."""
        if name not in self.names:
            return -1
        return self.names.index(name)


FIELDS = tuple(name for name in Columns.__struct_fields__ if name not in {"names", "values"})
"""The names of the columns, in the order in which they appear in a row."""
EXTRA_FIELDS = ("fields", "result_fields")
OPTIONAL_FIELDS = ("node", "op", "workload", *EXTRA_FIELDS)


def list_distinct_codes(codes: Integers) -> list[int]:
    """Returns the codes of functions or values that occur in a column, in order. It is faster than `np.unique`."""
    distinct: list[int] = np.flatnonzero(np.bincount(codes)).tolist()
    return distinct


def decode_optional_int(number: int) -> int | None:
    if number == UNKNOWN:
        return None
    return number


def pack_integers(numbers: Sequence[int | None]) -> Integers:
    """Is several times as fast as `np.array`. Raises `struct.error` for None, and for a number beyond 64 bits."""
    return np.frombuffer(struct.Struct(f"{len(numbers)}q").pack(*numbers), dtype=np.int64)
