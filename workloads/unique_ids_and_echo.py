"""Two simple workloads from Maelstrom: `unique-ids` requests unique ids, and `echo` has nodes send a text back."""

from __future__ import annotations

from msgspec.structs import replace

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


UNIQUE_IDS = Workload(
    name="unique-ids",
    model="unique-ids",
    says="request unique identifiers; finds one that was issued twice",
    kinds=("generate",),
    make=lambda _seed: RepeatingGenerator(GENERATE_OP),
    update="generate",
    value=lambda _: None,
    final="generate",
)

ECHO = replace(
    UNIQUE_IDS,
    name="echo",
    model="echo",
    says="send texts, each of which must come back; finds a response that belongs to another request",
    kinds=("echo",),
    make=lambda _seed: RepeatingGenerator(ECHO_OP),
    update="echo",
    # The value to echo must be text, so put a prefix before the number. Digits alone could be parsed as a number.
    value=lambda number: f"{ECHO_OP.value} {number}",
    final="echo",
    answers=frozenset({"echo"}),
    closing=lambda _: (ECHO_OP.value,),
)
