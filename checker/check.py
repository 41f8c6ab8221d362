"""`check`, the only entry point: splits a history by object, shares out the budget, merges the verdicts.

All objects get the fast algorithms first, then the hard ones share what is left: an object that stays unknown never hides an invalid one.
How one object is decided is in `algorithms.py`, how an invalid one is explained in `reasons/explain.py`.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any

import msgspec

from . import algorithms
from .budget import Budget, BudgetMeter, OutOfBudgetError, require_budget
from .by_key import find_keyless_function, split_by_object
from .explain import explanation
from .history import History, Op, require_history
from .models import results
from .models import warnings as remarks
from .models.aliases import normalize_history
from .models.base import Model, ModelError, show, validate_operations
from .models.embedded_keys import reject_implicit_keys, require_keys_on_reads, split_keys_from_values
from .models.interpretation import Interpretation, MeaningChoice
from .models.result_checking import ResultCheckingModel
from .models.unused_results import find_unused_results
from .models.user_model_guard import is_builtin_model, require_model
from .models.versioned import Versioned
from .scheduling.key_check import KeyCheck, KeyResult
from .scheduling.scheduler import KeyScheduler, Progress
from .unused_fields import find_unused_fields
from .verdict import INVALID, UNKNOWN, VALID, GaveUp, Invalid, Valid, Verdict, worst_verdict
from .verify_witness import find_witness_error

_EXPLAIN_SECONDS = 2.0
"""How long a check that was interrupted may still explain what it proved."""
_HELP = "; a larger budget may decide it, or fewer clients per key, unique values and fewer unanswered operations"
"""What makes searches short: few operations at once, and answers that one operation alone explains."""
_FIRST_ROUND_SHARES, _RELAXED_SHARES = 4, 4
"""The first round over several readings takes a quarter of the budget at most, and so does a relaxed reading."""


class Interrupted(KeyboardInterrupt):
    """Ctrl-C during a check; `verdict` is what was known by then: invalid if that was proved, unknown if nothing was."""

    def __init__(self, verdict: Verdict) -> None:
        super().__init__()
        self.verdict = verdict


def check(
    history: History,
    model: Model,
    budget: Budget | None = None,
    *,
    workers: int | None = None,
    progress: Callable[[Progress], None] | None = None,
    witness: bool = False,
) -> Verdict:
    """Decides whether the history is linearizable to the model: valid, invalid with evidence, or unknown with a reason.

    Quick ways are tried on every object first, each with its share, so that no hard one takes the budget from the others;
    the hard ones then share what is left, unless a violation is proved already. `workers` is how many processes may try
    objects at once: None is one for each core where that is safe, 1 is this process alone. The verdict does not depend on
    it. `progress` is called now and then. With `witness` a valid
    verdict has an order that shows it, searched anew and replayed (not for transactions). Raises `HistoryError` if the model can't read the history,
    `ModelError` for a model that lacks what each needs or breaks a promise, and if the verdict depends on what results mean
    (see `Interpretation`), `Interrupted` on Ctrl-C.
    """
    require_history(history)
    require_model(model)
    require_budget(budget)
    meter = BudgetMeter(budget or Budget())
    recorded = history
    asked, history = _read(recorded, model)
    validate_operations(history, model)
    require_keys_on_reads(history, model)
    readings = _interpretations(asked, history, model)
    attempt = _Search(meter, workers, progress).best_attempt(readings)
    verdict, reading = attempt.verdict, attempt.reading
    if verdict.verdict == INVALID and attempt.parts is not None:
        reject_implicit_keys(history, model)
    warnings = _warnings(asked, history, reading, attempt.model)
    verdict.warnings = [*verdict.warnings, *warnings, *_guesses(reading, verdict)]
    verdict.ignored = [*find_unused_fields(recorded, model), *verdict.ignored, *reading.ignored]
    if not is_builtin_model(model):
        verdict.ignored += find_unused_results(history, model, meter)
    verdict.ignored += recorded.ignored
    if attempt.parts is not None and (whole := find_keyless_function(history, attempt.model)):
        _require_one_object(whole, history, attempt.model, meter, verdict)
    verdict.seconds = round(meter.elapsed_seconds() - verdict.explanation_seconds, 6)
    try:
        attempt.explain(meter)
        if witness and verdict.verdict == VALID and attempt.parts is not None:
            orders = _orders(attempt.model, {part.key: part.operations for part in attempt.parts}, meter)
            verdict.witness = [
                {"key": key, "order": [op.as_dict() for op in order]} for key, order in (orders or {}).items()
            ]
    except KeyboardInterrupt:
        raise Interrupted(verdict) from None
    return verdict


class _Attempt(msgspec.Struct):
    """The verdict on one interpretation. `parts` is None if the model checked the whole history by itself."""

    reading: Interpretation
    model: Model
    verdict: Verdict
    parts: list[KeyCheck] | None = None

    def explain(self, meter: BudgetMeter) -> None:
        if self.parts is not None and not self.verdict.explanation:
            _add_explanation(self.verdict, self.model, self.parts, meter)

    def violation_position(self) -> int:
        """Returns a number that grows with the position of the explained violation in the history."""
        impossible = self.verdict.first_impossible or {}
        return int(impossible.get("return_index") or impossible.get("return_time") or self.verdict.prefix_length)

    def blames(self, op: Mapping[str, Any] | None) -> bool:
        """Returns whether the operation, given as in a verdict, is in this attempt's core."""
        names = ("process", "f", "key", "value", "invoke_index", "invoke_time")
        return op is not None and any(all(row[name] == op[name] for name in names) for row in self.verdict.core)


class _Search:
    """Checks interpretations of one history under one budget."""

    def __init__(self, meter: BudgetMeter, workers: int | None, progress: Callable[[Progress], None] | None) -> None:
        self._meter, self._workers, self._progress = meter, workers, progress
        self._relaxed_attempts: dict[int, _Attempt] = {}

    def best_attempt(self, readings: Sequence[Interpretation]) -> _Attempt:
        """Returns the first valid attempt, else an undecided one, else the invalid one that explains the most.

        Raises `ModelError` if the history is invalid for all usual readings and valid for a fallback.
        """
        if len(readings) == 1:
            return self._attempt(readings[0], self._meter)
        usual = [reading for reading in readings if not reading.is_fallback]
        attempts = self._attempt_all(usual)
        fallbacks = []
        if all(attempt.verdict.verdict == INVALID for attempt in attempts):
            fallbacks = self._attempt_all([reading for reading in readings if reading.is_fallback])
        for attempt in (*attempts, *fallbacks):
            if attempt.verdict.verdict == VALID and attempt.reading.is_fallback:
                raise ModelError(_question(self._closest(attempts), attempt.reading))
            if attempt.verdict.verdict == VALID:
                return attempt
        undecided = next((attempt for attempt in (*attempts, *fallbacks) if attempt.verdict.verdict == UNKNOWN), None)
        return undecided or self._closest([*attempts, *fallbacks])

    def _attempt_all(self, readings: Sequence[Interpretation]) -> list[_Attempt]:
        """Checks the readings until one is valid.

        A wrong reading is usually refuted at once. So each gets a small share of the budget first, and the undecided
        ones then share the rest.
        """
        attempts: dict[int, _Attempt] = {}
        undecided = list(range(len(readings)))
        for is_final_round in (False, True):
            for position, index in enumerate(undecided):
                shares = len(undecided) - position
                if not is_final_round:
                    is_only_candidate = shares == 1 and all(a.verdict.verdict == INVALID for a in attempts.values())
                    shares = 1 if is_only_candidate else _FIRST_ROUND_SHARES * len(readings)
                attempts[index] = self._attempt(readings[index], self._share(shares))
                if attempts[index].verdict.verdict == VALID:
                    return list(attempts.values())
            undecided = [index for index in undecided if attempts[index].verdict.verdict == UNKNOWN]
            if self._meter.is_exhausted():
                break
        return list(attempts.values())

    def _share(self, shares: int) -> BudgetMeter:
        """Returns a meter for one of so many equal parts of the remaining budget."""
        seconds, steps = self._meter.seconds_left(), self._meter.steps_left()
        return self._meter.make_share(seconds=seconds and seconds / shares, steps=steps and steps // shares)

    def _closest(self, attempts: Sequence[_Attempt]) -> _Attempt:
        """Returns the invalid attempt whose violation comes last: its reading is most likely the intended one."""
        for attempt in attempts:
            attempt.explain(self._meter)
        furthest = max(attempts, key=_Attempt.violation_position)
        if not furthest.reading.is_fallback:
            return furthest
        # A stricter reading may notice the same violation earlier, and then explains it more simply.
        return next((attempt for attempt in attempts if furthest.blames(attempt.verdict.first_impossible)), furthest)

    def _attempt(self, reading: Interpretation, meter: BudgetMeter) -> _Attempt:
        if reading.relaxed is not None:
            if id(reading.relaxed) not in self._relaxed_attempts:
                # Results narrow the search, so the relaxed history can be the harder one.
                self._relaxed_attempts[id(reading.relaxed)] = self._attempt(
                    reading.relaxed, self._share(_RELAXED_SHARES)
                )
            relaxed = self._relaxed_attempts[id(reading.relaxed)]
            if relaxed.verdict.verdict == INVALID:
                relaxed.verdict.operations = len(reading.history)
                return msgspec.structs.replace(relaxed, reading=reading)
        history = reading.history
        judged = _judged(history, reading.model, meter)
        if judged is not None:
            return _Attempt(reading, reading.model, judged)
        model = reading.model.prepared(history)
        untried = KeyResult(GaveUp("not tried"))
        todo = [KeyCheck(key, operations, untried) for key, operations in split_by_object(history, model).items()]
        try:
            KeyScheduler(model, todo, meter, self._workers, self._progress).run()
        except KeyboardInterrupt:
            raise Interrupted(self._interrupted_verdict(reading, model, todo, meter)) from None
        return _Attempt(reading, model, _summary(history, model, todo), todo)

    def _interrupted_verdict(
        self, reading: Interpretation, model: Model, todo: list[KeyCheck], meter: BudgetMeter
    ) -> Verdict:
        _tell_of_interrupt(todo)
        verdict = _summary(reading.history, model, todo)
        verdict.seconds = round(self._meter.elapsed_seconds(), 6)
        if meter is not self._meter:  # another reading may still be valid
            return Verdict(verdict=UNKNOWN, reason="interrupted", model=model.name, operations=verdict.operations)
        with contextlib.suppress(KeyboardInterrupt):
            _add_explanation(
                verdict, model, todo, BudgetMeter(Budget(seconds=_EXPLAIN_SECONDS, bytes=meter.budget.bytes))
            )
        return verdict


def _interpretations(asked: History, history: History, model: Model) -> list[Interpretation]:
    if isinstance(model, Versioned):
        return model.interpretations(history)
    return results.interpretations(asked, history, model)


def _question(invalid: _Attempt, valid: Interpretation) -> str:
    """Returns the message that asks the user to choose between two readings."""
    strict = [choice for choice in invalid.reading.choices if choice.option not in _options(valid.choices)]
    lenient = [choice for choice in valid.choices if choice.option not in _options(invalid.reading.choices)]
    return (
        f"the history is invalid if {_clauses(strict)}, and valid if {_clauses(lenient)}: "
        f"choose with --meaning {','.join(_options(strict))} or --meaning {','.join(_options(lenient))}. "
        f"In the first case: {invalid.verdict.explanation}"
    )


def _options(choices: Sequence[MeaningChoice]) -> list[str]:
    return [choice.option for choice in choices]


def _clauses(choices: Sequence[MeaningChoice]) -> str:
    return " and ".join(choice.clause for choice in choices)


def _guesses(reading: Interpretation, verdict: Verdict) -> list[str]:
    """Returns a warning for each meaning that was chosen among several that fit."""
    others = "; no other usual meaning makes the history valid" if verdict.verdict == INVALID else ""
    guesses = (choice for choice in reading.choices if choice.is_guess)
    return [f"assuming that {choice.clause} (--meaning {choice.option}){others}" for choice in guesses]


def _read(history: History, model: Model) -> tuple[History, History]:
    """The history with its keys apart, as a user's own model does not expect it, and the same in the words of the model."""
    asked = split_keys_from_values(history) if is_builtin_model(model) else history
    return asked, normalize_history(asked, model)


def _require_one_object(whole: str, history: History, model: Model, meter: BudgetMeter, verdict: Verdict) -> None:
    """Tells that all keys were judged together. Raises `ModelError` where that alone makes the history invalid."""
    together = f"{whole} has no key, so the operations of all keys were judged together, as one object"
    verdict.warnings = [*verdict.warnings, together]
    by_key: dict[Hashable, list[Op]] = {}
    for op in history if verdict.verdict == INVALID else ():
        by_key.setdefault(op.key, []).append(op)
    if by_key and all(
        check(History(each), model, meter.make_share().budget).verdict == VALID for each in by_key.values()
    ):
        raise ModelError(
            f"{together}, and the verdict depends on it: the history is invalid together and valid key by key. Add "
            f"partition(self, op) to model {model.name}: it returns op.key if step knows one key, None if it knows all"
        )


def _judged(history: History, model: Model, meter: BudgetMeter) -> Verdict | None:
    """The verdict of a model that judges whole histories."""
    try:
        judged = model.judge(history, meter)
    except OutOfBudgetError as error:
        return Verdict(verdict=UNKNOWN, reason=str(error), model=model.name, operations=len(history))
    if judged is not None and judged.verdict != VALID:
        judged.reason = judged.reason or judged.explanation
    if judged is not None and judged.verdict == INVALID:
        # Elle's names for what transactions may not do, and those of other findings; a bank has one rule.
        judged.rule = next((kind for kind, row in judged.anomalies.items() if row["forbidden"]), model.name)
        judged.warnings = [*judged.warnings, *remarks.type_mismatch_warnings(history)]
    return judged


def _warnings(asked: History, history: History, reading: Interpretation, model: Model) -> list[str]:
    """Returns the warnings from reading `asked` as `history`, and the remarks on its interpretation."""
    read = [] if history is asked else history.warnings
    # `ResultChecking` keeps a call that returned false as a success, and its relaxed history has it as a failure.
    interpreted = reading.relaxed if reading.relaxed and isinstance(reading.model, ResultCheckingModel) else reading
    return [*read, *remarks.history_warnings(interpreted.history, model)]


def find_witness(history: History, model: Model, budget: Budget | None = None) -> dict[Hashable, tuple[Op, ...]] | None:
    """Returns a linearization of each object of a valid history, or None if none was found.

    Each order is replayed against the model. A wrong one is a bug of the checker, and raises `AssertionError`.
    """
    meter = BudgetMeter(budget or Budget())
    asked, history = _read(history, model)
    for reading in _interpretations(asked, history, model):
        if reading.is_fallback or reading.model.judge(reading.history, meter) is not None:
            return None
        prepared = reading.model.prepared(reading.history)
        orders = _orders(prepared, split_by_object(reading.history, prepared), meter)
        if orders is not None:
            return orders
    return None


def _orders(
    model: Model, objects: Mapping[Hashable, Sequence[Op]], meter: BudgetMeter
) -> dict[Hashable, tuple[Op, ...]] | None:
    orders: dict[Hashable, tuple[Op, ...]] = {}
    for key, operations in objects.items():
        outcome = algorithms.decide(model, operations, meter)
        if not isinstance(outcome, Valid):
            return None
        try:
            wrong = find_witness_error(model, operations, algorithms.MeteredOperations(outcome.witness, meter))
        except OutOfBudgetError:
            return None
        if wrong:
            raise AssertionError(f"the witness of key {key!r} is wrong: {wrong}")
        orders[key] = outcome.witness
    return orders


def _tell_of_interrupt(todo: Sequence[KeyCheck]) -> None:
    for part in todo:
        if part.verdict == UNKNOWN:
            assert isinstance(part.result.outcome, GaveUp)
            part.record_result(KeyResult(GaveUp(f"interrupted ({part.result.outcome.reason})"), part.result.algorithm))


def _add_explanation(verdict: Verdict, model: Model, todo: Sequence[KeyCheck], meter: BudgetMeter) -> None:
    broken = {
        part.key: explanation.InvalidObject(part.operations, part.result.outcome.evidence)
        for part in todo
        if isinstance(part.result.outcome, Invalid)
    }
    if broken:
        spent = BudgetMeter(Budget())
        explanation.explain(verdict, model, broken, meter)
        verdict.explanation_seconds = round(spent.elapsed_seconds(), 6)


def _summary(history: History, model: Model, todo: Sequence[KeyCheck]) -> Verdict:
    """The verdict of the whole: invalid beats unknown beats valid."""
    word = worst_verdict(part.verdict for part in todo)
    decisive = [part for part in todo if part.verdict == word]
    reason = ""
    if word == UNKNOWN:
        where = "" if decisive[0].key is None else f"key {show(decisive[0].key)}, "
        more = f"; {len(decisive) - 1} more keys are undecided" if len(decisive) > 1 else ""
        reason = f"{where}{len(decisive[0].operations):,} operations: {decisive[0].reason}{more}{'' if decisive[0].result.raised_exception else _HELP}"
    return Verdict(
        verdict=word,
        reason=reason,
        model=model.name,
        way=", ".join(sorted({part.result.algorithm for part in decisive})),
        operations=len(history),
        per_key=[part.summary_row() for part in todo],
    )
