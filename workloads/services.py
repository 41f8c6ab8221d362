"""Two simple workloads from Maelstrom: `unique-ids` requests unique ids, and `echo` has nodes send a text back."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from splitbrain.workloads.adapter_checks import ANY_SUCCESS
from splitbrain.workloads.generator import Op
from splitbrain.workloads.workload import Workload

GENERATE_OP = Op("unique-ids", "generate", "ids")
ECHO_OP = Op("echo", "echo", "echo", "Please echo")


class RepeatingGenerator:
    """Repeats one operation forever. If the operation has a value, appends a sequence number to make it unique."""

    def __init__(self, template: Op) -> None:
        self._template = template
        self._count = 0

    def next_op(self, now: int, free: int) -> Op | None:
        self._count += 1
        value = self._template.value
        if value:
            value = f"{value} {self._count}"
        return replace(self._template, value=value)

    def observe(self, op: Op) -> None:
        """Does nothing, because the next operation does not depend on earlier results."""


def _differs_from_earlier_results(result: Any, earlier_results: list[Any]) -> bool:
    return result not in earlier_results


UNIQUE_IDS = Workload(
    name="unique-ids",
    model="unique-ids",
    description="request unique identifiers; finds one that was issued twice",
    kinds=("generate",),
    generator=lambda _seed: RepeatingGenerator(GENERATE_OP),
    update="generate",
    value=lambda _: None,
    final="generate",
    adapter_scripts=(
        (
            ("generate", None, ANY_SUCCESS),
            ("generate", None, _differs_from_earlier_results),
            ("generate", None, _differs_from_earlier_results),
        ),
    ),
    checks_order=False,
)

ECHO = replace(
    UNIQUE_IDS,
    name="echo",
    model="echo",
    description="send texts, each of which must come back; finds a response that belongs to another request",
    kinds=("echo",),
    generator=lambda _seed: RepeatingGenerator(ECHO_OP),
    update="echo",
    # The value to echo must be text, so put a prefix before the number. Digits alone could be parsed as a number.
    value=lambda number: f"{ECHO_OP.value} {number}",
    final="echo",
    returns_value=frozenset({"echo"}),
    final_arguments=lambda _: (ECHO_OP.value,),
    adapter_scripts=(),
)
