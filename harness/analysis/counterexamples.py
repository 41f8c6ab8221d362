"""Verifies a counterexample at a weaker consistency model, which takes several checks."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from splitbrain.checker import Budget, History, Model, Verdict, check
from splitbrain.checker.budget import BudgetMeter
from splitbrain.checker.explain.sufficiency import verify_counterexample
from splitbrain.checker.verdict import warn_about_errors
from splitbrain.harness.analysis.final_state import Event
from splitbrain.harness.analysis.stale_reads import HistoryChecker

_STEPS_PER_RECHECK = 1_000
"""A flat charge that limits the number of trials, because `check` counts its steps by itself."""


def verify_at_consistency_model(
    verdict: Verdict,
    events: list[Event],
    model: Model,
    check_events: Callable[[list[Event], HistoryChecker, Budget], Verdict],
) -> None:
    by_index = {event["i"]: event for event in events if "i" in event}

    def iter_events(history: History) -> Iterator[Event]:
        for op in history:
            invocation, completion = by_index[op.invoke_index], by_index.get(op.return_index)
            if completion is None or completion["type"] == op.type:
                yield from filter(None, (invocation, completion))
            else:  # An unknown outcome would end the session of its process.
                yield (request := {**invocation, "process": f"request {op.invoke_index}"})
                yield {**request, "type": op.type, "i": op.return_index, "t": op.return_time}

    def recheck(history: History, meter: BudgetMeter) -> str:
        meter.spend(_STEPS_PER_RECHECK)
        selected = sorted(iter_events(history), key=lambda event: event["i"])
        check_briefly = partial(check, budget=meter.budget, workers=1, require_success=False)
        return check_events(selected, check_briefly, meter.budget).verdict

    if len(by_index) < len(events):
        verdict.core_is_sufficient = False
        return
    with warn_about_errors(verdict):
        verify_counterexample(verdict, History.from_events(events), model, recheck, allows_stale_reads=True)
