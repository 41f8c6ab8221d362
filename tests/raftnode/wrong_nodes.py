"""Nodes with one decision made wrong: the planted bugs, and rules that cost time only and are no planted bug for that."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields, replace
from typing import Any

from splitbrain.raftnode.bugs import BUGS
from splitbrain.raftnode.build import CURRENT, Build
from splitbrain.raftnode.rules import RAFT

SLOW_RULES: dict[str, dict[str, Callable[..., Any]]] = {
    "votes-while-a-leader-is-heard": {"hears_leader": lambda *_: False},
    "ignores-the-hint": {"back_up": lambda match, refused, _hint: max(match + 1, refused)},
}


def wrong_functions(build: Build) -> dict[str, Callable[..., Any]]:
    """What a build has in the place of the right functions, by RECORD.FIELD."""
    return {
        f"{record}.{field.name}": getattr(getattr(build, record), field.name)
        for record in ("rules", "machine", "storage", "answers")
        for field in fields(getattr(CURRENT, record))
        if getattr(getattr(build, record), field.name) is not getattr(getattr(CURRENT, record), field.name)
    }


def _wrong_rules() -> dict[str, dict[str, Callable[..., Any]]]:
    found = {name: wrong_functions(bug.build) for name, bug in BUGS.items()}
    return {
        name: {place.removeprefix("rules."): wrong for place, wrong in functions.items()}
        for name, functions in found.items()
        if all(place.startswith("rules.") for place in functions)
    }


WRONG_RULES = SLOW_RULES | _wrong_rules()


def buggy_build(name: str) -> Build:
    """A planted bug by its name, or the node with one of the rules above."""
    if name in BUGS:
        return BUGS[name].build
    return replace(CURRENT, name=name, rules=replace(RAFT, **SLOW_RULES[name]))


def counting(build: Build) -> tuple[Build, list[str]]:
    """The same build, and a list that grows whenever its wrong function decides otherwise than the right one would."""
    taken: list[str] = []

    def beside(name: str, wrong: Callable[..., Any], right: Callable[..., Any]) -> Callable[..., Any]:
        def decide(*arguments: Any) -> Any:
            decision = wrong(*arguments)
            if decision != right(*arguments):
                taken.append(f"{name}{arguments!r} gave {decision!r}")
            return decision

        return decide

    changed: dict[str, Any] = {record: getattr(build, record) for record in ("rules", "machine", "storage", "answers")}
    for place, wrong in wrong_functions(build).items():
        record, _, name = place.partition(".")
        right = getattr(getattr(CURRENT, record), name)
        changed[record] = replace(changed[record], **{name: beside(name, wrong, right)})
    return replace(build, **changed), taken
