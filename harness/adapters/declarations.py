"""Reads and validates an adapter's optional declarations: varied settings, maintenance actions and log patterns.

Adapters that predate these names may use them for purposes of their own. So only a class attribute of the expected
shape counts as a declaration. A method or an instance attribute with such a name is left alone, and a class attribute
of another shape is ignored with a note.

This module runs in the adapter's environment, so it uses only the standard library.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Mapping, Sequence
from typing import Any

from splitbrain.harness.adapters.api import System

EXPECTED_SHAPES: dict[str, tuple[tuple[type, ...], str]] = {
    "varied": ((Mapping,), 'a dict such as {"snapshot_count": (10, 1000)}'),
    "maintenance": ((list, tuple), 'a list of method names such as ["compact"]'),
    "log_errors": ((list, tuple), 'a list of regular expressions such as ["data corruption"]'),
    "log_ignore": ((list, tuple), 'a list of regular expressions such as ["expected panic"]'),
}


class DeclarationError(Exception):
    """A declaration has the expected shape, but wrong contents."""


def describe_ignored_declarations(system: System) -> list[str]:
    """Returns a note for each class attribute that has the name of a declaration, but not its shape."""
    notes = []
    for name, (types, expected) in EXPECTED_SHAPES.items():
        value = getattr(type(system), name, None)
        if value is None or isinstance(value, (*types, property)) or callable(value):
            continue
        notes.append(f"{type(system).__name__}.{name} is ignored: it is {value!r}, not {expected}")
    return notes


def _read_declaration(system: System, name: str) -> Any:
    """Returns the declared value, which `prepare` may have replaced, or None if the class does not declare one."""
    types, expected = EXPECTED_SHAPES[name]
    if not isinstance(getattr(type(system), name, None), types):
        return None
    value = getattr(system, name)
    if not isinstance(value, types):
        raise DeclarationError(f"{name} is {value!r}; it must be {expected}")
    return value


def read_varied_settings(system: System, allowed: Mapping[str, Sequence[Any]]) -> dict[str, list[Any]]:
    """Returns the values among which chaos chooses. `allowed` has each setting's declared values, the default first."""
    varied = {}
    for name, values in (_read_declaration(system, "varied") or {}).items():
        if name not in allowed and _replaces_inherited_settings(type(system)):
            continue
        if name not in allowed:
            raise DeclarationError(f"varied names {name!r}, which is not a setting; add its default to `settings`")
        if not isinstance(values, list | tuple | range) or not values:
            raise DeclarationError(f"varied[{name!r}] is {values!r}; it must be a list of at least one value")
        for value in values:
            _validate_varied_value(name, value, allowed[name])
        varied[name] = list(values)
    return varied


def _replaces_inherited_settings(adapter_class: type[System]) -> bool:
    """Returns whether a subclass has its own `settings`, but inherits `varied`, as one of a shipped adapter may."""
    nearest = next(base for base in adapter_class.__mro__ if {"settings", "varied"} & vars(base).keys())
    return "varied" not in vars(nearest)


def _validate_varied_value(name: str, value: object, allowed: Sequence[Any]) -> None:
    """Raises `DeclarationError` unless `--set` accepts the value, because a run records and repeats it that way."""
    default = allowed[0]
    if not isinstance(value, bool | int | float | str):
        raise DeclarationError(f"varied[{name!r}] has {value!r}; values must be numbers, strings or booleans")
    expected = type(default) if type(default) in {bool, int, float} else str
    if type(value) is not expected and (type(value), expected) != (int, float):
        raise DeclarationError(
            f"varied[{name!r}] has {value!r}; values must have the type {expected.__name__}, like {default!r}"
        )
    if len(allowed) > 1 and value not in allowed:
        raise DeclarationError(
            f"varied[{name!r}] has {value!r}, but settings allows only {', '.join(map(repr, allowed))}"
        )


def read_maintenance_actions(system: System) -> list[str]:
    """Returns the names of the adapter's maintenance methods."""
    actions = _read_declaration(system, "maintenance") or ()
    for action in actions:
        if not isinstance(action, str):
            raise DeclarationError(f"maintenance has {action!r}; it must list the names of methods, as strings")
        if not is_node_method(system, action):
            raise DeclarationError(f"maintenance names {action!r}, but there is no method {action}(self, node)")
    return list(dict.fromkeys(actions))


def read_log_patterns(system: System, name: str) -> list[str]:
    """Returns the regular expressions of `log_errors` or `log_ignore`."""
    patterns = list(_read_declaration(system, name) or ())
    for pattern in patterns:
        if not isinstance(pattern, str):
            raise DeclarationError(f"{name} has {pattern!r}; it must list regular expressions, as strings")
        try:
            expression = re.compile(pattern)
        except re.error as error:
            raise DeclarationError(f"{name} has {pattern!r}, which is not a regular expression: {error}") from error
        if expression.search(""):
            raise DeclarationError(f"{name} has {pattern!r}, which matches even an empty line")
    return patterns


def is_node_method(system: System, name: str) -> bool:
    """Returns whether the adapter has a method that can be called with a node as its only argument."""
    if not callable(getattr(type(system), name, None)):
        return False
    try:
        inspect.signature(getattr(system, name)).bind("node")
    except (TypeError, ValueError):
        return False
    return True
