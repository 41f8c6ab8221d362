"""Locks: with or without a known holder, reentrant ones, locks with fencing tokens that grow, and semaphores."""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from typing import Any, ClassVar

from ..history import OK, History, Op, freeze
from .base import BuiltInModel, Effect, ModelError, State, is_integer, show
from .user_model_guard import is_builtin_model

_ACQUIRES = ("lock", "trylock", "try-lock", "try_lock", "try-acquire", "try_acquire", "tryacquire")


class _Lock(BuiltInModel):
    """What is acquired and released; the state () is free."""

    functions = frozenset({"acquire", "release"})
    aliases: ClassVar[Mapping[str, str]] = {**dict.fromkeys(_ACQUIRES, "acquire"), "unlock": "release"}
    init: State = ()

    def identity(self, op: Op) -> Hashable:
        return lock_holder(op)


def lock_holder(op: Op) -> Hashable:
    """Who acquires or releases: the operation's value if it has one, else its process."""
    return op.process if op.value is None else freeze(op.value)


class Mutex(_Lock):
    """A lock that does not know its holder: acquire takes it if it is free, release gives it back if it is held.

    Whose it is does not matter, as in Knossos: a service that lets two hold it answers two acquires with no release between.
    """

    name, init, expected_init = "mutex", "free", '"free" or "held"'

    def parse_initial_value(self, init: Any) -> State | None:
        return init if init in ("free", "held") else None

    def suits(self, history: History) -> bool:
        """Returns false if acquires return fencing tokens. Other locks return 1 and 0, or the process."""
        calls = (op for op in history if op.f in {"acquire", *_ACQUIRES} and op.type == OK)
        taken = [op for op in calls if op.result is not False]
        numbered = all(op.value is None and is_integer(op.result) for op in taken)
        return not numbered or all(op.result in {0, 1, op.process} for op in taken)

    def effect(self, op: Op) -> Effect:
        return Effect("free", "held") if op.f == "acquire" else Effect("held", "free")

    def identity(self, op: Op) -> Hashable:
        return None

    def describe(self, state: State) -> str:
        return str(state)


class OwnerLock(_Lock):
    """A lock that only its holder can release: the holder is the operation's value if it has one, else its process.

    A refused acquire or release is a failure: nothing is concluded from it.
    """

    name = "owner-lock"

    def parse_initial_value(self, init: Any) -> State | None:
        return (freeze(init),)

    def effect(self, op: Op) -> Effect | None:
        held = (lock_holder(op),)
        return Effect((), held) if op.f == "acquire" else Effect(held, ())

    def describe(self, state: State) -> str:
        return f"held by {show(state[0])}" if state else "free"


class ReentrantLock(OwnerLock):
    """A lock that its holder can acquire again, and must release as often."""

    name = "reentrant-lock"

    def parse_initial_value(self, init: Any) -> State | None:
        return (freeze(init), 1)

    def step(self, state: State, op: Op) -> State | None:
        """One deeper or one less deep, in the hands of the same holder."""
        by, depth = state or (lock_holder(op), 0)
        depth += 1 if op.f == "acquire" else -1
        if by != lock_holder(op) or depth < 0:
            return None
        return (by, depth) if depth else ()

    def effect(self, op: Op) -> Effect | None:
        """None: what it leaves depends on how often it was acquired."""
        return None

    def describe(self, state: State) -> str:
        return f"held by {show(state[0])}, {state[1]} deep" if state else "free"


class FencingLock(_Lock):
    """A lock whose acquire answers with a token, a whole number greater than all before; only the holder can release it.

    The holder is the process. The token of an unanswered acquire is unknown: it is at least one more than the last, which
    is the least that it can have been, and whatever is possible after a greater one is possible after that.
    """

    name, init, expected_init = "fencing-lock", ((), None), "the last token, a whole number"

    def parse_initial_value(self, init: Any) -> State | None:
        return ((), init) if is_integer(init) else None

    def step(self, state: State, op: Op) -> State | None:
        """Acquire needs a free lock and gives a greater token, release needs it in the hands of who releases."""
        held, last = state
        if op.f == "release":
            return ((), last) if held == (op.process,) else None
        if held or (op.type == OK and last is not None and op.result <= last):
            return None
        token = op.result if op.type == OK else None if last is None else last + 1
        return ((op.process,), token)

    def identity(self, op: Op) -> Hashable:
        return op.process

    def describe(self, state: State) -> str:
        held, last = state
        after = "" if last is None else f", last token {last}"
        return (f"held by {show(held[0])}" if held else "free") + after

    def refuses(self, op: Op) -> str:
        # False is a malformed token in a run, which records refusals as failures, and for a user's subclass.
        is_refusal = op.result is False and not op.workload and is_builtin_model(self)
        if op.f == "acquire" and op.type == OK and not is_integer(op.result) and not is_refusal:
            return f"an acquire must answer with its token, a whole number, this is {op.result!r}"
        return ""


class Semaphore(_Lock):
    """A semaphore: so many permits can be held at once, and only a holder can release one; `init` is their number.

    The holder is the operation's value if it has one, else its process. If the number of permits is not given, any number explains the
    history, so only releases are checked.
    """

    any_start = True

    def __init__(self, init: Any = None, name: str = "semaphore") -> None:
        super().__init__(None, name)
        if init is not None and not (is_integer(init) and init > 0):
            raise ModelError(f"the initial value of model {name} must be the number of permits, above 0, not {init!r}")
        self.permits: int | None = init

    def step(self, state: State, op: Op) -> State | None:
        """Acquire needs a permit that is free, release one that its holder has. The state has a holder once for each permit."""
        by = lock_holder(op)
        if op.f == "acquire":
            return None if len(state) == self.permits else tuple(sorted((*state, by), key=repr))
        place = state.index(by) if by in state else None
        return None if place is None else state[:place] + state[place + 1 :]

    def remarks(self, history: History) -> list[str]:
        unchecked = (
            "the number of permits is not known, so only releases were checked: give it as the initial value (--init)"
        )
        return [unchecked] if self.permits is None else []

    def describe(self, state: State) -> str:
        return f"{len(state)} permits held by {', '.join(map(show, state))}" if state else "free"
