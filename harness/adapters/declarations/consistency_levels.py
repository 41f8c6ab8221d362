"""Parses the consistency model that a store declares, and decides what to check in each workload as a result.

A store declares one of CONSISTENCY_MODELS, or a transaction isolation level such as "snapshot isolation". Any level
that `check --consistency` accepts is allowed.

An isolation level also applies to workloads without transactions: each operation counts as a small transaction.
Operations must then be atomic, and acknowledged updates must not be lost. Stale reads are allowed, unless the level
respects real time, as "strong snapshot isolation" does.

The level "totally available read committed" is a special case, because it lets both sides of a partition accept writes.
If both sides write the same key, the store may keep either value. The other write does not count as lost.
"""

from __future__ import annotations

from splitbrain.checker import ModelError
from splitbrain.harness.adapters.api import (
    CONSISTENCY_MODELS,
    LINEARIZABLE,
    READ_AFTER_WRITE,
    SEQUENTIAL,
    SESSIONS,
    STALE_READS,
)
from splitbrain.harness.util.errors import UsageError
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.ordered.kinds import ATOMIC_KINDS
from splitbrain.workloads.workload import Workload

EVENTUAL = "eventually consistent"
SESSION_CONSISTENCY_LEVELS = frozenset(
    {"sequential", "sessions", "strong-session-serializable", "strong-session-snapshot-isolation"}
)
TRANSACTION_MODELS = {"list-append": "list-append", "rw-register": "rw-register", "long-fork": "rw-register"}
"""Maps the data model of each transactional workload to the checker's model that tests isolation levels for it.

The histories of these workloads can be checked at any isolation level.
"""
SINGLE_OBJECT_GUARANTEES = {
    "strong-snapshot-isolation": LINEARIZABLE,
    "strong-session-serializable": SEQUENTIAL,
    "strong-session-snapshot-isolation": SEQUENTIAL,
}
"""Maps an isolation level to its guarantee for operations on one object. All other levels allow stale reads."""
TOTALLY_AVAILABLE_PREFIX = "totally-available-"
SNAPSHOT_LEVEL_SUFFIXES = ("serializable", "snapshot-isolation", "repeatable-read")
"""The name suffixes of the isolation levels at which a transaction reads one consistent state of all keys."""
MODELS_WITHOUT_READS = frozenset({"unique-ids", "echo"})
"""These are checked alike under every consistency model."""


def parse_consistency_model(text: str) -> str:
    """Returns the canonical name of a consistency model or an isolation level.

    Raises `UsageError` if the name is unknown.
    """
    name = str(text).replace(" ", "-")
    for known in CONSISTENCY_MODELS:
        if name == known.replace(" ", "-"):
            return known
    from splitbrain.checker import make_model  # It imports all models, which `show` does not need.

    try:
        model = make_model("list-append", consistency=name.removeprefix(TOTALLY_AVAILABLE_PREFIX))
    except ModelError as error:
        raise UsageError(
            f"the consistency model {text!r} is neither one of {', '.join(CONSISTENCY_MODELS)} nor an isolation level:"
            f" {error}"
        ) from error
    level: str = model.consistency  # type: ignore[attr-defined]
    if level == "strict-serializable":
        return LINEARIZABLE
    if name.startswith(TOTALLY_AVAILABLE_PREFIX):
        return TOTALLY_AVAILABLE_PREFIX + level
    return level


def choose_consistency_model_to_check(store_consistency: str, workload: Workload) -> str:
    """Chooses the consistency model to check for a workload, based on the guarantee that the store declares."""
    if workload.model == "ordered" and SINGLE_OBJECT_GUARANTEES.get(store_consistency, store_consistency) == SEQUENTIAL:
        return STALE_READS  # This model does not follow sessions.
    if store_consistency in CONSISTENCY_MODELS or workload.model in TRANSACTION_MODELS:
        return store_consistency
    return SINGLE_OBJECT_GUARANTEES.get(store_consistency, STALE_READS)


def list_unpromised_requests(consistency: str) -> list[str]:
    """Returns the kinds of request that are not sent, because the consistency model says nothing about them."""
    return ["cas", *sorted(ATOMIC_KINDS)] if consistency == READ_AFTER_WRITE else []


def _suits_read_after_write(workload: Workload) -> bool:
    from splitbrain.checker.models.catalog import READ_AFTER_WRITE_MODELS

    if workload.invariants or workload.model_checks_promise or workload.model in MODELS_WITHOUT_READS:
        return True
    needs_atomic_updates = workload.name == "cas" or workload.needs_snapshot_reads or "append" in workload.kinds
    has_other_promise = workload.eventual or workload.promise not in {"", READ_AFTER_WRITE}
    return workload.model in READ_AFTER_WRITE_MODELS and not needs_atomic_updates and not has_other_promise


def explain_why_workload_is_unsupported(workload: Workload, consistency: str) -> str | None:
    """Returns the reason why `workload` cannot test the given consistency model, or None if it can."""
    if workload.model == "ordered" and consistency == SESSIONS:
        return "needs a store whose updates are linearizable, which session guarantees do not promise"
    if workload.model == "lease" and SINGLE_OBJECT_GUARANTEES.get(consistency, consistency) != LINEARIZABLE:
        return "needs linearizable reads: a stale read would look like a key that has gone early"
    if consistency == READ_AFTER_WRITE and not _suits_read_after_write(workload):
        return f"needs more than {READ_AFTER_WRITE} promises: use read-write, strings, set or ordered"
    if consistency in CONSISTENCY_MODELS:
        return None
    allows_torn_reads = workload.needs_snapshot_reads and not consistency.endswith(SNAPSHOT_LEVEL_SUFFIXES)
    if allows_torn_reads or workload.model == "txn":
        return f"cannot show whether a store keeps {consistency}, since its model allows less: use txn-list-append"
    return None


def get_required_consistency_model(workload: str, store_consistency: str) -> str:
    """Returns the consistency model that a workload's history must satisfy on a store with `store_consistency`."""
    definition = WORKLOADS[workload]
    if definition.eventual:
        return EVENTUAL
    return definition.promise or choose_consistency_model_to_check(store_consistency, definition)
