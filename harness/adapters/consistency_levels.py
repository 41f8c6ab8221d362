"""What a store promises its clients: one of PROMISES, or an isolation level by the name that `check --consistency` knows.

A level says what transactions may see of each other. An operation on one object is a transaction of one step, so only a level that speaks of
real time ("strong snapshot isolation") forbids stale reads. No level excuses the loss of what was acknowledged, and none lets a single
operation take effect in part.

"totally available read committed" is what nodes can keep while they are cut off from each other. Real time then does not say which of two values lasts.
"""

from __future__ import annotations

from splitbrain.checker import ModelError, make_model
from splitbrain.harness.adapters.api import CONSISTENCY_MODELS, LINEARIZABLE, SEQUENTIAL, STALE_READS
from splitbrain.harness.util.errors import UsageError
from splitbrain.workloads.workload import Workload

TRANSACTION_MODELS = {"list-append": "list-append", "rw-register": "rw-register", "long-fork": "rw-register"}
"""Models of workloads whose histories can be judged at every level -> the model that does."""
OF_ONE_OBJECT = {
    "strong-snapshot-isolation": LINEARIZABLE,
    "strong-session-serializable": SEQUENTIAL,
    "strong-session-snapshot-isolation": SEQUENTIAL,
}
TOTALLY_AVAILABLE_PREFIX = "totally-available-"
ONE_SNAPSHOT = ("serializable", "snapshot-isolation", "repeatable-read")
"""How the levels end at which a transaction reads one state of all keys."""
SEVERAL_KEYS = frozenset({"pair", "bank"})  # workloads whose single operations do so


def parse_consistency_model(text: str) -> str:
    """The promise that somebody means. Raises `UsageError`."""
    if text in CONSISTENCY_MODELS:
        return text
    named = str(text).replace(" ", "-")
    try:
        level: str = make_model("list-append", consistency=named.removeprefix(TOTALLY_AVAILABLE_PREFIX)).consistency  # type: ignore[attr-defined]
    except ModelError as error:
        raise UsageError(
            f"the promise {text!r} is neither one of {', '.join(CONSISTENCY_MODELS)} nor an isolation level: {error}"
        ) from error
    return (
        LINEARIZABLE
        if level == "strict-serializable"
        else TOTALLY_AVAILABLE_PREFIX * named.startswith(TOTALLY_AVAILABLE_PREFIX) + level
    )


def consistency_for_workload(store: str, workload: Workload) -> str:
    """What a store's promise means for the clients of a workload."""
    at_any_level = store in CONSISTENCY_MODELS or workload.model in TRANSACTION_MODELS
    return store if at_any_level else OF_ONE_OBJECT.get(store, STALE_READS)


def workload_unsupported_reason(workload: Workload, promise: str) -> str:
    """Why a workload says nothing about a store that promises this; "" if it does."""
    torn = workload.name in SEVERAL_KEYS and not promise.endswith(ONE_SNAPSHOT)
    if promise in CONSISTENCY_MODELS or not (torn or workload.model == "txn"):
        return ""
    return f"cannot show whether a store keeps {promise}, since its model allows less: use txn-list-append"
