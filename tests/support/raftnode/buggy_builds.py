"""Provides builds with one incorrect function: the planted bugs, and rules that are safe but cost time."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields, replace
from typing import Any

from splitbrain.raftnode.bugs import BUGS
from splitbrain.raftnode.build import CURRENT, Build
from splitbrain.raftnode.safety_rules import RAFT

RECORD_NAMES = ("rules", "machine", "storage", "answers")

# These rules violate no safety property, so they are not planted bugs.
SLOW_RULES: dict[str, dict[str, Callable[..., Any]]] = {
    "votes-while-a-leader-is-heard": {"has_heard_from_leader_recently": lambda *_: False},
    "ignores-the-hint": {"next_index_after_rejection": lambda match, rejected, _hint: max(match + 1, rejected)},
}


def replaced_functions(build: Build) -> dict[str, Callable[..., Any]]:
    """Returns the functions in which a build differs from the correct one, keyed by RECORD.FIELD."""
    functions = {}
    for record_name in RECORD_NAMES:
        correct_record = getattr(CURRENT, record_name)
        for field in fields(correct_record):
            function = getattr(getattr(build, record_name), field.name)
            if function is not getattr(correct_record, field.name):
                functions[f"{record_name}.{field.name}"] = function
    return functions


def _buggy_rules() -> dict[str, dict[str, Callable[..., Any]]]:
    """Returns the replaced fields of `Rules` for each planted bug that replaces nothing else."""
    rules_by_bug = {}
    for name, bug in BUGS.items():
        functions = replaced_functions(bug.build)
        if all(path.startswith("rules.") for path in functions):
            rules_by_bug[name] = {path.removeprefix("rules."): function for path, function in functions.items()}
    return rules_by_bug


BUGGY_RULES = SLOW_RULES | _buggy_rules()


def buggy_build(name: str) -> Build:
    """Returns the build of a planted bug, or a build with one of `SLOW_RULES`."""
    if name in BUGS:
        return BUGS[name].build
    return replace(CURRENT, name=name, rules=replace(RAFT, **SLOW_RULES[name]))


def record_deviations(build: Build) -> tuple[Build, list[str]]:
    """Returns an equivalent build, and a list of the calls in which its bug deviates from the correct function."""
    deviations: list[str] = []

    def wrap(name: str, buggy: Callable[..., Any], correct: Callable[..., Any]) -> Callable[..., Any]:
        def decide(*arguments: Any) -> Any:
            decision = buggy(*arguments)
            if decision != correct(*arguments):
                deviations.append(f"{name}{arguments!r} gave {decision!r}")
            return decision

        return decide

    records: dict[str, Any] = {record: getattr(build, record) for record in RECORD_NAMES}
    for path, buggy in replaced_functions(build).items():
        record, _, name = path.partition(".")
        correct = getattr(getattr(CURRENT, record), name)
        records[record] = replace(records[record], **{name: wrap(name, buggy, correct)})
    return replace(build, **records), deviations
