"""Defines what is recorded when the nodes of a run exceed its budget."""

from __future__ import annotations

import math
from enum import StrEnum

import msgspec

from splitbrain.harness.cluster import ClusterError

MEGABYTE = 10**6
GIGABYTE = 10**9


class Resource(StrEnum):
    MEMORY = "memory"
    DISK = "disk"
    PROCESSES = "processes"  # Each thread counts, as it does for the kernel's limits.

    @property
    def variable(self) -> str:
        """Sets a run's budget."""
        return f"SPLITBRAIN_{self.name}" if self is Resource.PROCESSES else f"SPLITBRAIN_{self.name}_GB"

    def format_amount(self, amount: float) -> str:
        if self is Resource.PROCESSES:
            return f"{amount:,.0f} processes and threads"
        return f"{math.ceil(amount / MEGABYTE):,} MB"


class Usage(msgspec.Struct, frozen=True, array_like=True):
    before_ns: int  # the end of the run
    amounts: dict[str, int]  # by node; a folder that they share has an entry of its own


class Overrun(msgspec.Struct, frozen=True):
    resource: Resource
    budget: int
    history: list[Usage]  # The last one has exceeded the budget.
    first_amounts: dict[str, int]  # of the nodes that have served, when they began to
    lazy_heaps: list[str] = []  # the nodes whose runtime lets garbage fill a large part of the machine

    @property
    def node(self) -> str:
        amounts = self.history[-1].amounts
        return max(amounts, key=amounts.__getitem__)

    def describe(self) -> str:
        amounts, format_amount = self.history[-1].amounts, self.resource.format_amount
        return (
            f"the nodes exceeded the run's {self.resource} budget of {format_amount(self.budget)};"
            f" {self.node} used {format_amount(amounts[self.node])}"
        )

    def advise(self) -> str:
        return f"use a larger machine, or fewer --jobs or --nodes, or set {self.resource.variable}"


class OverrunError(ClusterError):
    def __init__(self, overrun: Overrun) -> None:
        super().__init__(f"{overrun.describe()}: unless that is a leak, {overrun.advise()}")
        self.overrun = overrun
