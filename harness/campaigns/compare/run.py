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

from splitbrain.harness.adapters.catalog import OWN, digest_of, make_ready
from splitbrain.harness.analysis.findings import INTERRUPTED
from splitbrain.harness.analysis.legacy import is_interrupted
from splitbrain.harness.campaigns.compare.metrics import Sample, sample_of
from splitbrain.harness.campaigns.compare.result import (
    KEYS,
    Comparison,
    NewIn,
    Pairs,
    is_decided,
    judge,
    render_page,
    render_table,
)
from splitbrain.harness.campaigns.executors.local import Processes
from splitbrain.harness.campaigns.jobs import Job, Runner, carry_out, failed, run_in_pair
from splitbrain.harness.config.fd_budget import require_files
from splitbrain.harness.config.plan import CHAOS, MOST_CALM, SIDES, TURNS_MS, Plan, checked
from splitbrain.harness.reports.index import write_index
from splitbrain.harness.run_dir import StoreError
from splitbrain.harness.runner.other_revision import is_elsewhere, must_fit
from splitbrain.harness.runner.results import RunResult
from splitbrain.harness.util.errors import UsageError, known
from splitbrain.harness.util.files import write_whole
from splitbrain.harness.util.progress import Watcher

PERCENT = re.compile(r"(\d+(?:\.\d+)?)\s*%?")

SEEDS = range(1, 13)
SEE = 0.05
FAULTY_SECONDS = 6.0  # of each run, for a store that elects a leader within a second


class Question(msgspec.Struct, frozen=True):
    """What is to be compared."""

    plan: Plan  # rate 0: a quarter of what each build can answer; seconds 0: as long as the store needs
    a: str
    b: str
    seeds: Sequence[int] = SEEDS  # one pair of runs each, at most
    limits: Mapping[str, float] = {}  # by how much a figure of B may be worse: 0.2 is a fifth
    see: float = SEE  # a difference of this size is to show
    early: bool = True  # whether it ends before the last seed, once that would show and the limits are decided


def limits_of(text: str) -> dict[str, float]:
    """By how much each figure may be worse: `20%`, or `p99=20%,failover=50%`. Raises `UsageError`."""
    limits = {}
    for part in sorted(filter(None, map(str.strip, text.split(","))), key=lambda part: "=" in part):  # named ones win
        key, equals, percent = part.rpartition("=")
        number = PERCENT.fullmatch(percent.strip())
        if number is None:
            raise UsageError(f"a limit must be like 20% or p99=20%, not {part!r}")
        for each in [known("figure", key.strip(), KEYS)] if equals else KEYS:
            limits[each] = float(number[1]) / 100
    return limits


def compare(
    question: Question, progress: Watcher, runner: Runner = run_in_pair, new_in: NewIn | None = None
) -> Comparison:
    """Runs the plan on both builds, seed by seed; writes compare.html, compare.md and compare.json beside the runs. `new_in`: see `Pairs`.

    Raises:
        UsageError: the plan makes no sense, a build does not exist, or there is no seed.
        ClusterError: a build cannot be had, or this machine cannot run such a cluster.
        StoreError: results cannot be written.
    """
    plan = planned(question, progress)
    name = f"compare-{dt.datetime.now(dt.UTC):%Y%m%dT%H%M%S.%fZ}"
    plan = replace(plan, name=name)
    found: list[tuple[str, Sample]] = []
    pairs = Pairs(question.a, question.b, found, new_in)
    for number, seed in enumerate(question.seeds, start=1):
        progress.say(f"compare: pair {number} of {len(question.seeds)}, seed {seed}")
        records = both(replace(plan, seed=seed, turn_ms=turn_for(pairs)), question, runner)
        for side, record in zip(SIDES, records, strict=True):
            progress.say(f"  {side.upper()} = {record.build}: {record.outcome}, {record.reasons[0]}")
            found.append((side, sample_of(record, _of_side(plan, side))))
        if any(map(is_interrupted, records)):
            break
        if question.early and is_decided(pairs, question.limits, question.see):
            progress.say("compare: a difference that matters would have shown by now")
            break
    folder = Path(plan.out).absolute() / name
    result = judge(pairs, folder, question.limits, plan.rate, question.see)
    try:
        write_whole(folder / "compare.json", msgspec.json.format(msgspec.json.encode(result), indent=1).decode() + "\n")
        write_whole(folder / "compare.md", render_table(result))
        write_whole(folder / "compare.html", render_page(result))
        write_index(folder.parent)
    except OSError as error:
        raise StoreError(f"cannot write the comparison to {folder}: {error.strerror or error}") from error
    return result


def planned(question: Question, progress: Watcher) -> Plan:
    """The plan of the runs, with their length. Raises what `compare` raises before its first run."""
    plan = replace(question.plan, seconds=question.plan.seconds or MOST_CALM + FAULTY_SECONDS)
    if not question.seeds:
        raise UsageError("a comparison needs at least one seed")
    for build in (question.a, question.b):
        checked(replace(plan, build=build))
        digest_of(plan.system, build, plan.cluster, progress.say, plan.options)
        if plan.cluster == "sim" and is_elsewhere(build):
            must_fit(build)
    require_files(plan)
    if question.plan.seconds or plan.system == OWN or not plan.faults:
        return plan
    adapter = make_ready(plan.system, question.b, {"cluster": plan.cluster, "seed": 1}, progress.say, plan.options)
    return replace(plan, seconds=MOST_CALM + FAULTY_SECONDS * max(1.0, adapter.offer.tempo))


def takes_turns(plan: Plan) -> bool:
    """Whether the runs begin with turns. Simulated time has no moods that would call for them, and chaos no time without faults."""
    return plan.cluster != "sim" and CHAOS not in plan.faults


def turn_for(pairs: Pairs) -> int:
    """The shortest turn that holds four operations of the runs so far: few of them then reach into that of the other build."""
    latency = pd.Series([sample.figures["p50"] for _, sample in pairs.runs], dtype=float).median()
    return next((turn for turn in TURNS_MS if not turn < 4 * latency), TURNS_MS[-1])


def _of_side(plan: Plan, side: str) -> Plan:
    """The plan of one of the two runs."""
    return replace(plan, side=side) if takes_turns(plan) else plan


def both(plan: Plan, question: Question, runner: Runner) -> list[RunResult]:
    """A run on each build, at the same time; both end if somebody interrupts them."""
    processes = Processes(work=partial(carry_out, runner=runner))
    for place, (side, build) in enumerate(zip(SIDES, (question.a, question.b), strict=True)):
        processes.begin(Job(place, 0, _of_side(replace(plan, build=build), side), (plan.seed,), witness=True))
    done: dict[int, RunResult] = {}
    while processes.busy():
        try:
            done |= {each.cell: each.record for each in processes.ended()}
        except KeyboardInterrupt:
            processes.interrupt()
    for meeting in Path(plan.out, plan.name).glob(f".?-{plan.seed}"):
        meeting.unlink()
    return [done.get(place) or failed(plan, INTERRUPTED, "inconclusive") for place in range(len(SIDES))]
