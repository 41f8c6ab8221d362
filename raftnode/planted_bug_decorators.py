"""Defines the decorators that declare planted bugs: deliberate mistakes in the node, which the tests must detect.

A planted bug is a buggy function with up to four decorators, in this order:

- `document_broken_rule` names the Raft rule that the bug violates.
- `document_how_detected` says which test finds the bug.
- `cite_real_world_bugs` lists such bugs in real systems.
- `plant_bug` names the bug, and the correct function that the buggy one replaces.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, fields, replace
from typing import Any, ParamSpec, TypeVar

from .answers import HONEST
from .build import CURRENT, Build
from .machine import KEY_VALUE
from .messages import Limits
from .safety_rules import RAFT
from .storage import DURABLE

P = ParamSpec("P")
R = TypeVar("R")
CORRECT_RECORDS: dict[str, Any] = {"rules": RAFT, "machine": KEY_VALUE, "storage": DURABLE, "answers": HONEST}
"""Maps each field of `Build` that holds replaceable functions to the correct version of those functions.

They are not taken from `CURRENT`, because a git revision that is being tested may have put other functions there.
"""


@dataclass(frozen=True, slots=True)
class Bug:
    """A variant of the node that contains one deliberate bug, with a description of that bug."""

    name: str
    number: int  # The bug's number in this project's list of bugs from real systems, or 0 if it is not listed.
    build: Build
    bare: bool  # True if a plain `splitbrain run` finds the bug, without the simulator or extra options.
    needs_scenario: bool  # True if random runs trigger the bug so rarely that a fixed scenario is the way to show it.
    breaks: str = ""  # The Raft rule that the bug violates, with its section in the Raft paper or thesis.
    caught_by: str = ""  # The workload and faults that expose the bug, or the simulator invariant that detects it.
    source: str = "no known public bug"  # Similar bugs that have been reported in real systems.
    workload: str = ""  # The workload that it needs, if the default ones do not show it.

    @property
    def command(self) -> str:
        """Returns the command that demonstrates the bug."""
        if self.needs_scenario:
            return f"./splitbrain selftest tests/raftnode/test_bugs.py -k {self.name}"
        command = f"./splitbrain run --build bug:{self.name}"
        if self.workload:
            command += f" --workload {self.workload}"
        if self.bare:
            return command
        return f"{command} --cluster sim --faults chaos --seeds 1..10000"


def plant_bug(
    name: str,
    number: int,
    replaced_function: Callable[P, R],
    limits: Limits = CURRENT.limits,
    *,
    bare: bool = False,
    needs_scenario: bool = False,
    workload: str = "",
) -> Callable[[Callable[P, R]], Bug]:
    """Returns a decorator that turns a faulty function into a deliberately buggy variant of the Raft node.

    That variant calls the decorated function instead of `replaced_function`. Only the functions that `Build` holds can
    be replaced: those for Raft's safety rules, the state machine, storage and HTTP responses.

    `limits` can set timeouts and sizes that make the bug easier to trigger. Never change a bug's `name`: users select
    the bug with `--build bug:NAME`, and saved runs refer to it.
    """
    record_name, field_name = _find_record_field_of(replaced_function)

    def plant(buggy: Callable[P, R]) -> Bug:
        record = replace(getattr(CURRENT, record_name), **{field_name: buggy})
        build = replace(CURRENT, name=f"bug:{name}", limits=limits, **{record_name: record})
        return Bug(name, number, build, bare, needs_scenario, workload=workload)

    return plant


def _find_record_field_of(function: object) -> tuple[str, str]:
    """Finds where a function is stored in a `Build`, the object that holds a node's replaceable functions.

    For example, for the function `build.rules.may_vote`, the result is ("rules", "may_vote").
    """
    for record_name, record in CORRECT_RECORDS.items():
        for field in fields(record):
            if getattr(record, field.name) is function:
                return record_name, field.name
    raise LookupError(f"{function!r} is in no record of a build")


def document_broken_rule(rule: str) -> Callable[[Bug], Bug]:
    return lambda bug: replace(bug, breaks=rule)


def document_how_detected(description: str) -> Callable[[Bug], Bug]:
    return lambda bug: replace(bug, caught_by=description)


def cite_real_world_bugs(source: str) -> Callable[[Bug], Bug]:
    return lambda bug: replace(bug, source=source)


SECOND = 1_000_000_000
# With these settings, a partitioned leader steps down only after 8 seconds. That gives bugs in a deposed leader more
# time to show.
SLOW_STEP_DOWN = Limits(check_quorum=8 * SECOND)
# With these settings, the leader sends one entry at a time, so that followers lag behind for longer.
SLOW_REPLICATION = Limits(entries_per_message=1, window=1)
