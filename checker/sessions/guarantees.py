"""Reports which weaker guarantees still held in a history that is not linearizable, to show how severe a violation is.

The report says how stale the reads were. It also covers the four session guarantees of Terry et al. 1994 ("Session
guarantees for weakly consistent replicated data"):

- Read your writes: a read sees the earlier writes of its session.
- Monotonic reads: a read never returns an older value than the previous read of its session.
- Writes follow reads: a write is ordered after every value that its session has read.
- Monotonic writes: the writes of a session take effect in the order in which they were sent.

A session is the sequence of operations of one process on one object. After an indeterminate operation, the client
continues under a new process number, as a new session.

`register_guarantees.py` checks registers, and `append_list_guarantees.py` checks lists. Both checks are exact, but they
must be able to tell which operation wrote each value that was read. Otherwise the guarantees are reported as undecided.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from itertools import chain
from typing import Any, NamedTuple

import msgspec

from ..explain.register_value_lifetimes import NEVER
from ..history import Op
from ..models.base import Model
from ..models.lists import AppendList
from ..search.problem import can_affect_verdict
from . import append_list_guarantees, register_guarantees, staleness
from .guarantee_definitions import GUARANTEES, HOLDS, MONOTONIC_READS, READ_YOUR_WRITES, GuaranteeResult
from .staleness import StaleRead, StaleReads

SESSIONS = "one process number on one key; after an info a client goes on under a new number, as a new session"
_PHRASES_IF_HELD = {READ_YOUR_WRITES: "read its own writes", MONOTONIC_READS: "never went back to an older value"}
"""The summary's wording for two session guarantees when they hold. The other two are mentioned only if violated."""


class ObjectGuarantees(NamedTuple):
    """Says which session guarantees held for one object, and which of its reads were stale.

    `stale` is None if staleness could not be determined.
    """

    guarantees: dict[str, GuaranteeResult]
    stale: StaleReads | None


def check_object_session_guarantees(
    model: Model, operations: Sequence[Op], data_loss_position: int = NEVER
) -> ObjectGuarantees:
    """Checks the session guarantees of one object and finds its stale reads.

    `data_loss_position` is the event index at which an update was permanently lost, if one was. Later reads do not
    count as stale, because they show data loss and not a delay.
    """
    if not isinstance(model, AppendList):
        return ObjectGuarantees(
            *register_guarantees.check_register_session_guarantees(model, operations, data_loss_position)
        )
    relevant_ops = [op for op in operations if can_affect_verdict(model, op)]
    results = append_list_guarantees.check_list_session_guarantees(model.init, relevant_ops)
    stale_reads = None
    is_decided = any(result.holds is not None for result in results.values())
    if is_decided and not model.init:
        stale_reads = staleness.find_stale_list_reads(relevant_ops, data_loss_position)
    return ObjectGuarantees(results, stale_reads)


def summarize_session_guarantees(
    model: Model, invalid_objects: Mapping[Hashable, Sequence[Op]], *, undecided_keys: int, lost: Mapping[Hashable, int]
) -> dict[str, Any]:
    """Builds the report on which session guarantees still held in a non-linearizable history (`Verdict.promises`).

    Only the keys that are not linearizable (`invalid_objects`) are examined, because linearizability implies every
    guarantee. If a key permanently lost an update, `lost[key]` is the event index at which that happened.

    The report has these fields:
    - `sessions` is a fixed text that explains the term "session".
    - `guarantees` has an entry for each guarantee. `holds` is true, false, or null if undecided. `because` gives the
      reason, and `operations` lists the evidence for a violation.
    - `stale_reads` is null if staleness could not be determined. Otherwise `count` is the number of stale reads, and
      `worst` describes the stalest ones. `events` lists the event indices at which stale reads were invoked.
    - `sentence` is a summary in English. It is empty if nothing is known.
    """
    objects = [
        check_object_session_guarantees(model, ops, lost.get(key, NEVER)) for key, ops in invalid_objects.items()
    ]
    results = {}
    for name in GUARANTEES:
        results[name] = _combine_results([analysis.guarantees[name] for analysis in objects], undecided_keys)

    stale_by_object = [analysis.stale for analysis in objects if analysis.stale is not None]
    worst = sorted(chain.from_iterable(stale.worst for stale in stale_by_object), key=staleness.stalest_first_sort_key)
    stale_reads = None
    if stale_by_object:
        events = sorted(chain.from_iterable(stale.events for stale in stale_by_object))
        stale_reads = {
            "count": sum(stale.read_count for stale in stale_by_object),
            "worst": msgspec.to_builtins(worst[: staleness.MAX_WORST_READS], enc_hook=str),
            "events": events[: staleness.MAX_LISTED_EVENTS],
        }
    return {
        "sessions": SESSIONS,
        "guarantees": {name: _result_as_dict(result) for name, result in results.items()},
        "stale_reads": stale_reads,
        "sentence": _format_summary(results, worst),
    }


def _result_as_dict(result: GuaranteeResult) -> dict[str, Any]:
    operations = [op.as_dict() for op in sorted(result.evidence, key=lambda op: op.invoked)]
    return {"holds": result.holds, "because": result.because, "operations": operations}


def _combine_results(results: Sequence[GuaranteeResult], undecided_keys: int) -> GuaranteeResult:
    """Merges the per-key results for one guarantee. A violation takes priority, followed by an undecided result."""
    for holds in (False, None):
        for result in results:
            if result.holds is holds:
                return result
    if undecided_keys:
        return GuaranteeResult(holds=None, because=f"{undecided_keys} keys are not decided")
    return HOLDS


def _format_summary(results: Mapping[str, GuaranteeResult], worst: Sequence[StaleRead]) -> str:
    """Returns one sentence on how stale the reads were, which guarantees held, and which were violated."""
    clauses = []
    if worst:
        clauses.append(_describe_staleness(worst[0]))
    held = [phrase for name, phrase in _PHRASES_IF_HELD.items() if results[name].holds]
    if held:
        clauses.append(f"on these keys, each client still {' and '.join(held)}")
    clauses += [f"not {name}: {results[name].because}" for name in GUARANTEES if results[name].holds is False]
    if not clauses:
        return ""
    text = "; ".join(clauses)
    return f"{text[:1].upper()}{text[1:]}."


def _describe_staleness(read: StaleRead) -> str:
    noun = "update" if read.versions_at_least == 1 else "updates"
    versions = f"{read.versions_at_least} {noun} behind"
    if not read.milliseconds_at_least:  # also if the times are mere ticks
        return f"the stalest read was at least {versions}"
    return f"the stalest read was at least {_format_milliseconds(read.milliseconds_at_least)} ms and {versions}"


def _format_milliseconds(milliseconds: float) -> str:
    if abs(milliseconds) < 100:
        return f"{milliseconds:.3g}"
    return f"{milliseconds:,.0f}"
