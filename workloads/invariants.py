"""Lets a user declare a workload by its operations and invariants, without a model or a generator.

    InvariantWorkload(
        "wallet",
        Update("withdraw", idem=UNIQUE, amount=range(20, 61), resend=True),
        Read("statement", invariant=check_statement),
    )

Adapters import this module, so it uses only the standard library. `invariant_generator.py` turns a
declaration into operations, and `invariant_checker.py` evaluates its invariants.
"""

from __future__ import annotations

import enum
import inspect
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

Invariant = Callable[..., object]

WORKLOAD_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_-]*")
# The names that user-defined operations may not have. Splitbrain would mistake such an operation for its built-in one
# of the same name, and expect that operation's argument format.
RESERVED_OPERATION_NAMES = frozenset({"cas", "drain", "receive", "transact", "txn"})
# The names that user-defined updates may not have, because Splitbrain treats operations with these names as reads. If
# such an update timed out, it would wrongly be recorded as having had no effect.
RESERVED_READ_NAMES = frozenset({"read", "get", "contains", "peek"})
RESERVED_ARGUMENT_NAMES = frozenset({"key", "node"})


class Argument(enum.Enum):
    """Placeholders for an operation's arguments. The generator replaces them with real values."""

    UNIQUE = "unique"


UNIQUE = Argument.UNIQUE
"""Pass this as an operation's argument to get a new string in each request, for example as an idempotency key."""


class Operation:
    """The base class of `Read` and `Update`. `name` says which method of the adapter performs the operation."""

    resend = False

    def __init__(self, name: str, invariant: Invariant | None, weight: float, arguments: Mapping[str, Any]) -> None:
        self.name = name
        self.invariant = invariant
        self.weight = weight
        self.arguments = arguments
        self._validate()
        self.invariant_parameters = self._list_invariant_parameters()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r})"

    def _validate(self) -> None:
        if not _is_method_name(self.name):
            raise ValueError(f"{self}: the first argument must be the name of a method of the adapter")
        if self.name in RESERVED_OPERATION_NAMES:
            raise ValueError(f"{self}: built-in workloads reserve this name; give the method another one")
        if not _is_positive_number(self.weight):
            raise ValueError(f"{self}: `weight` must be a number above 0, not {self.weight!r}")
        for name, values in self.arguments.items():
            if name in RESERVED_ARGUMENT_NAMES:
                raise ValueError(f"{self}: every method gets `node` and `key`; give the argument {name!r} another name")
            if isinstance(values, set | frozenset):
                raise TypeError(f"{self}: `{name}` is a set, whose order differs between runs; use a list")
            if isinstance(values, range | list | tuple) and not values:
                raise ValueError(f"{self}: `{name}` has no values to choose from")
            if isinstance(values, Iterator):
                raise TypeError(f"{self}: `{name}` is an iterator; use UNIQUE, a list, or a function of `rng`")
            if inspect.isfunction(values) and not inspect.signature(values).parameters:
                raise TypeError(f"{self}: the function for `{name}` needs a parameter, as in `lambda rng: ...`")

    def _list_invariant_parameters(self) -> tuple[str, ...]:
        """Returns the names of the extra arguments, such as `key`, to pass to the invariant along with the response."""
        if self.invariant is None:
            return ()
        _, *parameters = _list_parameters(self.invariant, f"{self}: `invariant`")
        available = ["key", *self.arguments]
        for parameter in parameters:
            if parameter.name not in available and parameter.default is parameter.empty:
                raise ValueError(
                    f"{self}: the invariant has the parameter {parameter.name!r}; after the response it can take"
                    f" {', '.join(available)}"
                )
        return tuple(parameter.name for parameter in parameters if parameter.name in available)


class Read(Operation):
    """Declares a read-only operation. See `Update` for the meaning of the parameters."""

    def __init__(
        self, name: str, /, *, invariant: Invariant | None = None, weight: float = 1, **arguments: Any
    ) -> None:
        if "resend" in arguments:
            raise ValueError(f"Read({name!r}): only an Update has `resend`")
        super().__init__(name, invariant, weight, arguments)


class Update(Operation):
    """Declares an operation that may change the state of its key.

    Args:
        name: The name of the adapter's method, which is called as `method(client, key, **arguments)`.
        invariant: A function that makes assertions about each successful response. Its first parameter is the response.
            It may also take `key` or any of the operation's arguments, by name.
        resend: Whether a request with an unknown outcome is sent again with the same arguments.
        weight: How often the operation is chosen, relative to the other operations.
        arguments: How to choose each argument's value. Pass a constant, or a range, list or tuple to pick from. You can
            also pass a function that takes a `random.Random`, or `UNIQUE` for a new string in each request.
    """

    def __init__(
        self,
        name: str,
        /,
        *,
        invariant: Invariant | None = None,
        resend: bool = False,
        weight: float = 1,
        **arguments: Any,
    ) -> None:
        super().__init__(name, invariant, weight, arguments)
        if name in RESERVED_READ_NAMES:
            raise ValueError(f"{self}: an operation with this name counts as a read; give the method another name")
        self.resend = resend


class InvariantWorkload:
    """Declares a workload whose responses must satisfy invariants.

    Args:
        name: The name of the workload. Its keys are NAME-0, NAME-1 and so on.
        operations: The operations that clients send. They must include a `Read` without arguments. The first such
            `Read` is also used to read every key at the end of the run, after all faults have ended.
        final_invariant: A function that makes assertions about each of the reads at the end of the run. It takes the
            response and, optionally, the list of all updates that were sent to the same key.
        keys: The number of keys that are in use at a time.
        operations_per_key: The number of operations after which a new key replaces an old one.
    """

    def __init__(
        self,
        name: str,
        /,
        *operations: Operation,
        final_invariant: Invariant | None = None,
        keys: int = 2,
        operations_per_key: int = 20,
    ) -> None:
        self.name = name
        self._validate_operations(operations)
        self.operations = {operation.name: operation for operation in operations}
        self.final_read = self._choose_final_read()
        self.final_invariant = final_invariant
        self.final_invariant_takes_updates = self._does_final_invariant_take_updates()
        self.keys = self._require_positive_integer("keys", keys)
        self.operations_per_key = self._require_positive_integer("operations_per_key", operations_per_key)
        if final_invariant is None and all(operation.invariant is None for operation in operations):
            raise ValueError(f"{self} checks nothing: give an operation an `invariant`, or add a `final_invariant`")
        if not __debug__:
            raise ValueError(f"{self} cannot be checked, since Python skips assertions: unset PYTHONOPTIMIZE")

    def __repr__(self) -> str:
        return f"InvariantWorkload({self.name!r})"

    def _validate_operations(self, operations: tuple[Operation, ...]) -> None:
        if not _matches_workload_name(self.name):
            raise ValueError(f"{self}: the first argument must be a name of letters, digits, - and _")
        names = set()
        for operation in operations:
            if not isinstance(operation, Read | Update):
                raise TypeError(f"{self}: expected Read(...) or Update(...), not {operation!r}")
            if operation.name in names:
                raise ValueError(f"{self} has two operations {operation.name!r}; each needs a method of its own")
            names.add(operation.name)
        if not any(isinstance(operation, Update) for operation in operations):
            raise ValueError(f"{self} needs an Update(...), or its state never changes")

    def _choose_final_read(self) -> Read:
        for operation in self.operations.values():
            if isinstance(operation, Read) and not operation.arguments:
                return operation
        raise ValueError(f"{self} needs a Read(...) without arguments, with which the run reads each key at its end")

    def _does_final_invariant_take_updates(self) -> bool:
        if self.final_invariant is None:
            return False
        parameters = _list_parameters(self.final_invariant, f"{self}: `final_invariant`")
        required_count = sum(parameter.default is parameter.empty for parameter in parameters)
        if required_count > 2:
            raise ValueError(f"{self}: `final_invariant` takes the response, and optionally the updates of its key")
        return required_count == 2

    def _require_positive_integer(self, name: str, value: object) -> int:
        if not isinstance(value, int) or value < 1:
            raise ValueError(f"{self}: `{name}` must be a whole number above 0, not {value!r}")
        return value


def _is_positive_number(value: object) -> bool:
    return isinstance(value, int | float) and value > 0


def _is_method_name(value: object) -> bool:
    return isinstance(value, str) and value.isidentifier()


def _matches_workload_name(value: object) -> bool:
    return isinstance(value, str) and bool(WORKLOAD_NAME.fullmatch(value))


def _list_parameters(invariant: Invariant, subject: str) -> list[inspect.Parameter]:
    """Returns the parameters of an invariant function.

    Raises TypeError if the invariant is not a plain function with at least one parameter. `subject` is the start of the
    error message.
    """
    is_deferred = inspect.iscoroutinefunction(invariant) or inspect.isgeneratorfunction(invariant)
    if is_deferred or not callable(invariant):
        raise TypeError(f"{subject} must be a plain function that asserts something, not {invariant!r}")
    parameters = list(inspect.signature(invariant).parameters.values())
    if not parameters:
        raise TypeError(f"{subject} needs a parameter for the response")
    return parameters
