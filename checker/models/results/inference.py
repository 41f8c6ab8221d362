"""Works out what the results of updates mean, because clients differ in what they return.

For example, if a counter's add(1) returned 5, then 5 may be the sum before the add or the sum after it.
`list_result_interpretations` lists the meanings that fit a history. `ResultCheckingModel` then checks the results under
one meaning, for example by comparing them with the counter's value. If no meaning fits, the verdict says that the
results were ignored.

Jepsen's and Splitbrain's histories normally need none of this, because their updates return null or their own argument.
So the built-in models themselves ignore such results, and the fast algorithms rely on that.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from itertools import product

import msgspec

from ...history import FAIL, INFO, OK, ColumnarOperations, History, Op, freeze
from ...history_columns import OK_CODE, list_distinct_codes
from ...ignored_input import Ignored
from ...value_interning import NONE_CODE
from ..base import Model, ModelError
from ..counters import Counter, EventualCounter
from ..invariants.bank import Bank
from ..invariants.cockroachdb import Comments, Sequential
from ..key_value import KeyValue
from ..lists import AppendList
from ..locks import FencingLock, Mutex, OwnerLock, Semaphore
from ..queues import DrainableQueue, Stack
from ..registers import Register
from ..sets import FullSet, GrowOnlySet
from ..string_key_value import KeyValueStrings
from ..unknown_initial_value import UnknownInitModel
from ..user_model_validation import is_builtin_model
from ..work_queues import WorkQueue
from . import meanings
from .interpretation import Interpretation, MeaningChoice, summarize_unchecked_results
from .meanings import Meaning, ResultSample, is_result_equal_to_argument, parse_success_flag
from .model import ResultCheckingModel

_IGNORED = Meaning()
_SUCCESS = meanings.Success()
_STATUS = meanings.OpaqueStatus()
_STRICT = meanings.StrictCondition()
_HTTP = meanings.HttpStatus()
ECHOED_AMOUNTS = "add that repeat the amount"
_FLAG_NAMES = frozenset({"ok", "success", "succeeded", "applied", "[applied]", "swapped", "acquired"})

# Each tuple below lists what the result of one kind of update could mean, such as a success flag or the old value.
_PLAIN = (
    meanings.EvidentSuccess(),
    meanings.EchoedArgument(),
    meanings.SuccessOrEcho(),
    _HTTP,
)
_WRITE = (
    *_PLAIN,
    meanings.ReplacedValue(),
    meanings.Created(),
    meanings.Replaced(),
    _STATUS,
    meanings.RowCount(),
)
_DELETE = (
    meanings.Existed(),
    meanings.ReplacedValue(),
    meanings.DeleteSuccess(),
    _STATUS,
    _HTTP,
)
_LOCK = (
    _STRICT,
    meanings.NullIsRefusal(),
    meanings.ContendedCondition(),
    _HTTP,
)
_CAS = (
    *_LOCK,
    meanings.ComparedValue(),
    meanings.ValueAfterCas(),
    _STATUS,
)
_COUNT = (
    _SUCCESS,
    meanings.NewValue(int),
    meanings.OldValue(int),
    meanings.ConstantStatus(),
    _HTTP,
)
_PERMIT = (
    meanings.NoPermitLeft(),
    meanings.ContendedNoPermitLeft(),
)


def _list_append_result_meanings(*types: type) -> tuple[Meaning, ...]:
    values = (
        meanings.NewValue(*types),
        meanings.OldValue(*types),
    )
    return (
        *_PLAIN,
        meanings.NewLength(),
        meanings.Index(),
        *values,
        _STATUS,
    )


def _list_zero_result_meanings(*, has_tokens: bool) -> tuple[Meaning, ...]:
    classes = (
        meanings.ZeroIsSuccess,
        meanings.ZeroIsRefusal,
        meanings.ContendedZeroIsRefusal,
    )
    return tuple(cls(uses_results=has_tokens) for cls in classes)


_ACQUIRE = (*_LOCK, *_list_zero_result_meanings(has_tokens=False))
_FENCED_ACQUIRE = (
    meanings.TokenOrFalse(),
    meanings.ContendedTokenOrFalse(),
    *_list_zero_result_meanings(has_tokens=True),
)

_MEANINGS: Mapping[type[Model], Mapping[str, tuple[Meaning, ...]]] = {
    Register: {"write": _WRITE, "delete": _DELETE, "cas": _CAS},
    KeyValue: {"put": _WRITE, "delete": _DELETE, "cas": _CAS, "append": _list_append_result_meanings(list, tuple)},
    KeyValueStrings: {"put": _WRITE, "delete": _DELETE, "cas": _CAS, "append": _list_append_result_meanings(str)},
    AppendList: {"append": _list_append_result_meanings(list, tuple)},
    Counter: {"add": _COUNT},
    EventualCounter: {"add": _PLAIN},
    GrowOnlySet: {
        "add": (
            meanings.Added(),
            meanings.AddSuccess(),
            _STATUS,
            _HTTP,
        )
    },
    FullSet: {"add": (meanings.AppliedOrUnknown(),)},
    Comments: {"write": _PLAIN},
    Sequential: {"write": _PLAIN},
    DrainableQueue: {"enqueue": _PLAIN},
    Stack: {"push": _PLAIN},
    WorkQueue: {"enqueue": _PLAIN},
    Bank: {"transfer": _PLAIN},
    Mutex: {"acquire": _ACQUIRE, "release": _LOCK},
    OwnerLock: {"acquire": _ACQUIRE, "release": _LOCK},
    Semaphore: {"acquire": _ACQUIRE, "release": _LOCK},
    FencingLock: {"acquire": _FENCED_ACQUIRE, "release": _LOCK},
}
"""For each model, the functions whose results `step` does not check, and what these results can mean."""


def _unwrap_model(model: Model) -> Model:
    if isinstance(model, UnknownInitModel):
        return model.model
    return model


def get_possible_return_value_meanings(model: Model) -> Mapping[str, tuple[Meaning, ...]]:
    """Maps each update function of a built-in model to the things that its result could mean, such as "old value".

    Returns no entries for a user-defined model.
    """
    if not is_builtin_model(model):
        return {}
    inner = _unwrap_model(model)
    if isinstance(inner, Semaphore) and inner.permits is None:
        return {"acquire": _PERMIT, "release": _LOCK}
    return next((_MEANINGS[cls] for cls in type(inner).__mro__ if cls in _MEANINGS), {})


def list_ways_to_interpret_return_values(model: Model) -> dict[str, list[str]]:
    """Returns the valid choices for the option `--meaning`, for each kind of update.

    For example, a counter's add has the choice "old". With `--meaning add=old`, an add is expected to return the old
    sum.
    """
    return {f: list(_index_by_name(options)) for f, options in get_possible_return_value_meanings(model).items()}


def _index_by_name(options: Sequence[Meaning]) -> dict[str, Meaning]:
    by_name = {meaning.name: meaning for meaning in options}
    by_name[_IGNORED.name] = _IGNORED
    if _is_conditional_update(options):
        by_name[_SUCCESS.name] = meanings.UncheckedCondition()
    return by_name


def _is_conditional_update(options: Sequence[Meaning]) -> bool:
    """Returns whether an update is conditional, like a cas.

    `options` lists what the update's result could mean. The update is conditional if one option is "false means that
    the condition did not hold".
    """
    return any(meaning.name == _STRICT.name for meaning in options)


def has_ambiguous_update_result(model: Model, op: Op) -> bool:
    """Returns whether this update returned something whose meaning must be inferred from the whole history.

    A null result or a copy of the argument needs no inference, unless the user has given it a meaning.
    """
    if op.type == OK and model.meanings.get(op.f, _IGNORED.name) != _IGNORED.name:
        return True
    if op.type != OK or op.result is None or is_result_equal_to_argument(op):
        return False
    options = get_possible_return_value_meanings(model).get(op.f)
    if options is None or _is_fencing_token_result(model, op):
        return False
    is_acknowledgement = isinstance(op.result, str) and parse_success_flag(op.result)
    return _is_conditional_update(options) or not is_acknowledgement


def _is_fencing_token_result(model: Model, op: Op) -> bool:
    """Returns whether the operation acquired a fencing lock and returned a token."""
    if not isinstance(model, FencingLock) or op.f != "acquire" or parse_success_flag(op.result) is False:
        return False
    # In Splitbrain's own histories, which set `op.workload`, 0 is a valid fencing token. Other tools may return 0 to
    # say that the acquire was refused.
    return op.result != 0 or bool(op.workload)


def _functions_with_results(recorded: History, model: Model) -> set[str]:
    """Returns the names of the updates, such as "put", that ever return something other than null or their argument.

    If the history uses a synonym for an update, the model's own name is returned.
    """
    options = get_possible_return_value_meanings(model)
    names = {f: model.aliases.get(f, f) for f in recorded.functions()}
    updates = {f for f, name in names.items() if name in options}
    if not updates:
        return set()
    if isinstance(recorded.operations, ColumnarOperations):
        columns = recorded.columns
        differs = (columns.type == OK_CODE) & (columns.result != NONE_CODE) & (columns.result != columns.value)
        functions = {columns.names[f] for f in list_distinct_codes(columns.f[differs])} & updates
    else:
        calls = (op for op in recorded if op.f in updates and op.type == OK and op.result is not None)
        functions = {op.f for op in calls if not is_result_equal_to_argument(op)}
    return {names[f] for f in functions}


def _is_part_of_request(model: Model, op: Op) -> bool:
    """Returns whether the result only repeats something from the request.

    For example, a cas may return its new value, a delete its key, and an acquire the ID of the calling process.
    """
    if op.f == "cas":
        may_be_refusal = op.result == 0 or parse_success_flag(op.result) is False
        return is_result_equal_to_argument(op) or (freeze(op.result) == freeze(op.value[1]) and not may_be_refusal)
    if op.f == "delete":
        return freeze(op.result) == op.key
    if op.f == "acquire" and isinstance(model, FencingLock):
        return False
    return op.f in {"acquire", "release"} and freeze(op.result) == op.process


def list_result_interpretations(raw_history: History, history: History, model: Model) -> list[Interpretation]:
    """Lists the possible meanings of the values that updates returned, starting with the strictest.

    Clients differ in what they record. For example, an increment of a counter may return the old or the new value.

    `raw_history` is the history as it was read. In `history`, the operations have been renamed to the model's names.
    Raises `ModelError` if the results contradict the user's `--meaning` option.
    """
    if not get_possible_return_value_meanings(model):
        return [Interpretation(history, model)]
    chosen = {f for f, name in model.meanings.items() if name != _IGNORED.name}
    functions = sorted(_functions_with_results(raw_history, model) | chosen)
    ignored = _list_ignored_counter_results(history, model, functions)
    if not functions:
        return [Interpretation(history, model, ignored=ignored)]
    samples, fitting = _select_meanings_per_function(history, model, functions)
    # Results in an unrecognized format are mostly ignored. But even among those, false or "busy" clearly means that the
    # store refused the update. Mark such updates as failed, so that they do not count as successes.
    unfitting = (samples[f] for f, options in fitting.items() if options == [_IGNORED] and f not in model.meanings)
    refusals = {op.invoked: FAIL for sample in unfitting for op in _find_evident_refusals(sample)}
    if refusals:
        unchecked = (
            op
            for op in history
            if op.invoked in refusals and _is_conditional_update(get_possible_return_value_meanings(model)[op.f])
        )
        ignored += summarize_unchecked_results("refusals, which count as plain failures", unchecked)
        history = _replace_operation_outcomes(history, refusals)
        samples, fitting = _select_meanings_per_function(history, model, functions)
    relaxations: dict[Hashable, Interpretation] = {}
    candidates = []
    for combination in product(*fitting.values()):
        selection = dict(zip(fitting, combination, strict=True))
        candidate = _build_interpretation(history, model, selection, samples, relaxations)
        is_fallback = any(_is_fallback_meaning(meaning, fitting[f]) for f, meaning in selection.items())
        choices = [
            choice._replace(is_guess=_is_guessed_meaning(fitting[choice.subject])) for choice in candidate.choices
        ]
        candidates.append(
            candidate._replace(choices=choices, ignored=[*candidate.ignored, *ignored], is_fallback=is_fallback)
        )
    return sorted(candidates, key=lambda candidate: candidate.is_fallback)


def _select_meanings_per_function(
    history: History, model: Model, functions: Sequence[str]
) -> tuple[dict[str, ResultSample], dict[str, list[Meaning]]]:
    """Works out how the results of each kind of update, such as put or cas, could be interpreted.

    Returns two dicts. The first maps a name such as "put" to all successful puts. The second maps "put" to the possible
    interpretations of their results. A name is missing from the second dict if there is nothing to interpret, for
    example if every result is "OK".
    """
    operations = list(history)
    samples = {}
    fitting = {}
    for f in functions:
        calls = [op for op in operations if op.f == f and op.type == OK]
        samples[f] = ResultSample(calls, operations, model)
        options = _select_meanings_for_function(f, samples[f])
        if options:
            fitting[f] = options
    return samples, fitting


def _find_evident_refusals(sample: ResultSample) -> list[Op]:
    """Returns the calls whose result clearly reports a refusal, such as false or "busy"."""
    refusals = [op for op in sample.calls if _is_refusal(op)]
    if refusals or sample.calls[0].f != "acquire":
        return refusals
    # A null result usually means that the acquire was refused, but some clients return null on success. Treat null as
    # success in either of these cases:
    # - A client released the lock after its acquire returned null.
    # - Without the acquires that returned null, there would be more releases than acquires.
    nulls = [op for op in sample.calls if op.result is None]
    possible_acquires = sum(op.f == "acquire" and op.type != FAIL for op in sample.operations) - len(nulls)
    releases = sum(op.f == "release" and op.type == OK and not _is_refusal(op) for op in sample.operations)
    if releases > possible_acquires or _has_release_after_null(sample.operations):
        return []
    return nulls


def _has_release_after_null(operations: Sequence[Op]) -> bool:
    """Returns whether a client released the lock after its acquire returned null.

    That client must have held the lock, so in this history null means success.
    """
    got_null: dict[Hashable, bool] = {}
    for op in operations:
        holder = op.process, op.key
        if op.f == "release" and op.type == OK and not _is_refusal(op) and got_null.get(holder):
            return True
        if op.f == "acquire" and op.type != FAIL:
            got_null[holder] = op.type == OK and op.result is None
    return False


def _is_refusal(op: Op) -> bool:
    """Recognizes results such as false, "busy", `{"succeeded": false}`, and `[false, 7]` from a cas."""
    if is_result_equal_to_argument(op):
        return False
    if isinstance(op.result, Mapping):
        return any(flag is False and str(name).lstrip(":").lower() in _FLAG_NAMES for name, flag in op.result.items())
    if isinstance(op.result, list | tuple):
        return op.f in {"cas", "acquire"} and any(part is False for part in op.result)
    return parse_success_flag(op.result) is False


def _is_fallback_meaning(meaning: Meaning, options: Sequence[Meaning]) -> bool:
    """Returns whether an assumption about an update's result (`meaning`) should be tried only as a last resort.

    This is true if the assumption is lenient, such as "a cas may fail for any reason", and `options` has a stricter
    one.
    """
    return meaning.is_fallback and not all(option.is_fallback for option in options)


def _is_guessed_meaning(options: Sequence[Meaning]) -> bool:
    """Returns whether the checker has to guess what an update's results mean. The verdict then states the guess.

    `options` lists what the results could mean. The checker has to guess in two cases:

    - There are several options, such as "the old value" and "the new value". Options that are tried only after all
      others have failed (`is_fallback`) do not count.
    - The results look like HTTP statuses, but a number such as 200 could also be something else.
    """
    return _HTTP in options or sum(not meaning.is_fallback for meaning in options) > 1


def _list_ignored_counter_results(history: History, model: Model, interpreted: Sequence[str]) -> list[Ignored]:
    """Returns a note for the user if the results of a counter's adds were not checked.

    If every add returned its own argument, the checker assumes that the results are just copies, and ignores them. The
    user must be told, because that could hide a bug. For example, two calls of add(1) both return 1. If the results are
    really the counter's new values, an update was lost.
    """
    if not isinstance(_unwrap_model(model), Counter) or "add" in interpreted or history.workloads():
        return []
    echoes = (op for op in history if op.f == "add" and op.type == OK and op.result is not None)
    return summarize_unchecked_results(ECHOED_AMOUNTS, echoes)


def _select_meanings_for_function(f: str, sample: ResultSample) -> list[Meaning]:
    """Lists the ways to interpret the results of the function `f`, such as "old value" or "success flag".

    Returns an empty list if the results say nothing, for example because they are all "OK".
    """
    options = get_possible_return_value_meanings(sample.model)[f]
    informative = [
        op for op in sample.calls if op.result is not None and not _is_fencing_token_result(sample.model, op)
    ]
    name = sample.model.meanings.get(f)
    if name is not None:
        meaning = _index_by_name(options)[name]
        if not meaning.can_interpret_results(sample):
            raise ModelError(f"--meaning {f}={name} says that {meaning.clause.format(f=f)}, but its results do not fit")
        return [meaning]
    if all(_is_part_of_request(sample.model, op) for op in informative) or all(op.result == "" for op in informative):
        return []
    only_acknowledges = all(parse_success_flag(op.result) for op in informative)
    fitting = [meaning for meaning in options if meaning.fits(sample)]
    if only_acknowledges and not any(meaning.checks_state for meaning in fitting):
        return []
    return fitting or [_IGNORED]


def _build_interpretation(
    history: History,
    model: Model,
    chosen: Mapping[str, Meaning],
    samples: Mapping[str, ResultSample],
    relaxations: dict[Hashable, Interpretation],
) -> Interpretation:
    """Builds the history and the model to check, for one choice of how to interpret the results of updates.

    `chosen` gives the interpretation for each function, such as "put returns the previous value".
    """
    choices = [MeaningChoice(f, meaning.name, meaning.clause.format(f=f)) for f, meaning in chosen.items()]
    ignored = []
    # A call may be recorded as `ok` although its result, such as false, shows that it failed or may have failed. These
    # dicts map such calls (by `Op.invoked`) to their real outcome, `fail` or `info`.
    #
    # - `outcomes` holds all such calls.
    # - `excused` holds only those that need no further check. For example, it omits a cas that returned false if the
    #   model must confirm that the register really held another value.
    excused: dict[int, str] = {}
    outcomes: dict[int, str] = {}
    checked_meanings: dict[str, Meaning] = {}
    for f, meaning in chosen.items():
        calls = samples[f].calls
        if not meaning.uses_results:
            ignored += summarize_unchecked_results(f, (op for op in calls if op.result is not None))
        excused |= {op.invoked: FAIL for op in meaning.find_uninformative_refusals(samples[f])}
        for op in calls:
            outcome = meaning.outcome(op)
            if outcome != OK:
                outcomes[op.invoked] = outcome
            if outcome == INFO and not meaning.checks_state:
                excused[op.invoked] = INFO
        if any(meaning.needs_check(op) and op.invoked not in excused for op in calls):
            checked_meanings[f] = meaning
    # The fast algorithms cannot check what updates returned, so build a simpler history for them. In it, an update that
    # returned a result such as false is just marked as failed. This function runs once for each possible meaning of the
    # results, and often needs the same simpler history, so `relaxations` caches it.
    signature = frozenset(outcomes.items())
    if signature not in relaxations:
        relaxations[signature] = Interpretation(_replace_operation_outcomes(history, outcomes), model)
    relaxed = relaxations[signature]
    if not checked_meanings:
        return Interpretation(relaxed.history, model, choices, ignored)
    checked = _replace_operation_outcomes(history, excused)
    return Interpretation(checked, ResultCheckingModel(model, checked_meanings), choices, ignored, relaxed=relaxed)


def _replace_operation_outcomes(history: History, outcomes: Mapping[int, str]) -> History:
    """Returns the history with some operations changed to `fail` or `info`, and their results removed.

    `outcomes` maps `Op.invoked` to the new type.
    """
    if not outcomes:
        return history
    operations = []
    for op in history:
        outcome = outcomes.get(op.invoked)
        if outcome is None:
            operations.append(op)
        elif outcome == INFO:
            operations.append(msgspec.structs.replace(op, type=INFO, result=None, returned=None))
        else:
            operations.append(msgspec.structs.replace(op, type=FAIL, result=None, error=None))
    return History(operations)
