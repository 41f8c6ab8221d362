"""Makes a failure of real nodes small: few faults, few clients and a short run that still fails often.

A run takes seconds and fails by chance, so only few candidates can be tried. The failed run itself says which are worth it: the faults that
were in force when its wrong answer was given are the likely ones. So the first candidate is the nearest of them alone, with few clients; what
fails often is made smaller from there. As few runs as possible decide on a candidate (`is_often`), each of which ends once it has failed.
"""

from __future__ import annotations

import math
import shutil
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.harness.analysis.failure_signature import canonical_rule
from splitbrain.harness.analysis.findings import Finding, sort_root_causes_first
from splitbrain.harness.analysis.legacy import is_interrupted
from splitbrain.harness.analysis.node_role import EXPLAINED_ROLES
from splitbrain.harness.cluster import NANOSECONDS, ClusterError
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.exclusive_faults import (
    close_gaps,
    extra_time_ns,
    has_exclusive_faults,
    is_exclusive,
    simpler_crashes,
    single_actions,
    without_torn_writes,
)
from splitbrain.harness.failures.replay import SCENARIO_FILE, ReplaySource, replay_on_real_cluster
from splitbrain.harness.failures.shrink_passes import keep_nodes, replace_scenario_fields
from splitbrain.harness.failures.shrink_sim import (
    FailureRate,
    ShrinkBudgetExceeded,
    ShrinkResult,
    scenario_digest,
    scenario_size,
)
from splitbrain.harness.failures.sim_to_real import node_error_signature
from splitbrain.harness.faults.catalog import describe_fault
from splitbrain.harness.faults.schedule import postpone_faults
from splitbrain.harness.reports.counterexample import counterexample_rows
from splitbrain.harness.reports.run_loader import RunFiles, read_run
from splitbrain.harness.runner.cluster_lifecycle import CLUSTER_OPENERS
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from splitbrain.harness.util.stats import is_frequent_failure
from splitbrain.harness.util.text import format_count
from splitbrain.workloads.scripted import planned_ops_from_events

MILLISECOND = 1_000_000
LEAD, TAIL = 1_500 * MILLISECOND, 1_000 * MILLISECOND  # of load before the first fault, and after the last one
AFTERWARDS = 4 * NANOSECONDS  # so long after its fault a wrong answer may come, at the usual tempo
CLIENTS, NODES, NEAREST = 6, 3, 3
PATIENT = 30.0  # seconds
AROUND = 6.0  # seconds that a run takes beside its load
MEASURED = 8  # runs
FOR_MEASURING = 0.3  # of the budget
HALF = 0.5
AT_THE_BEGINNING = 2  # faults near the first operation of a counterexample that are tried alone
KNOWN_EXIT_SECONDS = 6.0
MAX_STORY_FAULTS = 6
SHORT = "r"  # the folder with runs of candidates: the path of a socket among a node's data has 107 characters at most
MOST_TROUBLE = 3  # runs in a row that could not be made


def shrink_real_run(
    scenario: Scenario,
    run: Path,
    trials: Path,
    budget: float,
    progress: ProgressReporter,
    *,
    only_measure: bool = False,
) -> tuple[ShrinkResult, Path]:
    """The smallest scenario that is found in `budget` seconds and still fails often, and the folder of a run of it that failed.

    `run`: the folder of the failed run; `trials`: where runs of candidates are kept meanwhile. `only_measure`: the scenario stays as it is.

    Raises:
        ClusterError: no run can be made on this machine.
    """
    search = _Search(scenario, run, trials, budget, progress)
    progress.print_message(search.cost(only_measure=only_measure))
    ended_by = ""
    try:
        if not only_measure:
            search.to_the_end()
    except ShrinkBudgetExceeded:
        ended_by = "budget"
    except KeyboardInterrupt:
        ended_by = "interrupt"
    search.settle()
    rate = search.measured() if ended_by != "interrupt" else FailureRate(0, 0)
    found = ShrinkResult(
        scenario=replace_scenario_fields(
            search.best,
            recurs=(rate.failed, rate.tried),
            stop_at_violation=False,
            story=summarize_real_scenario(search.best),
        ),
        before=scenario_size(scenario),
        after=scenario_size(search.best),
        minimal=False,
        ended_by=ended_by,
        asked=(),
        rate=rate,
        candidates=search.tried,
        runs=search.runs,
        wall_seconds=time.monotonic() - search.begun,
    )
    return found, search.shown


def summarize_real_scenario(scenario: Scenario) -> tuple[str, ...]:
    """Returns a line for the settings that chaos has varied, and one for each fault unless there are many."""
    plan, lines = scenario.plan, []
    if plan.varied_options:
        lines.append(f"settings: {' '.join(plan.varied_options)}")
    if len(scenario.faults) <= MAX_STORY_FAULTS:
        lines += [f"{fault.family}: {describe_fault(fault, has_leader=plan.has_leader)}" for fault in scenario.faults]
    return tuple(lines)


def obtain_failed_run(original: ReplaySource, out: Path, progress: ProgressReporter) -> Path:
    """The folder of a failed run: the one that was named, or one that is made of a scenario file. Raises `UsageError` if none fails."""
    if original.scenario.failure is None:
        raise UsageError(f"{original.scenario_path} did not fail: name a run that ended as a violation")
    if original.scenario.plan.cluster not in CLUSTER_OPENERS:
        raise UsageError("only runs with --cluster local or docker can be shrunk: each attempt needs a new cluster")
    if original.scenario_path.name == SCENARIO_FILE and (original.scenario_path.parent / "run.json").is_file():
        return original.scenario_path.parent
    cluster = original.scenario.plan.cluster
    for _ in range(MEASURED):
        for record in replay_on_real_cluster(original, cluster, 1, out.absolute(), "", progress, []).runs:
            if is_interrupted(record):
                raise KeyboardInterrupt
            if record.outcome == "violation":
                return Path(record.run)
    raise UsageError(f"{original.scenario_path} did not fail in {MEASURED} runs")


def primary_violation(findings: Iterable[Finding]) -> Finding:
    """What a failed run is about, if several things are wrong in it."""
    return next(
        each
        for each in sort_root_causes_first(list(findings))
        if each.outcome == "violation" and each.check != "control"
    )


def _is_same(wanted: Finding, found: Finding) -> bool:
    """Whether a finding has the same rule, and, as far as is known, the same cause."""
    if error := node_error_signature(wanted):
        return node_error_signature(found) == error
    parts = {"", wanted.part, *EXPLAINED_ROLES.get(wanted.part, ())}
    same = [(each.outcome, each.check, canonical_rule(each.rule)) for each in (wanted, found)]
    return same[0] == same[1] and (not wanted.part or found.part in parts)


def violation_interval_ns(run: RunFiles) -> tuple[int, int]:
    """From when to when that went wrong: the operations that contradict each other, or the moment when something broke."""
    if (at_ns := primary_violation(run.findings).at_ns) is not None:
        return at_ns, at_ns
    told = [
        round(at * MILLISECOND)
        for row in counterexample_rows(run)
        for at in (row.start_ms, row.end_ms)
        if at is not None
    ]
    broke = run.broken_invariant.at_ns if run.broken_invariant else run.end_ns
    return min(told, default=broke), max(told, default=broke)


def rank_suspect_faults(scenario: Scenario, run: RunFiles) -> list[Any]:
    """The faults that may have to do with it, with the times that they had, the likeliest first."""
    spans, moments = {span.id: span for span in run.faults}, violation_interval_ns(run)

    def distance(fault: Any) -> tuple[int, int]:
        return min(_distance(fault, moment) for moment in moments), -fault.at

    faults = []
    for fault in scenario.faults:
        if (span := spans.get(fault.id)) and span.start_ns <= moments[1]:
            until = scenario.plan.faults_end_ns if span.end_ns is None else span.end_ns
            if is_exclusive(fault):
                # After the failure a script may have waited long in vain. The load continues until it is done anyway.
                until = min(until, max(moments[1], span.start_ns + 1))
            follows = any(target == "actor" or target[0] == "$" for target in fault.targets)  # another one, that may go
            targets = tuple(span.nodes) if follows else fault.targets
            faults.append(replace(fault, at=span.start_ns, until=until, targets=targets))
    return sorted(faults, key=distance)


def _distance(fault: Any, moment_ns: int) -> int:
    return int(max(0, fault.at - moment_ns, moment_ns - fault.until))


def build_short_scenario(
    scenario: Scenario, faults: Sequence[Any], last: int, lead_ns: int = LEAD, **plan: Any
) -> Scenario:
    """Returns a short run with these faults, the first one after `lead_ns`. `last` is the time of the wrong response.

    The faults stay as far apart as they were, except for the pauses around scripts.
    """
    ended_before = max((fault.until for fault in faults), default=LEAD)
    first = min((fault.at for fault in faults), default=LEAD)
    faults = close_gaps(sorted(postpone_faults(faults, lead_ns - first), key=lambda fault: fault.at), LEAD)
    ended = max((fault.until for fault in faults), default=LEAD)
    early = ended_before - ended
    ended += extra_time_ns(faults)
    answered = (
        last - early if last < scenario.plan.end_ns else 0
    )  # else the final reads show it, which come in any case
    latest = ended + round(AFTERWARDS * max(1.0, scenario.plan.time_scale))
    seconds = math.ceil((max(ended, min(answered, latest)) + TAIL) * 10 / NANOSECONDS) / 10
    families = tuple(dict.fromkeys(fault.family for fault in faults))
    plain = replace(
        scenario.plan,
        faults=families,
        seconds=seconds,
        requested_workloads=(),
        requested_faults=(),
        explicit_fields=(),
        **plan,
    )
    return replace(scenario, plan=plain, faults=tuple(faults), periods=(LEAD, ended, ended), operations=None)


class _Search:
    """The candidates of one shrinking, and the best so far."""

    def __init__(self, scenario: Scenario, run: Path, trials: Path, budget: float, progress: ProgressReporter) -> None:
        files = read_run(run)
        self.best, self.shown = scenario, run
        self.begun = time.monotonic()
        self.runs = self.tried = 0
        self._wanted = primary_violation(files.findings)
        self._near = rank_suspect_faults(scenario, files)
        self._earliest, self._last = violation_interval_ns(files)
        called = (action for span in files.faults for action in span.phase_evidence("installed").get("actions", ()))
        self._actions = list(dict.fromkeys(called))  # of maintenance
        self._out, self._budget, self._progress = trials, budget, progress
        self._accepted: list[tuple[Scenario, Path]] = []
        self._likely: tuple[float, Scenario, Path] = (0.0, scenario, run)  # of those that were not accepted
        self._known: set[bytes] = set()
        self._beside = AROUND
        # What is lost shows in whole runs only.
        self._stops = self._wanted.check != "history" or rules.severity(self._wanted.rule) > 0

    def to_the_end(self) -> None:
        """Finds something small that fails often, and then takes away of it what it can."""
        if self._first(self._bold()):
            steps = (
                self._without_a_fault,
                self._with_simpler_script,
                self._with_default_settings,
                self._with_less,
                self._sooner_over,
                self._with_less_load,
            )
            for smaller in steps:
                while self._first(smaller()):
                    pass

    def cost(self, *, only_measure: bool) -> str:
        """What will be spent, in a sentence."""
        seconds = (self.best if only_measure else next(self._bold())).plan.seconds + AROUND
        most = min(MEASURED, max(1, int(self._budget / seconds))) if only_measure else int(self._budget / seconds)
        return f"a run takes about {seconds:.0f} s: at most {most} of them in {self._budget / 60:.3g} minutes; Ctrl-C keeps the best so far"

    def settle(self) -> None:
        """If nothing fails often, what failed most often is the best."""
        if not self._accepted and self._likely[0]:
            _, self.best, self.shown = self._likely

    # --- candidates ---------------------------------------------------------------------------------------------------

    def _bold(self) -> Iterator[Scenario]:
        """The likeliest faults with few clients; then the likeliest one again and again, or for longer; then all that there was."""
        plan, near = self.best.plan, self._near
        few: dict[str, Any] = {
            "concurrency": min(plan.concurrency, max(CLIENTS, plan.nodes)),
            "workloads": (self._wanted.subject,) if self._wanted.check == "history" else plan.workloads,
        }
        yield build_short_scenario(self.best, near[:1], self._last, **few)
        # An update may be lost under one fault, and be missed only under a later one that has nothing to do with it.
        for fault in sorted(near, key=lambda fault: _distance(fault, self._earliest))[:AT_THE_BEGINNING]:
            yield build_short_scenario(self.best, [fault], self._last, **few)
        yield from self._single_scripts(few)
        for count in range(2, min(NEAREST, len(near)) + 1):
            yield build_short_scenario(self.best, near[:count], self._last, **few)
        for fault in near[:1]:
            late = [turn * (fault.until - fault.at + LEAD) for turn in range(NEAREST)]
            again = [
                replace(postpone_faults([fault], each)[0], id=f"{fault.id}-{turn}") for turn, each in enumerate(late, 1)
            ]
            yield build_short_scenario(self.best, again, self._last + late[-1], **few)
        # Damage that only the final checks show may come from any script of the run.
        for fault in filter(is_exclusive, near[NEAREST:]):
            yield build_short_scenario(self.best, [fault], self._last, **few)
        yield build_short_scenario(self.best, near, self._last)
        for clients in (few, {}):  # what needs luck more than faults: such a run is over once it has failed
            patient = build_short_scenario(self.best, near[:1], self._last, **clients)
            yield replace_scenario_fields(patient, seconds=max(PATIENT, patient.plan.seconds))

    def _single_scripts(self, few: dict[str, Any]) -> Iterator[Scenario]:
        """Yields each of the nearest exclusive faults alone: it brings about all that it needs, except an old store."""
        scripts = [fault for fault in self._near[:NEAREST] if is_exclusive(fault)]
        for fault in scripts:
            yield build_short_scenario(self.best, [fault], self._last, **few)
            yield build_short_scenario(self.best, [without_torn_writes(fault)], self._last, **few)
        for fault in scripts[:1]:
            if fault.at > 2 * LEAD:  # it may need files that exist only after some time, such as a snapshot
                yield build_short_scenario(self.best, [fault], self._last, fault.at, **few)

    def _without_a_fault(self) -> Iterator[Scenario]:
        for fault in self.best.faults:
            yield build_short_scenario(
                self.best,
                [each for each in self.best.faults if each != fault],
                violation_interval_ns(read_run(self.shown))[1],
            )

    def _with_simpler_script(self) -> Iterator[Scenario]:
        faults = self.best.faults
        for index, fault in enumerate(faults):
            for simpler in (*simpler_crashes(fault), *single_actions(fault, self._actions)):
                yield replace(self.best, faults=(*faults[:index], simpler, *faults[index + 1 :]))

    def _with_default_settings(self) -> Iterator[Scenario]:
        """Leaves out the settings that chaos has varied: all of them, or else one at a time."""
        varied = self.best.plan.varied_options
        if varied:
            yield replace_scenario_fields(self.best, varied_options=())
        for option in varied:
            yield replace_scenario_fields(self.best, varied_options=tuple(other for other in varied if other != option))

    def _with_less(self) -> Iterator[Scenario]:
        """Fewer nodes or clients."""
        plan = self.best.plan
        if plan.nodes > NODES:
            left = keep_nodes(self.best, plan.node_ids[:NODES])
            yield replace(self.best, faults=left.faults, plan=replace(plan, nodes=NODES))
        for fewer in filter(None, (plan.concurrency // 2, plan.concurrency - 1)):
            yield replace_scenario_fields(self.best, concurrency=fewer)

    def _sooner_over(self) -> Iterator[Scenario]:
        """The run until it failed. A script cannot be cut short."""
        if has_exclusive_faults(self.best):
            return
        last, faults = violation_interval_ns(read_run(self.shown))[1], list[Any](self.best.faults)
        faults = [replace(fault, until=min(fault.until, last)) for fault in faults if fault.at < last]
        shorter = build_short_scenario(self.best, faults, last)
        if shorter.plan.seconds < 0.8 * self.best.plan.seconds:
            yield shorter

    def _with_less_load(self) -> Iterator[Scenario]:
        """The recorded operations of the key in question alone; or new ones, but fewer.

        Scripts wait for updates, so with less load they would only take longer.
        """
        if self.best.operations is None and not has_exclusive_faults(self.best):
            key = (read_run(self.shown).invalid_verdict or {}).get("key")
            asked = planned_ops_from_events(read_json_lines(self.shown / "history.jsonl"))
            if alone := tuple(each for each in asked if each.key == key):
                yield replace(self.best, operations=alone)
            yield replace_scenario_fields(self.best, rate=self.best.plan.rate / 4)

    # --- runs ---------------------------------------------------------------------------------------------------------

    def _first(self, candidates: Iterable[Scenario]) -> bool:
        """Whether one of them fails often; the first one that does is the best from now on."""
        for candidate in candidates:
            if scenario_digest(candidate) in self._known:
                continue
            self._known.add(scenario_digest(candidate))
            self.tried += 1
            failed, tried, size = 0, 0, scenario_size(candidate)
            while (often := is_frequent_failure(failed, tried)) is None:
                state = f"{size}: failed in {failed} of {tried}" if tried else str(size)
                failed += self._fails(self._impatient(candidate), state, 1 - FOR_MEASURING)
                tried += 1
                self._likely = max(
                    self._likely, (failed / (tried + 1), candidate, self.shown), key=lambda each: each[0]
                )
            verdict = f"failed in {failed} of {format_count(tried, 'run')}{'' if often else ', which is too seldom'}"
            self._progress.print_message(f"candidate {self.tried} ({size}): {verdict}")
            if often:
                self.best = candidate
                self._accepted.append((candidate, self.shown))
                return True
        return False

    def _impatient(self, candidate: Scenario) -> Scenario:
        """Returns the candidate with a shorter wait for a node that fails with the known error.

        Otherwise most of each run is spent on a node that cannot start. The final measurement waits in full.
        """
        if self._wanted.check != "exit" or not node_error_signature(self._wanted):
            return candidate
        return replace_scenario_fields(
            candidate, recovery_seconds=min(candidate.plan.recovery_seconds, KNOWN_EXIT_SECONDS)
        )

    def _fails(self, scenario: Scenario, state: str, share: float) -> bool:
        """Whether a run of it fails in the same way. Raises BudgetOver if there is no time for it, and KeyboardInterrupt."""
        for left in reversed(range(MOST_TROUBLE)):
            began = time.monotonic()
            self._progress.update_progress(began - self.begun, self._budget, state)
            if began - self.begun + scenario.plan.seconds + self._beside > share * self._budget:
                raise ShrinkBudgetExceeded
            plan = replace(scenario.plan, out=str(self._out), name=SHORT, stop_at_violation=self._stops)
            record = run_scenario(replace(scenario, plan=plan), SilentProgress(), report=False)
            if is_interrupted(record):
                raise KeyboardInterrupt
            self.runs += 1
            self._beside = max(self._beside, time.monotonic() - began - plan.seconds)
            if any(_is_same(self._wanted, each) for each in record.findings):
                self.shown = Path(record.run)
                return True
            if record.outcome == "infrastructure" and not left and not self._accepted:
                raise ClusterError(f"the scenario cannot be run here: {record.reasons[0]} (files: {record.run})")
            shutil.rmtree(record.run)
            if record.outcome != "infrastructure" and not (record.outcome == "violation" and self._stops):
                return False
            # Another failure came first; or only the end of a run tells them apart, as a late update from a lost one.
            self._stops = self._stops and record.outcome != "violation"
        return False  # a smaller one may ask for what this store cannot do

    def measured(self) -> FailureRate:
        """How often the best fails, in runs that it was not chosen by. If that is seldom, what was accepted before takes its place."""
        while True:
            failed = tried = 0
            try:
                while tried < MEASURED:
                    failed += self._fails(self.best, f"measuring how often it fails: in {failed} of {tried}", 1.0)
                    tried += 1
            except (ShrinkBudgetExceeded, KeyboardInterrupt):
                return FailureRate(failed, tried)
            if failed >= HALF * tried or len(self._accepted) < 2:
                return FailureRate(failed, tried)
            self._progress.print_message(f"it failed in {failed} of {tried} further runs: going back a step")
            self._accepted.pop()
            self.best, self.shown = self._accepted[-1]
