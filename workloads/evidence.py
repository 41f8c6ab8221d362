"""Keeps the load from overwriting the evidence of a lost update.

A store loses its last write at a restart. But clients keep writing to the same few keys, and those that were waiting
for the node write first. Every later read is right, and the run passes. So a guard stands between a generator and the
clients, and may send a *substitute* in place of an operation. `overwrites.py` defines cells and blind updates.

- **While data is at risk,** because a fault is about to strike, a blind update that would overwrite something moves to
  a *spare key*. A spare key has one update at a time, and rests until several others have been acknowledged. So no
  request in flight can hide the loss of the last updates. Half of the reads follow the updates there.
- **At a disturbance,** such as a kill, a restart or an election, the spare keys in use become *cold*: no further update
  moves there. The generator's own keys get no blind update until they have been read.
- **While no fault is in force,** each spare key whose last update had an unknown outcome is read, and updated again.
  That *retest* finds a key that a crash has left locked.
- **Now and then** an update moves to a cold key at once, so that every fault meets old data.
- **After concurrent updates,** a cell that has come to rest is read once. Until then, either value would be right.

Compare-and-sets and reads go on racing on the generator's keys, and so do blind updates while nothing is at risk.
Substitutes take the place of other operations, so the rate stays the same.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from itertools import count
from random import Random
from typing import Any, NamedTuple

from splitbrain.workloads.generator import ASKED_BY_ANYBODY, Op
from splitbrain.workloads.overwrites import FIRST_SPARE_NUMBER, Overwrites, build_final_ops

RESTING_UPDATES = 4  # for which a spare key rests
COVERING_UPDATES = 2  # that should follow the last unguarded update before a fault
SETTLING_UPDATES = 32  # after which a cell without further updates has come to rest
# A spare key becomes cold after this many updates, so that its history stays easy to check.
MAX_SPARE_UPDATES = 64
PROMPT_RETEST_OPERATIONS = 2  # a read and an update
MAX_RETEST_OPERATIONS = 8
RETRY_PROBABILITY = 0.2  # A key counts as stuck only if the updates of others succeed meanwhile.
UNKNOWN_OUTCOME_DIVISOR = 4  # of the updates that remain
FOLLOWING_READ_PROBABILITY = 0.5
COLD_INTERVAL_NS = 1_000_000_000
MIN_UPDATES_PER_COLD_KEY = 8


@dataclass(slots=True)
class _Cell:
    update: Op  # the latest one
    open_updates: int = 0
    has_raced: bool = False
    last_number: int = 0  # of its latest acknowledged update; 0 if it has had none
    known_ns: int = 0  # when the latest operation began that has read the cell, or has overwritten it


@dataclass(slots=True, eq=False)
class _Spare:
    number: int
    remaining_updates: int
    is_open: bool = False
    last_update: Op | None = None  # that was acknowledged
    retest_operations: int = 0
    last_number: int = 0


class _OpenOperation(NamedTuple):
    is_substitute: bool
    cells: dict[Any, _Cell]  # that it writes
    spare: _Spare | None
    is_unguarded: bool  # an update that began while nothing was at risk
    unguarded_count: int  # at its invocation


@dataclass
class EvidenceGuard:
    """Guards one workload. An update that cannot be moved waits for a read, but at most for `max_wait_ns`."""

    overwrites: Overwrites
    rng: Random
    max_wait_ns: int
    is_at_risk: bool = False
    is_calm: bool = True  # No fault is in force.
    held_update: Op | None = None  # The mix offers it again, before it asks the generator.

    _cells: dict[str, dict[Any, _Cell]] = field(default_factory=dict)  # by the operations' key
    _spares: list[_Spare] = field(default_factory=list)  # those that are not cold, the least recently used first
    _spare_numbers: count[int] = field(init=False)
    _sink: _Spare | None = None  # takes the removals that find no value, since one of them has had an unknown outcome
    _interrupted: dict[_Spare, None] = field(default_factory=dict)  # those that await a retest
    _first_moves: dict[str, Op] = field(default_factory=dict)  # by the final operations that they need
    _last_moves: dict[str, Op] = field(default_factory=dict)  # the acknowledged ones, by the operations' key
    _recent_moves: deque[Op] = field(default_factory=lambda: deque(maxlen=RESTING_UPDATES))
    _due_reads: list[Op] = field(default_factory=list)
    _unsettled: deque[tuple[int, Any, _Cell]] = field(default_factory=deque)  # with the number of the racing update
    _open: dict[int, _OpenOperation] = field(default_factory=dict)  # by process
    _substitute: Op | None = None  # the latest one, which is invoked or dropped before the next
    _chosen_spare: _Spare | None = None  # of that substitute, until it is invoked
    _update_count: int = 0  # of acknowledged ones
    _unguarded_count: int = 0  # of those that have ended
    _missing_updates: int = 0  # of `COVERING_UPDATES`
    _disturbed_ns: int = 0
    _next_cold_ns: int = 0
    _next_cold_number: int = 0

    def __post_init__(self) -> None:
        self._spare_numbers = count(FIRST_SPARE_NUMBER, self.overwrites.numbers_per_move)

    @property
    def has_retests(self) -> bool:
        return bool(self._interrupted)

    @property
    def is_ready_for_fault(self) -> bool:
        """Whether the last updates are guarded ones, and no earlier one can still overwrite them."""
        return not self._missing_updates and not any(each.is_unguarded for each in self._open.values())

    def record_disturbance(self, now_ns: int) -> None:
        self._disturbed_ns = now_ns
        self._spares = [spare for spare in self._spares if not spare.is_open and not spare.last_number]

    def choose_substitute(self, op: Op, now_ns: int) -> Op | None:
        """Returns None if the generator's operation may be sent."""
        if self._chosen_spare and self._substitute and self._substitute.process != ASKED_BY_ANYBODY:
            self._chosen_spare.remaining_updates = 0  # It was not sent, and the only client that can may be gone.
            self._interrupted.pop(self._chosen_spare, None)
        self._chosen_spare = self.held_update = None
        if self.overwrites.workload.is_read(op.f, op.value):
            self._substitute = self._choose_read()
        else:
            self._substitute = self._protect_cells(op, now_ns) if self.overwrites.is_blind(op) else None
        return self._substitute

    def is_substitute(self, op: Op) -> bool:
        """Takes the latest operation, or a result before `record_completion`."""
        return op is self._substitute if op.type == "invoke" else self._open[op.process].is_substitute

    def _choose_read(self) -> Op | None:
        if self._due_reads:
            return self._due_reads.pop(0)
        if self.is_at_risk and self._recent_moves and self.rng.random() < FOLLOWING_READ_PROBABILITY:
            reads = self.overwrites.workload.build_reads([self.rng.choice(self._recent_moves)])
            return self.rng.choice(reads) if reads else None
        return None

    def _protect_cells(self, update: Op, now_ns: int) -> Op | None:
        cells = self._find_cells(update)
        reads = self._list_missing_reads(cells)
        if not self.overwrites.can_move:
            if not reads or now_ns >= self._disturbed_ns + self.max_wait_ns:
                return None
            self.held_update = update
            return self.rng.choice(reads)
        self._request_reads(reads)
        if reads or (self.is_at_risk and any(cell.last_number or cell.open_updates for cell in cells.values())):
            return self._move(update, self._choose_spare(update))
        return None if self.overwrites.is_removal(update) else self._choose_extra_test(update, now_ns)

    def _find_cells(self, update: Op) -> dict[Any, _Cell]:
        known = self._cells.get(update.key, {})
        return {name: known[name] for name in self.overwrites.list_written_cells(update, known) if name in known}

    def _list_missing_reads(self, cells: dict[Any, _Cell]) -> list[Op]:
        unread = [name for name, cell in cells.items() if cell.last_number and cell.known_ns < self._disturbed_ns]
        return self.overwrites.build_reads(cells[unread[0]].update, unread) if unread else []

    def _choose_extra_test(self, update: Op, now_ns: int) -> Op | None:
        """Returns a step of a retest, or the update of a new cold key, if one is due."""
        interrupted = self._interrupted if self.is_calm and not self.is_at_risk else ()
        spare = next((spare for spare in interrupted if not spare.is_open), None)
        if spare and (spare.retest_operations < PROMPT_RETEST_OPERATIONS or self.rng.random() < RETRY_PROBABILITY):
            spare.retest_operations += 1
            moved = self._move(update, spare)
            return next(iter(self._list_missing_reads(self._find_cells(moved))), moved)
        if now_ns < self._next_cold_ns or self._update_count < self._next_cold_number:
            return None
        self._next_cold_ns = now_ns + COLD_INTERVAL_NS
        self._next_cold_number = self._update_count + MIN_UPDATES_PER_COLD_KEY
        return self._move(update, _Spare(next(self._spare_numbers), remaining_updates=0))

    def _request_reads(self, reads: list[Op]) -> None:
        self._due_reads += [read for read in reads if read not in self._due_reads]

    def _choose_spare(self, update: Op) -> _Spare:
        """A removal prefers a key with a value, which the store could then bring back."""
        self._spares = [spare for spare in self._spares if spare.remaining_updates > 0]
        rested_number = max(0, self._update_count - RESTING_UPDATES)
        free = [spare for spare in self._spares if not spare.is_open and spare.last_number <= rested_number]
        if (is_removal := self.overwrites.is_removal)(update):
            filled = [spare for spare in free if spare.last_update and not is_removal(spare.last_update)]
            free = filled or ([self._sink] if self._sink and self._sink.remaining_updates > 0 else free)
        if not free:
            self._spares.append(_Spare(next(self._spare_numbers), MAX_SPARE_UPDATES))
            return self._spares[-1]
        return free[0]

    def _move(self, update: Op, spare: _Spare) -> Op:
        self._chosen_spare = spare
        successor = spare.last_update and self.overwrites.build_successor(spare.last_update)
        return successor or self.overwrites.move(update, spare.number)

    def record_invocation(self, op: Op, process: int) -> None:
        """Takes every operation of the workload, as it was before its binder saw it."""
        is_substitute = op is self._substitute
        spare, cells = self._chosen_spare if is_substitute else None, {}
        if not self.overwrites.workload.is_read(op.f, op.value):
            known = self._cells.setdefault(op.key, {})
            cells = {name: known.setdefault(name, _Cell(op)) for name in self.overwrites.list_written_cells(op, known)}
        for cell in cells.values():
            cell.update, cell.has_raced = op, cell.open_updates > 0
            cell.open_updates += 1
        if spare:
            self._chosen_spare = None
            self._first_moves.setdefault(repr(self.overwrites.workload.final_ops([(op.key, op.value)])), op)
            spare.is_open = True
            spare.remaining_updates -= 1
            self._spares.sort(key=lambda each: each is spare)
        is_unguarded = bool(cells) and not self.is_at_risk
        self._open[process] = _OpenOperation(is_substitute, cells, spare, is_unguarded, self._unguarded_count)

    def record_completion(self, invoked: Op, result_type: str, invoked_ns: int) -> None:
        _, cells, spare, is_unguarded, unguarded_count = self._open.pop(invoked.process)
        if is_unguarded:
            self._unguarded_count += 1
            self._missing_updates = COVERING_UPDATES
        elif cells and unguarded_count == self._unguarded_count:
            self._missing_updates = max(0, self._missing_updates - 1)
        if not self.overwrites.workload.is_read(invoked.f, invoked.value):
            self._record_update(cells, result_type, invoked_ns)
            if spare:
                self._end_move(invoked, spare, result_type)
        elif result_type == "ok":
            self._record_read(invoked, invoked_ns)
        if spare:
            spare.is_open = False
            if spare.retest_operations >= MAX_RETEST_OPERATIONS:
                self._interrupted.pop(spare, None)

    def _record_update(self, cells: dict[Any, _Cell], result_type: str, invoked_ns: int) -> None:
        self._update_count += result_type == "ok"
        for name, cell in cells.items():
            cell.open_updates -= 1
            if result_type == "ok":
                cell.last_number, cell.known_ns = self._update_count, max(cell.known_ns, invoked_ns)
                if cell.has_raced:
                    self._unsettled.append((self._update_count, name, cell))
        self._settle_resting_cells()

    def _record_read(self, read: Op, invoked_ns: int) -> None:
        known = self._cells.get(read.key, {})
        for name in self.overwrites.list_read_cells(read):
            if cell := known.get(name):
                cell.known_ns = max(cell.known_ns, invoked_ns)

    def _end_move(self, update: Op, spare: _Spare, result_type: str) -> None:
        is_removal = self.overwrites.is_removal(update)
        if result_type == "info":
            self._interrupted[spare] = None
        if result_type == "ok":
            self._interrupted.pop(spare, None)
            spare.last_number = self._update_count
            spare.last_update = self._last_moves[update.key] = update
            self._recent_moves.append(update)
        elif spare.last_number:
            spare.remaining_updates = 0  # Several failures in a row would make the key look stuck.
        elif result_type == "info" and not is_removal:
            spare.remaining_updates //= UNKNOWN_OUTCOME_DIVISOR
        elif result_type == "info" and spare in self._spares:  # It may yet take effect, and so explain any later loss.
            self._spares.remove(spare)
            self._sink = spare

    def _settle_resting_cells(self) -> None:
        """A user's generator may wait for each of its reads, so none of those is replaced."""
        while self._unsettled and self._unsettled[0][0] <= self._update_count - SETTLING_UPDATES:
            number, name, cell = self._unsettled.popleft()
            if cell.last_number == number and not cell.open_updates and self.overwrites.can_move:
                self._request_reads(self.overwrites.build_reads(cell.update, [name]))

    def list_final_ops(self) -> list[Op]:
        """Returns those for the spare keys, of which the generator knows nothing."""
        requests = [(update.key, update.value) for update in self._first_moves.values()]
        return build_final_ops(self.overwrites.workload, requests, self._last_moves.values())
