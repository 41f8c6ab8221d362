"""Keeps the methods that a protocol declares apart from those that an adapter implements."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeAlias, TypeVar

T = TypeVar("T")
ProtocolClass = TypeVar("ProtocolClass", bound=type)

MaybeAwaitable: TypeAlias = T | Awaitable[T]
"""The result of a method that may be `async`."""

DECLARED_METHODS: dict[type, dict[str, Callable[..., object]]] = {}
"""Each protocol's own methods, by name."""


def declaration_only(protocol: ProtocolClass) -> ProtocolClass:
    """Moves a protocol's methods to `DECLARED_METHODS`, so that only type checkers see them in the class.

    An adapter supports whatever it has a method for. If it inherited an empty `write`, that would acknowledge updates
    that the store never received, and could hide the real `write` of another base class.
    """
    methods = {name: method for name, method in vars(protocol).items() if not name.startswith("_")}
    for name in methods:
        delattr(protocol, name)
    DECLARED_METHODS[protocol] = methods
    return protocol
