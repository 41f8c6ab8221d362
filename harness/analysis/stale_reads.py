"""Checks what must hold for the reads of a history even though they may be stale.

| data type | a stale read may show |
|---|---|
| sets, counters and bank accounts, whose updates commute | any subset of the updates so far |
| transactions | any committed transactions, each as a whole (read atomic) |
| all others | any past state |
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from splitbrain.checker import Budget, History, Model, Verdict, make_model
from splitbrain.checker.models.counters import Counter
from splitbrain.checker.models.invariants.base import InvariantModel
from splitbrain.checker.models.sets import GrowOnlySet
from splitbrain.checker.models.user_model_validation import is_builtin_model
from splitbrain.checker.sessions.lagging_replicas import LaggingCounter, LaggingSet
from splitbrain.checker.sessions.past_states import SEARCH_BUDGET, check_past_states
from splitbrain.harness.adapters.api import SEQUENTIAL, SESSIONS
from splitbrain.harness.adapters.declarations.consistency_levels import TRANSACTION_MODELS
from splitbrain.workloads.workload import REGISTER_MODELS, Workload

MODELS_WITH_COMMUTING_UPDATES = frozenset({"set-full", "grow-only-set", "counter", "bank"})
TRANSACTION_ANOMALIES_FORBIDDEN_AT_EVERY_LEVEL = frozenset({"G1a", "garbage-read", "duplicate-elements"})

HistoryChecker = Callable[[History, Model], Verdict]
"""Checks a history against a model, within a budget that the caller has chosen."""


def check_stale_results(
    workload: Workload, history: History, check: HistoryChecker, *, ordered: bool, budget: Budget = SEARCH_BUDGET
) -> Verdict:
    """Checks that no read is worse than stale. `ordered` says whether the store promises linearizable updates."""
    model = workload.judge()
    if workload.model in TRANSACTION_MODELS:
        level = "read-atomic" if ordered else "read-committed"
        verdict = check(history, make_model(TRANSACTION_MODELS[workload.model], consistency=level))
        if ordered or verdict.anomalies.keys() & TRANSACTION_ANOMALIES_FORBIDDEN_AT_EVERY_LEVEL:
            return verdict
    elif workload.model not in MODELS_WITH_COMMUTING_UPDATES:
        if ordered:
            return _check_past_states(workload, history, budget, sessions=False)
    elif isinstance(model, GrowOnlySet):
        return check(history, LaggingSet(model, sessions=False))
    elif isinstance(model, Counter):
        return check(history, LaggingCounter(model, sessions=False))
    return Verdict(verdict="valid")


def check_session_order(
    workload: Workload, history: History, store_consistency: str, check: HistoryChecker, budget: Budget
) -> Verdict:
    """Checks that each client sees its own updates and never goes back, without relying on unique values."""
    model = workload.judge()
    has_commuting_updates = workload.model in MODELS_WITH_COMMUTING_UPDATES
    if has_commuting_updates and isinstance(model, GrowOnlySet):
        warning = "of the session guarantees, only read your writes and monotonic reads were checked"
        return replace(check(history, LaggingSet(model, sessions=True)), warnings=[warning])
    if has_commuting_updates and isinstance(model, Counter):
        verdict = check(history, LaggingCounter(model, sessions=True))
        if verdict.verdict == "invalid":
            return verdict
    if workload.model in TRANSACTION_MODELS:
        model = make_model(TRANSACTION_MODELS[workload.model], consistency="strong-session-serializable")
        verdict = check(history, model)
    else:
        verdict = _check_past_states(workload, history, budget, sessions=True)
    # Both checks assume that all clients see the updates in one order. If the store does not promise that, they can
    # only prove it right. For a register, the session guarantees are defined by such an order.
    has_one_order = store_consistency == SEQUENTIAL or not has_commuting_updates
    if store_consistency == SESSIONS:
        has_one_order = workload.model in REGISTER_MODELS
    if verdict.verdict == "invalid" and not has_one_order:
        return Verdict(verdict="unknown", reason=f"it is not sequential either: {verdict.explanation.rstrip('.')}")
    return verdict


def _check_past_states(workload: Workload, history: History, budget: Budget, *, sessions: bool) -> Verdict:
    model = workload.judge()
    if not is_builtin_model(model) or isinstance(model, InvariantModel):
        return Verdict(verdict="unknown", reason=f"the model {model.name} has no check for stale reads")
    return check_past_states(
        history, model, lambda op: workload.is_read(op.f, op.value), sessions=sessions, budget=budget
    )
