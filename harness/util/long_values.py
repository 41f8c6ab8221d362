"""Keeps one copy of each long value of a history, which repeats it in an invocation, a completion and every read."""

from __future__ import annotations

_MIN_LENGTH = 200


class LongValues:
    """Works like `sys.intern`, whose strings some versions of Python never free."""

    def __init__(self) -> None:
        self._copies: dict[str, str] = {}

    def share(self, value: str) -> str:
        return value if len(value) < _MIN_LENGTH else self._copies.setdefault(value, value)
