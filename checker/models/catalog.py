"""Lists the built-in models by name, and infers the model of a history from its functions and responses."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Collection
from itertools import islice
from typing import Any

from ..history import OK, History, HistoryError
from ..leases.model import TIMER_FUNCTIONS, Leases
from ..ordered.model import Ordered
from ..questions import make_model_answer
from ..regular.freshness import READ_AFTER_WRITE
from ..regular.model import DATA_MODELS, ReadAfterWrite
from .base import Model, ModelError, Start, needs_whole_history, validate_operations
from .counters import Counter, EventualCounter
from .embedded_keys import split_keys_from_values
from .invariants.bank import Bank
from .invariants.cockroachdb import Comments, Monotonic, Sequential
from .invariants.kafka import Kafka
from .invariants.long_fork import LongFork
from .key_value import KeyValue
from .lists import AppendList
from .locks import FencingLock, Mutex, OwnerLock, ReentrantLock, Semaphore
from .operation_name_aliases import translate_operation_names_for_model
from .queues import Queue, Stack, TotalQueue, UnorderedQueue
from .registers import Register
from .results.inference import list_ways_to_interpret_return_values
from .revisions.etcd import EtcdModel
from .revisions.version_fields import CREATES
from .revisions.versioned import MEANING_NAMES, Versioned, may_version_field_be_unrelated_to_keys
from .revisions.watch import Watch
from .services import Echo, UniqueIds
from .sets import ElementSet, FullSet, GrowOnlySet
from .string_key_value import KeyValueStrings
from .transactions import ListAppend, RegisterTransactions, Transactions
from .unknown_initial_value import UnknownInitModel
from .work_queues import UnorderedWorkQueue, WorkQueue

MODELS: dict[str, type[Model]] = {
    "register": Register,
    "cas-register": Register,
    "append": AppendList,
    "kv": KeyValueStrings,
    "key-value": KeyValue,
    "versioned": Versioned,
    "ordered": Ordered,
    "set": ElementSet,
    "grow-only-set": GrowOnlySet,
    "set-full": FullSet,
    "counter": Counter,
    "g-counter": EventualCounter,
    "pn-counter": EventualCounter,
    "queue": Queue,
    "unordered-queue": UnorderedQueue,
    "total-queue": TotalQueue,
    "work-queue": WorkQueue,
    "unordered-work-queue": UnorderedWorkQueue,
    "stack": Stack,
    "mutex": Mutex,
    "owner-lock": OwnerLock,
    "reentrant-lock": ReentrantLock,
    "fencing-lock": FencingLock,
    "semaphore": Semaphore,
    "unique-ids": UniqueIds,
    "echo": Echo,
    "list-append": ListAppend,
    "rw-register": RegisterTransactions,
    "txn": Transactions,
    "bank": Bank,
    "etcd": EtcdModel,
    "kafka": Kafka,
    "watch": Watch,
    "lease": Leases,
    "long-fork": LongFork,
    "comments": Comments,
    "sequential": Sequential,
    "monotonic": Monotonic,
}
"""The models by the names that `--model` takes. `splitbrain list models` prints the first line of their docstrings."""
READ_AFTER_WRITE_MODELS = tuple(name for name, model in MODELS.items() if issubclass(model, (*DATA_MODELS, Ordered)))


def make_model(name: str, init: Any = None, **options: Any) -> Model:
    """Creates the built-in model of this name, with an initial value and model-specific options.

    If `init` is None, a register starts as nil and other objects start empty. If `init` is `Start.UNKNOWN`, any initial
    value that explains the history is accepted.

    The option `meaning` says how to read ambiguous results. For example, "add=old" says that an add returns the old
    value. Several choices are separated by commas. Registers, sets and `ordered` take `consistency="read-after-write"`.

    Raises `ModelError` for an unknown model or option, or an initial value that does not fit the model.
    """
    if name not in MODELS:
        hint = "".join(f"did you mean {match}? " for match in difflib.get_close_matches(name, MODELS, n=1))
        raise ModelError(f"unknown model {name!r}: {hint}known are {', '.join(sorted(MODELS))}")
    if "consistency" in options and "consistency" not in MODELS[name].options:
        return _make_model_for_consistency(name, init, **options)
    model_class: Callable[..., Model] = MODELS[name]
    meaning = options.pop("meaning", None)
    unknown_options = sorted(options.keys() - MODELS[name].options)
    if unknown_options:
        raise ModelError(f"model {name} has no option {unknown_options[0]!r}")
    if init is not Start.UNKNOWN or MODELS[name] in {Transactions, Versioned}:
        model = model_class(init, name=name, **options)
    else:
        model = model_class(None, name=name, **options)
        if not model.any_start:
            model = UnknownInitModel(model)
    if meaning:
        model.meanings = _parse_meaning_option(meaning, model)
    return model


def _make_model_for_consistency(name: str, init: Any, consistency: str, **options: Any) -> Model:
    """Applies the option `consistency` to a model without isolation levels."""
    if name not in READ_AFTER_WRITE_MODELS:
        raise ModelError(
            f"model {name} has no option 'consistency', which is for transactions, for the folder of a run, and for"
            f" the models {', '.join(READ_AFTER_WRITE_MODELS)}"
        )
    if consistency == "linearizable":
        return make_model(name, init, **(options | dict.fromkeys(MODELS[name].options & {"linearizable"}, True)))
    if str(consistency).replace(" ", "-") != READ_AFTER_WRITE:
        raise ModelError(
            f"model {name} has no consistency model {consistency!r}, only linearizable and {READ_AFTER_WRITE}. The"
            " other levels need the folder of a run, and no other option that changes the check"
        )
    if init is Start.UNKNOWN:
        raise ModelError(f"{READ_AFTER_WRITE} needs a known initial value: give it with --init")
    if options.get("linearizable"):
        raise ModelError(f"choose either --linearizable or --consistency {READ_AFTER_WRITE}")
    model = make_model(name, init, **options)
    return Ordered(read_after_write=True) if isinstance(model, Ordered) else ReadAfterWrite(model)


def _parse_meaning_option(text: str, model: Model) -> dict[str, str]:
    allowed = MEANING_NAMES if isinstance(model, Versioned) else list_ways_to_interpret_return_values(model)
    meanings = {}
    for choice in text.split(","):
        subject, _, meaning = choice.strip().partition("=")
        subject = model.aliases.get(subject, subject)
        if meaning not in allowed.get(subject, ()):
            choices = ", ".join(f"{name}={'|'.join(names)}" for name, names in allowed.items())
            raise ModelError(f"model {model.name} has no --meaning {choice!r}; it has {choices or 'none'}")
        meanings[subject] = meaning
    return meanings


_SECONDARY_MODELS = (
    *("register", "key-value", "set-full", "unordered-queue", "unordered-work-queue", "txn", "long-fork", "monotonic"),
    *("owner-lock", "reentrant-lock", "fencing-lock", "semaphore"),
)
"""The models that are not the first choice when the checker guesses a model from a history's function names.

Each has the same functions as a more common model, or is another name for one.
"""
_FALLBACK_MODELS = (
    *("total-queue", "sequential", "long-fork", "list-append", "rw-register", "txn"),
    *("comments", "key-value", "fencing-lock", "queue", "monotonic"),
)
"""These models are tried, in this order, if the responses do not suit the preferred model."""
_ALTERNATIVES = {
    "grow-only-set": ("set-full",),
    "counter": ("g-counter",),
    "queue": ("unordered-queue",),
    "work-queue": ("unordered-work-queue",),
    "stack": ("queue", "unordered-queue"),
    "mutex": ("reentrant-lock", "semaphore"),
    "rw-register": ("long-fork",),
    # If acquires return numbers, the checker guesses that they are fencing tokens. But they could also be the lease IDs
    # of an ordinary lock. So offer "owner-lock" as an alternative.
    "fencing-lock": ("owner-lock",),
    "comments": ("cas-register",),
}
"""Maps an inferred model to the other models that the same history may have been recorded for."""
_UNVERSIONED_MODELS = ("cas-register", "key-value", "kv")
"""The models for a history whose field `version` is only metadata."""
_SAMPLE_SIZE = 1000
"""If only one model supports a history's functions, this many operations are tested to see if it accepts them."""


def find_models_supporting_functions(functions: Collection[str]) -> list[str]:
    """Returns the names of the built-in models that support all of these functions, such as read and write.

    If several do, only the closest matches are returned. For example, exact function names are preferred to aliases.
    """
    # Skip the models that are recognized by the fields in the history, not by function names.
    models = {name: model for name, model in MODELS.items() if model not in {Versioned, Ordered}}
    if "watch" not in functions:
        del models[Watch.name]
    if TIMER_FUNCTIONS.isdisjoint(functions):
        del models[Leases.name]
    # Prefer models that use exactly these function names. Try aliases only if there is no such model.
    names = [name for name, model in models.items() if (model.functions | model.unfolds).issuperset(functions)]
    if not names:
        del models[KeyValueStrings.name]  # With its aliases, only the values tell it from key-value.
        names = [name for name in models if _accepted_functions(name).issuperset(functions)]
    # Prefer models that check each key separately. Transaction models also have functions named read and write, but
    # they would mistake plain values for transactions.
    names = [name for name in names if not needs_whole_history(MODELS[name])] or names
    return [name for name in names if name not in _SECONDARY_MODELS] or names


def find_declared_model(history: History) -> str | None:
    """Returns the model that the history's header or the roles of its fields call for, if it knows all functions."""
    name = history.declared_model
    if name is not None and _accepted_functions(name).issuperset(f.casefold() for f in history.functions()):
        return name
    return None


def infer_model_name(history: History) -> str:
    """Returns the name of the model that fits the history. Raises `ModelError` unless exactly one model fits."""
    if declared := find_declared_model(history):
        return declared
    if Ordered().suits(history):
        return Ordered.name
    if _has_writes_with_timers(history):
        return Leases.name
    if Versioned().suits(history):
        return Versioned.name
    functions = history.functions()
    function_list = ", ".join(functions)
    candidates = find_models_supporting_functions(functions)
    # `Versioned.suits` has rejected a history with creates only if they insert into a collection.
    if not candidates and CREATES.isdisjoint(functions) and _accepts_history(Versioned.name, history):
        raise ModelError(
            f"only model versioned knows all functions of this history ({function_list}). It takes each update to "
            "replace the whole value: if that is right, choose it with --model, "
            f"otherwise {_advice_for_unknown_functions(functions)}"
        ).with_answers(make_model_answer(Versioned.name))
    if not candidates:
        advice = _advice_for_unknown_functions(functions)
        raise ModelError(f"no model knows all functions of this history ({function_list}): {advice}")
    history = split_keys_from_values(history)
    if "append" in functions and _holds_strings(history):
        return KeyValueStrings.name
    sample = history
    if len(candidates) == 1:
        sample = History(islice(history, _SAMPLE_SIZE))
    suitable = [name for name in candidates if make_model(name).suits(history)]
    matches = [name for name in suitable if _accepts_history(name, sample)]
    if len(matches) > 1:
        raise ModelError(
            f"several models know the functions of this history ({function_list}): "
            f"expected --model with one of {', '.join(matches)}"
        ).with_answers(*map(make_model_answer, matches))
    if matches:
        return matches[0]
    fallbacks = [
        name for name in _FALLBACK_MODELS if name not in candidates and _accepted_functions(name).issuperset(functions)
    ]
    for name in fallbacks:
        if _accepts_history(name, history) and make_model(name).suits(history):
            return name
    if len(suitable) == 1:
        # Only one model matches the history's responses, but it rejects some operation as malformed. Choose it anyway,
        # so that the user gets an error that names the malformed operation.
        return suitable[0]
    # Whole-history models validate operations only during the check, so they would all seem to accept this history.
    usable = [
        name
        for name in (*candidates, *fallbacks)
        if _accepts_history(name, history) and (name in candidates or not needs_whole_history(MODELS[name]))
    ]
    raise ModelError(
        f"model {candidates[0]} knows the functions of this history ({function_list}), "
        "but the responses do not fit it: "
        f"expected --model with one of {', '.join(usable or [*candidates, *fallbacks])}"
    ).with_answers(*map(make_model_answer, usable))


def _holds_strings(history: History) -> bool:
    first_result = next((op.result for op in history if op.f in {"read", "get"} and op.result is not None), None)
    return isinstance(first_result, str) and _accepts_history(KeyValueStrings.name, history)


def _reads_missing_keys_as_empty(history: History) -> bool:
    if not _holds_strings(history):
        return False
    results = {op.result for op in history if op.f in {"read", "get"} and op.type == OK}
    return "" in results and None not in results and all(op.value != "" for op in history)


def _has_writes_with_timers(history: History) -> bool:
    """Recognizes writes such as {"value": 1, "ttl": 5}, of which reads return only the value."""
    if not {"read", "write", "get", "put", "set", "delete", "cas"}.issuperset(history.functions()):
        return False
    has_timer = has_plain_result = False
    for op in history.operations[:_SAMPLE_SIZE]:
        if op.f in {"read", "get"}:
            if isinstance(op.result, dict) and "value" in op.result:
                return False
            has_plain_result |= op.result is not None
        elif isinstance(op.value, dict) and "value" in op.value:
            has_timer |= "ttl" in op.value
    return has_timer and has_plain_result


def _advice_for_unknown_functions(functions: Collection[str]) -> str:
    write_a_model = "write a model of your own (docs/models.md) and pass it with --model FILE.py:NAME"
    if not {*Counter.defaults, "incrby"}.isdisjoint(functions):
        unknown = ", ".join(f for f in functions if f not in _accepted_functions(Counter.name))
        return (
            f"model counter lacks {unknown}. Record a decrement as an increment by a negative amount, and replace a "
            f"set at the start with --init. Otherwise {write_a_model}"
        )
    return f"rename them to the functions of a model in `list models`, or {write_a_model}"


def list_other_models_fitting_history(name: str, history: History) -> list[str]:
    """Returns the models that the user might have meant instead of the guessed model `name`.

    For example, a history that looks like a mutex may come from a reentrant lock. An alternative model is listed if the
    history's responses are typical of it, or if it closely matches the history's function names.
    """
    if name == Versioned.name and may_version_field_be_unrelated_to_keys(history):
        return [other for other in _UNVERSIONED_MODELS if _accepts_history(other, history)]
    if name in {"cas-register", "key-value"} and _reads_missing_keys_as_empty(history):
        return [KeyValueStrings.name]
    preferred = find_models_supporting_functions(history.functions())
    others = [other for other in _ALTERNATIVES.get(name, ()) if other in preferred or make_model(other).suits(history)]
    return [other for other in others if _accepts_history(other, history)]


def _accepted_functions(name: str) -> frozenset[str]:
    """Returns all function names that a model accepts in a history.

    This includes aliases, and functions such as `drain` that are split into simpler operations.
    """
    model = MODELS[name]
    return model.functions | model.unfolds | model.aliases.keys()


def _accepts_history(name: str, history: History) -> bool:
    """Returns whether the model can handle the function, the value and the result of every operation."""
    model = make_model(name)
    try:
        validate_operations(translate_operation_names_for_model(history, model), model)
    except HistoryError:
        return False
    return True
