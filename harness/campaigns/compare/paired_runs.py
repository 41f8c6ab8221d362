"""Runs two builds at the same time, with the same seeds and faults, in order to compare them.

Before the faults start, the two builds take turns to receive load, so that noise from the machine affects both alike
(see `workloads/alternating_load.py`).

One pair of runs is not enough, because two clusters also differ by chance, for example in which node leads. So the runs
are repeated until the measurements are as precise as the user requested. Further pairs then test each suspicion
against B (see `violations.py`), with the faults under which B failed. `verdict.py` decides the outcome.
"""

from __future__ import annotations

import datetime as dt
import math
import re
import statistics
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from itertools import chain
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.harness.adapters.catalog import find_and_set_up_adapter, inspect_code_under_test
from splitbrain.harness.campaigns.compare.comparison_result import (
    Comparison,
    NewFailureFinder,
    PairedRuns,
    is_comparison_decided,
)
from splitbrain.harness.campaigns.compare.metric_catalog import METRIC_KEYS
from splitbrain.harness.campaigns.compare.metrics import RunMetrics, compute_run_performance_metrics
from splitbrain.harness.campaigns.compare.page import render_comparison_markdown, render_comparison_page
from splitbrain.harness.campaigns.compare.verdict import decide_build_comparison_verdict
from splitbrain.harness.campaigns.compare.violations import Excess
from splitbrain.harness.campaigns.executors.local_process_pool import LocalProcessPool
from splitbrain.harness.campaigns.jobs import Job, JobResult, PlanRunner, run_job, run_test_for_build_comparison
from splitbrain.harness.campaigns.sightings import GroupStatus, Target
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.open_file_limit import ensure_open_file_limit_suffices
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.plan_resolution import resolve_spec
from splitbrain.harness.config.spec import CHAOS, COMPARISON_SIDES, COMPARISON_TURNS_MS, MAX_COMPARISON_BASELINE_SECONDS
from splitbrain.harness.defaults import BUILTIN, DEFAULT_BUILD
from splitbrain.harness.diagnosis.marks import KnownFailure, list_alias_namings
from splitbrain.harness.reports.run_index import write_run_index_page
from splitbrain.harness.run_dir import ResultsWriteError
from splitbrain.harness.runner.classification import list_sightings
from splitbrain.harness.runner.revision_simulator import (
    is_build_from_other_git_revision,
    require_compatible_revision,
)
from splitbrain.harness.runner.run_result import RunResult, make_interrupted_result
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.secrets.references import hide_secrets_in_options

PERCENT_PATTERN = re.compile(r"(\d+(?:\.\d+)?)\s*%?")
DEFAULT_SEEDS = range(1, 13)
# Enough to blame a bug in 30 % of the runs, even if repeating its faults does not make it more frequent.
DEFAULT_SPARE_SEEDS = range(13, 61)
DEFAULT_TARGET_DIFFERENCE = 0.05
# The length of the part of each run in which faults are injected. It is sized for a store that elects a leader within
# one second.
FAULT_PHASE_SECONDS = 6.0
MIN_OPERATIONS_PER_TURN = 4


class ComparisonSpec(msgspec.Struct, frozen=True):
    """The settings of a comparison of build B with build A."""

    # The settings of each run. If `plan.rate` is 0, clients send requests at a quarter of the build's measured
    # throughput. If `plan.seconds` is 0, a duration is chosen that suits the store.
    plan: Plan
    a: str
    b: str
    seeds: Sequence[int] = DEFAULT_SEEDS
    # How much worse than the baseline each metric of the tested build may be. For example, 0.2 means 20 %.
    limits: Mapping[str, float] = {}
    target_difference: float = DEFAULT_TARGET_DIFFERENCE
    # Whether to stop before the last seed, once there are enough runs for a clear result.
    stop_early: bool = True
    spare_seeds: Sequence[int] = ()  # Each allows one more pair of runs, which tests a suspicion against B.
    are_settings: bool = False  # `a` and `b` are NAME=VALUE, and not builds.
    known: Sequence[KnownFailure] = ()

    def make_plans(self, plan: Plan) -> list[Plan]:
        """Returns the plans of A and B."""
        if self.known:
            plan = replace(plan, alias_namings=list_alias_namings(self.known))
        if self.are_settings:
            return [replace(plan, options=(*plan.options, setting)) for setting in (self.a, self.b)]
        return [replace(plan, build=build) for build in (self.a, self.b)]


def recognize_settings(spec: ComparisonSpec, progress: ProgressReporter) -> ComparisonSpec:
    """Takes A and B as settings if both are NAME=VALUE, for one name that the adapter declares."""
    name = spec.a.partition("=")[0]
    if all(side.startswith(f"{name}=") for side in (spec.a, spec.b)) and name in _list_settings(spec, progress):
        if any(option.startswith(f"{name}=") for option in spec.plan.options):
            raise UsageError(f"{name} is the setting to compare, so --set must not give it too")
        a, b = hide_secrets_in_options([spec.a, spec.b])
        return replace(spec, a=a, b=b, are_settings=True)
    if "=" in spec.a + spec.b:
        progress.print_message("compare: A and B count as builds, since they are not two values of a declared setting")
    return spec


def _list_settings(spec: ComparisonSpec, progress: ProgressReporter) -> list[str]:
    """The adapter may need the setting in order to load. If it needs a build instead, it has none to compare."""
    plan = spec.plan
    settings = {"cluster": plan.cluster, "seed": 1}
    for options in (plan.options, (*plan.options, spec.a)):
        try:
            adapter = find_and_set_up_adapter(plan.system, DEFAULT_BUILD, settings, progress.print_message, options)
        except (UsageError, ClusterError) as error:
            progress.print_message(f"compare: while looking for the adapter's settings: {error}")
        else:
            return list(adapter.capabilities.settings)
    return []


def parse_performance_limits(text: str) -> dict[str, float]:
    """Parses the user's limits on how much worse than the baseline a build's metrics may be.

    For example, `p99=20%,failover=50%` gives {"p99": 0.2, "failover": 0.5}. A bare `20%` applies to every metric.

    Raises:
        UsageError: The text is malformed, or names an unknown metric.
    """
    limits: dict[str, float] = {}
    parts = [part.strip() for part in text.split(",") if part.strip()]
    # Limits for a named metric are applied last, so that they override a limit for all metrics.
    for part in sorted(parts, key=lambda part: "=" in part):
        name, equals_sign, percent = part.rpartition("=")
        match = PERCENT_PATTERN.fullmatch(percent.strip())
        if match is None:
            raise UsageError(f"a limit must be like 20% or p99=20%, not {part!r}")
        keys = [require_known_name("figure", name.strip(), METRIC_KEYS)] if equals_sign else METRIC_KEYS
        limits |= dict.fromkeys(keys, float(match[1]) / 100)
    return limits


def compare_builds(
    spec: ComparisonSpec,
    progress: ProgressReporter,
    runner: PlanRunner | None = None,
    find_new_failures: NewFailureFinder | None = None,
) -> Comparison:
    """Runs the plan on both builds, seed by seed, and writes compare.html, compare.md and compare.json.

    Raises:
        UsageError: The plan is invalid, a build does not exist, or there is no seed.
        ClusterError: A build is not available, or this machine cannot run such a cluster.
        ResultsWriteError: The results cannot be written.
    """
    plan = validate_builds_and_make_run_plan(spec, progress)
    plan = replace(plan, name=f"compare-{dt.datetime.now(dt.UTC):%Y%m%dT%H%M%S.%fZ}")
    runs: list[tuple[str, RunMetrics]] = []
    pairs = PairedRuns(spec.a, spec.b, runs, find_new_failures, tests_suspicions=bool(spec.spare_seeds))
    for seed in choose_seeds(spec, pairs, progress):
        pair = run_pair(plan, spec, pairs, seed, progress, runner)
        runs += zip(COMPARISON_SIDES, pair, strict=True)
        if any(run.record.is_interrupted for run in pair):
            break
    folder = Path(plan.out).absolute() / plan.name
    comparison = decide_build_comparison_verdict(pairs, folder, spec.limits, plan.rate, spec.target_difference)
    _write_comparison_files(comparison, folder)
    return comparison


def run_pair(
    plan: Plan,
    spec: ComparisonSpec,
    pairs: PairedRuns,
    seed: int,
    progress: ProgressReporter,
    runner: PlanRunner | None = None,
) -> list[RunMetrics]:
    """Returns the runs of A and B. `pairs` has the earlier ones."""
    pair_plan = replace(plan, seed=seed, turn_ms=choose_load_time_slice_ms(pairs))
    records, runs = _run_both_builds(pair_plan, spec, pairs, runner), []
    for side, own_plan, record in zip(COMPARISON_SIDES, spec.make_plans(plan), records, strict=True):
        progress.print_message(f"  {side.upper()} = {record.build}: {record.outcome}, {record.headline}")
        run = compute_run_performance_metrics(record, _make_plan_for_side(plan, side))
        runs.append(replace(run, known_signatures=_find_known_signatures(record, own_plan, spec.known)))
    return runs


def choose_seeds(spec: ComparisonSpec, pairs: PairedRuns, progress: ProgressReporter) -> Iterator[int]:
    """Yields seeds until the comparison can stop. The caller adds the runs of each seed to `pairs`."""
    total = len(spec.seeds) + len(spec.spare_seeds)
    for done, seed in enumerate(chain(spec.seeds, spec.spare_seeds)):
        is_measured = done >= len(spec.seeds) or (
            spec.stop_early and is_comparison_decided(pairs, spec.limits, spec.target_difference)
        )
        if not is_measured:
            progress.print_message(f"compare: pair {done + 1} of {len(spec.seeds)}, seed {seed}")
            yield seed
        elif suspicions := _find_suspicions_by_seed(pairs):
            run_counts = Counter(run.record.seed for _, run in pairs.runs)
            failed_seed = min(suspicions, key=run_counts.__getitem__)
            # In the simulator, a repeated seed would only give the same two runs again.
            chosen = failed_seed if pairs.tests_suspicions and spec.plan.cluster != "sim" else seed
            doubt = f"so far B had {suspicions[failed_seed]} more often, which may be chance"
            progress.print_message(f"compare: pair {done + 1} of at most {total}, seed {chosen}; {doubt}")
            yield chosen
        else:
            if done < len(spec.seeds):
                progress.print_message("compare: these runs are enough to detect a difference of the requested size")
            return


def _find_suspicions_by_seed(pairs: PairedRuns) -> dict[int, str]:
    if pairs.find_new_failures:
        return {}  # In a campaign, the marks decide whether a failure is new.
    a, b = pairs.split_by_build()
    excess = Excess(b.violations, a.violations, tests_suspicions=pairs.tests_suspicions)
    if (suspicions := excess.find_suspicions_by_seed()) or excess.is_blamed or not b.has_unexplained:
        return suspicions
    return Excess(b.failures, a.failures, tests_suspicions=pairs.tests_suspicions).find_suspicions_by_seed()


def _find_known_signatures(record: RunResult, plan: Plan, known: Sequence[KnownFailure]) -> frozenset[str]:
    target, findings = Target.of(plan), (*record.findings, *record.symptoms)
    sightings = {
        each.signature: target.find_sighting(
            each.signature, record.observation, findings, is_unexplained=each.is_unexplained
        )
        for each in (sighting.failure for sighting in list_sightings(record))
    }
    return frozenset(name for name, sighting in sightings.items() if sighting.judge(known) == GroupStatus.KNOWN)


def _write_comparison_files(comparison: Comparison, folder: Path) -> None:
    try:
        folder.mkdir(parents=True, exist_ok=True)  # No run may have got that far.
        as_json = msgspec.json.format(msgspec.json.encode(comparison), indent=1).decode()
        write_atomically(folder / "compare.json", f"{as_json}\n")
        write_atomically(folder / "compare.md", render_comparison_markdown(comparison))
        write_atomically(folder / "compare.html", render_comparison_page(comparison))
        write_run_index_page(folder.parent)
    except OSError as error:
        raise ResultsWriteError(f"cannot write the comparison to {folder}: {error.strerror or error}") from error


def validate_builds_and_make_run_plan(spec: ComparisonSpec, progress: ProgressReporter) -> Plan:
    """Checks that both builds can be run, and returns the settings for their runs.

    If the user gave no duration, one is chosen that suits the store. Raises the same errors as `compare_builds`.
    """
    plan = replace(spec.plan, seconds=spec.plan.seconds or MAX_COMPARISON_BASELINE_SECONDS + FAULT_PHASE_SECONDS)
    if not spec.seeds:
        raise UsageError("a comparison needs at least one seed")
    plan_a, plan_b = spec.make_plans(plan)
    for own in (plan_a, plan_b):
        resolve_spec(own)
        # The result is not needed. The call only checks that the build exists, and raises an error otherwise.
        inspect_code_under_test(plan.system, own.build, plan.cluster, progress.print_message, own.options)
        if plan.cluster == "sim" and is_build_from_other_git_revision(own.build):
            require_compatible_revision(own.build)
    ensure_open_file_limit_suffices(plan)
    if spec.plan.seconds or plan.system == BUILTIN or not plan.faults:
        return plan
    settings = {"cluster": plan.cluster, "seed": 1}
    adapter = find_and_set_up_adapter(plan.system, plan_b.build, settings, progress.print_message, plan_b.options)
    fault_seconds = FAULT_PHASE_SECONDS * max(1.0, adapter.capabilities.time_scale)
    return replace(plan, seconds=MAX_COMPARISON_BASELINE_SECONDS + fault_seconds)


def should_alternate_load_between_builds(plan: Plan) -> bool:
    """Returns whether two builds that run side by side should take turns to receive load before the faults start.

    Taking turns makes other activity on the machine slow both builds alike. Simulated runs do not need turns, because
    the machine cannot affect simulated time. Runs with `--faults chaos` cannot have turns, because they have no period
    without faults.
    """
    return plan.cluster != "sim" and CHAOS not in plan.faults


def choose_load_time_slice_ms(pairs: PairedRuns) -> int:
    """Returns how many milliseconds one build receives load before it is the other build's turn.

    Short turns spread the machine's noise evenly over both builds. But an operation that outlasts its turn disturbs the
    other build. So the result is the shortest turn in `COMPARISON_TURNS_MS` that is at least a few times the median
    latency. If none is long enough, the longest is used.
    """
    latencies_ms = [run.metrics["p50"] for _, run in pairs.runs if not math.isnan(run.metrics["p50"])]
    latency_ms = statistics.median(latencies_ms or [0])
    for turn_ms in COMPARISON_TURNS_MS:
        if turn_ms >= MIN_OPERATIONS_PER_TURN * latency_ms:
            return turn_ms
    return COMPARISON_TURNS_MS[-1]


def _make_plan_for_side(plan: Plan, side: str) -> Plan:
    return replace(plan, side=side) if should_alternate_load_between_builds(plan) else plan


def _run_side(job: Job, runner: PlanRunner | None) -> JobResult:
    return run_job(job, runner or partial(run_test_for_build_comparison, expected=job.expected))


def _run_both_builds(plan: Plan, spec: ComparisonSpec, pairs: PairedRuns, runner: PlanRunner | None) -> list[RunResult]:
    """Runs the plan on both builds at the same time. Ctrl-C interrupts both runs."""
    pool = LocalProcessPool(job_runner=partial(_run_side, runner=runner))
    for index, (side, own_plan) in enumerate(zip(COMPARISON_SIDES, spec.make_plans(plan), strict=True)):
        side_plan = _make_plan_for_side(own_plan, side)
        # Only its own: the other build may recover from the same exit.
        expected = tuple(pairs.split_by_build()[index].violations.signatures)
        # A job normally simulates a failing seed several more times, to help group similar failures. A comparison of
        # two builds does not need that. Reruns skip that step, so mark the job as a rerun to save time.
        pool.submit_job(Job(index, 0, side_plan, (plan.seed,), is_rerun=True, expected=expected))
    records: dict[int, RunResult] = {}
    while pool.count_active_jobs():
        try:
            records |= {result.cell: result.record for result in pool.poll_results()}
        except KeyboardInterrupt:
            pool.interrupt_jobs()
    # The two builds' runs use marker files to tell each other that their clusters are ready. Both runs have now ended,
    # so the files are deleted.
    for ready_file in Path(plan.out, plan.name).glob(f".?-{plan.seed}"):
        ready_file.unlink()
    return [records.get(index) or make_interrupted_result(plan) for index in range(len(COMPARISON_SIDES))]
