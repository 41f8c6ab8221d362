"""Defines the model `ordered`, and chooses the checks of each round.

A round with revisions is replayed in their order. If each operation has one, and that order agrees with real time, it
is a linearization. All other rounds, and those that fail, are searched.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Any

from ..budget import BudgetMeter, OutOfBudgetError
from ..explain import rules
from ..history import History, HistoryError, Op
from ..models.base import BuiltInModel
from ..verdict import UNKNOWN, VALID, Verdict
from .access import BEFORE_HISTORY, Access
from .accesses import RoundAccesses
from .anomalies import ALGORITHM, REVISION_REUSED, REVISION_WENT_BACK, WRONG_VERSION, Anomalies
from .blame import DURING_REQUEST, Mismatch, blame_count, blame_mismatch
from .calls import decode_calls, split_into_rounds
from .counterexample import Trial, complete_counterexample
from .linearization import can_guess_order
from .losses import report_rollback
from .read_after_write import UNCHECKED_WARNING, find_wrong_reads, has_unchecked_parts, split_into_plain_calls
from .real_time import RealTimeCheck, list_linked_accesses
from .records import FUNCTIONS, GET, SCAN
from .revisions import RevisionClock, blame_misfit, is_replay_exact, replay_round
from .wording import quote

MAX_ROUND_LENGTH = 20_000  # The masks of a round take quadratic space.
_MAX_TRACED_KEYS = 200  # at the start of the history, and as many at its end
_LAST_ROUNDS = 5
_SAMPLE_SIZE = 100
_STEPS_PER_TRIAL = 2000

Rounds = Mapping[Hashable, Sequence[int]]


class Ordered(BuiltInModel):
    """An ordered, versioned key-value store: conditional updates, scans, old revisions and transactions."""

    name = "ordered"
    functions = frozenset(FUNCTIONS)
    fixed_init_reason = "all keys start out missing"

    def __init__(
        self, init: Any = None, name: str = "", *, allows_stale_reads: bool = False, read_after_write: bool = False
    ) -> None:
        """With `allows_stale_reads`, only changes and final reads have to be up to date.

        With `read_after_write`, each key only has to be a regular register.
        """
        super().__init__(init, name)
        self._allows_stale_reads = allows_stale_reads
        self._read_after_write = read_after_write

    def readonly(self, op: Op) -> bool:
        return op.f in {GET, SCAN}

    def suits(self, history: History) -> bool:
        if not len(history) or not self.functions.issuperset(history.functions()):
            return False
        sample = History(islice(history, _SAMPLE_SIZE))
        try:
            decode_calls(sample, range(len(sample)))
        except HistoryError:
            return False
        return True

    def judge(self, history: History, meter: BudgetMeter) -> Verdict:
        rounds = split_into_rounds(history)
        check = self._make_check(history, rounds, meter)
        verdict = Verdict(verdict=VALID, model=self.name, way=ALGORITHM, operations=len(history))
        try:
            check.check_rounds()
        except OutOfBudgetError as error:
            check.undecided.insert(0, str(error))
        check.classify_wrong_gets()
        check.report_rollbacks()
        check.anomalies.fill_verdict(verdict, rounds, partial(self._complete, history, rounds, meter))
        verdict.warnings += sorted(check.warnings)
        if check.undecided:
            reason = check.undecided[0]
            if len(check.undecided) > 1:
                reason += f"; {len(check.undecided) - 1} more rounds are undecided"
            if verdict.verdict == VALID:
                verdict.verdict, verdict.reason = UNKNOWN, reason
            else:
                verdict.warnings.append(reason)
        return verdict

    def _make_check(self, history: History, rounds: Rounds, meter: BudgetMeter) -> _HistoryCheck:
        check_type = _ReadAfterWriteCheck if self._read_after_write else _HistoryCheck
        return check_type(history, rounds, meter, allows_stale_reads=self._allows_stale_reads)

    def _complete(
        self, history: History, rounds: Rounds, meter: BudgetMeter, evidence: set[int], wrong: int
    ) -> set[int]:
        prefixes = [history.operations[row].key for row in sorted(evidence)]
        involved = {prefix: set(map(int, rounds[prefix])) for prefix in prefixes}

        def check_alone(rows: set[int]) -> Trial:
            parts = {prefix: sorted(rows & members) for prefix, members in involved.items() if rows & members}
            check = self._make_check(history, parts, meter.make_sub_meter(steps=_STEPS_PER_TRIAL))
            check.check_rounds()
            return Trial(check.is_invalid, any(map(check.anomalies.has_rule, (rules.INVENTED, WRONG_VERSION))))

        all_rows = evidence.union(*involved.values())
        return complete_counterexample(evidence, wrong, history.operations, all_rows, check_alone)


class _HistoryCheck:
    def __init__(self, history: History, rounds: Rounds, meter: BudgetMeter, *, allows_stale_reads: bool) -> None:
        self.anomalies = Anomalies(history.operations)
        self.undecided: list[str] = []
        self.warnings: set[str] = set()
        self._history = history
        self._meter = meter
        self._allows_stale_reads = allows_stale_reads
        self._rounds = rounds
        self._blamed_kinds: Counter[str] = Counter()
        self._wrong_gets: list[tuple[Mismatch, RoundAccesses]] = []
        self._wrong_reads: set[tuple[int, str]] | None = None
        self._clock = RevisionClock()
        self._rollback_suspects: list[tuple[Mismatch, RoundAccesses]] = []

    @property
    def is_invalid(self) -> bool:
        return bool(self.anomalies or self._wrong_gets)

    def check_rounds(self) -> None:
        clock = self._clock
        replayed = set()
        postponed: list[Hashable] = []  # What a misfit means depends on whether revisions were reused.
        unsettled: list[Hashable] = []  # Likewise for a round that only the search objects to.
        for prefix, rows in self._iter_short_rounds():
            try:
                self._meter.check_deadline()
            except OutOfBudgetError:
                for suspect in postponed[:1]:  # The limit must not hide a violation that is already known.
                    round_ = self._build_round(self._rounds[suspect], Anomalies(()))
                    blame_misfit(*next(replay_round(round_)), round_, 0, self.anomalies)
                raise
            round_ = self._build_round(rows, self.anomalies)
            if not round_.has_revisions:
                self._search_round(prefix, round_)
                continue
            clock.add([*round_.current, *round_.old])
            if any(replay_round(round_)):
                postponed.append(prefix)
            elif is_replay_exact(round_) or can_guess_order(
                list_linked_accesses(round_)[0], round_.states.initial, by_revision=True
            ):
                replayed.add(prefix)
            else:
                unsettled.append(prefix)
        for row in clock.check(self.anomalies):
            if (prefix := self._history.operations[row].key) in replayed:
                replayed.remove(prefix)
                postponed.append(prefix)
        for prefix in postponed + unsettled:
            round_ = self._build_round(self._rounds[prefix], Anomalies(()))
            self._search_round(prefix, round_, [] if clock.is_ambiguous(round_) else list(replay_round(round_)))
            self._meter.check_deadline()

    def classify_wrong_gets(self) -> None:
        if self._wrong_gets:
            from .fates import report_wrong_gets  # Imported late because only violations need the classifier.

            last_rows = [rows for rows in self._rounds.values() if len(rows) <= MAX_ROUND_LENGTH][-_LAST_ROUNDS:]
            last_rounds = [self._build_round(rows, Anomalies(())) for rows in last_rows]
            report_wrong_gets(self._wrong_gets, last_rounds, self._history, self.anomalies, self._wrong_reads)

    def report_rollbacks(self) -> None:
        for (wrong, key, *_), round_ in self._rollback_suspects:
            if not self.anomalies.has_rule(rules.LOST):  # A traced get explains a loss better.
                report_rollback(wrong, key, round_, self._clock.setbacks, self._history.operations, self.anomalies)

    def _iter_short_rounds(self) -> Iterator[tuple[Hashable, Sequence[int]]]:
        for prefix, rows in self._rounds.items():
            if len(rows) > MAX_ROUND_LENGTH:
                self.undecided.append(f"round {quote(prefix)} has more than {MAX_ROUND_LENGTH:,} operations")
            else:
                yield prefix, rows

    def _build_round(self, rows: Sequence[int], anomalies: Anomalies) -> RoundAccesses:
        history = self._history
        round_ = RoundAccesses(decode_calls(history, rows), anomalies)
        if self._allows_stale_reads:
            for access in round_.current:
                if access.is_read and history.operations[access.call.row].invoke_index not in history.final_indexes:
                    access.invoked = BEFORE_HISTORY
        return round_

    def _search_round(
        self, prefix: Hashable, round_: RoundAccesses, misfits: Sequence[tuple[Access, int]] = ()
    ) -> None:
        """Explains each key by the first of: a wrong get, the misfits of the replay, the rest of the search."""
        check = RealTimeCheck(round_, self.anomalies, self._meter, self._blamed_kinds)
        has_wrong_numbers = any(map(self.anomalies.has_rule, (REVISION_WENT_BACK, REVISION_REUSED, WRONG_VERSION)))
        check.run(trusts_revisions=not (round_.has_revisions and (misfits or round_.spoiled or has_wrong_numbers)))
        if check.is_undecided:
            self.undecided.append(f"round {quote(prefix)} has too many concurrent requests or unknown outcomes")
        self._wrong_gets += [(mismatch, round_) for mismatch in check.wrong_gets]
        del self._wrong_gets[_MAX_TRACED_KEYS:-_MAX_TRACED_KEYS]
        if round_.has_revisions and len(self._rollback_suspects) < _MAX_TRACED_KEYS:
            self._rollback_suspects += [(mismatch, round_) for mismatch in (*check.wrong_gets, *check.mismatches)]
        explained = damaged = sum(mismatch.key.all for mismatch in check.wrong_gets)
        for access, possible in misfits:
            explained |= blame_misfit(access, possible, round_, damaged, self.anomalies)
        for mismatch in check.mismatches:
            if not mismatch.key.all & explained:
                blame_mismatch(mismatch, round_, self.anomalies)


class _ReadAfterWriteCheck(_HistoryCheck):
    def check_rounds(self) -> None:
        wrong_reads = self._wrong_reads = set()
        for _, rows in self._iter_short_rounds():
            self._meter.check_deadline()
            round_ = self._build_round(rows, self.anomalies)
            reads = self._meter.iter_with_budget(access for access in round_.current if access.has_requirements)
            mismatches, miscounts = [], []
            for read, readable in find_wrong_reads(round_, reads):
                if read.quota or read.counts:
                    miscounts.append(read)
                for key in round_.states.keys.values():
                    if key.all & read.forbidden and not key.all & readable & ~read.forbidden:
                        wrong_reads.add((read.call.row, key.name))
                        mismatches.append(Mismatch(read, key, partial(_has_common_bit, readable), DURING_REQUEST))
            self._report_round(round_, mismatches, miscounts)

    def _report_round(self, round_: RoundAccesses, mismatches: Sequence[Mismatch], miscounts: Sequence[Access]) -> None:
        """A wrong get explains the wrong scans of its key."""
        first_gets = {wrong.key: wrong for wrong in reversed(mismatches) if wrong.access.call.f == GET}
        self._wrong_gets += [(mismatch, round_) for mismatch in first_gets.values()]
        del self._wrong_gets[_MAX_TRACED_KEYS:-_MAX_TRACED_KEYS]
        for mismatch in mismatches:
            if mismatch.key not in first_gets:
                blame_mismatch(mismatch, round_, self.anomalies)
        if not mismatches:
            for read in miscounts:
                blame_count(read, DURING_REQUEST, round_, self.anomalies)

    def _build_round(self, rows: Sequence[int], anomalies: Anomalies) -> RoundAccesses:
        calls = decode_calls(self._history, rows)
        if any(map(has_unchecked_parts, calls)):
            self.warnings.add(UNCHECKED_WARNING)
        return RoundAccesses(list(split_into_plain_calls(calls)), anomalies)


def _has_common_bit(first: int, second: int) -> bool:
    return bool(first & second)
