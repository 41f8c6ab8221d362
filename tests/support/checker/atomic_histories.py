"""Simulates random clients of an atomic object for every model, giving valid histories of any size."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from random import Random
from typing import Any, NamedTuple

import msgspec

from splitbrain.checker.history import FAIL, INFO, OK, History, Op
from splitbrain.checker.models.base import Model, State
from splitbrain.checker.models.catalog import make_model
from splitbrain.checker.models.invariants.bank import Bank
from splitbrain.checker.models.locks import FencingLock
from splitbrain.checker.models.revisions.etcd import EtcdModel
from splitbrain.checker.models.transactions import Transactions
from tests.support.checker import model_operations as families

Request = tuple[str, Any]
"""A function and its argument."""
RequestGenerator = Callable[[Random, int], Request]
"""Draws a request. The integer is the value to use if the request needs one."""
ArgumentGenerator = Callable[[Random, int], Any]
Responder = Callable[[Any, str, Any], Any]
"""Returns the result of a function with an argument in a state."""


class Machine(NamedTuple):
    """An atomic implementation of a model, together with the requests that its clients send.

    `model.step` decides whether an operation is possible. If it is not, the operation fails and changes nothing.
    """

    model: Model
    draw_request: RequestGenerator
    respond: Responder
    checked_model: Model  # The model to pass to the checker. It differs from `model` for Elle's workloads.
    can_rename_values: bool = True
    has_independent_keys: bool = True
    # Corrupts the first operation's result using the second's, for models whose results cannot simply be copied.
    mix_results: Callable[[Random, Op, Op], Op | None] | None = None


def weighted_requests(*choices: tuple[float, str, ArgumentGenerator | None]) -> RequestGenerator:
    """Returns a generator that picks one of these (probability, function, argument generator)."""

    def draw_request(rng: Random, value: int) -> Request:
        remainder = rng.random()
        chosen = choices[-1]
        for choice in choices:
            remainder -= choice[0]
            if remainder < 0:
                chosen = choice
                break
        _, f, draw_argument = chosen
        if draw_argument is None:
            return f, None
        return f, draw_argument(rng, value)

    return draw_request


def thaw(frozen: Any) -> Any:
    """Converts nested tuples back to the lists that they are in JSON."""
    if isinstance(frozen, tuple):
        return [thaw(item) for item in frozen]
    return frozen


# Arguments of requests


def _use_value(rng: Random, value: int) -> int:
    return value


def _use_string(rng: Random, value: int) -> str:
    return f"<{value}>"


def _draw_cas(rng: Random, value: int) -> list[Any]:
    return [rng.choice([None, *range(4)]), value]


def _draw_transfer(rng: Random, value: int) -> dict[str, Any]:
    source, target = rng.sample(["a", "b", "c"], 2)
    return {"from": source, "to": target, "amount": rng.randint(1, 5)}


def _transaction_requests(*functions: str, unique: bool) -> RequestGenerator:
    """Generates transactions of one to three micro-operations on three keys. If `unique`, no value is written twice."""

    def draw_mops(rng: Random, value: int) -> list[list[Any]]:
        mops = []
        for index in range(rng.randint(1, 3)):
            f = rng.choice(functions)
            key = rng.randrange(3)
            argument: int | None = value + index
            if unique:
                argument = rng.randrange(1 << 40)
            if f == "r":
                argument = None
            mops.append([f, key, argument])
        return mops

    return weighted_requests((1.0, "txn", draw_mops))


def _draw_etcd_transaction(rng: Random, value: int) -> dict[str, Any]:
    """Draws one or two operations on three keys, sometimes with a condition or a lease."""

    def draw_operation() -> dict[str, Any]:
        key = rng.choice("abc")
        roll = rng.random()
        if roll < 0.6:
            put = {"Key": key, "Value": {"Value": str(value)}, "LeaseID": rng.choice([0, 0, 7])}
            return {"Type": "put-operation", "Put": put}
        if roll < 0.8:
            return {"Type": "delete-operation", "Delete": {"Key": key}}
        return {"Type": "range-operation", "Range": {"Start": key}}

    condition = {"Key": rng.choice("abc"), "ExpectedRevision": rng.choice([0, 0, 2, 3])}
    operations = [draw_operation() for _ in range(rng.choice([1, 1, 2]))]
    conditions = None
    if rng.random() < 0.3:
        conditions = [condition]
    return {"Conditions": conditions, "OperationsOnSuccess": operations}


def _draw_etcd_range(rng: Random, value: int) -> dict[str, Any]:
    return {
        "Start": rng.choice("ab"),
        "End": rng.choice(["", "c", "\0"]),
        "Revision": rng.choice([0, 0, 0, 1, 2, 3]),
    }


# Responses


def _respond_with_none(state: Any, f: str, value: Any) -> None:
    return None


def _responder_for(functions: set[str], result_in: Callable[[Any], Any]) -> Responder:
    """Returns a responder that computes the result of these functions from the state. Other functions return None."""

    def respond(state: Any, f: str, value: Any) -> Any:
        if f in functions:
            return result_in(state)
        return None

    return respond


def _last_integer(state: Any) -> int | None:
    """Returns some element of an unordered queue, whose state also contains markers that are not integers."""
    return next((item for item in reversed(state) if isinstance(item, int)), None)


_RETURN_VALUE = _responder_for({"read", "get"}, lambda state: thaw(state[0]))
_RETURN_STATE = _responder_for({"read", "get"}, lambda state: state)
_RETURN_ELEMENTS = _responder_for({"read"}, list)
_RETURN_BALANCES = _responder_for({"read"}, dict)
_RETURN_FIRST_ELEMENT = _responder_for({"dequeue", "pop"}, lambda state: next(iter(state), None))
_RETURN_ANY_ELEMENT = _responder_for({"dequeue"}, _last_integer)
_RETURN_NEXT_TOKEN = _responder_for({"acquire"}, lambda state: (state[1] or 0) + 1)


def _respond_as_set(state: Any, f: str, value: Any) -> bool:
    return (value in state) != (f == "add")


def _respond_as_etcd(state: Any, f: str, value: Any) -> Any:
    return EtcdModel().respond(state, f, value)[1]


def _respond_to_transaction(state: Any, f: str, mops: list[list[Any]]) -> list[list[Any]]:
    values = dict(state)
    response = []
    for function, key, argument in mops:
        if function == "append":
            values[key] = (*values.get(key, ()), argument)
        elif function == "w":
            values[key] = argument
        else:
            argument = thaw(values.get(key))
        response.append([function, key, argument])
    return response


def _replace_one_read(rng: Random, op: Op, other: Op) -> Op | None:
    """Gives one read of a transaction the result of the other transaction's read of the same key."""
    candidates = []
    for index, (function, key, _) in enumerate(op.result):
        for other_function, other_key, other_value in other.result:
            if function == other_function == "r" and key == other_key:
                candidates.append((index, other_value))
    if not candidates:
        return None
    index, value = rng.choice(candidates)
    mops = list(op.result)
    mops[index] = [*mops[index][:2], value]
    return msgspec.structs.replace(op, result=mops)


def _make_machine(
    name: str, draw_request: RequestGenerator, respond: Responder = _respond_with_none, init: Any = None, **options: Any
) -> Machine:
    if init is None:
        model = families.make_linearizable_model(name)
    else:
        model = make_model(name, init)
    return Machine(model, draw_request, respond, model, **options)


def _make_transaction_machine(draw_request: RequestGenerator, checked_model: Model) -> Machine:
    return Machine(
        Transactions(),
        draw_request,
        _respond_to_transaction,
        checked_model,
        can_rename_values=False,
        has_independent_keys=False,
        mix_results=_replace_one_read,
    )


_REGISTER_REQUESTS = weighted_requests((0.5, "read", None), (0.25, "write", _use_value), (0.25, "cas", _draw_cas))
_LIST_REQUESTS = weighted_requests((0.5, "append", _use_value), (0.5, "read", None))
_STRING_REQUESTS = weighted_requests((0.5, "get", None), (0.35, "append", _use_string), (0.15, "put", _use_string))
_KEY_VALUE_REQUESTS = weighted_requests(
    (0.4, "get", None),
    (0.2, "put", _use_value),
    (0.1, "delete", None),
    (0.1, "cas", _draw_cas),
    (0.2, "append", _use_value),
)
_SET_REQUESTS = weighted_requests((0.3, "add", _use_value), (0.3, "remove", _use_value), (0.4, "contains", _use_value))
_GROW_ONLY_SET_REQUESTS = weighted_requests((0.5, "add", _use_value), (0.5, "read", None))
_COUNTER_REQUESTS = weighted_requests((0.6, "add", lambda rng, _: rng.choice([1, 1, 2, -1])), (0.4, "read", None))
_QUEUE_REQUESTS = weighted_requests((0.55, "enqueue", _use_value), (0.45, "dequeue", None))
_STACK_REQUESTS = weighted_requests((0.55, "push", _use_value), (0.45, "pop", None))
_COMMENT_REQUESTS = weighted_requests((0.5, "write", _use_value), (0.5, "read", None))
_LOCK_REQUESTS = weighted_requests((0.5, "acquire", None), (0.5, "release", None))
_ID_REQUESTS = weighted_requests((1.0, "generate", None))
_BANK_REQUESTS = weighted_requests((0.6, "transfer", _draw_transfer), (0.4, "read", None))
_ETCD_REQUESTS = weighted_requests(
    (0.45, "transaction", _draw_etcd_transaction),
    (0.35, "range", _draw_etcd_range),
    (0.07, "lease-grant", lambda *_: {"LeaseID": 7}),
    (0.07, "lease-revoke", lambda *_: {"LeaseID": 7}),
    (0.06, "compact", lambda rng, _: {"Revision": rng.randint(1, 4)}),
)

MACHINES: dict[str, Machine] = {
    "register": _make_machine("register", _REGISTER_REQUESTS, _RETURN_VALUE),
    "append": _make_machine("append", _LIST_REQUESTS, _RETURN_ELEMENTS),
    "kv": _make_machine("kv", _STRING_REQUESTS, _RETURN_STATE, can_rename_values=False),
    "key-value": _make_machine("key-value", _KEY_VALUE_REQUESTS, _RETURN_VALUE),
    "set": _make_machine("set", _SET_REQUESTS, _respond_as_set),
    "grow-only-set": _make_machine("grow-only-set", _GROW_ONLY_SET_REQUESTS, _RETURN_ELEMENTS),
    "set-full": _make_machine("set-full", _GROW_ONLY_SET_REQUESTS, _RETURN_ELEMENTS),
    "counter": _make_machine("counter", _COUNTER_REQUESTS, _RETURN_STATE, can_rename_values=False),
    "queue": _make_machine("queue", _QUEUE_REQUESTS, _RETURN_FIRST_ELEMENT),
    "unordered-queue": _make_machine("unordered-queue", _QUEUE_REQUESTS, _RETURN_ANY_ELEMENT),
    "total-queue": _make_machine("total-queue", _QUEUE_REQUESTS, _RETURN_ANY_ELEMENT),
    "comments": _make_machine("comments", _COMMENT_REQUESTS, _RETURN_ELEMENTS),
    "semaphore": _make_machine("semaphore", _LOCK_REQUESTS, init=2),
    "stack": _make_machine("stack", _STACK_REQUESTS, _RETURN_FIRST_ELEMENT),
    "mutex": _make_machine("mutex", _LOCK_REQUESTS),
    "owner-lock": _make_machine("owner-lock", _LOCK_REQUESTS),
    "reentrant-lock": _make_machine("reentrant-lock", _LOCK_REQUESTS),
    "fencing-lock": _make_machine("fencing-lock", _LOCK_REQUESTS, _RETURN_NEXT_TOKEN, can_rename_values=False),
    "unique-ids": _make_machine("unique-ids", _ID_REQUESTS, _responder_for({"generate"}, len)),
    "bank": Machine(
        Bank({"a": 6, "b": 6, "c": 0}, linearizable=True),
        _BANK_REQUESTS,
        _RETURN_BALANCES,
        Bank({"a": 6, "b": 6, "c": 0}, linearizable=True),
        can_rename_values=False,
        has_independent_keys=False,
    ),
    "etcd": _make_machine(
        "etcd", _ETCD_REQUESTS, _respond_as_etcd, can_rename_values=False, has_independent_keys=False
    ),
    "txn": _make_transaction_machine(_transaction_requests("r", "w", "r", "w", unique=False), Transactions()),
    "list-append": _make_transaction_machine(
        _transaction_requests("r", "append", unique=True), make_model("list-append")
    ),
    "rw-register": _make_transaction_machine(_transaction_requests("r", "w", unique=True), make_model("rw-register")),
}
"""Maps the name of each model to its machine."""
DEPENDENCY_GRAPH_MODELS = {"list-append", "rw-register"}
"""The models that are checked with dependency graphs. The checker returns no linearization for them."""


class HistorySize(NamedTuple):
    """Controls the size and the difficulty of a generated history."""

    operations: int = 40
    clients: int = 4
    keys: int = 1
    values: int = 3  # The number of distinct values. With 0, every value is unique.
    unanswered: float = 0.15  # The fraction of indeterminate operations.
    ticks: int = 4  # An operation spends fewer ticks than this before it takes effect, and again afterwards.


def generate_history(
    rng: Random,
    machine: Machine,
    size: HistorySize,
    initial_states: Mapping[Hashable, State] | None = None,
    start_time: int = 0,
) -> list[Op]:
    """Simulates clients that are always busy. The clock is coarse, so that many timestamps are equal.

    Half of the indeterminate operations take effect. An object that is not in `initial_states` starts in the model's
    initial state.
    """
    schedule = _draw_schedule(rng, machine, size, start_time)
    states = dict(initial_states or {})
    operations = []
    for _, roll, op in sorted(schedule, key=lambda entry: entry[:2]):
        partition = machine.model.partition(op)
        next_state, completed_op = _execute_operation(machine, states.get(partition, machine.model.init), op)
        if op.type == OK or roll < 0.5:
            states[partition] = next_state
        if op.type == INFO:
            operations.append(op)
        else:
            operations.append(completed_op)
    return order_by_time(operations)


def _draw_schedule(rng: Random, machine: Machine, size: HistorySize, start_time: int) -> list[tuple[int, float, Op]]:
    """Returns (time of effect, random number, operation) for each request. The operations have no results yet."""
    idle_from = [start_time] * size.clients
    processes = list(range(size.clients))
    schedule = []
    for number in range(size.operations):
        client = min(range(size.clients), key=idle_from.__getitem__)
        invoke_time = idle_from[client] + rng.randrange(2)
        effect_time = invoke_time + rng.randrange(size.ticks)
        return_time = effect_time + rng.randrange(size.ticks)
        idle_from[client] = return_time + 1
        value = number
        if size.values:
            value = rng.randrange(size.values)
        f, argument = machine.draw_request(rng, value)
        key = None
        if size.keys > 1 and machine.has_independent_keys:
            key = rng.randrange(size.keys)
        process = processes[client] + start_time * 1000
        type_ = OK
        if rng.random() < size.unanswered:
            type_ = INFO
            processes[client] += size.clients  # The client continues as a new process.
        op = Op(
            process=process,
            f=f,
            key=key,
            value=argument,
            type=type_,
            invoked=0,
            invoke_time=invoke_time,
            return_time=return_time,
        )
        schedule.append((effect_time, rng.random(), op))
    return schedule


def _execute_operation(machine: Machine, state: State, op: Op) -> tuple[State, Op]:
    """Returns the next state and the completed operation. An operation that the model rejects fails."""
    completed_op = msgspec.structs.replace(op, type=OK, result=machine.respond(state, op.f, op.value))
    next_state = machine.model.step(state, completed_op)
    if next_state is None:
        return state, msgspec.structs.replace(op, type=FAIL)
    return next_state, completed_op


def order_by_time(operations: list[Op]) -> list[Op]:
    """Assigns event indices from the timestamps, treating each operation as a closed interval."""
    return list(History.from_intervals(operations))


def corrupt_responses(rng: Random, operations: list[Op], times: int, machine: Machine | None = None) -> list[Op]:
    """Makes `times` attempts to corrupt a response, which often makes the history invalid.

    An attempt gives one operation the result of another one with the same function and key. If there are too few
    results for that, as with locks, it turns a failed operation into a successful one.
    """
    corrupted = list(operations)
    for _ in range(times):
        with_result = [index for index, op in enumerate(corrupted) if op.type == OK and op.result is not None]
        if len(with_result) < 2:
            failed = [index for index, op in enumerate(corrupted) if op.type == FAIL and op.f != "range"]
            if failed:
                index = rng.choice(failed)
                corrupted[index] = _as_successful(corrupted[index], machine)
            continue
        index, other_index = rng.sample(with_result, 2)
        op = corrupted[index]
        other = corrupted[other_index]
        if op.f != other.f or op.key != other.key:
            continue
        if machine is not None and machine.mix_results is not None:
            corrupted[index] = machine.mix_results(rng, op, other) or op
        else:
            corrupted[index] = msgspec.structs.replace(op, result=other.result)
    return corrupted


def _as_successful(op: Op, machine: Machine | None) -> Op:
    # Only a fencing lock needs a result. For other models, its meaning would be inferred from all keys at once.
    token = None
    if op.f == "acquire" and (machine is None or isinstance(machine.model, FencingLock)):
        token = 1
    return msgspec.structs.replace(op, type=OK, result=token)


def rename_integers(value: Any, new_name: Callable[[int], Any]) -> Any:
    """Applies `new_name` to every integer in a value. Booleans, strings and None stay unchanged."""
    if isinstance(value, int) and not isinstance(value, bool):
        return new_name(value)
    if isinstance(value, list | tuple):
        return [rename_integers(item, new_name) for item in value]
    return value
