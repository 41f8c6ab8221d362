"""Finds attributes of an adapter that look like misspelled declarations, such as `fail_fast` for `fails_fast`."""

from __future__ import annotations

import difflib
import inspect
import re
from collections.abc import Sequence

from splitbrain.harness.adapters.api import System
from splitbrain.harness.adapters.declarations.protocol_client import list_client_members

DECLARATIONS = (*inspect.get_annotations(System), "client", "compose")
MIN_SIMILARITY = 0.8


def describe_misspelled_attributes(adapter: System, source: str) -> list[str]:
    """Returns an error for each such attribute. One that `source`, the adapter's code, reads is the adapter's own."""
    messages = []
    inherited = [name for name in list_client_members(adapter) if not name.startswith("_")]
    declarations = (*DECLARATIONS, *inherited)
    for name in dir(adapter):
        if name.startswith("_") or name in declarations or hasattr(System, name):
            continue
        if callable(inspect.getattr_static(adapter, name, None)):
            continue
        meant = _find_similar_declaration(name.lower(), declarations)
        if meant and _is_unread_assignment(name, source):
            advice = "If it is your own, begin its name with an underscore"
            messages.append(f"{type(adapter).__name__}.{name} is unknown: did you mean {meant}? {advice}")
    return messages


def _is_unread_assignment(name: str, source: str) -> bool:
    name = re.escape(name)
    is_assigned = re.search(rf"\b{name}\s*[:=]", source)
    is_read = re.search(rf"(\.|[=,(\[{{] *){name}\b(?!\s*=[^=])", source)
    return bool(is_assigned and not is_read)


def _find_similar_declaration(name: str, declarations: Sequence[str]) -> str | None:
    matches = difflib.get_close_matches(name, declarations, cutoff=MIN_SIMILARITY)
    # Words may be missing or swapped, as in `consistency` and `ignore_log`.
    words = set(name.split("_"))
    matches += [known for known in declarations if words <= set(known.split("_")) and 2 * len(name) > len(known)]
    return next(iter(matches), None)
