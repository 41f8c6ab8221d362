"""Defines `Workload`, the unit of operations, adapter methods, generator, final phase, model and adapter checks."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from typing import Any, cast

import msgspec

from splitbrain.checker import Model
from splitbrain.checker.user_models import is_model_file_path, load_model
from splitbrain.workloads.adapter_checks import AdapterCheck, Script, UpdateProbe
from splitbrain.workloads.generator import Binder, Generator, Op, is_read
from splitbrain.workloads.healed_cluster import HealedCluster
from splitbrain.workloads.invariant_checker import INVARIANTS_HOLD, MODEL_NAME, UserInvariants
from splitbrain.workloads.invariant_generator import InvariantGenerator
from splitbrain.workloads.invariants import InvariantWorkload, Read
from splitbrain.workloads.request_kinds import select_request_kinds

# These data models treat a key as a register: a read returns one value, which some client must have written.
REGISTER_MODELS = frozenset({"register", "cas-register", "key-value", "kv"})


class FinalPhase:
    """What a workload does after the last fault, besides its final reads. Subclasses override what they need.

    A phase only sends operations: the model gives the verdict. A replay has no generator, so a phase must learn what it
    needs in `observe`. Workloads of one run that name the same class share an instance, and so wait together.
    """

    def __init_subclass__(cls) -> None:
        """Rejects a misspelled method, which would never be called."""
        hooks = [name for name in vars(FinalPhase) if name.endswith("_final_reads") and name not in vars(cls)]
        for name in vars(cls):
            if meant := difflib.get_close_matches(name, hooks, cutoff=0.9):
                raise TypeError(f"{cls.__name__}.{name} would never be called: did you mean {meant[0]}?")

    def observe(self, workload: Workload, op: Op) -> None:
        """Receives each completion (ok, fail or info) of the run, including those of the phase's own operations."""

    def before_final_reads(self, cluster: HealedCluster) -> None:
        """Prepares the state for the final reads. Nodes may still be recovering, so its operations count as load."""

    def after_final_reads(self, cluster: HealedCluster) -> None:
        """Runs only if all faults have healed and all nodes have served the final reads."""


class Workload(msgspec.Struct, frozen=True):
    """Describes a workload: the operations that clients send, and the model that checks each key's history."""

    name: str
    model: str
    """The name of a model in `checker/models/catalog.py`, or `FILE.py:Name` for a user-defined model."""
    description: str
    """A one-line description for `splitbrain list workloads`."""
    kinds: tuple[str, ...]
    """The names (`Op.f`) of the operations that the generator creates. A run passes only if each got a response."""
    generator: Callable[[int], Generator]
    """Creates the generator from a seed."""
    update: str
    """The operation, one of `kinds`, that the harness sends to check that a healed cluster accepts updates again."""
    key: str = ""
    """The key on which the harness sends the operation `update`. If this is empty, a dedicated key is used."""
    adapter_methods: Mapping[str, str] = {}
    """Maps an operation's name in the history to the adapter method that performs it, if they differ."""
    eventual: bool = False
    """Whether nodes may lag behind until all faults are healed. If so, only the final reads must be fresh."""
    promise: str = ""
    """The consistency model for this workload, if it is weaker than the one that the store guarantees in general."""
    final: str = "read"
    """The operation that every node gets at the end of a run: one of `kinds` that is safe to repeat, or `DRAIN`."""
    returns_value: frozenset[str] = frozenset({"read", "generate", "txn"})
    """The operations whose `ok` events in the history hold the returned value. The others repeat their argument."""
    value: Callable[[int], Any] = int
    """Builds the argument of the operation `update` from a number, which is different for each attempt."""
    final_arguments: Callable[[Iterable[Any]], Iterable[Any]] = lambda _: (None,)
    """Returns the arguments of the final operations on a key, given the arguments of the earlier operations on it."""
    allows_rejection: bool = False
    """Whether a rejection, such as "the lock is taken", is a normal response that shows that the store works."""
    owned: bool = False
    """Whether a lock can be released only by the process that acquired it."""
    options: Mapping[str, Any] = {}
    """Options for the model, such as `init`, the state before the first operation."""
    reads: frozenset[str] = frozenset()
    """The names of this workload's read-only operations. Standard names such as `read` need not be listed."""
    invariants: InvariantWorkload | None = None
    """The user's `InvariantWorkload`, if this workload was built from one. Its invariants then replace `model`."""
    model_checks_promise: bool = False
    """Whether `promise` is no consistency model, but a guarantee that holds at all times and that `model` checks."""
    final_phase: type[FinalPhase] = FinalPhase
    adapter_scripts: tuple[Script, ...] = ()
    """Calls of adapter methods with their expected results, for the adapter check."""
    adapter_checks: tuple[AdapterCheck, ...] = ()
    """Further steps of the adapter check."""
    request_kinds: Mapping[str, str] = {}
    """The kinds of request that the workload can do without, with their descriptions. Chaos turns off any of them."""
    classify: Callable[[str, Any], Iterable[str]] = lambda _f, _argument: ()
    """Returns the kinds of a request besides the operation's name, given that name and the argument."""
    optional_operations: frozenset[str] = frozenset()
    """The operations that are turned off if the adapter lacks their methods. All others are required."""
    sample_updates: Callable[[int], Iterable[UpdateProbe]] = lambda _marker: ()
    """Returns updates that write the given number, for the adapter check of lost responses."""
    binder: Callable[[], Binder] | None = None
    timer_seconds: float = 0.0
    """The length of the store's timers under test, if any. Chaos then plans faults that outlast them, and the generator
    sets its own pace, with clients of its own (`timed_load.py`)."""
    timer_rate: float = 0.0
    """About how many operations a second that pace is, at the usual number of keys."""
    checks_order: bool = True
    """False if `model` tests only rules such as "no element is lost". Verdicts then do not say "linearizable"."""
    has_ambiguous_reads: bool = False
    """Whether a read may not show which update it saw, as "not found" after two deletes. The session guarantees depend
    on that, so such a workload is no default for them."""
    is_flexible: bool = False
    """Whether chaos may pause the workload, and change its keys and kinds of request in mid-run. That rules out locks
    and timers, which must be served, and models that are too hard to check with fewer keys. For built-in ones only."""
    linearizability_model: str = ""
    """A second model, which checks linearizability if `model` finds only certain anomalies. For built-in ones only."""
    needs_snapshot_reads: bool = False
    """Whether a read must see one consistent state of several keys. For built-in ones only."""

    def __post_init__(self) -> None:
        if isinstance(cast("object", self.final_phase), FinalPhase):
            raise TypeError("final_phase must be the class, not an instance of it: remove the ()")

    @classmethod
    def from_invariants(cls, declaration: InvariantWorkload) -> Workload:
        kinds = tuple(declaration.operations)
        reads = frozenset(name for name, operation in declaration.operations.items() if isinstance(operation, Read))
        return cls(
            name=declaration.name,
            model=MODEL_NAME,
            description=f"{', '.join(kinds)}; checked by invariants",
            kinds=kinds,
            generator=partial(InvariantGenerator, declaration=declaration),
            update=next(kind for kind in kinds if kind not in reads),
            promise=INVARIANTS_HOLD,
            final=declaration.final_read.name,
            returns_value=frozenset(kinds),
            reads=reads,
            invariants=declaration,
        )

    @property
    def keys_hold_lists(self) -> bool:
        """Whether transactions read lists, which their steps do not show."""
        return self.model == "list-append"

    def is_read(self, f: str, value: Any) -> bool:
        """Checks whether an operation of this workload leaves the state unchanged."""
        return f in self.reads or is_read(f, value)

    def list_request_kinds(self) -> list[str]:
        return list(dict.fromkeys((*self.kinds, *self.request_kinds)))

    def can_skip(self, kind: str) -> bool:
        """Returns whether a run can do without a kind of request. A final phase may send any undeclared operation."""
        if kind in {self.update, self.final}:
            return False
        return kind in self.request_kinds or kind in self.optional_operations or self.final_phase is FinalPhase

    def select_skipped_kinds(self, names: Collection[str]) -> frozenset[str]:
        """Returns the kinds of request that this workload does not send if `names` are turned off."""
        return frozenset(filter(self.can_skip, select_request_kinds(self.list_request_kinds(), names)))

    def judge(self) -> Model:
        """Creates the model that checks this workload's history."""
        if self.invariants is not None:
            return UserInvariants(self.invariants)
        from splitbrain.checker import make_model  # It imports all models, which `show` does not need.

        if is_model_file_path(self.model):
            return load_model(self.model)
        return make_model(self.model, **self.options)

    def asked(self, f: str) -> str:
        """Returns the name of the request that a client sends for the operation `f`, which is usually `f` itself.

        For example, the `set` workload records a "read" in the history, but sends the request "members".
        """
        return self.adapter_methods.get(f, f)

    def final_ops(self, asked: Iterable[tuple[str, Any]]) -> list[Op]:
        """Returns the operations, usually reads, that check the state of every node at the end of a run.

        The returned operations cover every key in `asked`, which lists the (key, value) pairs that the run used.
        """
        values_by_key: dict[str, list[Any]] = {}
        for key, value in asked:
            values_by_key.setdefault(key, []).append(value)
        # Shorter keys come first ("r9" before "r10"), which is the order in which generators create them.
        keys = sorted(values_by_key, key=lambda key: (len(key), key))
        return [
            Op(self.name, self.final, key, value) for key in keys for value in self.final_arguments(values_by_key[key])
        ]

    def build_reads(self, updates: Iterable[Op]) -> list[Op]:
        """Returns the reads that show the effect of these updates. A queue or a lock has none."""
        ops = self.final_ops((update.key, update.value) for update in updates)
        return [op for op in ops if self.is_read(op.f, op.value)]
