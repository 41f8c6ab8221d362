"""Chooses each run of an experiment from the evidence so far. This module has no side effects.

The experiment first looks for a *base*: faults with which the failure comes back. Then it asks one *question* after
another: does the failure need this condition? The base alternates with a control that differs only in that condition,
until `learn_conditions` decides. A control that fails refutes the condition at once, and if its faults are milder, they
become the base. Settings and kinds of request are first taken away in groups. A group without which the failure stays
away is halved. Before any question, the holds of the base are narrowed down to one place (`held_places.py`).
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from splitbrain.harness.config.load_variation import list_optional_requests
from splitbrain.harness.diagnosis.conditions import ANY_FAULT, KILL, POWER, Condition, ConditionKind
from splitbrain.harness.diagnosis.evidence import MIN_RUNS, SIGNIFICANCE_LEVEL, Support, has_failure, learn_conditions
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.failures.trial_setups import TrialSetups
from splitbrain.harness.faults.process.hold_records import HOLD_TYPE_NAME, list_held_places
from splitbrain.harness.reports.causes.experiment import Setup

SOFTENED_CONDITIONS = (HOLD_TYPE_NAME, POWER, KILL, ANY_FAULT)  # the narrowest first
MAX_TRIES_PER_START = 2
MAX_RUNS_TO_FIND_BASE = 7
MAX_MISSES_IN_A_ROW = 3  # of the base
MAX_USELESS_CONTROLS = 2
MAX_CONTROLS = 8
MAX_FAULTS_TO_SPLIT = 4
TYPICAL_RUN_COUNT = 9


class TrialRun(NamedTuple):
    setup: Setup
    observation: Observation
    has_failed: bool | None  # None without a verdict on the failure


class Choice(NamedTuple):
    setup: Setup  # of the next run
    run_count: int  # how many runs a decision takes at best

    def estimate_seconds(self, overhead_seconds: float) -> float:
        return self.run_count * (self.setup.seconds + overhead_seconds)


class TrialPlanner:
    """`other_values` maps each setting that may be varied, as NAME=VALUE, to its alternatives."""

    def __init__(
        self,
        signature: str,
        setups: TrialSetups,
        earlier: Sequence[Observation],
        other_values: Mapping[str, Sequence[str]],
    ) -> None:
        self.runs: list[TrialRun] = []
        self.evidence = learn_conditions([signature], earlier)
        self._signature = signature
        self._setups = setups
        self._earlier = earlier
        self._other_values = other_values
        self._variable = {Condition(ConditionKind.REQUEST, kind) for kind in list_optional_requests(setups.plan)}
        self._variable |= {Condition(ConditionKind.SETTING, name) for name, others in other_values.items() if others}

    def add_run(self, setup: Setup, observation: Observation) -> None:
        self.runs.append(TrialRun(setup, observation, has_failure([self._signature], observation)))
        self.evidence = learn_conditions([self._signature], [*self._earlier, *self.list_observations()])

    def list_observations(self) -> list[Observation]:
        """Marks the passes that prove nothing as incomplete."""
        return [
            run.observation if self.is_comparable(run) else replace(run.observation, is_complete=False, gaps=())
            for run in self.runs
        ]

    def is_comparable(self, run: TrialRun) -> bool:
        """Returns whether the run differs from a failed one in at most one condition.

        A plain kill that passes does not show that a compound fault needs its power cut. A pass without two kinds of
        request counts only once one of them has passed alone, because either might have been enough.
        """
        if run.has_failed:
            return True
        removed = self._list_removed(run.setup)
        passes = [self._list_removed(other.setup) for other in self.runs if other.has_failed is False]
        if removed and not any({condition} in passes for condition in removed):
            return False
        bases = [other.setup.with_usual_load() for other in self.runs if other.has_failed]
        controls = [self._setups.soften(base, name) for base in bases for name in SOFTENED_CONDITIONS]
        return run.setup.with_usual_load() in (*bases, *controls)

    def list_choices(self, remaining_seconds: float, overhead_seconds: float) -> Iterator[Choice]:
        """Yields the runs that would lead to a decision, the most useful first. They need not fit into the time."""
        base = self._find_base()
        if base is None:
            yield from self._seek_base(math.floor(remaining_seconds / TYPICAL_RUN_COUNT - overhead_seconds))
            return
        latest = self._select_runs(base)[-MAX_MISSES_IN_A_ROW:]
        if sum(not run.has_failed for run in latest) == MAX_MISSES_IN_A_ROW:
            return
        yield from (Choice(each, 1) for each in self._setups.narrow_holds(base) if not self._select_runs(each))
        questions = list(self._ask_questions(base))
        for simpler in self._list_simpler_setups(base):
            if not self._select_runs(simpler):
                yield Choice(simpler, 1 + (questions[0].run_count if questions else 0))
        yield from questions
        contrasts = self._setups.list_contrasts(base).values()
        yield from (Choice(each, 1) for each in contrasts if len(self._select_runs(each)) < MIN_RUNS)

    def _find_base(self) -> Setup | None:
        """Returns the setup that failed last, except for a contrast with other places."""
        base = None
        for setup in (run.setup for run in self.runs if run.has_failed):
            if base is None or set(list_held_places(setup.faults)) <= set(list_held_places(base.faults)):
                base = setup.with_usual_load()
        return base

    def _seek_base(self, max_seconds: float) -> Iterator[Choice]:
        if len(self.runs) >= MAX_RUNS_TO_FIND_BASE:
            return
        needed, any_fault = self.evidence.conditions.faults, self._find_undecided_fault(ANY_FAULT)
        starts = self._setups.list_starts(
            max_seconds,
            suspects_faults=bool(needed or (any_fault and any_fault.suspected)),
            needs_power_cut=POWER in needed,
        )

        def count_tries(start: Setup) -> int:
            # The length of a start follows the remaining time, so earlier tries need not be equal to it.
            lengths = [other.seconds for other in starts if other.faults == start.faults]
            limit = max((seconds for seconds in lengths if seconds < start.seconds), default=0)
            return sum(run.setup.faults == start.faults and run.setup.seconds > limit for run in self.runs)

        for start in sorted(starts, key=count_tries):
            if count_tries(start) >= MAX_TRIES_PER_START or (needed and not start.faults):
                continue
            counts = [choice.run_count for choice in self._ask_questions(start)]
            if any_fault and not start.faults:
                counts.append(1 if self.runs else 2 * MIN_RUNS)  # One failure decides, but is no reason to begin.
            if HOLD_TYPE_NAME in needed and list_held_places(start.faults):
                counts.append(2)  # The place is still to be found.
            if counts:
                controls = [self._setups.soften(start, name) for name in SOFTENED_CONDITIONS]
                yield Choice(start, max(1, min(counts) - sum(run.setup in controls for run in self.runs)))

    def _list_simpler_setups(self, base: Setup) -> Iterator[Setup]:
        if base.faults and not (self.evidence.conditions.faults or self._find_undecided_fault(ANY_FAULT)):
            yield replace(base, faults=())
        if 1 < len(base.faults) <= MAX_FAULTS_TO_SPLIT:
            tried = [run.setup.faults for run in self.runs]
            yield from (replace(base, faults=(fault,)) for fault in base.faults if (fault,) not in tried)

    def _ask_questions(self, base: Setup) -> Iterator[Choice]:
        for name in SOFTENED_CONDITIONS:
            support, control = self._find_undecided_fault(name), self._setups.soften(base, name)
            if support and control and _is_worth_another_control(support.condition, self._select_runs(control)):
                yield self._compare(base, control, support)
        for group in self._list_groups():
            control = self._remove(base, [support.condition for support in group])
            choice = self._compare(base, control, group[0])
            if len(group) == 1:
                yield choice
            elif len(self._select_runs(control)) < MAX_USELESS_CONTROLS:
                yield Choice(control, choice.run_count + math.ceil(math.log2(len(group))))

    def _list_groups(self) -> list[list[Support]]:
        """Returns half of a group that matters, then the suspect kinds of request, the settings, and other kinds."""
        undecided = [each for each in self.evidence.undecided if each.condition in self._variable]
        wider = {each.condition.wider for each in undecided}
        removals = [(self._list_removed(run.setup), run) for run in self.runs]
        candidates = []
        for support in undecided:
            controls = [run for removed, run in removals if removed == {support.condition}]
            if support.condition not in wider and _is_worth_another_control(support.condition, controls):
                candidates.append(support)
        needed = self.evidence.conditions.expand()
        passes = [removed for removed, run in removals if run.has_failed is False and not removed & needed]
        cures = [[each for each in candidates if each.condition in removed] for removed in passes]
        if smallest := min(filter(None, cures), key=len, default=None):
            return [smallest[: max(1, len(smallest) // 2)]]
        requests = [each for each in candidates if each.condition.kind == ConditionKind.REQUEST]
        most_suspected = max((each.suspected for each in requests), default=0)
        suspects = [each for each in requests if each.suspected == most_suspected and each.is_suspect]
        settings = [each for each in candidates if each.condition.kind == ConditionKind.SETTING]
        return list(filter(None, (suspects, settings, [each for each in requests if each not in suspects])))

    def _compare(self, base: Setup, control: Setup, support: Support) -> Choice:
        failures, controls = self._count_missing_runs(support)
        if not self._select_runs(control):
            return Choice(control, failures + max(1, controls))
        return Choice(control if controls >= failures else base, failures + controls)

    def _count_missing_runs(self, support: Support) -> tuple[int, int]:
        """Returns the fewest further failures and controls with which the condition would count as needed."""
        if support.is_significant:
            return 0, 1  # Only a control can tell it from a rival.
        required = {*self.evidence.conditions, *support.condition.list_implied()[1:]}
        counted = [run for run in self.runs if run.has_failed is not None and self.is_comparable(run)]
        present = [each for run in counted if required <= (each := run.observation.conditions.expand())]
        failed = sum(bool(run.has_failed) for run in counted)
        exposed = max(failed, sum(support.condition in each for each in present))
        spared = sum(support.condition not in each for each in present)

        def compute_chance(failures: int, controls: int) -> float:
            count = failed + failures
            return math.comb(exposed + failures, count) / math.comb(exposed + failures + spared + controls, count)

        limit = SIGNIFICANCE_LEVEL * compute_chance(0, 0)
        sufficient = (
            (failures, controls)
            for controls in range(max(0, MIN_RUNS - support.controls), MAX_CONTROLS)
            for failures in range(max(0, MIN_RUNS - support.failed), MAX_CONTROLS)
            if failures + controls > 0 and support.chance * compute_chance(failures, controls) <= limit
        )
        return min(sufficient, key=sum, default=(MAX_CONTROLS, MAX_CONTROLS))

    def _remove(self, base: Setup, conditions: Sequence[Condition]) -> Setup:
        """A setting takes its other values in turn, because the failure may show with some of them."""
        tried = [setting for run in self.runs for setting in run.setup.settings]
        settings = [name for kind, name in sorted(conditions) if kind == ConditionKind.SETTING]
        return replace(
            base,
            settings=tuple(min(self._other_values[name], key=tried.count) for name in settings),
            omitted_requests=tuple(name for kind, name in sorted(conditions) if kind == ConditionKind.REQUEST),
        )

    def _list_removed(self, setup: Setup) -> set[Condition]:
        settings = [name for name, others in self._other_values.items() if set(others) & set(setup.settings)]
        removed = {Condition(ConditionKind.SETTING, name) for name in settings}
        return removed | {Condition(ConditionKind.REQUEST, kind) for kind in setup.omitted_requests}

    def _select_runs(self, setup: Setup) -> list[TrialRun]:
        return [run for run in self.runs if run.setup == setup]

    def _find_undecided_fault(self, name: str) -> Support | None:
        condition = Condition(ConditionKind.FAULT, name)
        return next((support for support in self.evidence.undecided if support.condition == condition), None)


def _is_worth_another_control(condition: Condition, controls: Sequence[TrialRun]) -> bool:
    """A control is useless without a verdict, or if it had the condition anyway, as when a stop ends in a kill."""
    useless = sum(run.has_failed is None or condition in run.observation.conditions.expand() for run in controls)
    return useless < MAX_USELESS_CONTROLS and len(controls) < MAX_CONTROLS
