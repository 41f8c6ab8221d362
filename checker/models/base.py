"""What every model declares: states, steps, and the declarations that make checks faster.

A model knows states and operations; it knows nothing of time, concurrent processes, or search. States are
hashable and never change. To write your own model, subclass `Model` with `init`, `step` and the names of its functions. The
other declarations only make checks faster, and tests compare each of them with `step`.

A failed operation did nothing and says nothing about the state, unless its error names what it saw: a refused cas that names the value,
a dequeue that found the queue empty. A lock's "busy" does not say who held it, so it is a plain failure.
"""

from __future__ import annotations

import enum
from collections.abc import Hashable, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, ClassVar, NamedTuple, TypeAlias

import msgspec
import numpy as np

from ..budget import BudgetMeter
from ..columns import Columns
from ..history import FAIL, ColumnarOperations, History, HistoryError, Op, freeze
from ..values import Flags, Integers, Shape
from ..verdict import Verdict

State: TypeAlias = Any
"""A hashable value that never changes; of which type only its model knows."""
NOTHING = object()
"""In an `Effect`: the operation asks for no state, or leaves the state as it is."""


class Start(enum.Enum):
    """An initial value that nobody knows: the history is valid if any explains it."""

    UNKNOWN = "unknown"


class Effect(NamedTuple):
    """The assignment form of an operation: it asks for one state (or `NOTHING`) and leaves one (or `NOTHING`).

    read v is (v, NOTHING), write v is (NOTHING, v), cas from a to b is (a, b).
    """

    requires: Any
    produces: Any


class Assignment(NamedTuple):
    """The effects of whole columns of operations, shape (n,): numbers of states, NO_STATE for `NOTHING`.

    `matters` is False for operations that are in no order: failures that observed nothing. `initial` is the number of the
    initial state, `states` how many numbers there are.
    """

    requires: Integers
    produces: Integers
    matters: Flags
    initial: int
    states: int


NO_STATE = -1


class ModelError(ValueError):
    """A model, or an initial value for it, that does not exist; the message names those that do."""


class Model:
    """What a model answers. `step` may look at an operation's f, value, type and result, and at what `identity` names.

    An operation whose type is `info` has no answer: `step` gives the state after it *if* it took effect.
    """

    name: str = ""
    functions: frozenset[str] = frozenset()
    options: frozenset[str] = frozenset()
    fields: frozenset[str] = frozenset()  # the names in `op.fields` and `op.result_fields` that the model uses
    aliases: ClassVar[Mapping[str, str]] = {}  # other names of functions, as histories of other tools have them
    unfolds: frozenset[str] = frozenset()  # functions that stand for several operations (`unfolded`)
    defaults: ClassVar[Mapping[str, Any]] = {}  # for some aliases, the argument of a call that has none
    meanings: Mapping[str, str] = MappingProxyType({})  # the choices of `--meaning`; see `make_model`
    any_start: bool = False  # without an initial value any that explains the history will do
    waits: bool = False  # a history can be valid although it looks invalid before its end
    init: State = None

    def step(self, state: State, op: Op) -> State | None:
        """The state after the operation, or None if no machine in this state could have answered so."""
        raise NotImplementedError

    def partition(self, op: Op) -> Hashable:
        """The object that the operation acts on: each is checked by itself (locality: Herlihy & Wing 1990, theorem 1)."""
        return op.key

    def describe(self, state: State) -> str:
        """The state in words."""
        return repr(state)

    def readonly(self, op: Op) -> bool:
        """True only if `step(state, op)` is `state` or None for *every* state."""
        return False

    def blind(self, op: Op) -> bool:
        """True only if `step(state, op)` is the same for every state, and never None."""
        return False

    def effect(self, op: Op) -> Effect | None:
        """The operation in assignment form, or None if it has none."""
        return None

    def assignment(self, columns: Columns) -> Assignment | None:
        """What `effect` says of each operation, for many at once; None if there is an operation of which it says None.

        Whoever overrides `effect` or `observes` overrides this as well, or it is not asked.
        """
        return None

    def identity(self, op: Op) -> Hashable:
        """What else of an operation `step` looks at, such as who holds a lock; None if nothing."""
        return None

    def observes(self, op: Op) -> bool:
        """True if this failed operation still says something about the state, which `step` then judges."""
        return False

    def judge(self, history: History, meter: BudgetMeter) -> Verdict | None:
        """The verdict of a model that judges whole histories by itself (transactions); None: its objects are checked one by one."""
        return None

    def narrowed(self, operations: Sequence[Op]) -> Model:
        """A model that judges orders of these operations in the same way, with fewer states; or this one."""
        return self

    def prepared(self, history: History) -> Model:
        """The model for this very history: where `partition` has to know all operations to tell one object from another."""
        return self

    def unfolded(self, op: Op, operations: Sequence[Op]) -> Sequence[Op] | None:
        """The operations that this one stands for, in their order, where it stands for several; None if for itself.

        `operations` are all of the history, by the names of the model.
        """
        return None

    def suits(self, history: History) -> bool:
        """Whether the answers look like this model's; asked only where it was chosen by the functions of the history."""
        return True

    def remarks(self, history: History) -> list[str]:
        """What a reader of the verdict should know, such as an initial value that no operation ever meets."""
        return []

    def refuses(self, op: Op) -> str:
        """What is wrong with the value or the answer of an operation that `step` can't take; empty if nothing is."""
        return ""

    def doubtful(self, columns: Columns) -> Flags | None:
        """Which operations `refuses` may have something against, at least; None: it has to be asked about all."""
        return None


class BuiltInModel(Model):
    """What our own models share: how `make_model` makes them, and what most of them declare alike."""

    expected_init: str = ""  # what an initial value must be
    fixed_init_reason: str = ""  # how every object begins, if no other initial value is possible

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
        """The state that an initial value means, None if it does not fit."""
        return freeze(init) if isinstance(init, list | tuple) else None

    def step(self, state: State, op: Op) -> State | None:
        """By the assignment form: what the operation requires must be there, and what it produces replaces it."""
        effect = self.effect(op)
        if effect is None:
            return None if op.type == FAIL else state
        if effect.requires is not NOTHING and effect.requires != state:
            return None
        return state if effect.produces is NOTHING else effect.produces

    def readonly(self, op: Op) -> bool:
        return op.f in {"read", "get"}

    def describe(self, state: State) -> str:
        return show(state)


def needs_whole_history(model: type[Model]) -> bool:
    """Whether the model can tell nothing of one object before it knows the whole history."""
    return model.judge is not Model.judge or model.prepared is not Model.prepared


def validate_operations(history: Iterable[Op], model: Model) -> None:
    """Raises `HistoryError` for the first operation that the model does not know or whose value it can't take."""
    for op in _doubtful(history, model) if isinstance(history, History) else history:
        if op.f not in model.functions:
            known = ", ".join(sorted(model.functions))
            problem = f"model {model.name} does not know the function {op.f!r}, expected one of {known}"
        else:
            problem = model.refuses(op)
        if problem:
            raise HistoryError(f"{op.f} of process {op.process}: {problem}", op.line)


def _doubtful(history: History, model: Model) -> Iterable[Op]:
    """The operations that a model might refuse, in order."""
    if not isinstance(history.operations, ColumnarOperations):
        return history
    columns, operations = history.columns, history.operations
    doubtful = np.array([name not in model.functions for name in columns.names], np.bool_)[columns.f]
    if type(model).refuses is not Model.refuses:
        refused = model.doubtful(columns) if is_hook_up_to_date(type(model), "doubtful", {"refuses"}) else None
        if refused is None:
            return history
        doubtful |= refused
    return (operations[row] for row in np.flatnonzero(doubtful).tolist())


def is_hook_up_to_date(model: type[Model], name: str, others: set[str]) -> bool:
    """Whether a declaration was written for what others say: none of them is overridden further down than it."""
    for each in model.__mro__:
        if name in vars(each):
            return each is not Model
        if vars(each).keys() & others:
            return False
    return False


def is_integer(value: Any) -> bool:
    """Whether this is a whole number: True is none, although Python takes it for 1."""
    return isinstance(value, int) and not isinstance(value, bool)


def show(value: Hashable) -> str:
    """A frozen value as people write it: strings in quotes, None as nil, maps as {a: 10}, sets as #{1 2}."""
    if value is None:
        return "nil"
    if isinstance(value, str):
        return msgspec.json.encode(value).decode()
    if isinstance(value, tuple) and value and isinstance(value[0], Shape):
        if value[0] is Shape.SET:
            return "#{" + " ".join(show(item) for item in value[1]) + "}"
        return "{" + ", ".join(f"{_show_key(key)}: {show(item)}" for key, item in value[1]) + "}"
    if isinstance(value, tuple):
        return "[" + " ".join(show(item) for item in value) + "]"
    return getattr(value, "value", None) or repr(value)


def _show_key(key: Hashable) -> str:
    """A key of a map: a name without quotes; "1" and 1 are two keys."""
    return key if isinstance(key, str) and key.removeprefix(":").isidentifier() else show(key)
