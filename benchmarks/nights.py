"""Plays nights of scripted runs through the real steering, judging and marking, and counts wrong exit statuses.

After a red night, the user marks its failures by their ids, and once a week with `all`. After the last night, each
change of the store gets one night of its own. There are no experiments, and a night is steered only a few times.
"""

from __future__ import annotations

import argparse
import copy
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from benchmarks.figures import format_failure_rate
from benchmarks.scripted_stores import PLAN, REQUESTS, TRIGGERS, VARIED, Bug, draw_schedule, draw_store, name_faults
from splitbrain.harness.campaigns.campaign_outcome import CampaignReport, summarize_failure_groups
from splitbrain.harness.campaigns.jobs import JobResult, SeedResult
from splitbrain.harness.campaigns.marking import Marker
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.campaigns.observations import MAX_EARLIER_NIGHTS, TargetObservations, collect_observations
from splitbrain.harness.campaigns.progress_journal import CampaignMetadata
from splitbrain.harness.campaigns.samples import collect_samples
from splitbrain.harness.campaigns.sightings import GroupStatus, Target
from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.config.plan import Plan, SearchChoices, make_plan
from splitbrain.harness.diagnosis.conditions import ConditionKind, ConditionSet
from splitbrain.harness.diagnosis.evidence import learn_failures
from splitbrain.harness.diagnosis.marks import KnownFailure, TriageStatus
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.run_result import make_run_result
from splitbrain.harness.search import avoidance
from splitbrain.harness.search.history import SearchHistory
from splitbrain.harness.util.stats import wilson_interval

NO_VERDICT_RATE = 0.005
RARE_RATE = 0.05
RARE_MARK_RUNS = 400
NEW_ANOMALY = "value-from-nowhere"
RECORD = make_run_result(PLAN, Outcome.PASS, [])


class Project:
    """What one night leaves to the next."""

    def __init__(self, folder: Path, run_count: int) -> None:
        self.cell = Cell(PLAN, run_count, fresh=True)
        self.folder = folder / "night"
        self.history = SearchHistory()
        self.known: list[KnownFailure] = []
        self.nights: list[TargetObservations] = []
        self.schedules: list[list[frozenset[str]]] = []  # of the latest night

    def play_night(self, bugs: Sequence[Bug], rng: Random) -> CampaignReport:
        self.history, self.schedules = copy.copy(self.history), []
        results = CampaignResults([self.cell], self.folder)
        factors = {bug.signature: rng.uniform(0.5, 1.5) for bug in bugs}
        for number, plan in enumerate(self._steer_runs(rng)):
            schedule = draw_schedule(plan, rng)
            requests = tuple(name for name in REQUESTS if (ConditionKind.REQUEST, name) not in plan.avoided)
            conditions = ConditionSet(plan.varied_options, requests, name_faults(schedule))
            has_verdict = rng.random() > NO_VERDICT_RATE
            struck = (bug.strike(conditions, schedule, rng, factors[bug.signature]) for bug in bugs if has_verdict)
            seen = {each.failure.signature: each for each in struck if each}
            name, avoided = str(rng.random()), avoidance.collect_avoided(plan)
            observation = Observation(name, conditions, tuple(seen.values()), has_verdict, avoided=avoided)
            outcome = Outcome.VIOLATION if seen else Outcome.PASS if has_verdict else Outcome.INFRASTRUCTURE
            row = SeedResult(number, outcome, (1, 0, 0), PLAN.seconds, reasons=(*seen, outcome), signatures=tuple(seen))
            record = replace(RECORD, outcome=outcome, observation=observation)
            results.add_job_result(JobResult(0, number, record, [row]))
            self.history.add_observations([observation])
            self.schedules.append(schedule)
        results.apply_marks(self.known)
        self.nights = [*self.nights[-MAX_EARLIER_NIGHTS:], *collect_observations(results)]
        metadata = CampaignMetadata(0, "night", "", "", "", (self.cell,), self.cell.count)
        known, groups = tuple(self.known), results.group_failures()
        return CampaignReport(self.folder, metadata, results, ended=True, untried_seeds=0, known=known, groups=groups)

    def mark(self, report: CampaignReport) -> None:
        marker = Marker(self.known, self.nights, targets=report.results.targets)
        for group in summarize_failure_groups(report):
            marker.mark_group(group, TriageStatus.KNOWN, is_named=group.status != GroupStatus.KNOWN)
        marker.narrow_marks(include_unmarked=True)
        marker.learn_rates(collect_samples(report.results))
        self.known = list(marker.entries.values())

    def _steer_runs(self, rng: Random) -> Iterator[Plan]:
        marks, first_seed = Target.of(PLAN).list_known_failures(self.known), 3 * rng.randrange(2**28)
        width, repeats = (9, 14) if self.cell.count > 100 else (10, 1)
        for start in range(0, self.cell.count, width * repeats):
            learned, plans = list(learn_failures(self.history.observations)), []
            with patch.object(avoidance, "learn_failures", lambda _, learned=learned: learned):
                for number in range(start, start + width):
                    drawn = tuple(f"{name}={rng.choice(values)}" for name, values in VARIED.items())
                    plan = replace(PLAN, seed=first_seed + number, varied_options=drawn)
                    steering = avoidance.choose_steering(plan, self.history, marks, VARIED, opens_night=not number)
                    plan = replace(plan, varied_options=avoidance.apply_steered_settings(drawn, steering))
                    plans.append(make_plan(plan, choices=SearchChoices(steering)))
            yield from (plans * repeats)[: self.cell.count - start]


def play_store(project: Project, night_count: int, rng: Random) -> Iterator[tuple[str, bool]]:
    bugs = draw_store(rng)
    seen: set[str] = set()
    for night in range(1, night_count + 1):
        report = project.play_night(bugs, rng)
        signatures, outcome = set(report.results.tallies[0].failures), report.outcome
        if signatures <= seen:
            yield "an unchanged night is red", outcome != Outcome.PASS
        else:
            yield "a new anomaly fails its night", outcome == Outcome.VIOLATION
        seen |= signatures
        if outcome == Outcome.VIOLATION or night % 7 == 0:
            project.mark(report)
    for signature in sorted(seen):
        own = [bug for bug in bugs if bug.signature == signature]
        taken = {each.name for each in ConditionSet(faults=tuple(bug.trigger for bug in own)).expand()}
        others = [name for name in TRIGGERS if name not in taken and not (name == "power" and "kill" in taken)]
        changes = {"a spread to another fault fails its night": Bug(signature, rng.choice(others), 0.2)}
        if own[0].rate <= RARE_RATE:
            changes["a rise to half of the runs fails its night"] = own[0]._replace(rate=0.5)
        for name, change in changes.items():
            changed = [*(bug for bug in bugs if bug.signature in seen), change]
            yield name, copy.copy(project).play_night(changed, rng).outcome == Outcome.VIOLATION


def play_rare_marks(project: Project, rng: Random) -> Iterator[tuple[str, bool]]:
    """The new bug has the trigger of a marked one, which is the worst case."""
    bugs = [bug._replace(rate=min(bug.rate, RARE_RATE)) for bug in draw_store(rng)]
    for _ in range(max(2, RARE_MARK_RUNS // project.cell.count)):
        report = project.play_night(bugs, rng)
        for steered in project.schedules if project.known else ():
            new = Bug(NEW_ANOMALY, rng.choice(bugs).trigger, 0.3)
            for name, schedule in (("beside rare marks", steered), ("without any", draw_schedule(PLAN, rng))):
                yield f"a new bug is hit {name}", new.strike(ConditionSet(), schedule, rng, 1) is not None
        project.mark(report)


def _cache_by_steering(function: Callable[..., Any]) -> Callable[..., Any]:
    results = {}

    def cached(plan: Plan, context: object, condition: object) -> Any:
        if (key := (frozenset(plan.avoided), condition)) not in results:
            results[key] = function(plan, context, condition)
        return results[key]

    return cached


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, nargs="+", default=[20, 500], help="in a night; default: %(default)s")
    parser.add_argument("--nights", type=int, default=30, help="for each store; default: %(default)s")
    parser.add_argument("--stores", type=int, default=12, help="default: %(default)s")
    parser.add_argument("--seed", type=int, default=2000, help="of the first store; default: %(default)s")
    arguments = parser.parse_args()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory()))
        for name in ("_can_avoid", "_choose_fault"):
            stack.enter_context(patch.object(avoidance, name, _cache_by_steering(getattr(avoidance, name))))
        for run_count in arguments.runs:
            trials: dict[str, list[bool]] = defaultdict(list)
            for seed in range(arguments.seed, arguments.seed + arguments.stores):
                nights = play_store(Project(folder, run_count), arguments.nights, Random(seed))
                for name, is_true in (*nights, *play_rare_marks(Project(folder, run_count), Random(seed))):
                    trials[name].append(is_true)
            for name, results in sorted(trials.items()):
                rate = format_failure_rate(wilson_interval(sum(results), len(results)))
                print(f"{run_count} runs: {name}: {sum(results)} of {len(results)}, {rate}", flush=True)


if __name__ == "__main__":
    main()
