"""What a workload is: a name, the model that its history must fit, and a generator made from a seed."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from splitbrain.checker import Model, make_model
from splitbrain.checker.user_models import is_file_reference, load_model
from splitbrain.workloads.generator import Generator, Op


class Workload(msgspec.Struct, frozen=True):
    """`model` names an entry of `checker/models/catalog.py`; every key of the workload is an object of its own."""

    name: str
    model: str  # or `FILE.py:Name`, of a user's own
    says: str  # one line for `splitbrain list workloads`
    kinds: tuple[str, ...]  # the operations (f) that it asks, each of which must have been answered for a pass
    make: Callable[[int], Generator]  # seed -> generator
    update: str  # the one of `kinds` that a healed cluster is asked for
    key: str = ""  # the key that it is asked for; "": one of its own
    asked_as: Mapping[str, str] = {}  # kinds whose request has another name -> that name
    eventual: bool = False  # nodes may lag behind until all faults are over: only the final reads are judged
    promise: str = ""  # what its clients are promised, where that is less than the store promises in general
    final: str = "read"  # what every node is asked in the end: of `kinds`, what changes nothing or may go on; or DRAIN
    answers: frozenset[str] = frozenset({"read", "generate", "txn"})  # kinds that are about what was answered
    value: Callable[[int], Any] = int  # a number, each time another one, as the value of `update`
    closing: Callable[[Iterable[Any]], Iterable[Any]] = lambda _: (None,)  # final operations' values, by those asked
    refuses: bool = False  # the state may rightly not allow an operation, as a lock that is held
    owned: bool = False  # only the process that acquired can release
    options: Mapping[str, Any] = {}  # of the model; `init`: what there is before the first operation

    def judge(self) -> Model:
        """The model that a history must fit."""
        return load_model(self.model) if is_file_reference(self.model) else make_model(self.model, **self.options)

    def asked(self, f: str) -> str:
        """The name of the request with which clients ask an operation."""
        return self.asked_as.get(f, f)

    def final_ops(self, asked: Iterable[tuple[str, Any]]) -> list[Op]:
        """What is asked of every node in the end, given the keys and values of all operations."""
        values: dict[str, list[Any]] = {}
        for key, value in asked:
            values.setdefault(key, []).append(value)
        keys = sorted(values, key=lambda key: (len(key), key))  # in the order in which generators make them
        return [Op(self.name, self.final, key, value) for key in keys for value in self.closing(values[key])]
