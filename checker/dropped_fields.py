"""Refuses a verdict that rests on dropping a declared version, or a broken condition."""

from __future__ import annotations

import re
from collections.abc import Hashable, Mapping

from .formats.field_roles import VERSION_ROLES
from .history import OK, History, HistoryError, Op, freeze
from .ignored_input import IgnoredKind
from .models.base import ModelError
from .models.embedded_keys import split_keys_from_values
from .models.revisions.version_fields import MATCH_FIELDS
from .questions import make_field_answer
from .verdict import VALID, Verdict

_OWN_MODEL = "write a model of your own that lists it in `fields` (docs/models.md)"


def reject_unused_roles(verdict: Verdict, fields: Mapping[str, str]) -> None:
    """A history that is invalid without its versions stays so with them."""
    unused = _list_ignored_fields(verdict)
    dropped = {
        name: role for name, role in fields.items() if role in VERSION_ROLES and role.replace("-", "_") in unused
    }
    if dropped and verdict.verdict == VALID:
        options = " and ".join(f"--field {name}={role}" for name, role in dropped.items())
        raise ModelError(
            f"model {verdict.model} cannot use {options}, and the history is valid only as far as the rest goes."
            f" Model versioned checks the versions of reads, writes and deletes; for other functions, {_OWN_MODEL}"
        ).with_answers(make_field_answer("to check only the rest", "ignored", *dropped))


def reject_repeated_conditions(history: History, verdict: Verdict) -> None:
    """For a guessed model. Unless a key is deleted, at most one update can succeed at each of its versions."""
    if verdict.verdict != VALID or not {"delete", "remove"}.isdisjoint(history.functions()):
        return
    for name in sorted(MATCH_FIELDS.intersection(_list_ignored_fields(verdict))):
        firsts: dict[Hashable, Op] = {}
        for op in split_keys_from_values(history):
            expected = (op.fields or {}).get(name)
            is_version = re.search(r"^(?!-).*\d", str(expected))  # Stores use words and negative numbers for "any".
            if op.type != OK or op.result is False or op.value is None or not is_version:
                continue
            first = firsts.setdefault((op.key, freeze(expected)), op)
            if first.value != op.value:
                raise HistoryError(
                    f"this {op.f} and that of process {first.process} both succeeded with {name} {expected}. If that is"
                    f" a condition, the store has broken it, but model {verdict.model} cannot check it: {_OWN_MODEL}",
                    op.line,
                ).with_answers(make_field_answer("if it is no condition", "ignored", name))


def _list_ignored_fields(verdict: Verdict) -> list[str]:
    return [ignored.name for ignored in verdict.ignored if ignored.kind == IgnoredKind.FIELD]
