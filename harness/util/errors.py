"""The errors that all parts of the harness share: wrong usage, and failures of the host."""

from __future__ import annotations

import difflib
from collections.abc import Collection


class UsageError(Exception):
    """The user asked for something that does not exist or makes no sense; the sentence says what is expected."""


class HostError(Exception):
    """The kernel refused a request, or a helper process has ended. The message says what to do about it."""


def require_known_name(what: str, name: str, names: Collection[str], listed: Collection[str] = ()) -> str:
    """`name`, if it is one of `names`; else a UsageError that names the nearest ones, or those that are to be listed."""
    if name in names:
        return name
    near = difflib.get_close_matches(name, set(names), n=3, cutoff=0.5)
    hint = f"did you mean {' or '.join(near)}?" if near else f"known: {', '.join(sorted(listed or names))}"
    raise UsageError(f"unknown {what} {name!r}; {hint}")
