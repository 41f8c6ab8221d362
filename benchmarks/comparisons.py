"""Measures how often `compare` reports a difference between equal builds, and how often it detects a slower build.

The script samples comparisons of at most four minutes from the recorded pairs of runs in `comparisons.json`. `--make
COUNT` records new pairs with real comparisons: of equal builds and with a slowed build, each on a quiet machine and
next to a process that keeps one core busy.
"""

from __future__ import annotations

import argparse
import math
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from statistics import median

import msgspec

from benchmarks.figures import ROOT, Figure, format_heading, format_table, scratch_folder
from splitbrain.harness.campaigns.compare.comparison_result import (
    PRIMARY_METRIC,
    PairedRuns,
    estimate_metric_ratios_between_builds,
    is_comparison_decided,
)
from splitbrain.harness.campaigns.compare.confidence_intervals import ALPHA, POWER, Ratio, estimate_paired_ratio
from splitbrain.harness.campaigns.compare.metrics import RunMetrics, compute_run_performance_metrics
from splitbrain.harness.campaigns.compare.paired_runs import (
    DEFAULT_SEEDS,
    DEFAULT_TARGET_DIFFERENCE,
    ComparisonSpec,
    compare_builds,
    validate_builds_and_make_run_plan,
)
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import COMPARISON_SIDES
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.run_result import make_run_result
from splitbrain.harness.util.progress import SilentProgress

RECORDINGS_FILE = Path(__file__).with_suffix(".json")
DRAWS = 200
MAX_COMPARISON_SECONDS = 240.0
# The slower build has this much more latency, on a quiet machine and on one with a busy core.
SLOWDOWN_BY_MACHINE = {"quiet": 0.05, "busy": 0.1}
# An operation spends a third of its time outside the node, so the node's own slowdown must be larger by this factor.
NODE_SLOWDOWN_FACTOR = 1.5
# This code is appended to raftnode/server.py. Before each response, it spins for a share of the request's duration.
SLOWDOWN_PATCH = """

_submit, _reply, _arrivals = submit_client_request, reply_to_client, {}


def submit_client_request(node, request, connection):
    token = _submit(node, request, connection)
    _arrivals[token] = time.monotonic()
    return token


def reply_to_client(node, token, outcome):
    now = time.monotonic()
    until = now + SHARE * min(now - _arrivals.pop(token, now), 0.01)
    while time.monotonic() < until:
        pass
    _reply(node, token, outcome)
"""

Metrics = dict[str, float | None]


class RecordedComparison(msgspec.Struct, frozen=True):
    """A real comparison, with the metrics of both builds for each pair of runs."""

    machine: str  # This is "quiet" or "busy".
    slower: bool  # If this is false, both builds are equal.
    message: str = msgspec.field(name="sentence")
    seconds: float
    pairs: list[tuple[Metrics, Metrics]]


class ComparisonRecordings(msgspec.Struct, frozen=True):
    """All recorded comparisons. `heading` describes the machine that made them."""

    heading: str
    comparisons: list[RecordedComparison]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--make", type=int, metavar="COUNT", help="record COUNT real comparisons of each of four kinds")
    if count := parser.parse_args().make:
        record_comparisons(count)
    record = read_recordings()
    print(record.heading)
    for item in record.comparisons:
        print(f"- {_describe_conditions(item.machine, slower=item.slower)}, {item.seconds:.0f} s: {item.message}")
    print(f"\n{format_table([item for machine in SLOWDOWN_BY_MACHINE for item in detection_figures(record, machine)])}")


def read_recordings() -> ComparisonRecordings:
    return msgspec.json.decode(RECORDINGS_FILE.read_bytes(), type=ComparisonRecordings)


def _describe_conditions(machine: str, *, slower: bool) -> str:
    builds = f"{SLOWDOWN_BY_MACHINE[machine]:.0%} slower" if slower else "equal builds"
    return f"{machine} machine, {builds}"


def detection_figures(record: ComparisonRecordings, machine: str) -> Iterator[Figure]:
    """Yields the rates of false alarms and of detected slowdowns for a quiet or a busy machine."""
    for slower in (False, True):
        name, comparisons = (
            _describe_conditions(machine, slower=slower),
            select_comparisons(record, machine, slower=slower),
        )
        ratio = estimate_slowdown(comparisons)
        yield Figure(f"{name}: median latency of B over that of A, {ratio.pairs} pairs", ratio.value or math.nan, "")
        yield Figure(f"{name}: a real comparison takes", median(comparison.seconds for comparison in comparisons), "s")
        limit = (POWER * DRAWS, "expected") if slower else (ALPHA * DRAWS, "allowed")
        yield Figure(
            f"{name}: {'found' if slower else 'false alarms'}",
            count_reported_differences(comparisons),
            f"of {DRAWS}",
            *limit,
        )


def select_comparisons(record: ComparisonRecordings, machine: str, *, slower: bool) -> list[RecordedComparison]:
    return [
        comparison for comparison in record.comparisons if (comparison.machine, comparison.slower) == (machine, slower)
    ]


def estimate_slowdown(comparisons: list[RecordedComparison]) -> Ratio:
    """Estimates the real slowdown of build B from all recorded pairs together."""
    first, second = (
        [pair[side][PRIMARY_METRIC] or math.nan for comparison in comparisons for pair in comparison.pairs]
        for side in (0, 1)
    )
    return estimate_paired_ratio(first, second)


def count_reported_differences(comparisons: list[RecordedComparison]) -> int:
    """Counts the sampled comparisons that report a difference.

    For equal builds, a difference in any metric counts. For a slower build, only a higher median latency does.
    """
    pool, rng = [pair for item in comparisons for pair in item.pairs], Random(1)
    max_pairs = min(
        len(DEFAULT_SEEDS), int(MAX_COMPARISON_SECONDS * len(pool) / sum(item.seconds for item in comparisons))
    )
    count = 0
    for _ in range(DRAWS):
        sample = rng.sample(pool, max_pairs)
        if comparisons[0].slower:
            ratio = estimate_metric_ratios_between_builds(_take_pairs_until_decided(sample))[PRIMARY_METRIC]
            count += ratio.low is not None and ratio.low > 1
        else:  # Equal builds are interchangeable, so each pair may be swapped.
            shuffled = [(b, a) if rng.random() < 0.5 else (a, b) for a, b in sample]
            count += any(
                item.differs
                for item in estimate_metric_ratios_between_builds(_take_pairs_until_decided(shuffled)).values()
            )
    return count


def _take_pairs_until_decided(sample: list[tuple[Metrics, Metrics]]) -> PairedRuns:
    """Returns the first pairs, up to the one after which `compare` would stop."""
    runs: list[tuple[str, RunMetrics]] = []
    pairs = PairedRuns("A", "B", runs)
    for seed, pair in enumerate(sample):
        for side, recorded in zip(COMPARISON_SIDES, pair, strict=True):
            metrics = {name: math.nan if value is None else value for name, value in recorded.items()}
            runs.append((side, RunMetrics(make_run_result(Plan(seed=seed), Outcome.PASS, [""]), metrics)))
        if is_comparison_decided(pairs, {}, DEFAULT_TARGET_DIFFERENCE):
            break
    return pairs


def record_comparisons(count: int) -> None:
    """Records `count` comparisons of each kind. The kinds alternate, so that drift affects them equally."""
    record = ComparisonRecordings(format_heading("comparisons"), [])
    slow = {machine: commit_slower_node(share) for machine, share in SLOWDOWN_BY_MACHINE.items()}
    for number in range(count):
        seeds = range(1 + number * len(DEFAULT_SEEDS), 1 + (number + 1) * len(DEFAULT_SEEDS))
        for machine in SLOWDOWN_BY_MACHINE:
            for slower in (True, False):
                with _background_load(machine), scratch_folder() as out:
                    builds = f"git:{slow[machine]}~1", f"git:{slow[machine]}{'' if slower else '~1'}"
                    plan = Plan(seconds=0.0, rate=0.0, nodes=3, out=str(out))
                    comparison = _run_comparison(ComparisonSpec(plan, *builds, seeds), machine, slower=slower)
                print(
                    f"{_describe_conditions(machine, slower=slower)}, {comparison.seconds:.0f} s: {comparison.message}",
                    file=sys.stderr,
                )
                record.comparisons.append(comparison)
                RECORDINGS_FILE.write_bytes(msgspec.json.encode(record) + b"\n")


def _run_comparison(spec: ComparisonSpec, machine: str, *, slower: bool) -> RecordedComparison:
    started = time.monotonic()
    comparison = compare_builds(spec, SilentProgress())
    seconds = time.monotonic() - started
    plan = msgspec.structs.replace(validate_builds_and_make_run_plan(spec, SilentProgress()), side=COMPARISON_SIDES[0])
    metrics: list[Metrics] = [
        {name: float(f"{value:.5g}") if math.isfinite(value) else None for name, value in measured.metrics.items()}
        for measured in (compute_run_performance_metrics(run, plan) for run in comparison.runs)
    ]
    return RecordedComparison(
        machine, slower, comparison.message, round(seconds), list(zip(metrics[::2], metrics[1::2], strict=True))
    )


@contextmanager
def _background_load(machine: str) -> Iterator[None]:
    """Keeps one core busy during the block, if `machine` is "busy"."""
    with subprocess.Popen([sys.executable, "-c", "while True: pass" if machine == "busy" else ""]) as other:
        try:
            yield
        finally:
            other.kill()


def commit_slower_node(share: float) -> str:
    """Creates a commit, on no branch, whose node has `share` more latency than that of HEAD. Returns its id."""
    with tempfile.TemporaryDirectory() as folder:
        index = {**os.environ, "GIT_INDEX_FILE": f"{folder}/index"}

        def git(*arguments: str, stdin: str = "") -> str:
            process = subprocess.run(
                ["git", "-C", str(ROOT), *arguments], env=index, input=stdin, capture_output=True, text=True, check=True
            )
            return process.stdout.strip()

        server = git("show", "HEAD:raftnode/server.py") + SLOWDOWN_PATCH.replace(
            "SHARE", str(share * NODE_SLOWDOWN_FACTOR)
        )
        changed = git("hash-object", "-w", "--stdin", stdin=server)
        git("read-tree", "HEAD")
        git("update-index", "--cacheinfo", f"100644,{changed},raftnode/server.py")
        return git("commit-tree", git("write-tree"), "-p", "HEAD", "-m", "Answer later")


if __name__ == "__main__":
    main()
