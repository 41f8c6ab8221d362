"""Every model by the name that `--model` takes, and the one for a history when none is named: it knows the functions, and the answers fit."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Collection
from itertools import islice
from typing import Any

from ..history import History, HistoryError
from .aliases import normalize_history
from .bank import Bank
from .base import Model, ModelError, Start, needs_whole_history, validate_operations
from .cockroach import Comments, Monotonic, Sequential
from .counters import Counter, EventualCounter
from .embedded_keys import split_keys_from_values
from .etcd import Etcd
from .identifiers import Echo, UniqueIds
from .kafka import Kafka
from .key_value import KeyValue
from .lists import AppendList
from .locks import FencingLock, Mutex, OwnerLock, ReentrantLock, Semaphore
from .long_fork import LongFork
from .queues import Queue, Stack, TotalQueue, UnorderedQueue
from .registers import Register
from .results import meaning_names
from .sets import ElementSet, FullSet, GrowOnlySet
from .strings import KeyValueStrings
from .transactions import ListAppend, RegisterTransactions, Transactions
from .unknown_initial import UnknownInitModel
from .versioned import MEANING_NAMES, Versioned, versions_may_be_metadata
from .work_queues import UnorderedWorkQueue, WorkQueue

MODELS: dict[str, type[Model]] = {
    "register": Register,
    "cas-register": Register,
    "append": AppendList,
    "kv": KeyValueStrings,
    "key-value": KeyValue,
    "versioned": Versioned,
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
    "etcd": Etcd,
    "kafka": Kafka,
    "long-fork": LongFork,
    "comments": Comments,
    "sequential": Sequential,
    "monotonic": Monotonic,
}
"""The models by the names that `--model` takes."""


def make_model(name: str, init: Any = None, **options: Any) -> Model:
    """The model of this name with an initial value (None: nil for a register, else empty), and with options of its own.

    `Start.UNKNOWN` as the initial value means any: the history is valid if one explains it. The option `meaning`, such
    as "add=old" or "delete=existed,cas=strict", says what results mean where a history leaves that open.

    Raises `ModelError` where there is no such model, naming the nearest known, or where the value does not fit it.
    """
    if name not in MODELS:
        near = difflib.get_close_matches(name, MODELS, n=1)
        hint = f"did you mean {near[0]}? " if near else ""
        raise ModelError(f"unknown model {name!r}: {hint}known are {', '.join(sorted(MODELS))}")
    made: Callable[..., Model] = MODELS[name]
    meaning = options.pop("meaning", None)
    unknown = sorted(options.keys() - MODELS[name].options)
    if unknown:
        raise ModelError(f"model {name} has no option {unknown[0]!r}")
    if init is not Start.UNKNOWN or MODELS[name] in {Transactions, Versioned}:
        model = made(init, name=name, **options)
    else:
        model = made(None, name=name, **options)
        if not model.any_start:
            model = UnknownInitModel(model)
    if meaning:
        model.meanings = _parse_meanings(meaning, model)
    return model


def _parse_meanings(text: str, model: Model) -> dict[str, str]:
    known = MEANING_NAMES if isinstance(model, Versioned) else meaning_names(model)
    meanings = {}
    for choice in text.split(","):
        subject, _, meaning = choice.strip().partition("=")
        subject = model.aliases.get(subject, subject)
        if meaning not in known.get(subject, ()):
            choices = ", ".join(f"{name}={'|'.join(names)}" for name, names in known.items())
            raise ModelError(f"model {model.name} has no --meaning {choice!r}; it has {choices or 'none'}")
        meanings[subject] = meaning
    return meanings


_ON_REQUEST = (
    *("register", "key-value", "set-full", "unordered-queue", "unordered-work-queue", "txn", "long-fork", "monotonic"),
    *("owner-lock", "reentrant-lock", "fencing-lock", "semaphore"),
)
"""Models with the functions of a more usual one, or other names of one."""
_BY_ANSWERS = (
    *("total-queue", "sequential", "long-fork", "list-append", "rw-register", "txn"),
    *("comments", "key-value", "fencing-lock", "queue", "monotonic"),
)
"""Models that are chosen where the answers do not look like those of the usual one, in this order."""
_KINDRED = {
    "grow-only-set": ("set-full",),
    "counter": ("g-counter",),
    "queue": ("unordered-queue",),
    "work-queue": ("unordered-work-queue",),
    "stack": ("queue", "unordered-queue"),
    "mutex": ("reentrant-lock", "semaphore"),
    "rw-register": ("long-fork",),
    "fencing-lock": ("owner-lock",),  # acquires may answer with a lease
    "comments": ("cas-register",),
}
"""Models that a history may as well have been made for, where it was judged by the one that is chosen."""
_WITHOUT_VERSIONS = ("cas-register", "key-value", "kv")
"""The models for a history whose field `version` is only metadata."""
_FIRST = 1000
"""So many operations show whether a model can read a history, where no other one knows its functions."""


def models_for_functions(functions: Collection[str]) -> list[str]:
    """The models that know all of these functions, by their own names if there are any, else by their aliases too.

    Models that look at whole histories take single reads and writes for transactions: they are named only where no model of
    single objects fits, and those that a more usual one stands for only where that does not fit.
    """
    # `fitting_model` chooses the versioned model by fields and values, not by functions.
    models = {name: model for name, model in MODELS.items() if model is not Versioned}
    own = [name for name, model in models.items() if (model.functions | model.unfolds).issuperset(functions)]
    names = own or [name for name in models if _names(name).issuperset(functions)]
    single = [name for name in names if not needs_whole_history(MODELS[name])]
    return [name for name in single or names if name not in _ON_REQUEST] or single or names


def infer_model_name(history: History) -> str:
    """The name of the one model that fits the history. Raises `ModelError` where there is none, or more."""
    if Versioned().suits(history):
        return Versioned.name
    functions = history.functions()
    used = ", ".join(functions)
    names = models_for_functions(functions)
    if not names:
        raise ModelError(f"no model knows all functions of this history ({used}): {_advice(functions)}")
    history = split_keys_from_values(history)
    first = history if len(names) > 1 else History(islice(history, _FIRST))
    suiting = [name for name in names if make_model(name).suits(history)]
    found = [name for name in suiting if _can_read(name, first)]
    if len(found) > 1:
        raise ModelError(
            f"several models know the functions of this history ({used}): expected --model with one of {', '.join(found)}"
        )
    others = [name for name in _BY_ANSWERS if name not in names and _names(name).issuperset(functions)]
    if not found:
        found = [*islice((name for name in others if _can_read(name, history) and make_model(name).suits(history)), 1)]
    if found or len(suiting) == 1:
        return (found or suiting)[0]  # which says what it can't read
    raise ModelError(
        f"model {names[0]} knows the functions of this history ({used}), but the answers do not look like its own: "
        f"expected --model with one of {', '.join([*names, *others])}"
    )


def _advice(functions: Collection[str]) -> str:
    """Says what to do with a history whose functions no built-in model knows."""
    own_model = "write a model of your own (docs/models.md) and pass it with --model FILE.py:NAME"
    if not {*Counter.defaults, "incrby"}.isdisjoint(functions):
        unknown = ", ".join(f for f in functions if f not in _names(Counter.name))
        return (
            f"model counter lacks {unknown}. Record a decrement as an increment by a negative amount, and replace a "
            f"set at the start with --init. Otherwise {own_model}"
        )
    return f"rename them to the functions of a model in `list models`, or {own_model}"


def alternative_models(name: str, history: History) -> list[str]:
    """The other models that a history may have been made for which was taken for one of this model; the usual one may be, whatever its answers look like."""
    if name == Versioned.name and versions_may_be_metadata(history):
        return [other for other in _WITHOUT_VERSIONS if _can_read(other, history)]
    usual = models_for_functions(history.functions())
    others = [each for each in _KINDRED.get(name, ()) if each in usual or make_model(each).suits(history)]
    return [each for each in others if _can_read(each, history)]


def _names(name: str) -> frozenset[str]:
    """All functions that a model knows, by any name."""
    model = MODELS[name]
    return model.functions | model.unfolds | model.aliases.keys()


def _can_read(name: str, history: History) -> bool:
    model = make_model(name)
    try:
        validate_operations(normalize_history(history, model), model)
    except HistoryError:
        return False
    return True
