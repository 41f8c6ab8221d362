"""Defines the exceptions that the whole harness shares: usage errors, and failures of the machine it runs on."""

from __future__ import annotations

import difflib
from collections.abc import Collection


class UsageError(Exception):
    """The user requested something that does not exist or makes no sense. The message says what is expected."""


class HostError(Exception):
    """An operation on the host failed, for example because the kernel refused it or a helper process exited.

    The error message is written for the user.
    """


def require_known_name(kind: str, name: str, known_names: Collection[str], listed: Collection[str] = ()) -> str:
    """Returns `name` if it is one of `known_names`.

    Raises:
        UsageError: The name is unknown. The message suggests similar names. If no name is similar, the message lists
            the names in `listed`, which defaults to all known names.
    """
    if name in known_names:
        return name
    if similar_names := difflib.get_close_matches(name, set(known_names), n=3, cutoff=0.5):
        hint = f"did you mean {' or '.join(similar_names)}?"
    else:
        hint = f"known: {', '.join(sorted(listed or known_names))}"
    raise UsageError(f"unknown {kind} {name!r}; {hint}")
