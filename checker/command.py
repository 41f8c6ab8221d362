"""Checks a history file: what `splitbrain check FILE` and `python -m checker FILE` do.

Printing for people, exit statuses and options of the whole product live in the harness; nothing is decided here.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Hashable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from . import timestamp_order
from .ambiguities import require_clear_echoes, require_clear_fields, require_clear_model
from .budget import Budget, BudgetMeter, OutOfBudgetError
from .check import Interrupted, check, find_witness
from .formats import files
from .formats.http_fields import has_http_outcomes
from .history import History, HistoryError, Op
from .models.aliases import normalize_function_name, resolve_alias
from .models.base import Model, ModelError, Start
from .models.catalog import infer_model_name, make_model
from .models.embedded_keys import split_keys_from_values
from .models.results import has_informative_result
from .scheduling.scheduler import Progress
from .user_models import is_file_reference, load_model
from .verdict import INVALID, UNKNOWN, VALID, Verdict

INTERRUPTED_REASON = "interrupted before anything was decided"
ORDERS = (EVENTS, TIME) = ("events", "time")
"""What may order a history: its events as they stand, or their times."""


def check_file(
    path: str | Path,
    model: str | None = None,
    init: Any = None,
    format: str | None = None,  # noqa: A002 - the option is called so
    budget: Budget | None = None,
    *,
    allow_torn_tail: bool = False,
    workload: str | None = None,
    options: Mapping[str, Any] | None = None,
    workers: int | None = None,
    progress: Callable[[Progress], None] | None = None,
    witness_file: str | Path | None = None,
    order: str | None = None,
) -> Verdict:
    """The verdict on the history in a file or folder, by the name of a model and an initial value (None: nil, empty).

    `model` None takes the one that knows all functions of the history, if there is only one; FILE.py:Name is one of the user's.
    `format` is one of `formats.files.FORMATS`; None finds it by content. Of a history whose events name their workloads,
    `workload` takes the operations of one; with several and none chosen no model fits, which is refused. `workers` and
    `progress` are those of `check`. `witness_file` gets the order that shows that a valid history is valid, one operation a
    line; a warning tells where there is none. `options` are those of the model, such as the `consistency` that transactions
    must have. `order` is what orders the history where times contradict the order of the events, one of
    `ORDERS`; None refuses a history whose verdict depends on it.

    The budget's seconds cover reading and searching together. Its bytes limit each of the two.

    Raises `HistoryError` (not well formed; with the line), `ModelError` (no such model), `OSError` (no such file; where the
    witness can't be written, `filename` is its own), and `Interrupted` on Ctrl-C, also while the file is being read.
    """
    if witness_file is not None and Path(witness_file).exists() and Path(witness_file).samefile(path):
        raise HistoryError(f"the witness {witness_file} is the history itself: choose another file")
    verdict = Verdict(verdict=UNKNOWN, reason=INTERRUPTED_REASON, model=model or "")
    try:
        budget = budget or Budget()
        reading = BudgetMeter(budget)
        read = read_history(path, format, budget, allow_torn_tail=allow_torn_tail)
        if isinstance(read, Verdict):
            return read
        history = _of_workload(read, workload)
        budget = _remaining_budget(reading)
        if order == TIME:
            history = timestamp_order.reorder_by_time(history)
        history, judge = _with_model(history, model, init, options)
        meter = BudgetMeter(budget)
        verdict = check(history, judge, budget, workers=workers, progress=progress)
        require_clear_fields(history, judge, meter, verdict)
        require_clear_echoes(history, verdict, meter, init, options)
        if model is None:
            require_clear_model(history, verdict, meter, init, options)
        back = timestamp_order.timestamp_warnings(history.columns)
        if back and order is None and verdict.verdict != UNKNOWN:
            _require_same_by_time(history, judge, meter, verdict)
        verdict.warnings = [*history.warnings, *back, *verdict.warnings]
        if witness_file is not None:
            valid = verdict.verdict == VALID
            if valid and (orders := find_witness(history, judge, budget)) is not None:
                write_witness(witness_file, orders)
            else:
                why = "no order was found within the budget" if valid else f"the verdict is {verdict.verdict}"
                verdict.warnings.append(f"no witness was written: {why}")
    except Interrupted:
        raise
    except KeyboardInterrupt:
        raise Interrupted(verdict) from None
    return verdict


def relate_to_original(
    verdict: Verdict, original: History, budget: Budget, init: Any, options: Mapping[str, Any] | None
) -> None:
    """Completes the verdict on a converted copy with what only the original shows.

    Raises `ModelError` if the verdict depends on what the original's results mean.
    """
    of_copy = [msgspec.structs.replace(ignored, line=None) for ignored in verdict.ignored]
    verdict.ignored = [*of_copy, *original.ignored]
    require_clear_echoes(_respelled(original, None), verdict, BudgetMeter(budget), init, options)


def _remaining_budget(reading: BudgetMeter) -> Budget:
    """Returns the budget for the search. Only whole seconds of reading count, so that messages keep round numbers."""
    if reading.budget.seconds is None:
        return reading.budget
    return msgspec.structs.replace(
        reading.budget, seconds=max(0.0, reading.budget.seconds - int(reading.elapsed_seconds()))
    )


def read_history(
    path: str | Path, format_name: str | None, budget: Budget, *, allow_torn_tail: bool
) -> History | Verdict:
    """Reads a history as `files.load` does, or returns the verdict unknown if that exceeds the budget."""
    try:
        return files.load(path, format_name, allow_torn_tail=allow_torn_tail, meter=BudgetMeter(budget))
    except OutOfBudgetError as error:
        option = "--memory" if error.of_memory else "--budget"
        reason = f"the history was not read to its end: {error}; a larger {option} may help"
        return Verdict(verdict=UNKNOWN, reason=reason)


def _with_model(
    history: History, name: str | None, init: Any, options: Mapping[str, Any] | None
) -> tuple[History, Model]:
    """Returns the model, which is guessed if it has no name, and the history in the model's spelling of functions."""
    if name is None:
        history = _respelled(history, None)
        return history, resolve_model(infer_model_name(history), init, options)
    model = resolve_model(name, init, options)
    return _respelled(history, model), model


def _respelled(history: History, model: Model | None) -> History:
    spellings = {f: normalize_function_name(f, model) for f in history.functions()}
    if all(f == spelling for f, spelling in spellings.items()):
        return history
    return History(msgspec.structs.replace(op, f=spellings[op.f]) for op in history).with_notes_of(history)


def resolve_model(name: str, init: Any = None, options: Mapping[str, Any] | None = None) -> Model:
    """The model that `--model` names: one of ours, or one of the user's own, which has its initial value in its class.

    Raises `ModelError`.
    """
    if not is_file_reference(name):
        return make_model(name, init, **(options or {}))
    if init is not None or options:
        what = "--init" if init is not None else f"--{next(iter(options or ())).replace('_', '-')}"
        raise ModelError(f"{what} works only with built-in models: set the value in the class of {name}")
    return load_model(name)


def _require_same_by_time(history: History, model: Model, meter: BudgetMeter, verdict: Verdict) -> None:
    """Raises `HistoryError` where the verdict is another one if times order the events, and nobody knows which order is right."""
    if not timestamp_order.can_order_by_time(history.columns):
        return
    other = check(timestamp_order.reorder_by_time(history), model, meter.make_share().budget).verdict
    if other not in {UNKNOWN, verdict.verdict}:
        (sentence,) = timestamp_order.timestamp_warnings(history.columns)
        raise HistoryError(
            f"{sentence.partition(': ')[0]}, and the verdict depends on it: the history is {verdict.verdict} in the order of its "
            f"events and {other} in the order of their times. Use --order time if all times come from one clock, otherwise --order events"
        )


def recheck_whole_file(
    path: Path, verdict: Verdict, model: Model | None, workload: str | None, budget: Budget
) -> Verdict:
    """Reconsiders the verdict on a followed file, whose whole may show more than its single events did.

    The whole may suggest another model, show that values hold keys, or give a meaning to results. `model` is None if it
    was guessed. Raises `HistoryError` and `ModelError` if the verdict depends on a guess.
    """
    meter = BudgetMeter(budget)
    try:
        history = _of_workload(files.load(path, allow_torn_tail=True, meter=meter), workload)
    except (OutOfBudgetError, OSError) as error:
        verdict.warnings = [*verdict.warnings, f"the file was checked only event by event, not as a whole: {error}"]
        return verdict
    history = _respelled(history, model)
    judge = model or make_model(infer_model_name(history))
    if verdict.verdict != INVALID or judge.name != verdict.model or _is_reinterpreted(history, judge):
        whole = check(history, judge, budget)
        whole.warnings = list(dict.fromkeys([*verdict.warnings, *history.warnings, *whole.warnings]))
        if verdict.verdict == VALID and whole.verdict != INVALID and judge.name == verdict.model:
            verdict = msgspec.structs.replace(verdict, ignored=whole.ignored, warnings=whole.warnings)
        else:
            verdict = whole
    require_clear_fields(history, judge, meter, verdict)
    if model is None:
        require_clear_echoes(history, verdict, meter)
        require_clear_model(history, verdict, meter)
    return verdict


def _is_reinterpreted(history: History, model: Model) -> bool:
    """Returns whether `check` reads the history differently from its single events."""
    if split_keys_from_values(history) is not history or has_http_outcomes(history):
        return True
    return any(has_informative_result(model, resolve_alias(op, model)) for op in history if not op.workload)


def _of_workload(history: History, workload: str | None) -> History:
    """What is asked about; raises `HistoryError` where that is nothing, or more than one model could fit."""
    workloads = history.workloads()
    if workload is not None:
        history = history.of_workload(workload)
    elif len(workloads) > 1:
        raise HistoryError(f"it has several workloads ({', '.join(workloads)}): choose one with --workload")
    if not len(history):
        raise HistoryError("it has no operations: expected at least one invoke")
    return history


def write_witness(path: str | Path, orders: Mapping[Hashable, Sequence[Op]]) -> None:
    """Writes the order of each object, one operation a line: its place in the order of its object, from 1, and what it is.

    Raises `OSError` that names the file.
    """
    try:
        with open(path, "wb") as file:
            for operations in orders.values():
                for place, op in enumerate(operations, 1):
                    file.write(msgspec.json.encode({"place": place, **op.as_dict()}, enc_hook=str) + b"\n")
    except OSError as error:  # one of writing names no file, and whoever is told would take it for the history
        raise OSError(error.errno, error.strerror, str(path)) from error


_UNITS = {"": 1, "b": 1}
for _power, _letter in enumerate("kmgt", 1):
    _UNITS |= {_letter: 1000**_power, f"{_letter}b": 1000**_power, f"{_letter}ib": 1024**_power}


def parse_memory_size(text: str) -> int:
    """What `--memory` means: a number with B, kB, MB, GB, TB (powers of 1000), KiB, MiB, GiB, TiB (of 1024) or no unit (bytes).

    Raises `ModelError` for anything else.
    """
    match = re.fullmatch(r"\s*(\d+(?:\.\d+)?)\s*([a-zA-Z]*)\s*", text)
    amount = 0 if match is None else int(float(match[1]) * _UNITS.get(match[2].lower(), 0))
    if amount <= 0:
        raise ModelError(f"--memory must be an amount of memory above 0, for example 2GiB or 500MB, not {text!r}")
    return amount


def parse_initial_value(text: str) -> Any:
    """What `--init` means: nil, unknown (any value), or a JSON value. Raises `ModelError` for anything else."""
    if text == "nil":
        return None
    if text == Start.UNKNOWN.value:
        return Start.UNKNOWN
    try:
        return json.loads(text)
    except ValueError as error:
        raise ModelError(f'--init must be a JSON value, for example 0, null or "x", not {text!r} ({error})') from None
