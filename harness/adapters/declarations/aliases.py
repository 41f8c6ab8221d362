"""Lets adapters keep using the old names of renamed methods and attributes.

For example, `is_leader` used to be called `leads`. An adapter class may define either name, and the other name becomes
an alias for it. So old and new adapters can subclass each other, and `super()` works with both names.

An old adapter may happen to have both `leads` and an unrelated helper named `is_leader`. No alias is created then, and
only `leads` is the right method. This is why the harness always calls the old name (see `get_member_by_any_alias`).

The old names of classes and functions, such as `ask`, are at the end of `api.py`.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any

# METHOD_ALIASES and ATTRIBUTE_ALIASES map each current name to the name that earlier releases used.
METHOD_ALIASES = {
    "is_leader": "leads",
    "transfer_leadership": "hand_over",
    "arm_failpoint": "arm",
    "fired_failpoints": "sprung",
    "can_receive_from": "hears",
    "execute_steps": "one_by_one",
}
ATTRIBUTE_ALIASES = {
    "consistency_model": "promises",
    "time_scale": "tempo",
    "client_timeout_seconds": "patience",
    "tries_other_nodes": "moves",
    "deduplicates_retries": "repeats",
}
# RENAMED_PARAMETERS maps a method to (current name, earlier name) of its renamed parameter.
RENAMED_PARAMETERS = {"transfer_leadership": ("transferee", "heir")}
EARLIER_NAMES = METHOD_ALIASES | ATTRIBUTE_ALIASES
CURRENT_NAMES = {earlier: current for current, earlier in EARLIER_NAMES.items()}


class MemberAlias:
    """A descriptor that gives a second name to the method or attribute `target` of the class `owner`.

    The alias ignores overrides in subclasses, to avoid endless recursion. For example, a subclass's `is_leader` may
    call `super().leads()`. That call must reach the base class, and not the subclass's `is_leader` again.
    """

    def __init__(self, owner: type, target: str) -> None:
        self.owner = owner
        self.target = target

    def __get__(self, instance: object, instance_class: type | None = None) -> Any:
        value = vars(self.owner)[self.target]
        if hasattr(type(value), "__get__"):
            value = type(value).__get__(value, instance, instance_class)
        if self.target in RENAMED_PARAMETERS and callable(value):
            return _accept_earlier_keyword(value, *RENAMED_PARAMETERS[self.target])
        return value


def _accept_earlier_keyword(method: Callable[..., Any], current: str, earlier: str) -> Callable[..., Any]:
    @functools.wraps(method)
    def call_with_current_keyword(*args: Any, **kwargs: Any) -> Any:
        if earlier in kwargs:
            kwargs[current] = kwargs.pop(earlier)
        return method(*args, **kwargs)

    return call_with_current_keyword


def alias_renamed_members(adapter_class: type) -> None:
    """Adds aliases to an adapter class, so that each renamed method or attribute works under its old and new name.

    If several classes in the hierarchy define one of the names, the first in method resolution order wins.
    """
    for current, earlier in EARLIER_NAMES.items():
        definitions = _find_definitions(adapter_class, current)
        if not definitions or _has_name_conflict(adapter_class, current):
            continue
        owner, defined_name = definitions[0]
        other_name = earlier if defined_name == current else current
        existing = inspect.getattr_static(adapter_class, other_name, None)
        if not (isinstance(existing, MemberAlias) and existing.owner is owner):
            setattr(adapter_class, other_name, MemberAlias(owner, defined_name))


def copy_attribute_to_alias(adapter: object, name: str, value: object) -> None:
    """Keeps the old and the new name of a renamed attribute in sync when one of them is assigned.

    For example, `tempo` is the old name of `time_scale`. After `self.tempo = 2`, this sets `self.time_scale = 2`.
    """
    current = CURRENT_NAMES.get(name, name)
    if current not in ATTRIBUTE_ALIASES or _has_name_conflict(type(adapter), current):
        return
    if inspect.isdatadescriptor(inspect.getattr_static(type(adapter), name, None)):
        # The attribute is a property. Its old and new name share one getter and setter, so there is nothing to copy.
        return
    other_name = EARLIER_NAMES[current] if name == current else current
    object.__setattr__(adapter, other_name, value)


def get_member_by_any_alias(adapter: object, name: str) -> Any:
    """Looks up a method or attribute of an adapter or its class, whether it is defined under its old or new name."""
    return getattr(adapter, EARLIER_NAMES.get(name, name))


def member_name_used_by_adapter(adapter_class: type, name: str) -> str:
    """Returns a renamed member's old or new name, whichever the adapter's code uses, for error messages."""
    definitions = _find_definitions(adapter_class, name) if name in EARLIER_NAMES else []
    return definitions[0][1] if definitions else name


def _find_definitions(adapter_class: type, current: str) -> list[tuple[type, str]]:
    """Finds every class in the adapter's hierarchy that defines a renamed member, under its old or its new name.

    Returns (class, name) pairs in method resolution order. Generated aliases are left out.
    """
    return [
        (base, name)
        for base in adapter_class.__mro__
        for name in (EARLIER_NAMES[current], current)
        if name in vars(base) and not isinstance(vars(base)[name], MemberAlias)
    ]


def _has_name_conflict(adapter_class: type, current: str) -> bool:
    """Returns whether the old and the new name of a renamed API member mean different things in this adapter.

    For example, the adapter method `leads` was renamed to `is_leader`. An old adapter may define `leads`, and also an
    unrelated helper called `is_leader`. The two names must not become aliases then.
    """
    definitions = _find_definitions(adapter_class, current)
    if len({owner for owner, _ in definitions}) < len(definitions):
        # One class defines both names of a renamed API member, such as the old `leads` and the new `is_leader`. They
        # probably mean different things, because there is no reason to define the same method twice.
        return True
    defined_names = {name for _, name in definitions}
    for owner, name in definitions:
        value = vars(owner)[name]
        if name in METHOD_ALIASES and value is not None and not callable(getattr(owner, name)):
            return True  # The adapter uses the method's name for a plain value, as in `is_leader = False`.
        other_name = EARLIER_NAMES[current] if name == current else current
        inherits_other_name = other_name in defined_names or (owner, name) != definitions[-1]
        if inherits_other_name and _calls_own_method(value, other_name):
            # The adapter treats the old and the new name of a renamed method as separate methods, because one calls the
            # other. For example, `leads` calls `self.is_leader(node)`. If `is_leader` became an alias for `leads`, that
            # call would recurse forever.
            return True
    return False


def _calls_own_method(function: object, method_name: str) -> bool:
    """Guesses whether a function calls `self.<method_name>()`, from the names that appear in its bytecode.

    Returns False for any function that uses `super`, because the call then probably goes to the base class.
    """
    code = getattr(inspect.unwrap(function), "__code__", None) if callable(function) else None
    return code is not None and method_name in code.co_names and "super" not in code.co_names
