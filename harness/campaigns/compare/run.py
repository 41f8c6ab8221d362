"""Comparisons: both builds at the same time, with the same seeds and faults. Before the faults their clients take turns (`workloads/turns.py`).

Clusters that are started anew differ for reasons of their own: who leads, where files lie. So pairs of runs are repeated until a difference of the
wanted size would show. What they say is decided in `result.py`.
"""

from __future__ import annotations

import datetime as dt
import re
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

import msgspec
import pandas as pd
from msgspec.structs import replace

from splitbrain.harness.adapters.catalog import BUILTIN, compute_store_digest, prepare_adapter
from splitbrain.harness.analysis.findings import INTERRUPTED_MESSAGE
from splitbrain.harness.analysis.legacy import is_interrupted
from splitbrain.harness.campaigns.compare.metrics import RunMetrics, measure_run
from splitbrain.harness.campaigns.compare.result import (
    METRIC_KEYS,
    Comparison,
    NewIn,
    PairedRuns,
    analyze_comparison,
    is_comparison_decided,
    render_comparison_markdown,
    render_comparison_page,
)
from splitbrain.harness.campaigns.executors.local import LocalProcessPool
from splitbrain.harness.campaigns.jobs import Job, Runner, make_empty_result, run_in_pair, run_job
from splitbrain.harness.config.fd_budget import require_file_descriptors
from splitbrain.harness.config.plan import (
    CHAOS,
    COMPARISON_SIDES,
    COMPARISON_TURNS_MS,
    MAX_COMPARISON_BASELINE_SECONDS,
    Plan,
    validate_plan,
)
from splitbrain.harness.reports.run_index import write_index
from splitbrain.harness.run_dir import ResultsWriteError
from splitbrain.harness.runner.other_revision import is_other_revision, require_compatible_revision
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.progress import ProgressReporter

PERCENT = re.compile(r"(\d+(?:\.\d+)?)\s*%?")

DEFAULT_SEEDS = range(1, 13)
DEFAULT_TARGET_DIFFERENCE = 0.05
FAULTY_SECONDS = 6.0  # of each run, for a store that elects a leader within a second


class ComparisonSpec(msgspec.Struct, frozen=True):
    """What is to be compared."""

    plan: Plan  # rate 0: a quarter of what each build can answer; seconds 0: as long as the store needs
    a: str
    b: str
    seeds: Sequence[int] = DEFAULT_SEEDS  # one pair of runs each, at most
    limits: Mapping[str, float] = {}  # by how much a figure of B may be worse: 0.2 is a fifth
    target_difference: float = DEFAULT_TARGET_DIFFERENCE  # a difference of this size is to show
    stop_early: bool = True  # whether it ends before the last seed, once that would show and the limits are decided


def parse_limits(text: str) -> dict[str, float]:
    """By how much each figure may be worse: `20%`, or `p99=20%,failover=50%`. Raises `UsageError`."""
    limits = {}
    for part in sorted(filter(None, map(str.strip, text.split(","))), key=lambda part: "=" in part):  # named ones win
        key, equals, percent = part.rpartition("=")
        number = PERCENT.fullmatch(percent.strip())
        if number is None:
            raise UsageError(f"a limit must be like 20% or p99=20%, not {part!r}")
        for each in [require_known_name("figure", key.strip(), METRIC_KEYS)] if equals else METRIC_KEYS:
            limits[each] = float(number[1]) / 100
    return limits


def compare_builds(
    question: ComparisonSpec, progress: ProgressReporter, runner: Runner = run_in_pair, new_in: NewIn | None = None
) -> Comparison:
    """Runs the plan on both builds, seed by seed; writes compare.html, compare.md and compare.json beside the runs. `new_in`: see `Pairs`.

    Raises:
        UsageError: the plan makes no sense, a build does not exist, or there is no seed.
        ClusterError: a build cannot be had, or this machine cannot run such a cluster.
        StoreError: results cannot be written.
    """
    plan = prepare_comparison_plan(question, progress)
    name = f"compare-{dt.datetime.now(dt.UTC):%Y%m%dT%H%M%S.%fZ}"
    plan = replace(plan, name=name)
    found: list[tuple[str, RunMetrics]] = []
    pairs = PairedRuns(question.a, question.b, found, new_in)
    for number, seed in enumerate(question.seeds, start=1):
        progress.print_message(f"compare: pair {number} of {len(question.seeds)}, seed {seed}")
        records = both(replace(plan, seed=seed, turn_ms=choose_turn_ms(pairs)), question, runner)
        for side, record in zip(COMPARISON_SIDES, records, strict=True):
            progress.print_message(f"  {side.upper()} = {record.build}: {record.outcome}, {record.reasons[0]}")
            found.append((side, measure_run(record, _of_side(plan, side))))
        if any(map(is_interrupted, records)):
            break
        if question.stop_early and is_comparison_decided(pairs, question.limits, question.target_difference):
            progress.print_message("compare: a difference that matters would have shown by now")
            break
    folder = Path(plan.out).absolute() / name
    result = analyze_comparison(pairs, folder, question.limits, plan.rate, question.target_difference)
    try:
        write_atomically(
            folder / "compare.json", msgspec.json.format(msgspec.json.encode(result), indent=1).decode() + "\n"
        )
        write_atomically(folder / "compare.md", render_comparison_markdown(result))
        write_atomically(folder / "compare.html", render_comparison_page(result))
        write_index(folder.parent)
    except OSError as error:
        raise ResultsWriteError(f"cannot write the comparison to {folder}: {error.strerror or error}") from error
    return result


def prepare_comparison_plan(question: ComparisonSpec, progress: ProgressReporter) -> Plan:
    """The plan of the runs, with their length. Raises what `compare` raises before its first run."""
    plan = replace(question.plan, seconds=question.plan.seconds or MAX_COMPARISON_BASELINE_SECONDS + FAULTY_SECONDS)
    if not question.seeds:
        raise UsageError("a comparison needs at least one seed")
    for build in (question.a, question.b):
        validate_plan(replace(plan, build=build))
        compute_store_digest(plan.system, build, plan.cluster, progress.print_message, plan.options)
        if plan.cluster == "sim" and is_other_revision(build):
            require_compatible_revision(build)
    require_file_descriptors(plan)
    if question.plan.seconds or plan.system == BUILTIN or not plan.faults:
        return plan
    adapter = prepare_adapter(
        plan.system, question.b, {"cluster": plan.cluster, "seed": 1}, progress.print_message, plan.options
    )
    return replace(
        plan, seconds=MAX_COMPARISON_BASELINE_SECONDS + FAULTY_SECONDS * max(1.0, adapter.capabilities.time_scale)
    )


def takes_turns(plan: Plan) -> bool:
    """Whether the runs begin with turns. Simulated time has no moods that would call for them, and chaos no time without faults."""
    return plan.cluster != "sim" and CHAOS not in plan.faults


def choose_turn_ms(pairs: PairedRuns) -> int:
    """The shortest turn that holds four operations of the runs so far: few of them then reach into that of the other build."""
    latency = pd.Series([sample.metrics["p50"] for _, sample in pairs.runs], dtype=float).median()
    return next((turn for turn in COMPARISON_TURNS_MS if not turn < 4 * latency), COMPARISON_TURNS_MS[-1])


def _of_side(plan: Plan, side: str) -> Plan:
    """The plan of one of the two runs."""
    return replace(plan, side=side) if takes_turns(plan) else plan


def both(plan: Plan, question: ComparisonSpec, runner: Runner) -> list[RunResult]:
    """A run on each build, at the same time; both end if somebody interrupts them."""
    processes = LocalProcessPool(job_runner=partial(run_job, runner=runner))
    for place, (side, build) in enumerate(zip(COMPARISON_SIDES, (question.a, question.b), strict=True)):
        processes.submit_job(Job(place, 0, _of_side(replace(plan, build=build), side), (plan.seed,), is_rerun=True))
    done: dict[int, RunResult] = {}
    while processes.count_active_jobs():
        try:
            done |= {each.cell: each.record for each in processes.poll_results()}
        except KeyboardInterrupt:
            processes.interrupt_jobs()
    for meeting in Path(plan.out, plan.name).glob(f".?-{plan.seed}"):
        meeting.unlink()
    return [
        done.get(place) or make_empty_result(plan, INTERRUPTED_MESSAGE, "inconclusive")
        for place in range(len(COMPARISON_SIDES))
    ]
