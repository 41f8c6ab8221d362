"""Refuses to give a verdict if the checker had to guess, and another plausible guess gives the opposite verdict.

The guess may concern the model or the meaning of a field. For example, a history may be invalid as a FIFO queue and
valid as an unordered one. If the user named no model, the checker reports that ambiguity instead of a verdict.
"""

from __future__ import annotations

import re
from collections.abc import Hashable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from .budget import BudgetMeter
from .check import check
from .dropped_fields import reject_repeated_conditions
from .formats.field_roles import ENTRY_PREFIX, EXACT_KEYS, FieldRoles, has_exact_keys
from .formats.http_status import is_http_status_field_name
from .formats.tabular.cell_parsing import is_failure_word, strip_and_lowercase_cell
from .history import FAIL, INFO, OK, History, HistoryError, Op, freeze
from .ignored_input import IgnoredKind
from .joined_values import iter_readings
from .models.base import Model, ModelError, format_frozen_value
from .models.catalog import list_other_models_fitting_history, make_model
from .models.counters import is_marked_final
from .models.embedded_keys import split_keys_from_values
from .models.history_warnings import find_lookalike_keys
from .models.key_value import KeyValue
from .models.registers import Register
from .models.results.inference import ECHOED_AMOUNTS
from .models.revisions.version_examples import pick_examples
from .models.revisions.version_fields import FIELDS, VersionLayout, is_error_field_set
from .models.revisions.versioned import Versioned
from .models.unknown_initial_value import UnknownInitModel
from .models.user_model_validation import is_builtin_model
from .questions import Answer, format_field_options, make_failure_answers, make_field_answer, make_model_answer
from .regular.model import ReadAfterWrite
from .regular.siblings import may_return_siblings
from .untested_history import downgrade_if_untested
from .verdict import INVALID, UNKNOWN, VALID, Verdict
from .wrapped_values import is_version_name, suggest_entry_roles

_OBJECT_WORDS = frozenset(
    [
        "account",
        "bucket",
        "collection",
        "database",
        "db",
        "document",
        "file",
        "filename",
        "generation",
        "incarnation",
        "k",
        "key",
        "keyspace",
        "lock",
        "mutex",
        "namespace",
        "object",
        "partition",
        "path",
        "queue",
        "resource",
        "shard",
        "table",
        "tenant",
        "topic",
    ]
)
"""Words that suggest that a field is the operation's key, when they occur in the field's name."""
_DETAIL_WORDS = frozenset(
    [
        "attempt",
        "attempts",
        "bytes",
        "client",
        "code",
        "comment",
        "duration",
        "elapsed",
        "error",
        "etag",
        "host",
        "i",
        "index",
        "latency",
        "leader",
        "length",
        "match",
        "message",
        "ms",
        "node",
        "note",
        "ns",
        "ok",
        "op",
        "outcome",
        "process",
        "region",
        "remark",
        "remarks",
        "replica",
        "result",
        "retries",
        "retry",
        "rev",
        "revision",
        "server",
        "session",
        "size",
        "status",
        "success",
        "term",
        "thread",
        "time",
        "timeout",
        "timestamp",
        "tries",
        "us",
        "value",
        "version",
        "worker",
        "workload",
        "zone",
    ]
)
"""Words that show that a field is not the operation's key, but only a detail of the request or the response."""
_STATUS_FIELDS = frozenset(
    {"ok", "success", "succeeded", "successful", "code", "swapped", "applied", "acquired", "committed"}
)
_ERROR_FIELDS = frozenset({"err", "error", "exception"})
_AMOUNT_WORDS = frozenset({"by", "amount", "delta", "increment", "inc", "step", "n"})
_READS = frozenset({"read", "get"})
_WRITES = frozenset({"write", "put", "set", "append", "add"})
_ENTRY_CLAUSES = {"key": "is the key", "value": "is the stored value", "ignored": "is set by the store"}
_STRICTER_MODELS = {"mutex": ("owner-lock",)}
"""Maps a model that the checker may guess to common models that have the same operations but stricter rules."""


def reject_if_ignored_field_changes_verdict(
    history: History, model: Model, meter: BudgetMeter, verdict: Verdict
) -> None:
    """Raises `HistoryError` if a field that the check ignored could plausibly reverse the verdict.

    For example, the field could be the real key of each operation, or say that the operation failed.
    """
    if verdict.verdict == UNKNOWN:
        return
    for ignored in verdict.ignored:
        if ignored.kind == IgnoredKind.FIELD:
            _reject_possible_key_field(history, ignored.name, model, meter, verdict)
            _reject_possible_status_field(history, ignored.name, model, meter, verdict)
            _reject_possible_value_field(history, ignored.name, model, meter, verdict)
            _reject_possible_amount_field(history, ignored.name, model, meter, verdict)


def _reject_possible_amount_field(
    history: History, name: str, model: Model, meter: BudgetMeter, verdict: Verdict
) -> None:
    """An increment without a value adds one. Nearly any other number makes a valid history invalid, so names count."""
    increments = model.defaults.keys() & set(history.functions())
    if not increments or (verdict.verdict == VALID and _AMOUNT_WORDS.isdisjoint(_split_name_into_words(name))):
        return
    filled = (
        msgspec.structs.replace(op, value=(op.fields or {}).get(name))
        if op.f in increments and op.value is None
        else op
        for op in history
    )
    if _has_opposite_verdict(History(filled), model, meter, verdict):
        raise HistoryError(
            f"the history is {_opposite_verdict(verdict)} if {name!r} is the amount of {min(increments)}, and"
            f" {verdict.verdict} if that is always one: choose with --field NAME=ROLE"
        ).with_answers(
            make_field_answer(f"if {name!r} is the amount", "value", name),
            make_field_answer("if it is not", "ignored", name),
        )


def _reject_possible_value_field(
    history: History, name: str, model: Model, meter: BudgetMeter, verdict: Verdict
) -> None:
    """If no write has a value or no read has a result, they may be in a field with an unusual name."""
    if not is_builtin_model(model) or not {*_READS, *_WRITES, "cas", "delete"}.issuperset(history.functions()):
        return
    lacks_values = all(op.value is None for op in history if op.f in _WRITES)
    may_be_value = _DETAIL_WORDS.difference(["value", "result"]).isdisjoint(_split_name_into_words(name))
    if lacks_values and may_be_value and any(op.f in _WRITES and name in (op.fields or ()) for op in history):
        role, problem = "value", "no update has a value"
    elif verdict.verdict == INVALID and all(op.result is None for op in history if op.f in _READS):
        role, problem = "result", "no read has a result"
        filled = (
            msgspec.structs.replace(op, result=_get_field_value(op, name)) if op.f in _READS else op for op in history
        )
        if not _has_opposite_verdict(History(filled), model, meter, verdict):
            return
    else:
        return
    raise HistoryError(f"{problem}, unless it is in the field {name!r}: choose with --field NAME=ROLE").with_answers(
        make_field_answer(f"if {name!r} is the {role}", role, name), make_field_answer("if it is not", "ignored", name)
    )


def _reject_possible_key_field(history: History, name: str, model: Model, meter: BudgetMeter, verdict: Verdict) -> None:
    if not _may_identify_objects(history, name, verdict):
        return
    if not _has_opposite_verdict(FieldRoles({name: "key"}).resolve_history(history), model, meter, verdict):
        return
    raise HistoryError(
        f"the history is {_opposite_verdict(verdict)} if {name!r} tells objects apart, and {verdict.verdict} if it "
        f"does not: choose with --field NAME=ROLE{_format_explanation_suffix(verdict, 'Without it')}"
    ).with_answers(
        make_field_answer(f"if each value of {name!r} has its own data, as a table does", "key", name),
        make_field_answer("if all share the same data, as replicas do", "ignored", name),
    )


def _reject_possible_status_field(
    history: History, name: str, model: Model, meter: BudgetMeter, verdict: Verdict
) -> None:
    failures = _find_ops_with_failure_status(history, name)
    if not failures:
        return
    failed = _mark_as_failed(history, failures)
    other = _try_check(failed, model, meter)
    if other is None or other.verdict == UNKNOWN:
        return
    other = downgrade_if_untested(other, failed, model)
    if other.verdict != verdict.verdict:
        first = failures[0]
        raise HistoryError(
            f"this {first.f} is recorded as ok, but its field {name!r} is {_get_field_value(first, name)!r}. The "
            "history "
            f"is {other.verdict} if such operations failed, and {verdict.verdict} if they succeeded: "
            "choose with --field NAME=ROLE",
            first.line,
        ).with_answers(*make_failure_answers(name, holds_errors=strip_and_lowercase_cell(name) in _ERROR_FIELDS))


def reject_if_key_types_change_verdict(
    history: History, model: Model, meter: BudgetMeter, verdict: Verdict, fields: Mapping[str, str]
) -> None:
    """Raises `HistoryError` if the verdict depends on whether keys such as 7 and "7" are the same key."""
    if verdict.verdict == UNKNOWN or has_exact_keys(fields):
        return
    keyed = split_keys_from_values(history) if is_builtin_model(model) else history
    lookalikes = find_lookalike_keys(keyed)
    if not lookalikes:
        return
    merged = History(msgspec.structs.replace(op, key=lookalikes.get(op.key, op.key)) for op in keyed)
    other = _try_check(merged, model, meter)
    if other is None or not casts_doubt(other.verdict, verdict.verdict):
        return
    key, first = map(format_frozen_value, next(iter(lookalikes.items())))
    raise HistoryError(
        f"the history is {verdict.verdict} if {first} and {key} are different keys, and {other.verdict} if they are "
        "the same. If they are the same, record all keys with one type"
    ).with_answers(Answer("if they are different keys", format_field_options(EXACT_KEYS)))


def casts_doubt(other: str, verdict: str) -> bool:
    """Returns whether the verdict under an `other` guess keeps `verdict` from standing. Only a proof supports valid."""
    return other != verdict and VALID in {other, verdict}


def compare_with_unwrapped_values(
    history: History, model: Model, meter: BudgetMeter, verdict: Verdict, fields: Mapping[str, str]
) -> Verdict:
    """Raises `HistoryError` if the history may be invalid only because its reads return metadata with the value.

    If it is invalid without the metadata too, returns that verdict, which explains the real violation.
    """
    inner = model.model if isinstance(model, UnknownInitModel | ReadAfterWrite) else model
    is_answered = any(name.startswith(ENTRY_PREFIX) and role == "data" for name, role in fields.items())
    if verdict.verdict != INVALID or type(inner) not in {Register, KeyValue, Versioned} or is_answered:
        return verdict
    history = split_keys_from_values(history)
    roles = suggest_entry_roles(history)
    if not roles:
        return verdict
    unwrapped = _try_check(FieldRoles(roles).resolve_history(history), model, meter)
    clause = " and ".join(
        f"the entry {name.removeprefix(ENTRY_PREFIX)!r} {_ENTRY_CLAUSES[role]}" for name, role in roles.items()
    )
    if unwrapped is not None and unwrapped.verdict == INVALID:
        unwrapped.warnings.append(f"assuming that {clause}; the history is invalid without this assumption too")
        return unwrapped
    answers = [Answer(f"if {clause}", format_field_options(roles))]
    for name in filter(is_version_name, roles):
        arguments = [*format_field_options(roles | {name: "revision"}), "--model", Versioned.name]
        answers.append(Answer(f"to check {name.removeprefix(ENTRY_PREFIX)!r} as the key's revision as well", arguments))
    answers.append(make_field_answer("if reads must return exactly what was written", "data", *roles))
    raise HistoryError(
        f"the history is invalid if values are compared as a whole, but may be valid if {clause}: "
        "choose with --field NAME=ROLE"
    ).with_answers(*answers)


def compare_with_other_models(
    history: History, verdict: Verdict, meter: BudgetMeter, init: Any = None, options: Mapping[str, Any] | None = None
) -> Verdict:
    """Raises `ModelError` if the verdict's model was guessed, and another likely model gives the opposite verdict.

    Reads that are marked as final suggest that the others may lag. A violation then counts only if the eventually
    consistent model confirms it, and that model's verdict is returned.
    """
    for name in _list_competing_models(history, verdict):
        try:
            model = make_model(name, init, **(options or {}))
        # Skip a model that rejects the user's initial value or options. It cannot be the model that the user intended.
        except ModelError:
            continue
        other = _try_check(history, model, meter)
        if other is None:
            continue
        may_lag = model.waits and any(map(is_marked_final, history))
        if may_lag and other.verdict == INVALID:
            return other
        if may_lag or other.verdict == _opposite_verdict(verdict):
            invalid = verdict if verdict.verdict == INVALID else other
            raise ModelError(
                f"the history is {verdict.verdict} for model {verdict.model} and {other.verdict} for "
                f"model {name}, and nothing in it shows which one is meant: choose with --model"
                f"{_format_explanation_suffix(invalid, f'For {invalid.model}')}"
            ).with_answers(make_model_answer(verdict.model), make_model_answer(name))
    _reject_if_reads_may_be_siblings(history, verdict)
    reject_repeated_conditions(history, verdict)
    for reading in iter_readings(split_keys_from_values(history)) if verdict.verdict == INVALID else ():
        if _has_opposite_verdict(reading.history, make_model(reading.model), meter, verdict):
            raise ModelError(
                f"the history is invalid for model {verdict.model}, but may be valid if {reading.condition}."
                f" In that case, {reading.remedy}; otherwise choose with --model"
                f"{_format_explanation_suffix(verdict, f'For {verdict.model}')}"
            ).with_answers(make_model_answer(verdict.model))
    return verdict


def _reject_if_reads_may_be_siblings(history: History, verdict: Verdict) -> None:
    """Raises `ModelError` if a guessed model may have mistaken lists of concurrent values for something else."""
    if verdict.verdict == INVALID and may_return_siblings(split_keys_from_values(history)):
        raise ModelError(
            f"the history is invalid for model {verdict.model}, but its reads may be lists of concurrent values "
            "(siblings). No built-in model checks those, but no read returned a value that had been replaced. If they "
            f"are no siblings, choose with --model{_format_explanation_suffix(verdict, f'For {verdict.model}')}"
        ).with_answers(make_model_answer(verdict.model))


def reject_if_counter_results_are_ambiguous(
    history: History, verdict: Verdict, meter: BudgetMeter, init: Any = None, options: Mapping[str, Any] | None = None
) -> None:
    """Raises `ModelError` if a counter history is valid only because the results of its adds were ignored.

    If add(1) returned 1, the checker assumes that the result just echoes the argument, as in Jepsen, and ignores it.
    But the result could also be the counter's new value, so this function checks the history again under that
    assumption. If the history is then invalid, the user must say which meaning is right.

    The second check runs only if the file has separate fields for arguments and results. In such a file, a result is
    less likely to be a mere echo.
    """
    if verdict.verdict != VALID or verdict.model != "counter" or not history.has_separate_results:
        return
    if "meaning" in (options or {}) or all(ignored.name != ECHOED_AMOUNTS for ignored in verdict.ignored):
        return
    if _has_opposite_verdict(history, make_model(verdict.model, init, meaning="add=new"), meter, verdict):
        raise ModelError(
            "the history is invalid if add returns the new value, and valid if its results only repeat the amount: "
            "choose with --meaning add=new or --meaning add=ignored"
        ).with_answers(
            Answer("if add returns the new value", ["--meaning", "add=new"]),
            Answer("if it repeats the amount", ["--meaning", "add=ignored"]),
        )


def _list_competing_models(history: History, verdict: Verdict) -> Sequence[str]:
    if verdict.verdict == INVALID:
        return list_other_models_fitting_history(verdict.model, history)
    if verdict.verdict == VALID and _may_have_ignored_conditions(history, verdict):
        return [Versioned.name]
    stricter = _STRICTER_MODELS.get(verdict.model, ())
    # The checker guessed the model, and may have guessed too lenient a one. So check a valid history again with
    # stricter models. For example, check a mutex history again as a lock that only its holder may release.
    #
    # Skip this if any operation has an unknown outcome, to avoid a false alarm. After such an operation, the client
    # gets a new process ID. If it then releases its own lock, the release seems to come from another client.
    if verdict.verdict == UNKNOWN or not stricter or any(op.type == INFO for op in history):
        return ()
    return stricter


def _may_have_ignored_conditions(history: History, verdict: Verdict) -> bool:
    """Returns whether the check ignored a version that an update sent after the store had reported it."""
    if verdict.model == Versioned.name or not Versioned.functions.issuperset(history.functions()):
        return False
    if not any(ignored.kind == IgnoredKind.RESULT or ignored.name in FIELDS for ignored in verdict.ignored):
        return False
    operations = list(history)
    layout = VersionLayout(operations, pick_examples(history))
    sent = {layout.written_version(op) for op in operations} - {None}
    reported = {layout.parse_call(op).version for op in operations} - {None}
    return len(sent | reported) > 1 and not sent.isdisjoint(reported)


def _try_check(history: History, model: Model, meter: BudgetMeter) -> Verdict | None:
    try:
        return check(history, model, meter.make_sub_meter().budget, require_success=False)
    except (HistoryError, ModelError):  # This model cannot check the history, so it gives no verdict.
        return None


def _has_opposite_verdict(history: History, model: Model, meter: BudgetMeter, verdict: Verdict) -> bool:
    other = _try_check(history, model, meter)
    return other is not None and other.verdict == _opposite_verdict(verdict)


def _opposite_verdict(verdict: Verdict) -> str:
    if verdict.verdict == INVALID:
        return VALID
    return INVALID


def _format_explanation_suffix(verdict: Verdict, introduction: str) -> str:
    if verdict.verdict != INVALID:
        return ""
    return f". {introduction}: {verdict.explanation or verdict.reason}"


def _get_field_value(op: Op, name: str) -> Any:
    if name == "error" and op.error is not None:
        return op.error
    return (op.result_fields or {}).get(name, (op.fields or {}).get(name))


def _split_name_into_words(name: str) -> Iterator[str]:
    """Splits a snake_case, kebab-case or camelCase name into lowercase words."""
    return map(str.lower, re.findall(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])", name))


def _may_identify_objects(history: History, name: str, verdict: Verdict) -> bool:
    """Checks whether an ignored field, such as "account", could be the real key of the operations.

    The caller then splits the history by this field, to see whether the verdict changes.
    """
    words = set(_split_name_into_words(name))
    has_key_like_name = not words.isdisjoint(_OBJECT_WORDS)
    # Decide whether to check the history again with this ignored field as the key. If the history is valid, do so only
    # if the field's name suggests a key, as "account" does. Using an unrelated field as the key would separate reads
    # from their writes, and cause a false alarm.
    if not words.isdisjoint(_DETAIL_WORDS) or (verdict.verdict == VALID and not has_key_like_name):
        return False
    values: set[Hashable] = set()
    for op in history:
        value = (op.fields or {}).get(name)
        if value is None:
            return False
        values.add(freeze(value))
    # An invalid history may be the result of ignoring the field that holds the key. So try a field as the key even if
    # its name does not suggest one. This is fairly safe, because a wrong key rarely hides a violation. The exception is
    # a field that differs in every operation: without a key-like name, it is probably a request ID.
    return len(values) > 1 and (has_key_like_name or len(values) < len(history))


def _find_ops_with_failure_status(history: History, name: str) -> list[Op]:
    """Returns the operations that are marked `ok` although their field `name` reports a failure.

    An example is an operation with `"success": false`.
    """
    if strip_and_lowercase_cell(name) in _ERROR_FIELDS:
        return [op for op in history if op.type == OK and is_error_field_set(_get_field_value(op, name))]
    if strip_and_lowercase_cell(name) in _STATUS_FIELDS or is_http_status_field_name(name):
        return [op for op in history if op.type == OK and _is_bad_status(_get_field_value(op, name))]
    return []


def _is_bad_status(content: Any) -> bool:
    # HTTP status 404 does not count as a failure: it is the normal answer to a read of a key that does not exist.
    is_http_error = isinstance(content, int) and 400 <= content < 600 and content != 404
    return content is False or is_http_error or is_failure_word(content)


def _mark_as_failed(history: History, failures: Sequence[Op]) -> History:
    failed = {op.invoked: msgspec.structs.replace(op, type=FAIL, result=None, error=None) for op in failures}
    return History(failed.get(op.invoked, op) for op in history)
