"""Defines `Model`, the sequential specification that a history is checked against.

A model deals only with states and operations. It knows nothing about time, concurrency or the search. States are
hashable and immutable.

To write your own model, subclass `Model` and define `init`, `step` and `functions`. All other members are optional.
Some of them, such as `readonly`, are hints that speed up the search, and must agree with `step`.

A failed operation had no effect, and is normally ignored. The exception is an error that reveals the exact state. For
example, a failed cas may report the value that it found, and a failed dequeue may report an empty queue. A lock's
"busy" error is not exact enough, because it does not say who holds the lock.
"""

from __future__ import annotations

import enum
from collections.abc import Hashable, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, ClassVar, NamedTuple, TypeAlias

import msgspec
import numpy as np

from ..budget import BudgetMeter
from ..history import FAIL, ColumnarOperations, History, HistoryError, Op, freeze, renumber_ops_for_selected_rows
from ..history_columns import Columns
from ..questions import InputError
from ..value_interning import Flags, Integers, Shape
from ..verdict import Verdict

State: TypeAlias = Any
"""A hashable, immutable value. Only its model knows its type."""
NOTHING = object()
"""In an `Effect`, means that the operation is legal in every state, or that it leaves the state unchanged."""
NO_STATE = -1
"""Stands for `NOTHING` in an `Assignment`."""


class Start(enum.Enum):
    """Marks an initial value as unknown. The checker then accepts any initial value that makes the history valid."""

    UNKNOWN = "unknown"


class Effect(NamedTuple):
    """Describes an operation by the state that it requires and the state that it produces.

    `NOTHING` means "any state" in `requires`, and "no change" in `produces`. For example:

    - A cas from a to b is (a, b).
    - A read of v is (v, NOTHING).
    - A write of v is (NOTHING, v).

    An operation that can be described this way is said to be in *assignment form*. An increment cannot, because it has
    no fixed pair of states.
    """

    requires: Any
    produces: Any


class Assignment(NamedTuple):
    """Arrays that give, for each operation, the state that it needs to find and the state that it leaves behind.

    For example, a cas from a to b requires a and produces b. Each state is encoded as a number. `NO_STATE` means "any
    state" in `requires`, and "no change" in `produces`.
    """

    requires: Integers
    produces: Integers
    # False for operations that the check can ignore, such as a failed write.
    matters: Flags
    # The number that encodes the initial state.
    initial: int
    # The number of distinct encoded states.
    states: int


class ModelError(InputError):
    """Raised for an unknown or faulty model, or for an initial value that does not fit the model."""


class Model:
    """A sequential specification: defines which responses a single correct machine can give.

    The method `step` applies one operation to a state. The checker assumes that two operations behave alike if they
    have the same `f`, `value`, `type` and `result`. It notices if the `step` of a user's model reads more, such as the
    process. A built-in model returns such data from `identity`.

    An operation of type `info` has no result and may not have happened. `step` should treat it as if it did happen.
    """

    name: str = ""
    functions: frozenset[str] = frozenset()
    options: frozenset[str] = frozenset()
    """The keyword arguments that `make_model` may pass to the constructor."""
    fields: frozenset[str] = frozenset()
    """The names in `op.fields` and `op.result_fields` that the model uses."""
    aliases: ClassVar[Mapping[str, str]] = {}
    """Maps the function names that other tools use in their histories to this model's functions."""
    unfolds: frozenset[str] = frozenset()
    """The composite functions, which `unfolded` expands into several operations."""
    defaults: ClassVar[Mapping[str, Any]] = {}
    """Maps a function alias to its default argument. For example, `increment` without an argument adds 1."""
    nil_results: Mapping[str, Any] = MappingProxyType({})
    """Maps a function to the result that nil stands for. For example, a counter that does not exist yet is 0."""
    meanings: Mapping[str, str] = MappingProxyType({})
    """The choices made with `--meaning`; see `make_model`."""
    any_start: bool = False
    """True if the model accepts any initial value that explains the history, unless the user specifies one."""
    waits: bool = False
    """True if the verdict must wait for the end of the history, because a valid history may look invalid midway."""
    init: State = None

    def step(self, state: State, op: Op) -> State | None:
        """Returns the state after the operation, or None if the operation's result is illegal in `state`."""
        raise NotImplementedError

    def partition(self, op: Op) -> Hashable:
        """Returns the object that the operation acts on.

        Each object is checked separately, because linearizability is local (Herlihy & Wing 1990, theorem 1).
        """
        return op.key

    def describe(self, state: State) -> str:
        """Formats a state for explanations."""
        return repr(state)

    def readonly(self, op: Op) -> bool:
        """Returns whether the operation never changes the state.

        This is an optional hint for the search. Return True only if `step(state, op)` is `state` or None for *every*
        state.
        """
        return False

    def blind(self, op: Op) -> bool:
        """Returns whether the operation overwrites the state without looking at it, as a plain write does.

        This is an optional hint for the search. Return True only if `step(state, op)` is the same for every state, and
        is never None.
        """
        return False

    def effect(self, op: Op) -> Effect | None:
        """Returns the state that the operation requires and the state that it produces, such as (a, b) for a cas.

        Returns None if no single pair of states describes the operation, as with an increment.
        """
        return None

    def assignment(self, columns: Columns) -> Assignment | None:
        """Returns arrays with the state that each operation requires, and the state that it produces.

        This optional method is a faster form of `effect`, which gives those two states for a single operation. Returns
        None if `effect` would return None for any operation.

        If a subclass overrides `effect` or `observes`, it should override this method too. Otherwise the checker skips
        this method, because the inherited code could be wrong for the subclass.
        """
        return None

    def identity(self, op: Op) -> Hashable:
        """Returns extra data that `step` depends on besides the operation's function, value, type and result, or None.

        For example, a lock model returns the client that acquires or releases the lock.
        """
        return None

    def observes(self, op: Op) -> bool:
        """Returns whether a failed operation still reveals something about the state.

        For example, the error of a failed cas may report the value that the cas found. A failed operation is passed to
        `step` only if this method returns True.
        """
        return False

    def judge(self, history: History, meter: BudgetMeter) -> Verdict | None:
        """Checks the whole history with the model's own algorithm, as the transaction models do.

        Returns None to have each object checked for linearizability instead.
        """
        return None

    def narrowed(self, operations: Sequence[Op]) -> Model:
        """Returns a model that is specialized for these operations, to speed up the search. The default is `self`.

        The specialized model has fewer states, but must accept exactly the same orders of these operations.
        """
        return self

    def prepared(self, history: History) -> Model:
        """Lets the model look at the whole history before the check starts, and returns the model to check with.

        For example, a transaction model uses this to work out which keys can be checked separately (see `partition`).
        """
        return self

    def unfolded(self, op: Op, operations: Sequence[Op]) -> Sequence[Op] | None:
        """Splits an operation into a sequence of simpler ones. For example, draining a queue becomes several dequeues.

        Returns None if the operation needs no splitting. `operations` is the whole history, with its functions already
        renamed to this model's names.
        """
        return None

    def suits(self, history: History) -> bool:
        """Returns whether the history's responses look typical of this model.

        The checker uses this only to guess a model when the user has not named one.
        """
        return True

    def remarks(self, history: History) -> list[str]:
        """Returns warnings to print with the verdict, for example about an initial value that no operation uses."""
        return []

    def refuses(self, op: Op) -> str:
        """Returns an error message if `step` cannot handle the operation's value or result, else an empty string."""
        return ""

    def doubtful(self, columns: Columns) -> Flags | None:
        """Returns a boolean array that marks the operations that might be malformed.

        This optional method speeds up validation, because the checker skips the unmarked operations. So it must mark
        every operation that the method `refuses` would reject. If it returns None, the checker validates all
        operations.
        """
        return None


class BuiltInModel(Model):
    """Base class of most built-in models. It has the constructor that `make_model` calls, and common defaults."""

    expected_init: str = ""
    """Describes the valid initial values, for error messages."""
    fixed_init_reason: str = ""
    """If not empty, the model takes no initial value, and this text explains why."""

    def __init__(self, init: Any = None, name: str = "") -> None:
        self.name = name or self.name
        if init is None:
            return
        if self.fixed_init_reason:
            raise ModelError(f"model {self.name} takes no initial value: {self.fixed_init_reason}")
        state = self.parse_initial_value(init)
        if state is None:
            raise ModelError(f"the initial value of model {self.name} must be {self.expected_init}, not {init!r}")
        self.init = state

    def parse_initial_value(self, init: Any) -> State | None:
        """Converts the user's initial value to a state. Returns None if the value does not fit the model."""
        if isinstance(init, list | tuple):
            return freeze(init)
        return None

    def step(self, state: State, op: Op) -> State | None:
        """Returns the state after the operation, or None if the operation is illegal in this state.

        This default uses `effect`, which says which state the operation requires and which it produces.
        """
        effect = self.effect(op)
        if effect is None:
            if op.type == FAIL:
                return None
            return state
        if effect.requires is not NOTHING and effect.requires != state:
            return None
        if effect.produces is NOTHING:
            return state
        return effect.produces

    def readonly(self, op: Op) -> bool:
        return op.f in {"read", "get"}

    def describe(self, state: State) -> str:
        return format_frozen_value(state)


def needs_whole_history(model: type[Model]) -> bool:
    """Returns whether the model must see the whole history before it can check any single object."""
    return model.judge is not Model.judge or model.prepared is not Model.prepared


def validate_operations(history: Iterable[Op], model: Model) -> None:
    """Raises `HistoryError` for the first operation whose function, value or result the model does not accept."""
    operations = history
    if isinstance(history, History):
        operations = _select_suspect_operations(history, model)
    for op in operations:
        if op.f not in model.functions:
            expected = ", ".join(sorted(model.functions))
            error = f"model {model.name} does not know the function {op.f!r}, expected one of {expected}"
        else:
            error = model.refuses(op)
        if error:
            raise HistoryError(f"{op.f} of process {op.process}: {error}", op.line)


def _select_suspect_operations(history: History, model: Model) -> Iterable[Op]:
    """Returns, in order, the operations that may be malformed for this model and therefore need to be validated.

    If the history is stored as arrays, this avoids creating an `Op` object for each of the other operations.
    """
    operations = history.operations
    if not isinstance(operations, ColumnarOperations):
        return history
    columns = history.columns
    is_suspect = np.array([name not in model.functions for name in columns.names], np.bool_)[columns.f]
    if type(model).refuses is not Model.refuses:
        if not can_use_fast_path_method(type(model), "doubtful", {"refuses"}):
            return history
        may_be_rejected = model.doubtful(columns)
        if may_be_rejected is None:
            return history
        is_suspect |= may_be_rejected
    rows = np.flatnonzero(is_suspect)
    return ColumnarOperations(columns.take(rows), renumber_ops_for_selected_rows(history.kept, rows))


def can_use_fast_path_method(model: type[Model], method_name: str, dependencies: set[str]) -> bool:
    """Returns whether the model has the optimized method `method_name`, and that method is safe to use.

    An optimized method duplicates the logic of the ordinary methods named in `dependencies`. It is unsafe if a subclass
    inherits it but overrides one of those methods, such as `step`, because the two may then disagree.
    """
    for cls in model.__mro__:
        if method_name in vars(cls):
            return cls is not Model
        if vars(cls).keys() & dependencies:
            return False
    return False


def is_integer(value: Any) -> bool:
    """Returns whether the value is an int and not a bool."""
    return isinstance(value, int) and not isinstance(value, bool)


def format_frozen_value(value: Hashable) -> str:
    """Formats a hashable value for messages: strings in quotes, None as nil, maps as {a: 10}, and sets as #{1 2}."""
    if value is None:
        return "nil"
    if isinstance(value, str):
        return msgspec.json.encode(value).decode()
    if isinstance(value, tuple) and value and isinstance(value[0], Shape):
        if value[0] is Shape.SET:
            return "#{" + " ".join(format_frozen_value(item) for item in value[1]) + "}"
        return "{" + ", ".join(f"{_format_map_key(key)}: {format_frozen_value(item)}" for key, item in value[1]) + "}"
    if isinstance(value, tuple):
        return "[" + " ".join(format_frozen_value(item) for item in value) + "]"
    return getattr(value, "value", None) or repr(value)


def _format_map_key(key: Hashable) -> str:
    """Formats a map key for a message.

    A string such as "name" is printed without quotes. A string such as "1" keeps them, so that it does not look like
    the number 1.
    """
    if isinstance(key, str) and key.removeprefix(":").isidentifier():
        return key
    return format_frozen_value(key)
