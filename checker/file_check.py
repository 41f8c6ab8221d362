"""Checks a history file. This is the logic behind `splitbrain check FILE`.

Printing and exit statuses belong to that command, and deciding the verdict belongs to `check.py`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Hashable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from . import timestamp_order
from .ambiguity import (
    casts_doubt,
    compare_with_other_models,
    compare_with_unwrapped_values,
    reject_if_counter_results_are_ambiguous,
    reject_if_ignored_field_changes_verdict,
    reject_if_key_types_change_verdict,
)
from .budget import Budget, BudgetMeter, OutOfBudgetError
from .check import Interrupted, check, find_linearization_witness
from .dropped_fields import reject_unused_roles
from .expiry_hints import compare_with_expiry
from .formats import history_loader
from .history import History, HistoryError, Op
from .late_values import reject_updates_without_values, use_late_values
from .models.base import Model, ModelError, Start
from .models.catalog import find_declared_model, infer_model_name, make_model
from .models.operation_name_aliases import normalize_function_name
from .models.user_model_validation import is_builtin_model
from .questions import Answer
from .scheduling.scheduler import Progress
from .unused_fields import drop_fields_used_by_fate
from .user_models import is_model_file_path, load_model
from .verdict import UNKNOWN, VALID, Verdict

INTERRUPTED_REASON = "interrupted before anything was decided"
ORDERS = (EVENTS, TIME) = ("events", "time")
"""The values of `--order`: a history is ordered either by the sequence of its events or by their timestamps."""

_PLAIN_MODELS = (None, "register", "cas-register", "key-value", "kv", "append", "grow-only-set", "set-full")
_BYTES_PER_UNIT = {
    "": 1,
    "b": 1,
    **{unit: 1000**power for power, unit in enumerate(("k", "m", "g", "t"), 1)},
    **{unit: 1000**power for power, unit in enumerate(("kb", "mb", "gb", "tb"), 1)},
    **{unit: 1024**power for power, unit in enumerate(("kib", "mib", "gib", "tib"), 1)},
}


def check_file(
    path: str | Path,
    model: str | Model | None = None,
    init: Any = None,
    format: str | None = None,  # noqa: A002 - named after the option
    budget: Budget | None = None,
    *,
    allow_torn_tail: bool = False,
    workload: str | None = None,
    options: Mapping[str, Any] | None = None,
    workers: int | None = None,
    progress: Callable[[Progress], None] | None = None,
    witness_file: str | Path | None = None,
    order: str | None = None,
    fields: Mapping[str, str] | None = None,
) -> Verdict:
    """Reads the history in a file or folder, and checks it.

    Args:
        path: The history file, or a folder that contains one.
        model: A model, the name of a built-in one, or FILE.py:Name. By default, it is guessed from the history.
        init: The initial value. The default depends on the model, and is nil or empty.
        format: One of `formats.history_loader.FORMATS`. By default, it is detected from the content.
        budget: The time limit covers reading and checking together. The memory limit applies to each separately.
        allow_torn_tail: If true, an incomplete last line is ignored.
        workload: The workload whose operations are checked. It is required if the history has several.
        options: Options for the model, such as the `consistency` that transactions must have.
        workers: Passed on to `check`.
        progress: Passed on to `check`.
        witness_file: The file to write a linearization to. If there is no linearization, the verdict gets a warning.
        order: What to trust if timestamps contradict the order of the events: "events" or "time". By default, the
            history is rejected if its verdict depends on this choice.
        fields: The roles of fields or columns, such as {"bucket": "key", "ttl": "ignored"}.

    Raises:
        HistoryError: The history is malformed.
        ModelError: There is no such model.
        OSError: The history cannot be read, or the witness file cannot be written. `filename` tells which.
        Interrupted: The user pressed Ctrl-C.
    """
    _require_separate_witness_file(witness_file, path)
    verdict = Verdict(verdict=UNKNOWN, reason=INTERRUPTED_REASON, model=model if isinstance(model, str) else "")
    try:
        budget = budget or Budget()
        read_meter = BudgetMeter(budget)
        history = read_history(path, format, budget, allow_torn_tail=allow_torn_tail, fields=fields)
        if isinstance(history, Verdict):
            return history
        history = _select_workload(history, workload)
        budget = _remaining_budget(read_meter)
        if order == TIME:
            history = timestamp_order.reorder_by_time(history)
        model = model or find_declared_model(history)
        history, chosen_model = _choose_model(history, model, init, options)
        meter = BudgetMeter(budget)
        verdict = check(history, chosen_model, budget, workers=workers, progress=progress)
        _reject_guesses(history, chosen_model, meter, verdict, init, options)
        reject_if_key_types_change_verdict(history, chosen_model, meter, verdict, fields or {})
        verdict = _reconsider_fields(history, chosen_model, meter, verdict, fields or {})
        if model is None:
            verdict = compare_with_other_models(history, verdict, meter, init, options)
        time_warnings = _check_timestamps(history, chosen_model, meter, verdict, order)
        verdict.warnings = [*history.warnings, *time_warnings, *verdict.warnings]
        if witness_file is not None:
            _write_witness_or_warn(witness_file, history, chosen_model, budget, verdict)
    except Interrupted:
        raise
    except KeyboardInterrupt:
        raise Interrupted(verdict) from None
    return verdict


def _reject_guesses(
    history: History, model: Model, meter: BudgetMeter, verdict: Verdict, init: Any, options: Mapping[str, Any] | None
) -> None:
    """Raises a question if the verdict depends on where the values are, or on what the results mean."""
    reject_if_ignored_field_changes_verdict(history, model, meter, verdict)
    if _may_have_late_values(model, options):
        reject_updates_without_values(history, verdict, has_init=init is not None)
    reject_if_counter_results_are_ambiguous(history, verdict, meter, init, options)


def _may_have_late_values(model: str | Model | None, options: Mapping[str, Any] | None) -> bool:
    """Other models give the result of an update a meaning of their own, and so does `--meaning`."""
    name = model.name if isinstance(model, Model) and is_builtin_model(model) else model
    return name in _PLAIN_MODELS and not (options or {}).get("meaning")


def _reconsider_fields(
    history: History, model: Model, meter: BudgetMeter, verdict: Verdict, fields: Mapping[str, str]
) -> Verdict:
    """Takes into account the fields and entries that the model does not know, but that bear on a violation."""
    reject_unused_roles(verdict, fields)
    verdict = compare_with_unwrapped_values(history, model, meter, verdict, fields)
    verdict = compare_with_expiry(history, model, meter, verdict, fields)
    if verdict.fate is not None:
        verdict.ignored = drop_fields_used_by_fate(verdict.ignored, fields)
    return verdict


def _require_separate_witness_file(witness_file: str | Path | None, path: str | Path) -> None:
    if witness_file is not None and Path(witness_file).exists() and Path(witness_file).samefile(path):
        raise HistoryError(f"the witness {witness_file} is the history itself: choose another file")


def report_data_lost_in_format_conversion(
    verdict: Verdict, original: History, budget: Budget, init: Any, options: Mapping[str, Any] | None
) -> None:
    """Adds to `verdict.ignored` the input that was lost when the user's history file was converted.

    The check ran on a converted copy of the file. So the verdict does not yet mention input that the conversion
    dropped, such as lines that are not events.

    Raises `ModelError` if the check ignored the results of a counter's adds, and those results might show a violation.
    """
    # The check ran on a converted copy of the user's file. Drop the line numbers, which do not match the original.
    ignored_in_copy = [msgspec.structs.replace(ignored, line=None) for ignored in verdict.ignored]
    verdict.ignored = [*ignored_in_copy, *original.ignored]
    reject_if_counter_results_are_ambiguous(
        _normalize_function_names(original, None), verdict, BudgetMeter(budget), init, options
    )


def _remaining_budget(read_meter: BudgetMeter) -> Budget:
    """Returns the budget that is left for the check after the history file has been read.

    The reading time is rounded down to whole seconds, so that a message about the limit says "9 s", not "9.73 s".
    """
    budget = read_meter.budget
    if budget.seconds is None:
        return budget
    return msgspec.structs.replace(budget, seconds=max(0.0, budget.seconds - int(read_meter.elapsed_seconds())))


def read_history(
    path: str | Path,
    format_name: str | None,
    budget: Budget,
    *,
    allow_torn_tail: bool,
    fields: Mapping[str, str] | None = None,
) -> History | Verdict:
    """Reads a history as `history_loader.load` does, or returns an unknown verdict if reading exceeds the budget."""
    try:
        return history_loader.load(
            path, format_name, allow_torn_tail=allow_torn_tail, meter=BudgetMeter(budget), fields=fields
        )
    except OutOfBudgetError as error:
        option = "--memory" if error.out_of_memory else "--budget"
        reason = f"the history was not read to its end: {error}; a larger {option} may help"
        return Verdict(verdict=UNKNOWN, reason=reason)


def _choose_model(
    history: History, name: str | Model | None, init: Any, options: Mapping[str, Any] | None
) -> tuple[History, Model]:
    """Loads the model `name`, or guesses a model from the history if `name` is None.

    Returns (history, model). The history's functions are renamed to the names that the model uses.
    """
    if _may_have_late_values(name, options):
        history = use_late_values(_normalize_function_names(history, None))
    if name is None:
        history = _normalize_function_names(history, None)
        return history, resolve_model(infer_model_name(history), init, options)
    model = resolve_model(name, init, options) if isinstance(name, str) else name
    return _normalize_function_names(history, model), model


def _normalize_function_names(history: History, model: Model | None) -> History:
    spellings = {f: normalize_function_name(f, model) for f in history.functions()}
    if all(f == spelling for f, spelling in spellings.items()):
        return history
    return History(msgspec.structs.replace(op, f=spellings[op.f]) for op in history).with_notes_of(history)


def resolve_model(name: str, init: Any = None, options: Mapping[str, Any] | None = None) -> Model:
    """Returns the built-in or user-defined model that `--model` names.

    A user-defined model takes no initial value and no options, since its class defines them.

    Raises `ModelError` if the model cannot be loaded.
    """
    if not is_model_file_path(name):
        return make_model(name, init, **(options or {}))
    if init is not None:
        option = "--init"
    elif options:
        option = f"--{next(iter(options)).replace('_', '-')}"
    else:
        return load_model(name)
    raise ModelError(f"{option} works only with built-in models: set the value in the class of {name}")


def _check_timestamps(
    history: History, model: Model, meter: BudgetMeter, verdict: Verdict, order: str | None
) -> list[str]:
    """Returns warnings about times that go back. Raises `HistoryError` if the user has to choose an order."""
    warnings = timestamp_order.collect_backwards_timestamp_warnings(history.columns)
    if warnings and order is None and verdict.verdict != UNKNOWN:
        _require_same_verdict_by_time(history, model, meter, verdict)
    return warnings


def _require_same_verdict_by_time(history: History, model: Model, meter: BudgetMeter, verdict: Verdict) -> None:
    """Checks the history again with its events sorted by timestamp, and raises `HistoryError` if the verdict flips.

    The error asks the user whether to trust the timestamps or the order in the file. Index numbers do not settle that,
    because a tool that merges logs may have added them.
    """
    if not timestamp_order.can_order_by_time(history.columns):
        return
    by_time = timestamp_order.reorder_by_time(history)
    verdict_by_time = check(by_time, model, meter.make_sub_meter().budget, require_success=False).verdict
    if casts_doubt(verdict_by_time, verdict.verdict):
        (warning,) = timestamp_order.collect_backwards_timestamp_warnings(history.columns)
        raise HistoryError(
            f"{warning.partition(': ')[0]}, and the verdict depends on it: the history is {verdict.verdict} in the "
            f"order of its events and {verdict_by_time} in the order of their times. "
            "Use --order time if all times come from one clock, otherwise --order events"
        ).with_answers(
            Answer("if all times come from one clock", ["--order", TIME]),
            Answer("if the events were written in the order in which they happened", ["--order", EVENTS]),
        )


def _select_workload(history: History, workload: str | None) -> History:
    """Returns the operations of the given workload, or all operations if `workload` is None.

    Raises `HistoryError` if the result is empty, or if the history has several workloads and none was chosen.
    """
    workloads = history.workloads()
    if workload is not None:
        history = history.of_workload(workload)
    elif len(workloads) > 1:
        raise HistoryError(
            f"it has several workloads ({', '.join(workloads)}): choose one with --workload"
        ).with_answers(*(Answer(f"for {name}", ["--workload", name]) for name in workloads))
    if not len(history):
        raise HistoryError("it has no operations: expected at least one invoke")
    return history


def _write_witness_or_warn(path: str | Path, history: History, model: Model, budget: Budget, verdict: Verdict) -> None:
    if verdict.verdict != VALID:
        verdict.warnings.append(f"no witness was written: the verdict is {verdict.verdict}")
        return
    orders = find_linearization_witness(history, model, budget)
    if orders is None:
        verdict.warnings.append("no witness was written: no order was found within the budget")
        return
    write_linearizations_as_json_lines(path, orders)


def write_linearizations_as_json_lines(path: str | Path, orders: Mapping[Hashable, Sequence[Op]]) -> None:
    """Writes the linearization of each key as JSON lines, one operation per line.

    The field `place` numbers the operations of each key from 1. Raises `OSError` with `filename` set to `path`.
    """
    try:
        with open(path, "wb") as file:
            for operations in orders.values():
                for position, op in enumerate(operations, 1):
                    file.write(msgspec.json.encode({"place": position, **op.as_dict()}, enc_hook=str) + b"\n")
    except OSError as error:
        # Callers look at `error.filename` to choose between the messages "cannot write the witness" and "cannot read
        # the history". An error from write() has no file name, and would get the wrong message. So add the name here.
        raise OSError(error.errno, error.strerror, str(path)) from error


def parse_memory_size(text: str) -> int:
    """Converts the argument of `--memory` to bytes. Raises `ModelError` if it is not a positive amount of memory.

    The units are B, kB, MB, GB and TB (powers of 1000), and KiB, MiB, GiB and TiB (powers of 1024). The default is B.
    """
    match = re.fullmatch(r"\s*(\d+(?:\.\d+)?)\s*([a-zA-Z]*)\s*", text)
    size_bytes = 0
    if match is not None:
        size_bytes = int(float(match[1]) * _BYTES_PER_UNIT.get(match[2].lower(), 0))
    if size_bytes <= 0:
        raise ModelError(f"--memory must be an amount of memory above 0, for example 2GiB or 500MB, not {text!r}")
    return size_bytes


def parse_initial_value(text: str) -> Any:
    """Parses the argument of `--init`, which is "nil", "unknown" (any value) or JSON. Raises `ModelError` otherwise."""
    if text == "nil":
        return None
    if text == Start.UNKNOWN.value:
        return Start.UNKNOWN
    try:
        return json.loads(text)
    except ValueError as error:
        raise ModelError(f'--init must be a JSON value, for example 0, null or "x", not {text!r} ({error})') from None
