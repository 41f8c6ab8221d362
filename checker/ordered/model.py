"""Defines the model `ordered`, and chooses the checks of each round.

A round whose responses all have revisions is replayed in their order. If that order also agrees with real time, it is a
linearization. All other rounds, and those that fail, are searched by real time.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Sequence
from itertools import islice
from typing import Any

from ..budget import BudgetMeter, OutOfBudgetError
from ..explain import rules
from ..history import History, HistoryError, Op
from ..models.base import BuiltInModel
from ..verdict import UNKNOWN, VALID, Verdict
from .accesses import BEFORE_HISTORY, Access, RoundAccesses
from .anomalies import ALGORITHM, Anomalies
from .blame import Mismatch, blame_mismatch
from .calls import decode_calls, split_into_rounds
from .fates import report_wrong_gets
from .losses import report_rollback
from .real_time import RealTimeCheck
from .records import FUNCTIONS, GET, SCAN
from .revisions import RevisionClock, blame_misfit, replay_round
from .wording import quote

MAX_ROUND_LENGTH = 20_000  # The masks of a round take quadratic space.
_MAX_TRACED_KEYS = 200  # at the start of the history, and as many at its end
_LAST_ROUNDS = 5
_SAMPLE_SIZE = 100


class Ordered(BuiltInModel):
    """An ordered, versioned key-value store: conditional updates, scans, old revisions and transactions."""

    name = "ordered"
    functions = frozenset(FUNCTIONS)
    fixed_init_reason = "all keys start out missing"

    def __init__(self, init: Any = None, name: str = "", *, allows_stale_reads: bool = False) -> None:
        """With `allows_stale_reads`, only changes and final reads have to be up to date."""
        super().__init__(init, name)
        self._allows_stale_reads = allows_stale_reads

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
        check = _HistoryCheck(history, meter, allows_stale_reads=self._allows_stale_reads)
        verdict = Verdict(verdict=VALID, model=self.name, way=ALGORITHM, operations=len(history))
        try:
            check.check_rounds()
        except OutOfBudgetError as error:
            check.undecided.insert(0, str(error))
        check.classify_wrong_gets()
        check.report_rollbacks()
        check.anomalies.fill_verdict(verdict)
        if check.undecided:
            reason = check.undecided[0]
            if len(check.undecided) > 1:
                reason += f"; {len(check.undecided) - 1} more rounds are undecided"
            if verdict.verdict == VALID:
                verdict.verdict, verdict.reason = UNKNOWN, reason
            else:
                verdict.warnings.append(reason)
        return verdict


class _HistoryCheck:
    def __init__(self, history: History, meter: BudgetMeter, *, allows_stale_reads: bool) -> None:
        self.anomalies = Anomalies(history.operations)
        self.undecided: list[str] = []
        self._history = history
        self._meter = meter
        self._allows_stale_reads = allows_stale_reads
        self._rounds = split_into_rounds(history)
        self._blamed_kinds: Counter[str] = Counter()
        self._wrong_gets: list[tuple[Mismatch, RoundAccesses]] = []
        self._clock = RevisionClock()
        self._rollback_suspects: list[tuple[Mismatch, RoundAccesses]] = []

    def check_rounds(self) -> None:
        clock = self._clock
        replayed = set()
        postponed: list[Hashable] = []  # What a misfit means depends on whether revisions were reused.
        for prefix, rows in self._rounds.items():
            try:
                self._meter.check_deadline()
            except OutOfBudgetError:
                for suspect in postponed[:1]:  # The limit must not hide a violation that is already known.
                    round_ = self._build_round(self._rounds[suspect], Anomalies(()))
                    blame_misfit(*next(replay_round(round_)), round_, 0, self.anomalies)
                raise
            if len(rows) > MAX_ROUND_LENGTH:
                self.undecided.append(f"round {quote(prefix)} has more than {MAX_ROUND_LENGTH:,} operations")
                continue
            round_ = self._build_round(rows, self.anomalies)
            misfits = []
            if round_.has_revisions:
                clock.add(round_.current)
                misfits = list(replay_round(round_))
            if misfits:
                postponed.append(prefix)
            elif all(access.revision is not None for access in round_.current):
                replayed.add(prefix)
            else:
                self._search_round(prefix, round_)
        for row in clock.check(self.anomalies):
            if (prefix := self._history.operations[row].key) in replayed:
                replayed.remove(prefix)
                postponed.append(prefix)
        for prefix in postponed:
            round_ = self._build_round(self._rounds[prefix], Anomalies(()))
            self._search_round(prefix, round_, [] if clock.is_ambiguous(round_) else list(replay_round(round_)))
            self._meter.check_deadline()

    def classify_wrong_gets(self) -> None:
        if self._wrong_gets:
            last_rows = [rows for rows in self._rounds.values() if len(rows) <= MAX_ROUND_LENGTH][-_LAST_ROUNDS:]
            last_rounds = [self._build_round(rows, Anomalies(())) for rows in last_rows]
            report_wrong_gets(self._wrong_gets, last_rounds, self._history, self.anomalies)

    def report_rollbacks(self) -> None:
        for (wrong, key, *_), round_ in self._rollback_suspects:
            if not self.anomalies.has_rule(rules.LOST):  # A traced get explains a loss better.
                report_rollback(wrong, key, round_, self._clock.setbacks, self._history.operations, self.anomalies)

    def _build_round(self, rows: Sequence[int], anomalies: Anomalies) -> RoundAccesses:
        history = self._history
        round_ = RoundAccesses(decode_calls(history, rows), anomalies)
        if self._allows_stale_reads:
            for access in round_.current:
                if not access.clears and history.operations[access.call.row].invoke_index not in history.final_indexes:
                    access.invoked = BEFORE_HISTORY
        return round_

    def _search_round(
        self, prefix: Hashable, round_: RoundAccesses, misfits: Sequence[tuple[Access, int]] = ()
    ) -> None:
        """Explains each key by the first of: a wrong get, the misfits of the replay, the rest of the search."""
        check = RealTimeCheck(round_, self.anomalies, self._meter, self._blamed_kinds)
        check.run()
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
