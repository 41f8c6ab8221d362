"""Judges a history by what the store promises its clients: nobody is accused of breaking a promise that was never made.

| promise | what is judged |
|---|---|
| linearizable | every answer fits one machine that does one thing after the other |
| sequential | as with stale reads, and each client's reads keep the four session guarantees (ZooKeeper's promise) |
| sessions | each client's reads keep the session guarantees |
| an isolation level | of transactions that level, and that what was acknowledged lasts; of all else one of the others (`harness/adapters/consistency_levels.py`) |
| eventually consistent | as linearizable, but only of the reads once the faults are over |
| stale reads | updates are linearizable, and so are the reads once the healed nodes agree; before, a read may be old |

What is linearizable keeps every weaker promise. The session guarantees are those of `checker/sessions/guarantees.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgspec

from splitbrain.checker import Budget, History, Model, Op, Verdict, check, make_model, rules
from splitbrain.harness.adapters.api import CONSISTENCY_MODELS
from splitbrain.harness.adapters.consistency_levels import (
    TOTALLY_AVAILABLE_PREFIX,
    TRANSACTION_MODELS,
    consistency_for_workload,
)
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import is_read

LINEARIZABLE = "linearizable"
EVENTUAL = "eventually consistent"
OF_UPDATES = frozenset({"sequential", "stale reads"})
NEVER_OLD = frozenset({rules.INVENTED, rules.EARLY, rules.REFUSED})
"""What an old answer does not explain, whatever is promised."""
SESSION_CONSISTENCY_LEVELS = frozenset(
    {"sequential", "sessions", "strong-session-serializable", "strong-session-snapshot-isolation"}
)
GLANCE = Budget(steps=5_000, seconds=None)  # for each further object that is broken
MOST_KEYS = 16  # that are looked at so


STEP_BUDGET = Budget(steps=2_000_000, seconds=None)  # for each workload of a simulated run: the same on every machine


def check_with_step_budget(history: History, model: Model) -> Verdict:
    """Decides a history of a simulated run."""
    return check(history, model, STEP_BUDGET)


def promised_consistency(workload: str, by_store: str) -> str:
    """What the clients of a workload are promised: what its history has to be."""
    asked = WORKLOADS[workload]
    return EVENTUAL if asked.eventual else asked.promise or consistency_for_workload(by_store, asked)


Events = list[dict[str, Any]]
Check = Callable[[History, Model], Verdict]
"""Decides whether a history is linearizable, within whatever budget."""


def check_workload_history(workload: str, events: Events, promises: str, check: Check) -> Verdict:
    """The verdict on what one workload was answered in a run whose store `promises` that; `events` are those of the whole run."""
    asked, promise = (
        [event for event in events if event.get("workload") == workload],
        promised_consistency(workload, promises),
    )
    if promise == EVENTUAL:
        asked, promise = drop_reads_before_heal(asked), LINEARIZABLE

    def decided(some: Events, at_level: Model | None = None) -> Verdict:
        history, model = History.from_events(some), at_level or WORKLOADS[workload].judge()
        # The workload asks only what its model knows: an answer that the model cannot take is the store's.
        absurd = next((op for op in history if model.refuses(op)), None)
        return check(history, model) if absurd is None else _absurd(history, model, absurd)

    if promise not in CONSISTENCY_MODELS:
        return _at_level(promise, TRANSACTION_MODELS[WORKLOADS[workload].model], asked, decided)
    verdict = decided(asked)
    if promise != LINEARIZABLE and verdict.rule not in NEVER_OLD:
        for each in check_other_invalid_keys(workload, asked, verdict):
            if each.rule in NEVER_OLD:
                return msgspec.structs.replace(each, operations=verdict.operations, per_key=verdict.per_key)
    return _by_promise(promise, verdict, asked, decided)


def _at_level(level: str, model: str, events: Events, decided: Callable[[Events, Model], Verdict]) -> Verdict:
    """The verdict on transactions at an isolation level. Levels say nothing of what is lost: the last reads must show all that was acknowledged."""
    verdict = decided(events, make_model(model, consistency=level.removeprefix(TOTALLY_AVAILABLE_PREFIX)))
    available = level.startswith(TOTALLY_AVAILABLE_PREFIX)
    if verdict.verdict == "invalid" or (available and model == "list-append"):
        return verdict
    updates = [
        {**event, "value": [step for step in event["value"] if step[0] != "r"]}
        if not is_read(event["f"], event["value"])
        else event
        for event in drop_reads_before_heal(events)
    ]
    lasting = decided(_without_replaced(updates) if available else updates, make_model(model))
    if lasting.verdict == "invalid":
        how = "at all nodes alike" if available else "in the order of real time"
        words = f"{level} may hold, but what was acknowledged must last, {how}. {lasting.explanation}"
        return msgspec.structs.replace(lasting, explanation=words)
    allowed = [verdict.explanation] if verdict.explanation else []
    return msgspec.structs.replace(verdict, warnings=[*verdict.warnings, *allowed])


def _without_replaced(events: Events) -> Events:
    """The events without the writes that no last read shows: where both sides of a partition answer, either value may last, but everywhere the same."""
    read: dict[Any, set[Any]] = {}
    for event in events:
        for _, key, value in event["value"] if event["type"] == "ok" and is_read(event["f"], event["value"]) else ():
            read.setdefault(key, set()).update(() if value is None else (value,))
    lasted = [
        {
            **event,
            "value": [[f, key, new] for f, key, new in event["value"] if f == "r" or new in (read.get(key) or {new})],
        }
        for event in events
    ]
    return [event for event in lasted if event["value"]]


def check_other_invalid_keys(workload: str, events: Events, verdict: Verdict) -> Iterator[Verdict]:
    """Verdicts on the other objects of a workload that are broken, of many the first: each may have another cause."""
    rows = [row for row in verdict.per_key if row["verdict"] == "invalid" and row["key"] != verdict.key]
    of_key: dict[Any, Events] = {row["key"]: [] for row in rows[:MOST_KEYS]}
    for event in events if of_key else ():
        if event.get("workload") == workload and event["key"] in of_key:
            of_key[event["key"]].append(event)
    for some in of_key.values():
        yield check(History.from_events(some), WORKLOADS[workload].judge(), GLANCE)


def _absurd(history: History, model: Model, absurd: Op) -> Verdict:
    """The verdict on an answer that is none of the model's: no correct machine gives it in any state."""
    shown = absurd.as_dict()
    where = f"{absurd.f} of {absurd.key} by process {absurd.process}"
    return Verdict(
        verdict="invalid",
        model=model.name,
        way="answers",
        rule=rules.ABSURD,
        operations=len(history),
        key=absurd.key,
        first_impossible=shown,
        core=[shown],
        explanation=f"the {where} was answered with what no state explains: {model.refuses(absurd)}",
    )


def _by_promise(promise: str, verdict: Verdict, events: Events, decided: Callable[[Events], Verdict]) -> Verdict:
    """The verdict by a promise. `verdict` is that on linearizability, `decided` makes another one of other events."""
    if promise == LINEARIZABLE or verdict.verdict != "invalid" or verdict.way in {"answers", "totals"}:
        return verdict
    if verdict.rule in NEVER_OLD:
        return verdict
    if promise in OF_UPDATES:
        updates = decided(drop_reads_before_heal(events))
        if updates.verdict != "valid":
            return updates
    about: dict[str, Any] = {"way": promise}
    about |= {name: getattr(verdict, name) for name in ("model", "operations", "seconds", "promises", "warnings")}
    if promise in SESSION_CONSISTENCY_LEVELS:
        guarantees = verdict.promises.get("guarantees", {})
        broken = [f"not {name}: {told['because']}" for name, told in guarantees.items() if told["holds"] is False]
        if broken:
            first = next(name for name, told in guarantees.items() if told["holds"] is False)
            shown = guarantees[first]["operations"]
            words = f"{'; '.join(broken)}."  # what makes it not linearizable is allowed here, and shows nothing
            last = shown[-1] if shown else {"key": None}
            return Verdict(
                **about,
                verdict="invalid",
                rule=first.replace(" ", "-"),
                per_key=verdict.per_key,
                key=last["key"],
                first_impossible=last if shown else None,
                core=shown,
                reason=words,
                explanation=words,
            )
        open_ones = [f"{name}: {told['because']}" for name, told in guarantees.items() if told["holds"] is None]
        if open_ones or not guarantees:
            reason = f"it is not linearizable, and its session guarantees are undecided: {'; '.join(open_ones) or 'no result'}"
            return Verdict(verdict="unknown", reason=reason, model=verdict.model, operations=verdict.operations)
    note = f"not linearizable, which the store does not promise: {verdict.explanation}"
    return Verdict(**{**about, "warnings": [*verdict.warnings, note]}, verdict="valid")


def drop_reads_before_heal(events: Iterable[dict[str, Any]]) -> Events:
    """The same events, of reads only those that were asked after all had healed."""
    left_out: set[int] = set()  # processes whose open operation is an early read
    kept = []
    for event in events:
        if event["type"] == "invoke":
            (left_out.add if is_read(event["f"], event["value"]) and not event.get("final") else left_out.discard)(
                event["process"]
            )
        if event["process"] not in left_out:
            kept.append(event)
    return kept
