"""One fault of a family after the other, even if a busy machine takes longer for them than their schedule says. Pure.

A killed node may need ten seconds to restart where others take one. Kills by the clock would then keep the cluster down for
good, and the run would show nothing. So the next fault waits until the last one of its family has recovered, and all later ones shift by
the same time; those for which no time is left are not reached. In simulated time nothing ever waits.
"""

from __future__ import annotations

from collections import Counter

from splitbrain.harness.cluster import FINAL_PHASES, Fault, FaultProgress
from splitbrain.harness.faults.catalog import FAULT_TYPES


class FaultSequencer:
    """How late each family is, and who waits for whom. Faults that start or end at events are not kept waiting."""

    def __init__(self) -> None:
        self.late: Counter[str] = Counter()  # family -> nanoseconds
        self._open: dict[str, Fault] = {}  # family -> the fault that is not over
        self._waiting: dict[str, list[Fault]] = {}

    def due(self, fault: Fault, now: int) -> int | None:
        """When a fault of the schedule starts whose time has come; None: once the one before it is over, as `progressed` tells."""
        assert isinstance(fault.at, int)
        at = fault.at + self.late[fault.family]
        before = self._open.get(fault.family)
        if at <= now and before is not None and isinstance(before.until, int) and before.until < fault.at:
            self._waiting.setdefault(fault.family, []).append(fault)
            return None
        return at

    def postpone(self, duration_ns: int) -> None:
        """Shifts all faults that have not started yet."""
        for family in FAULT_TYPES:
            self.late[family] += duration_ns

    def started(self, fault: Fault) -> None:
        if FAULT_TYPES[fault.family].sequential:
            self._open[fault.family] = fault

    def prolonged(self, fault: Fault) -> None:
        """It lasts longer than planned: whatever its family, the next one waits for its end."""
        self._open[fault.family] = fault

    def progressed(self, step: FaultProgress) -> list[Fault]:
        """A step of a fault; returns those that have waited for it and are to be asked for again."""
        over = next((fault for fault in self._open.values() if fault.id == step.fault), None)
        if over is None or step.phase not in FINAL_PHASES:
            return []
        del self._open[over.family]
        waiting = self._waiting.pop(over.family, [])
        if waiting and isinstance(over.until, int):
            self.late[over.family] = max(self.late[over.family], step.at - over.until)
        return waiting

    def take_waiting(self) -> list[Fault]:
        """Removes and returns the faults that still wait."""
        faults = [fault for waiting in self._waiting.values() for fault in waiting]
        self._waiting.clear()
        return faults
