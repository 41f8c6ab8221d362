"""Implements `check`, which splits a history by key, checks each key, and merges the verdicts.

Fast algorithms run on all keys first. The keys that are still undecided then share the remaining time. This way, a key
that is slow to check cannot hide an obvious violation on another key.

`algorithms.py` checks a single key, and `explain/explanation.py` explains a violation. The modules that explain
are imported only when there is one.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from . import algorithms, unknown_starts
from .budget import Budget, BudgetMeter, OutOfBudgetError, require_budget_instance_or_none
from .history import History, Op, require_history_instance
from .leases import anomalies as lease_anomalies
from .models.base import Model, ModelError, format_frozen_value, validate_operations
from .models.embedded_keys import (
    reject_reads_with_key_in_value_field,
    require_keys_on_reads,
    split_keys_from_values,
)
from .models.history_warnings import collect_history_warnings, collect_type_mismatch_warnings
from .models.operation_name_aliases import translate_operation_names_for_model
from .models.results import inference
from .models.results.interpretation import Interpretation, MeaningChoice
from .models.results.model import ResultCheckingModel
from .models.results.unchecked import describe_results_that_model_ignores
from .models.revisions.versioned import Versioned
from .models.user_model_validation import is_builtin_model, validate_model_instance
from .ordered import anomalies as ordered_anomalies
from .questions import Answer
from .regular.model import ReadAfterWrite
from .scheduling.key_check import KeyCheck, KeyResult
from .scheduling.scheduler import KeyScheduler, Progress
from .subhistories import find_keyless_operation_name, split_into_independent_objects
from .untested_history import downgrade_if_untested
from .unused_fields import find_unused_fields
from .verdict import INVALID, UNKNOWN, VALID, GaveUp, Invalid, Valid, Verdict, warn_about_errors, worst_verdict
from .watches import anomalies as watch_anomalies
from .witness import find_linearization_error

_EXPLAIN_SECONDS = 2.0
"""The time that an interrupted check may still spend on explaining a violation that it has already proved."""
_UNKNOWN_ADVICE = "; a larger budget may decide it, or fewer clients per key, unique values and fewer timeouts"
"""The advice that is added to an "unknown" verdict.

It helps because a search is short if few operations are concurrent, and each result can come from only one operation.
"""
_FIRST_ROUND_SHARES = 4
"""If a history has several interpretations, the first attempts at them together get a quarter of the budget."""
_RELAXED_SHARES = 4
"""The preliminary check of a simplified history (`Interpretation.relaxed`) gets a quarter of the budget."""


class Interrupted(KeyboardInterrupt):
    """Raised on Ctrl-C during a check.

    `verdict` holds what was known at that time: it is invalid if a violation was already proved, and otherwise unknown.
    """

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
    require_success: bool = True,
) -> Verdict:
    """Checks whether a history is linearizable with respect to a model.

    The verdict is "valid", "invalid" with evidence, or "unknown" with a reason. Keys are checked independently. The
    fast algorithms run on every key first, each with a share of the budget, so that one hard key cannot starve the
    others. If they find no violation, the undecided keys share the rest of the budget for slower searches.

    Args:
        history: The history to check.
        model: The specification: a built-in model from `make_model`, or an instance of a subclass of `Model`.
        budget: Limits on time, steps and memory. The default is `Budget()`.
        workers: The number of processes that check keys in parallel. None means one per core where forking is safe,
            and 1 means this process alone. The verdict does not depend on this number.
        progress: A function that is called periodically with a `Progress`.
        witness: If true, a valid verdict includes a linearization, which is found by a second search and verified
            against the model. This is not available for transactions.
        require_success: If true, a history in which nothing succeeded is unknown instead of valid, and so is one with
            only completions whose verdict depends on when its operations began. Pass False for a part of a larger
            history.

    Raises:
        HistoryError: The model cannot interpret the history.
        ModelError: The model is incomplete or violates its own declarations. Also raised if the results in the
            history are ambiguous, and the user must say what they mean.
        Interrupted: The user pressed Ctrl-C.
    """
    require_history_instance(history)
    validate_model_instance(model)
    require_budget_instance_or_none(budget)
    meter = BudgetMeter(budget or Budget())
    keyed, normalized = _normalize_keys_and_functions(history, model)
    validate_operations(normalized, model)
    data_model = model.model if isinstance(model, ReadAfterWrite) else model
    require_keys_on_reads(normalized, data_model)
    interpretations = _list_interpretations(keyed, normalized, model, meter)
    attempt = _InterpretationSearch(meter, workers, progress, history.final_indexes).find_best_attempt(interpretations)
    verdict = attempt.verdict
    if verdict.verdict == INVALID and (attempt.key_checks is not None or data_model is not model):
        reject_reads_with_key_in_value_field(normalized, data_model)

    verdict.warnings = [*verdict.warnings, *_collect_warnings(keyed, normalized, attempt, is_whole=require_success)]
    verdict.ignored = [*find_unused_fields(history, model), *verdict.ignored, *attempt.interpretation.ignored]
    if not is_builtin_model(model):
        verdict.ignored += describe_results_that_model_ignores(normalized, model, meter)
    verdict.ignored += history.ignored
    if attempt.key_checks is not None:
        _report_merged_keys(normalized, attempt.model, meter, verdict)
    verdict.seconds = round(meter.elapsed_seconds() - verdict.explanation_seconds, 6)

    try:
        attempt.explain(meter, history.final_indexes)
        _verify_proof(verdict, keyed, model, meter)
        if witness:
            attempt.add_witness(meter)
    except KeyboardInterrupt:
        raise Interrupted(verdict) from None
    if not require_success:
        return verdict
    verdict = downgrade_if_untested(verdict, attempt.interpretation.history, attempt.model)
    return _downgrade_if_starts_matter(verdict, history, model, meter)


def _downgrade_if_starts_matter(verdict: Verdict, history: History, model: Model, meter: BudgetMeter) -> Verdict:
    if verdict.verdict != VALID or not history.has_only_completions:
        return verdict
    for sequential in unknown_starts.iter_sequential_histories(history):
        keyed, _ = _normalize_keys_and_functions(sequential, model)
        strict_verdict = _recheck(model, keyed, meter)
        if strict_verdict != VALID:
            reason = unknown_starts.STARTS_MATTER if strict_verdict == INVALID else unknown_starts.STARTS_MAY_MATTER
            return verdict.downgrade_to_unknown(reason)
    return verdict


def _verify_proof(verdict: Verdict, keyed: History, model: Model, meter: BudgetMeter) -> None:
    if verdict.verdict != INVALID:
        return
    from .explain.sufficiency import verify_counterexample

    with warn_about_errors(verdict):
        verify_counterexample(verdict, keyed, model, partial(_recheck, model), meter.budget.seconds)


def _recheck(model: Model, keyed: History, meter: BudgetMeter) -> str:
    """Returns the most favorable verdict of any interpretation, without explaining it."""
    interpretations = _list_interpretations(keyed, translate_operation_names_for_model(keyed, model), model, meter)
    attempts = _InterpretationSearch(meter, 1, None, ()).check_until_valid(interpretations)
    return min((attempt.verdict.verdict for attempt in attempts), key=(VALID, UNKNOWN, INVALID).index)


class _InterpretationVerdict(msgspec.Struct):
    """The verdict on a history, under one assumption about what its results mean.

    For example, the result of an add could be the counter's old value or its new value. Each gets its own verdict.

    `key_checks` holds the result for each key. It is None if the model checks all keys together with its own algorithm.
    """

    interpretation: Interpretation
    model: Model
    verdict: Verdict
    key_checks: list[KeyCheck] | None = None

    def explain(self, meter: BudgetMeter, final_indexes: Collection[int]) -> None:
        if self.verdict.verdict != INVALID:
            return
        if self.key_checks is None:
            from .fate.verdicts import add_fate

            add_fate(self.verdict, self.interpretation.history, self.model, final_indexes, meter.budget.seconds)
        elif not self.verdict.explanation:
            _add_explanation(self.verdict, self.model, self.key_checks, meter, final_indexes)

    def add_witness(self, meter: BudgetMeter) -> None:
        if self.verdict.verdict != VALID or self.key_checks is None:
            return
        objects = {key_check.key: key_check.operations for key_check in self.key_checks}
        orders = _find_linearizations(self.model, objects, meter) or {}
        self.verdict.witness = [{"key": key, "order": [op.as_dict() for op in order]} for key, order in orders.items()]

    def violation_position(self) -> int:
        """Returns a sort key for how late in the history the violation occurs. A later violation has a larger key."""
        impossible = self.verdict.first_impossible or {}
        return int(impossible.get("return_index") or impossible.get("return_time") or self.verdict.prefix_length)

    def has_in_core(self, op: Mapping[str, Any] | None) -> bool:
        """Checks whether `op` is one of the operations that prove the violation. `op` is a result of `Op.as_dict`."""
        if op is None:
            return False
        names = ("process", "f", "key", "value", "invoke_index", "invoke_time")
        return any(all(row[name] == op[name] for name in names) for row in self.verdict.core)


class _InterpretationSearch:
    """Checks a history whose results could mean several things, once for each meaning, under one shared budget.

    For example, the result of an add could be the old value or the new one. Each meaning is an `Interpretation`.
    """

    def __init__(
        self,
        meter: BudgetMeter,
        workers: int | None,
        progress: Callable[[Progress], None] | None,
        final_indexes: Collection[int],
    ) -> None:
        self._final_indexes = final_indexes
        self._meter = meter
        self._workers = workers
        self._progress = progress
        # The cache of `_check_relaxed_interpretation`. It maps the id() of that method's argument to its result.
        self._relaxed_attempts: dict[int, _InterpretationVerdict] = {}

    def find_best_attempt(self, interpretations: Sequence[Interpretation]) -> _InterpretationVerdict:
        """Checks an ambiguous history under each possible interpretation, and returns the most favorable verdict.

        For example, the result of an add could be the counter's old value or its new value. "Valid" beats "unknown",
        and "unknown" beats "invalid". If all verdicts are "invalid", the violation comes from the interpretation that
        the user most likely meant.

        Some interpretations are very lenient, such as "a cas may fail for any reason". If only a lenient one makes the
        history valid, this raises `ModelError` and asks the user which interpretation is right.
        """
        if len(interpretations) == 1:
            return self._check_interpretation(interpretations[0], self._meter)
        usual_attempts = self.check_until_valid([option for option in interpretations if not option.is_fallback])
        attempts = list(usual_attempts)
        if all(attempt.verdict.verdict == INVALID for attempt in usual_attempts):
            attempts += self.check_until_valid([option for option in interpretations if option.is_fallback])
        for attempt in attempts:
            if attempt.verdict.verdict != VALID:
                continue
            if attempt.interpretation.is_fallback:
                raise _ask_for_meaning(self._pick_most_plausible_attempt(usual_attempts), attempt.interpretation)
            return attempt
        for attempt in attempts:
            if attempt.verdict.verdict == UNKNOWN:
                return attempt
        return self._pick_most_plausible_attempt(attempts)

    def check_until_valid(self, interpretations: Sequence[Interpretation]) -> list[_InterpretationVerdict]:
        """Tries each interpretation of an ambiguous history in turn, and stops at the first that makes it valid.

        For example, the result of an add may be the counter's old value or its new value. Returns the verdicts so far.
        """
        attempts: dict[int, _InterpretationVerdict] = {}
        undecided = list(range(len(interpretations)))
        # Try the possible meanings of the history's results in two rounds, so that one slow check cannot use up all the
        # time. In round 1, each meaning gets only a little time, because a wrong one usually fails at once. In round 2,
        # the meanings that still have no verdict share the remaining time.
        for is_final_round in (False, True):
            for position, index in enumerate(undecided):
                shares = len(undecided) - position
                if not is_final_round:
                    is_only_candidate = shares == 1 and all(a.verdict.verdict == INVALID for a in attempts.values())
                    if not is_only_candidate:
                        shares = _FIRST_ROUND_SHARES * len(interpretations)
                attempts[index] = self._check_interpretation(interpretations[index], self._make_budget_share(shares))
                if attempts[index].verdict.verdict == VALID:
                    return list(attempts.values())
            undecided = [index for index in undecided if attempts[index].verdict.verdict == UNKNOWN]
            if self._meter.is_exhausted():
                break
        return list(attempts.values())

    def _make_budget_share(self, shares: int) -> BudgetMeter:
        """Divides the remaining budget into `shares` equal parts, and returns a meter for one of them."""
        seconds = self._meter.seconds_left()
        steps = self._meter.steps_left()
        return self._meter.make_sub_meter(seconds=seconds and seconds / shares, steps=steps and steps // shares)

    def _pick_most_plausible_attempt(self, attempts: Sequence[_InterpretationVerdict]) -> _InterpretationVerdict:
        """Chooses which violation to report if an ambiguous history is invalid however it is interpreted.

        For example, an add could return the counter's old value or its new value. A wrong interpretation tends to fail
        early, so the violation that comes latest in the history is chosen.
        """
        for attempt in attempts:
            attempt.explain(self._meter, self._final_indexes)
        furthest = max(attempts, key=_InterpretationVerdict.violation_position)
        if furthest.interpretation.is_fallback:
            # If two checks found the same problem, report the one that is easier to explain. The history was checked
            # under strict rules and under lenient ones, such as "a cas may fail for any reason". `furthest` is the
            # result of a lenient check. If a strict check failed at an operation in the counterexample of `furthest`,
            # prefer the strict check. Its violation may be earlier and simpler.
            for attempt in attempts:
                if furthest.has_in_core(attempt.verdict.first_impossible):
                    return attempt
        return furthest

    def _check_interpretation(self, interpretation: Interpretation, meter: BudgetMeter) -> _InterpretationVerdict:
        history = interpretation.history
        if interpretation.relaxed is not None:
            relaxed = self._check_relaxed_interpretation(interpretation.relaxed)
            if relaxed.verdict.verdict == INVALID:
                relaxed.verdict.operations = len(history)
                return msgspec.structs.replace(relaxed, interpretation=interpretation)
        whole_history_verdict = _check_whole_history(history, interpretation.model, meter)
        if whole_history_verdict is not None:
            return _InterpretationVerdict(interpretation, interpretation.model, whole_history_verdict)
        model = interpretation.model.prepared(history)
        untried, replayed = KeyResult(GaveUp("not tried")), KeyResult(Valid(()), "replay")
        key_checks = [
            KeyCheck(key, ops, replayed if key in interpretation.valid_keys else untried)
            for key, ops in split_into_independent_objects(history, model).items()
        ]
        undecided = [key_check for key_check in key_checks if key_check.result is untried]
        try:
            KeyScheduler(model, undecided, meter, self._workers, self._progress).run()
        except KeyboardInterrupt:
            raise Interrupted(self._interrupted_verdict(history, model, key_checks, meter)) from None
        return _InterpretationVerdict(
            interpretation, model, _merge_key_verdicts(history, model, key_checks), key_checks
        )

    def _check_relaxed_interpretation(self, relaxed: Interpretation) -> _InterpretationVerdict:
        """Checks a copy of the history from which ambiguous data has been removed.

        For example, the copy omits the result of an add, which could be the old value or the new one. If even the copy
        is invalid, the history is invalid whatever that result means.

        The verdict is cached, because the caller requests it again for each possible meaning.
        """
        if id(relaxed) not in self._relaxed_attempts:
            # Use only part of the budget, so that enough is left to check the full history afterwards. This simplified
            # copy can be slow to check, because it lacks data that narrows the search, such as version numbers.
            self._relaxed_attempts[id(relaxed)] = self._check_interpretation(
                relaxed, self._make_budget_share(_RELAXED_SHARES)
            )
        return self._relaxed_attempts[id(relaxed)]

    def _interrupted_verdict(
        self, history: History, model: Model, key_checks: list[KeyCheck], meter: BudgetMeter
    ) -> Verdict:
        _mark_keys_interrupted(key_checks)
        verdict = _merge_key_verdicts(history, model, key_checks, is_interrupted=True)
        verdict.seconds = round(self._meter.elapsed_seconds(), 6)
        # A history with ambiguous results is checked several times, once for each possible meaning. If Ctrl-C
        # interrupted such a check, report "unknown" even if it found a violation: the history might be valid under
        # another meaning. Only these checks have a separate `meter`.
        if meter is not self._meter:
            return Verdict(verdict=UNKNOWN, reason="interrupted", model=model.name, operations=verdict.operations)
        with contextlib.suppress(KeyboardInterrupt):
            explain_budget = Budget(seconds=_EXPLAIN_SECONDS, bytes=meter.budget.bytes)
            _add_explanation(verdict, model, key_checks, BudgetMeter(explain_budget), self._final_indexes)
        return verdict


def _normalize_keys_and_functions(history: History, model: Model) -> tuple[History, History]:
    """Rewrites a history into the form that the model expects, and returns the result of each of two steps.

    1. Split each value of the form [key, value] into a key and a value. This step is skipped for a user-defined model,
       which expects values as they were recorded.
    2. Rename each operation's function (`f`) to the name that the model uses.
    """
    keyed = history
    if is_builtin_model(model):
        keyed = split_keys_from_values(history)
    return keyed, translate_operation_names_for_model(keyed, model)


def _list_interpretations(
    keyed: History, normalized: History, model: Model, meter: BudgetMeter
) -> list[Interpretation]:
    if isinstance(model, Versioned):
        return model.interpretations(normalized, meter)
    if isinstance(model, ReadAfterWrite):
        return model.list_interpretations(keyed, normalized)
    return inference.list_result_interpretations(keyed, normalized, model)


def _ask_for_meaning(invalid: _InterpretationVerdict, valid: Interpretation) -> ModelError:
    """Returns an error that asks what the results in a history mean, because the verdict depends on the answer."""
    invalid_choices = invalid.interpretation.choices
    strict = [choice for choice in invalid_choices if choice.option not in _format_option_names(valid.choices)]
    lenient = [choice for choice in valid.choices if choice.option not in _format_option_names(invalid_choices)]
    answers = [
        Answer(f"if {_join_choice_clauses(choices)}", ["--meaning", ",".join(_format_option_names(choices))])
        for choices in (strict, lenient)
        if choices
    ]
    return ModelError(
        f"the history is invalid if {_join_choice_clauses(strict)}, and valid if {_join_choice_clauses(lenient)}: "
        f"choose with --meaning {','.join(_format_option_names(strict))} or --meaning "
        f"{','.join(_format_option_names(lenient))}. "
        f"In the first case: {invalid.verdict.explanation}"
    ).with_answers(*answers)


def _format_option_names(choices: Sequence[MeaningChoice]) -> list[str]:
    return [choice.option for choice in choices]


def _join_choice_clauses(choices: Sequence[MeaningChoice]) -> str:
    return " and ".join(choice.clause for choice in choices)


def _collect_warnings(
    keyed: History, normalized: History, attempt: _InterpretationVerdict, *, is_whole: bool
) -> list[str]:
    """Returns the warnings to show with a verdict, such as "assuming that add returns the new value"."""
    warnings = []
    if normalized is not keyed:
        warnings += normalized.warnings

    interpretation = attempt.interpretation
    history = interpretation.history
    if interpretation.relaxed and isinstance(interpretation.model, ResultCheckingModel):
        # A rejected cas may be recorded as "ok" with the result false, but the warnings must count it as failed. So
        # compute the warnings from a copy of the history in which each such cas is marked "fail".
        history = interpretation.relaxed.history
    is_invalid = attempt.verdict.verdict == INVALID
    warnings += collect_history_warnings(history, attempt.model, is_invalid=is_invalid, is_whole=is_whole)

    suffix = ""
    if is_invalid:
        suffix = "; no other usual meaning makes the history valid"
    guesses = [choice for choice in interpretation.choices if choice.is_guess]
    warnings += [f"assuming that {choice.clause} (--meaning {choice.option}){suffix}" for choice in guesses]
    return warnings


def _report_merged_keys(history: History, model: Model, meter: BudgetMeter, verdict: Verdict) -> None:
    """Warns the user if the keys could not be checked separately.

    That happens if an operation such as "clear" has no key. All keys are then checked together, as one object.

    If the user's model was written for a single key, this can produce a false violation. So an invalid history is
    checked again, key by key. If it is now valid, a `ModelError` asks the user to define `Model.partition`.
    """
    keyless_function = find_keyless_operation_name(history, model)
    if not keyless_function:
        return
    warning = f"{keyless_function} has no key, so the operations of all keys were checked together, as one object"
    verdict.warnings = [*verdict.warnings, warning]
    if verdict.verdict != INVALID:
        return
    ops_by_key: dict[Hashable, list[Op]] = {}
    for op in history:
        ops_by_key.setdefault(op.key, []).append(op)
    if all(
        check(History(ops), model, meter.make_sub_meter().budget, require_success=False).verdict == VALID
        for ops in ops_by_key.values()
    ):
        raise ModelError(
            f"{warning}, and the verdict depends on it: the history is invalid together and valid key by key. Add "
            f"partition(self, op) to model {model.name}: it returns op.key if step knows one key, None if it knows all"
        )


def _check_whole_history(history: History, model: Model, meter: BudgetMeter) -> Verdict | None:
    """Checks the history with the model's own algorithm, or returns None if it has none. The bank model has one."""
    try:
        verdict = model.judge(history, meter)
    except OutOfBudgetError as error:
        return Verdict(verdict=UNKNOWN, reason=str(error), model=model.name, operations=len(history))
    if verdict is None:
        return None
    if verdict.verdict != VALID:
        verdict.reason = verdict.reason or verdict.explanation
    if verdict.verdict == INVALID:
        # `rule` tells the user what was violated. For transactions it is the first forbidden anomaly, such as "G1c".
        # Some models, such as the bank, do not classify anomalies. For them `rule` is the name of the model.
        verdict.rule = next((kind for kind, row in verdict.anomalies.items() if row["forbidden"]), model.name)
        # Warn if clients seem to write one type and read another, such as "6" and 6. Skip this for tests of watches
        # (change notifications). There, writes return revision numbers, which could be mistaken for stored values.
        if verdict.way not in {watch_anomalies.ALGORITHM, ordered_anomalies.ALGORITHM, lease_anomalies.ALGORITHM}:
            verdict.warnings = [*verdict.warnings, *collect_type_mismatch_warnings(history)]
    return verdict


def find_linearization_witness(
    history: History, model: Model, budget: Budget | None = None
) -> dict[Hashable, tuple[Op, ...]] | None:
    """Returns a linearization of each object of a valid history, or None if none was found.

    Each order is replayed against the model. A wrong one is a bug of the checker, and raises `AssertionError`.
    """
    meter = BudgetMeter(budget or Budget())
    keyed, normalized = _normalize_keys_and_functions(history, model)
    for interpretation in _list_interpretations(keyed, normalized, model, meter):
        if interpretation.is_fallback or interpretation.model.judge(interpretation.history, meter) is not None:
            return None
        prepared_model = interpretation.model.prepared(interpretation.history)
        orders = _find_linearizations(
            prepared_model, split_into_independent_objects(interpretation.history, prepared_model), meter
        )
        if orders is not None:
            return orders
    return None


def _find_linearizations(
    model: Model, objects: Mapping[Hashable, Sequence[Op]], meter: BudgetMeter
) -> dict[Hashable, tuple[Op, ...]] | None:
    """Finds a linearization for each key, and verifies it by replaying it against the model.

    Returns None if any key is invalid or undecided.
    """
    orders: dict[Hashable, tuple[Op, ...]] = {}
    for key, operations in objects.items():
        outcome = algorithms.check_object_linearizability(model, operations, meter)
        if not isinstance(outcome, Valid):
            return None
        try:
            error = find_linearization_error(model, operations, algorithms.MeteredOperations(outcome.witness, meter))
        except OutOfBudgetError:
            return None
        if error:
            raise AssertionError(f"the witness of key {key!r} is wrong: {error}")
        orders[key] = outcome.witness
    return orders


def _mark_keys_interrupted(key_checks: Sequence[KeyCheck]) -> None:
    """Adds "interrupted" to the reported reason for each key that had no verdict when the user pressed Ctrl-C."""
    for key_check in key_checks:
        result = key_check.result
        if isinstance(result.outcome, GaveUp):
            key_check.record_result(KeyResult(GaveUp(f"interrupted ({result.outcome.reason})"), result.algorithm))


def _add_explanation(
    verdict: Verdict, model: Model, key_checks: Sequence[KeyCheck], meter: BudgetMeter, final_indexes: Collection[int]
) -> None:
    from .explain import explanation
    from .fate.classifier import Classifier

    invalid_objects = {
        key_check.key: explanation.InvalidObject(key_check.operations, key_check.result.outcome.evidence)
        for key_check in key_checks
        if isinstance(key_check.result.outcome, Invalid)
    }
    if invalid_objects:
        stopwatch = BudgetMeter(Budget())
        objects = {key_check.key: key_check.operations for key_check in key_checks}
        with warn_about_errors(verdict, next(iter(invalid_objects))):
            classifier = Classifier(model, objects, invalid_objects, final_indexes, meter.budget.seconds)
            explanation.add_explanation_to_verdict(verdict, model, invalid_objects, classifier, meter)
        verdict.explanation_seconds = round(stopwatch.elapsed_seconds(), 6)


def _merge_key_verdicts(
    history: History, model: Model, key_checks: Sequence[KeyCheck], *, is_interrupted: bool = False
) -> Verdict:
    """Returns the verdict on the whole history, which is the worst verdict of any key."""
    overall = worst_verdict(key_check.verdict for key_check in key_checks)
    decisive = [key_check for key_check in key_checks if key_check.verdict == overall]
    reason = ""
    if overall == UNKNOWN:
        reason = _describe_undecided_keys(decisive)
        if not is_interrupted and not decisive[0].result.raised_exception:
            reason += _UNKNOWN_ADVICE
    return Verdict(
        verdict=overall,
        reason=reason,
        model=model.name,
        way=", ".join(sorted({key_check.result.algorithm for key_check in decisive})),
        operations=len(history),
        per_key=[key_check.summary_row() for key_check in key_checks],
    )


def _describe_undecided_keys(undecided: Sequence[KeyCheck]) -> str:
    """Explains an "unknown" verdict: says why the first undecided key has no verdict, and how many more there are."""
    first = undecided[0]
    reason = f"{len(first.operations):,} operations: {first.reason}"
    if first.key is not None:
        reason = f"key {format_frozen_value(first.key)}, {reason}"
    if len(undecided) > 1:
        reason += f"; {len(undecided) - 1} more keys are undecided"
    return reason
