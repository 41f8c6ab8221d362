"""Models of locks: a plain mutex, a lock with an owner, a reentrant lock, a fencing lock and a semaphore."""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from typing import Any, ClassVar

from ..history import OK, History, Op, freeze
from .base import BuiltInModel, Effect, ModelError, State, format_frozen_value, is_integer
from .user_model_validation import is_builtin_model

_ACQUIRE_ALIASES = ("lock", "trylock", "try-lock", "try_lock", "try-acquire", "try_acquire", "tryacquire")


class _LockModel(BuiltInModel):
    """Base class of the lock models. By default, the state of a free lock is the empty tuple."""

    functions = frozenset({"acquire", "release"})
    aliases: ClassVar[Mapping[str, str]] = {**dict.fromkeys(_ACQUIRE_ALIASES, "acquire"), "unlock": "release"}
    init: State = ()

    def identity(self, op: Op) -> Hashable:
        return get_lock_client_id(op)


def get_lock_client_id(op: Op) -> Hashable:
    """Returns the ID of the client that acquires or releases the lock: `op.value` if it is set, or `op.process`."""
    if op.value is None:
        return op.process
    return freeze(op.value)


class Mutex(_LockModel):
    """A lock without an owner: acquire succeeds only if the lock is free, and release only if it is held.

    As in Knossos, the model does not track who holds the lock. It still detects two clients that hold the lock at once,
    because it sees two successful acquires without a release between them.
    """

    name = "mutex"
    init = "free"
    expected_init = '"free" or "held"'

    def parse_initial_value(self, init: Any) -> State | None:
        if init in ("free", "held"):
            return init
        return None

    def suits(self, history: History) -> bool:
        """Returns whether the checker may pick this model for the history when the user has not chosen one.

        Returns False if the acquires seem to return fencing tokens, which a plain mutex does not check. Integer results
        look like tokens, with two exceptions: 0 or 1 may be a success flag, and the caller's process ID may name the
        lock's new owner.
        """
        acquires = (op for op in history if op.f in {"acquire", *_ACQUIRE_ALIASES} and op.type == OK)
        granted = [op for op in acquires if op.result is not False]
        are_numbers = all(op.value is None and is_integer(op.result) for op in granted)
        return not are_numbers or all(op.result in {0, 1, op.process} for op in granted)

    def effect(self, op: Op) -> Effect:
        if op.f == "acquire":
            return Effect("free", "held")
        return Effect("held", "free")

    def identity(self, op: Op) -> Hashable:
        return None

    def describe(self, state: State) -> str:
        return str(state)


class OwnerLock(_LockModel):
    """A lock that only its holder can release. The holder is the operation's value, or its process if it has no value.

    The state is () or (holder,). A failed acquire or release says nothing about the state.
    """

    name = "owner-lock"

    def parse_initial_value(self, init: Any) -> State | None:
        return (freeze(init),)

    def effect(self, op: Op) -> Effect | None:
        held = (get_lock_client_id(op),)
        if op.f == "acquire":
            return Effect((), held)
        return Effect(held, ())

    def describe(self, state: State) -> str:
        if not state:
            return "free"
        return f"held by {format_frozen_value(state[0])}"


class ReentrantLock(OwnerLock):
    """A lock that its holder can acquire again, and must release as often.

    The state is () or (holder, depth).
    """

    name = "reentrant-lock"

    def parse_initial_value(self, init: Any) -> State | None:
        return (freeze(init), 1)

    def step(self, state: State, op: Op) -> State | None:
        holder, depth = state or (get_lock_client_id(op), 0)
        if op.f == "acquire":
            depth += 1
        else:
            depth -= 1
        if holder != get_lock_client_id(op) or depth < 0:
            return None
        if depth == 0:
            return ()
        return (holder, depth)

    def effect(self, op: Op) -> Effect | None:
        """Returns None, which tells the checker that the operation has no fixed "before" and "after" state.

        The state after an acquire or a release depends on how many times the lock is already held.
        """
        return None

    def describe(self, state: State) -> str:
        if not state:
            return "free"
        return f"held by {format_frozen_value(state[0])}, {state[1]} deep"


class FencingLock(_LockModel):
    """A lock that only its holder can release. Each acquire returns a fencing token, an integer greater than all \
earlier tokens.

    The process that acquired the lock holds it. The state is (holders, last token), where `holders` is an empty tuple
    if the lock is free.

    An indeterminate acquire has no known token, so the model assumes the last token plus 1. This cannot cause a
    false alarm. The real token is at least as high, so any later token that beats it also beats the assumed one.
    """

    name = "fencing-lock"
    init = ((), None)
    expected_init = "the last token, an integer"

    def parse_initial_value(self, init: Any) -> State | None:
        if is_integer(init):
            return ((), init)
        return None

    def step(self, state: State, op: Op) -> State | None:
        held, last_token = state
        if op.f == "release":
            if held != (op.process,):
                return None
            return ((), last_token)
        if held:
            return None
        if op.type == OK:
            if last_token is not None and op.result <= last_token:
                return None
            return ((op.process,), op.result)
        if last_token is None:
            return ((op.process,), None)
        return ((op.process,), last_token + 1)

    def identity(self, op: Op) -> Hashable:
        return op.process

    def describe(self, state: State) -> str:
        held, last_token = state
        text = "free"
        if held:
            text = f"held by {format_frozen_value(held[0])}"
        if last_token is not None:
            text += f", last token {last_token}"
        return text

    def refuses(self, op: Op) -> str:
        # A successful acquire must return an integer token. The result false is accepted too, because many tools record
        # a refused acquire as `ok` with that result.
        #
        # False is still an error in two cases:
        # - Splitbrain recorded the history (`op.workload` is set). Splitbrain would have recorded a refusal as `fail`.
        # - The model is user-defined. The checker converts false to `fail` only for built-in models.
        is_refusal = op.result is False and not op.workload and is_builtin_model(self)
        if op.f == "acquire" and op.type == OK and not is_integer(op.result) and not is_refusal:
            return f"an acquire must return its token, an integer, this is {op.result!r}"
        return ""


class Semaphore(_LockModel):
    """A semaphore with `init` permits. Only a client that holds a permit can release one.

    An operation's value names the client. If there is no value, the process is the client. The state lists each client
    once per permit that it holds.

    If the number of permits is not given, every acquire is allowed, and only releases are checked.
    """

    any_start = True

    def __init__(self, init: Any = None, name: str = "semaphore") -> None:
        super().__init__(None, name)
        if init is not None and not (is_integer(init) and init > 0):
            raise ModelError(f"the initial value of model {name} must be the number of permits, above 0, not {init!r}")
        self.permits: int | None = init

    def step(self, state: State, op: Op) -> State | None:
        holder = get_lock_client_id(op)
        if op.f == "acquire":
            if len(state) == self.permits:
                return None
            return tuple(sorted((*state, holder), key=repr))
        if holder not in state:
            return None
        index = state.index(holder)
        return state[:index] + state[index + 1 :]

    def remarks(self, history: History) -> list[str]:
        if self.permits is not None:
            return []
        return [
            "the number of permits is not known, so only releases were checked: give it as the initial value (--init)"
        ]

    def describe(self, state: State) -> str:
        if not state:
            return "free"
        return f"{len(state)} permits held by {', '.join(map(format_frozen_value, state))}"
