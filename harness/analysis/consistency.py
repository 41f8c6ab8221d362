"""Checks a history against the consistency model that the store promises, and against nothing stronger.

"Final reads" are the reads at the end of a run, after all faults have healed.

| consistency model | what is checked |
|---|---|
| linearizable | all operations are linearizable |
| stale reads | updates and final reads are linearizable; other reads may be stale (`stale_reads.py`) |
| eventually consistent | updates and final reads are linearizable; other reads show nothing that was never added |
| sessions | each client gets the four session guarantees (`checker/sessions/guarantees.py`) |
| sequential | both "stale reads" and "sessions" hold, as in ZooKeeper |
| read-after-write | no read, final or not, misses an acknowledged update (`checker/regular/`) |
| an isolation level | transactions satisfy that level, and acknowledged transactions are durable |

Two kinds of workload have their own rules instead: watches (`checker/watches/`), and workloads with user-defined
invariants (`workloads/invariant_checker.py`).

A store may promise an isolation level while a workload has no transactions.
`harness/adapters/declarations/consistency_levels.py` then picks another model from the table.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator
from functools import partial
from typing import Any

import msgspec

from splitbrain.checker import Budget, History, Model, Op, Verdict, check, make_model, rules
from splitbrain.checker.fate.verdicts import add_fate
from splitbrain.checker.models.invariants.bank import Bank
from splitbrain.checker.models.invariants.base import InvariantModel
from splitbrain.checker.ordered.model import Ordered
from splitbrain.checker.sessions.past_states import SEARCH_BUDGET
from splitbrain.harness.adapters.api import CONSISTENCY_MODELS, LINEARIZABLE, READ_AFTER_WRITE, SESSIONS
from splitbrain.harness.adapters.declarations.consistency_levels import (
    EVENTUAL,
    MODELS_WITHOUT_READS,
    SESSION_CONSISTENCY_LEVELS,
    TOTALLY_AVAILABLE_PREFIX,
    TRANSACTION_MODELS,
    get_required_consistency_model,
)
from splitbrain.harness.analysis.counterexamples import verify_at_consistency_model
from splitbrain.harness.analysis.final_state import LATE_UPDATE, check_final_state, find_incomplete_final_read
from splitbrain.harness.analysis.stale_reads import (
    TRANSACTION_ANOMALIES_FORBIDDEN_AT_EVERY_LEVEL,
    HistoryChecker,
    check_session_order,
    check_stale_results,
)
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import is_cas_on_missing_key, is_read
from splitbrain.workloads.invariant_checker import check_invariants

LEVELS_WITH_FRESH_READS = frozenset({LINEARIZABLE, READ_AFTER_WRITE})
LEVELS_WITH_LINEARIZABLE_UPDATES = frozenset({"sequential", "stale reads"})
RULES_FORBIDDEN_AT_EVERY_LEVEL = frozenset({rules.INVENTED, rules.EARLY, rules.REFUSED})
"""Stale reads cannot explain these anomalies, so no consistency model allows them."""

# The checker's search limit. It counts steps rather than seconds, so that every machine reaches the same verdict.
STEP_BUDGET = Budget(steps=2_000_000, seconds=None)
# The search limit for a quick check of one key. If several keys have invalid histories, only one is explained in full.
# The others get this quick check, to see whether they show a different kind of anomaly.
OTHER_KEY_BUDGET = Budget(steps=5_000, seconds=None)
MAX_OTHER_KEYS = 16

Events = list[dict[str, Any]]


def check_history_with_step_budget(history: History, model: Model) -> Verdict:
    """Checks a history within a fixed number of search steps, so that the verdict is the same on every machine."""
    return check(history, model, STEP_BUDGET, require_success=False)


def list_model_guarantees() -> set[str]:
    """Returns the guarantees that a workload's model checks by itself, whatever the store's consistency model."""
    return {workload.promise for workload in WORKLOADS.values() if workload.model_checks_promise}


def describe_checked_guarantee(workload: str, store_consistency: str) -> str:
    """Returns what a valid history of this workload shows, for the verdict of a run that passes."""
    definition = WORKLOADS[workload]
    if not (definition.promise or definition.eventual or definition.linearizability_model):
        model = definition.judge()
        checks_only_invariants = isinstance(model, InvariantModel | Bank) and not model.linearizable
        if checks_only_invariants or definition.model in {"unique-ids", "long-fork"}:
            return f"valid for the model {model.name}"
    return get_required_consistency_model(workload, store_consistency)


def check_workload_history(workload: str, events: Events, store_consistency: str, check: HistoryChecker) -> Verdict:
    """Checks the operations of one workload against the consistency model that the store promises."""
    events = [event for event in events if event.get("workload") == workload]
    if declaration := WORKLOADS[workload].invariants:
        history = History.from_events(events)
        final_indexes = {event.get("i") for event in events if event.get("final")}
        return check_invariants(
            declaration, history, {op.invoked for op in history if op.invoke_index in final_indexes}
        )
    verdict = _check_consistency(workload, events, store_consistency, check)
    if verdict.verdict == "invalid" and _is_checked_in_parts(workload, store_consistency):
        model = WORKLOADS[workload].judge()
        add_fate(verdict, History.from_events(events), model)
        verify_at_consistency_model(
            verdict,
            events,
            model,
            lambda part, recheck, budget: _check_consistency(workload, part, store_consistency, recheck, budget),
        )
    outcomes = {event["type"] for event in events if is_cas_on_missing_key(event["f"], event["value"])}
    if outcomes == {"invoke", "info"}:
        warning = "no cas on a missing key had a known outcome; an adapter's cas() should return False for such a key"
        verdict.warnings = [*verdict.warnings, warning]
    return verdict


def _is_checked_in_parts(workload: str, store_consistency: str) -> bool:
    consistency = get_required_consistency_model(workload, store_consistency)
    return consistency not in {*LEVELS_WITH_FRESH_READS, *list_model_guarantees()}


def make_workload_model(workload: str, consistency: str) -> Model:
    """Returns the model for those responses of a workload that have to be up to date."""
    definition = WORKLOADS[workload]
    if consistency == READ_AFTER_WRITE and definition.model not in MODELS_WITHOUT_READS:
        return make_model(definition.model, **{**definition.options, "consistency": consistency})
    return definition.judge()


def _check_consistency(
    workload: str, events: Events, store_consistency: str, check: HistoryChecker, budget: Budget = SEARCH_BUDGET
) -> Verdict:
    """`budget` limits each search for past states, which does not go through `check`."""
    consistency = get_required_consistency_model(workload, store_consistency)
    model = WORKLOADS[workload].model
    if consistency in {READ_AFTER_WRITE, *list_model_guarantees()} or model in MODELS_WITHOUT_READS:
        return _check_events(events, make_workload_model(workload, consistency), check)
    if model == Ordered.name:
        return _check_events(events, Ordered(allows_stale_reads=consistency != LINEARIZABLE), check)
    if consistency == EVENTUAL:
        return _check_eventual_consistency(workload, events, check)
    if consistency not in CONSISTENCY_MODELS:
        return _check_isolation_level(consistency, TRANSACTION_MODELS[model], events, check)

    # Check linearizability first, because a linearizable history also satisfies every weaker model.
    verdict = _check_linearizability(workload, consistency, check, events)
    if consistency == LINEARIZABLE or _is_forbidden_at_every_level(verdict):
        return verdict
    # Look for anomalies that even a weak consistency model forbids, such as reading a value that nobody wrote. Several
    # keys may be non-linearizable, but `verdict` describes the anomaly of only one of them. So check the rest too.
    for other in explain_other_invalid_keys(workload, events, verdict):
        if _is_forbidden_at_every_level(other):
            return msgspec.structs.replace(other, operations=verdict.operations, per_key=verdict.per_key)
    # Try a weaker consistency model only if that could help. `verdict.way` names the algorithm that found the
    # violation. The algorithms "answers" and "totals" find results that are wrong under every model, such as bank
    # balances that do not add up.
    if verdict.verdict != "invalid" or verdict.way in {"answers", "totals"}:
        return verdict
    return _check_weaker_consistency(workload, store_consistency, verdict, events, check, budget)


def _is_forbidden_at_every_level(verdict: Verdict) -> bool:
    # Two lagging replicas of a queue may each deliver the same element, but no replica of a list holds one twice.
    return verdict.rule in RULES_FORBIDDEN_AT_EVERY_LEVEL or (verdict.rule, verdict.model) == (rules.TWICE, "append")


def _check_eventual_consistency(workload: str, events: Events, check: HistoryChecker) -> Verdict:
    verdict = check_final_state(events, partial(_check_linearizability, workload, EVENTUAL, check))
    if verdict.verdict == "invalid":
        return verdict
    history = History.from_events(events)
    results = check_stale_results(WORKLOADS[workload], history, partial(_check_history, check=check), ordered=False)
    return verdict if results.verdict == "valid" else results


def _rename_passing_miss(loss: Verdict, events: Events, model: Model) -> Verdict:
    """An element that every node returns in the end is not lost, although a final read lacks it."""
    traced = copy.copy(loss)
    add_fate(traced, History.from_events(events), model)
    lasts = traced.fate.last_responses if traced.fate else []
    return traced if lasts and all(last.has_update is not False for last in lasts) else loss


def _check_linearizability(workload: str, consistency: str, check: HistoryChecker, events: Events) -> Verdict:
    """Checks a history against the workload's data model, such as a register or a set.

    With the `set-full` model, each read at the end of the run is also checked for missing elements.
    """
    model = WORKLOADS[workload].judge()
    check_events = partial(_check_events, model=model, check=check)
    verdict = check_events(events)
    # Check that every node has every set element at the end of the run. Skip this if the store promises only session
    # guarantees, because those do not require an element to reach all nodes.
    if verdict.verdict == "valid" and model.name == "set-full" and consistency != SESSIONS:
        incomplete = find_incomplete_final_read(events, check_events)
        verdict = _rename_passing_miss(incomplete, events, model) if incomplete else verdict
    second_model = WORKLOADS[workload].linearizability_model
    if verdict.verdict == "invalid" or not second_model:
        return verdict
    second = _check_events(events, make_model(second_model), check)
    is_always_wrong = (
        _is_forbidden_at_every_level(second) or second.rule in TRANSACTION_ANOMALIES_FORBIDDEN_AT_EVERY_LEVEL
    )
    is_violation = second.verdict == "invalid" and (consistency == LINEARIZABLE or is_always_wrong)
    return second if is_violation or verdict.verdict == "valid" else verdict


def _check_events(events: Events, model: Model, check: HistoryChecker) -> Verdict:
    return _check_history(History.from_events(events), model, check)


def _check_history(history: History, model: Model, check: HistoryChecker) -> Verdict:
    # Look for a malformed operation, which the model cannot interpret. The workload's requests are always well-formed,
    # so a malformed operation means that the store has sent a bad response.
    malformed = next((op for op in history if model.refuses(op)), None)
    if malformed is not None:
        return _malformed_result_verdict(history, model, malformed)
    return check(history, model)


def _malformed_result_verdict(history: History, model: Model, op: Op) -> Verdict:
    """Returns an "invalid" verdict for a malformed result, such as a number where a list was expected."""
    operation = op.as_dict()
    return Verdict(
        verdict="invalid",
        model=model.name,
        way="answers",
        rule=rules.ABSURD,
        operations=len(history),
        key=op.key,
        first_impossible=operation,
        core=[operation],
        explanation=(
            f"the {op.f} of {op.key} by process {op.process} returned a result that is impossible in any state:"
            f" {model.refuses(op)}"
        ),
    )


def _check_isolation_level(level: str, model_name: str, events: Events, check: HistoryChecker) -> Verdict:
    """Checks transactions against an isolation level, and then checks their durability.

    An isolation level does not forbid losing transactions. The final reads must therefore also show all acknowledged
    updates.
    """
    is_totally_available = level.startswith(TOTALLY_AVAILABLE_PREFIX)
    model = make_model(model_name, consistency=level.removeprefix(TOTALLY_AVAILABLE_PREFIX))
    verdict = _check_events(events, model, check)
    if verdict.verdict == "invalid":
        return verdict
    if is_totally_available and model_name == "list-append":
        warning = "whether acknowledged appends are durable was not checked; txn-rw-register checks that at this level"
        return msgspec.structs.replace(verdict, warnings=[*verdict.warnings, warning])

    def check_durability(updates_and_final_reads: Events) -> Verdict:
        remaining = [_drop_read_steps_of_update(event) for event in updates_and_final_reads]
        if is_totally_available:
            remaining = _drop_overwritten_writes(remaining)
        return _check_events(remaining, make_model(model_name), check)

    durability = check_final_state(events, check_durability)
    if durability.way == LATE_UPDATE:
        return durability
    if durability.verdict == "unknown" and verdict.verdict == "valid":
        reason = f"{level} holds, but whether acknowledged updates are durable is undecided: {durability.reason}"
        return msgspec.structs.replace(durability, reason=reason, operations=verdict.operations)
    if durability.verdict == "invalid":
        how = "at all nodes alike" if is_totally_available else "in the order of real time"
        explanation = f"{level} may hold, but acknowledged updates must be durable, {how}. {durability.explanation}"
        return msgspec.structs.replace(durability, explanation=explanation)
    if verdict.explanation:
        # The history is valid, but has anomalies that the isolation level allows. Report them as a warning.
        return msgspec.structs.replace(verdict, warnings=[*verdict.warnings, verdict.explanation])
    return verdict


def _drop_read_steps_of_update(event: dict[str, Any]) -> dict[str, Any]:
    if is_read(event["f"], event["value"]):
        return event
    return {**event, "value": [step for step in event["value"] if step[0] != "r"]}


def _drop_overwritten_writes(events: Events) -> Events:
    """Removes overwritten writes from a history, so that the checker does not report them as lost.

    A totally available store accepts writes to a key on both sides of a partition, and later keeps only one of them.
    That is correct as long as all nodes end up with the same value. A write counts as overwritten if the reads at the
    end of the run return only other values for its key.
    """
    values_read: dict[Any, set[Any]] = {}
    for event in events:
        if event["type"] == "ok" and is_read(event["f"], event["value"]):
            for _, key, value in event["value"]:
                if value is not None:
                    values_read.setdefault(key, set()).add(value)
    remaining = []
    for event in events:
        steps = [
            [f, key, value]
            for f, key, value in event["value"]
            if f == "r" or key not in values_read or value in values_read[key]
        ]
        if steps:
            remaining.append({**event, "value": steps})
    return remaining


def explain_other_invalid_keys(
    workload: str, events: Events, verdict: Verdict, consistency: str = LINEARIZABLE
) -> Iterator[Verdict]:
    """Explains why keys other than `verdict.key` have invalid histories, by yielding one verdict per key.

    `verdict` may list many invalid keys, but it explains the anomaly of only one. The others may reveal different bugs.
    At most `MAX_OTHER_KEYS` of them are checked.
    """
    keys = [row["key"] for row in verdict.per_key if row["verdict"] == "invalid" and row["key"] != verdict.key]
    if not keys:
        return
    events_by_key: dict[Any, Events] = {key: [] for key in keys[:MAX_OTHER_KEYS]}
    for event in events:
        if event.get("workload") == workload and event["key"] in events_by_key:
            events_by_key[event["key"]].append(event)
    for key_events in events_by_key.values():
        model = make_workload_model(workload, consistency)
        yield check(History.from_events(key_events), model, OTHER_KEY_BUDGET, require_success=False)


def _check_weaker_consistency(
    workload: str,
    store_consistency: str,
    not_linearizable: Verdict,
    events: Events,
    check: HistoryChecker,
    budget: Budget,
) -> Verdict:
    """Decides whether a history that is not linearizable satisfies a weaker consistency model."""
    consistency = get_required_consistency_model(workload, store_consistency)
    valid = Verdict(
        verdict="valid",
        way=consistency,
        model=not_linearizable.model,
        operations=not_linearizable.operations,
        seconds=not_linearizable.seconds,
        promises=not_linearizable.promises,
    )
    warnings = list(not_linearizable.warnings)
    final_state = sessions = valid
    has_ordered_updates = consistency in LEVELS_WITH_LINEARIZABLE_UPDATES
    if has_ordered_updates:
        final_state = check_final_state(events, partial(_check_linearizability, workload, consistency, check))
        if final_state.verdict == "invalid":
            return final_state
    history = History.from_events(events)
    if consistency in SESSION_CONSISTENCY_LEVELS:
        guarantees = not_linearizable.promises.get("guarantees", {})
        if broken := {name: result for name, result in guarantees.items() if result["holds"] is False}:
            base = msgspec.structs.replace(valid, per_key=not_linearizable.per_key, warnings=warnings)
            return _broken_session_verdict(base, broken)
        if not guarantees or any(result["holds"] is None for result in guarantees.values()):
            promise = WORKLOADS[workload].promise or store_consistency
            sessions = check_session_order(WORKLOADS[workload], history, promise, check, budget)
            warnings += sessions.warnings
        if WORKLOADS[workload].model not in TRANSACTION_MODELS:
            warnings.append("the session guarantees were checked for each key by itself, not across keys")
    if not has_ordered_updates:
        warnings.append("whether acknowledged updates are durable was not checked: sessions allow stale final reads")
    results = check_stale_results(WORKLOADS[workload], history, check, ordered=has_ordered_updates, budget=budget)
    for verdict in (results, sessions):
        if verdict.verdict == "invalid":
            return verdict
    if sessions.verdict == "unknown":
        reason = f"it is not linearizable, and its session guarantees are undecided: {sessions.reason}"
        return Verdict(verdict="unknown", reason=reason, model=valid.model, operations=valid.operations)
    if final_state.verdict == "unknown":
        return final_state
    if results.verdict == "unknown":
        warnings.append(f"the reads before the final reads were checked only in part: {results.reason}")
    warnings.append(f"not linearizable, which the store does not promise: {not_linearizable.explanation}")
    return msgspec.structs.replace(valid, warnings=list(dict.fromkeys(warnings)))


def _broken_session_verdict(base: Verdict, broken_guarantees: dict[str, dict[str, Any]]) -> Verdict:
    """Returns an "invalid" verdict for a history that breaks session guarantees, such as read-your-writes.

    The result is a copy of `base` that explains which guarantees were broken. It does not mention linearizability,
    because this store does not promise that.
    """
    name, result = next(iter(broken_guarantees.items()))
    operations = result["operations"]
    explanation = "; ".join(f"not {name}: {result['because']}" for name, result in broken_guarantees.items()) + "."
    return msgspec.structs.replace(
        base,
        verdict="invalid",
        rule=name.replace(" ", "-"),
        key=operations[-1]["key"] if operations else None,
        first_impossible=operations[-1] if operations else None,
        core=operations,
        reason=explanation,
        explanation=explanation,
    )
