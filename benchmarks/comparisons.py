"""What `compare` can see: how often it reports a difference between equal builds, and how often it finds a slower one, within four minutes.

It draws comparisons from the pairs of runs in `comparisons.json`. `--make COUNT` records those anew, by real comparisons of equal builds and with one that
answers later, each on a quiet machine and beside a process that keeps one core busy.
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

from benchmarks.figures import ROOT, Figure, heading, scratch, table
from splitbrain.harness.campaigns.compare.intervals import ALPHA, POWER, Ratio, estimate_paired_ratio
from splitbrain.harness.campaigns.compare.metrics import RunMetrics, measure_run
from splitbrain.harness.campaigns.compare.result import (
    PRIMARY_METRIC,
    PairedRuns,
    estimate_ratios,
    is_comparison_decided,
)
from splitbrain.harness.campaigns.compare.run import (
    DEFAULT_SEEDS,
    DEFAULT_TARGET_DIFFERENCE,
    ComparisonSpec,
    compare_builds,
    prepare_comparison_plan,
)
from splitbrain.harness.config.plan import COMPARISON_SIDES, Plan
from splitbrain.harness.runner.run_result import make_run_result
from splitbrain.harness.util.progress import SilentProgress

RECORDED = Path(__file__).with_suffix(".json")
DRAWS = 200
SECONDS = 240.0  # that a comparison may take
SLOWER = {"quiet": 0.05, "busy": 0.1}  # so much longer the slower build takes, on a quiet machine and beside other work
OWN_SHARE = 1.5  # an operation spends a third of its time outside of the node, so the node has to take so much more
# Behind the server's module: the node works on for a share of the time that it took, before each answer leaves.
SLOWNESS = """

_ask, _reply, _came = submit_request, reply_to_client, {}


def submit_request(node, asked, connection):
    token = _ask(node, asked, connection)
    _came[token] = time.monotonic()
    return token


def reply_to_client(node, token, outcome):
    now = time.monotonic()
    until = now + SHARE * min(now - _came.pop(token, now), 0.01)
    while time.monotonic() < until:
        pass
    _reply(node, token, outcome)
"""

Figures = dict[str, float | None]


class Recorded(msgspec.Struct, frozen=True):
    """A real comparison: what it said, how long it took, and the figures of both sides in each pair of runs."""

    machine: str  # quiet or busy
    slower: bool  # whether B is the slower build
    sentence: str
    seconds: float
    pairs: list[tuple[Figures, Figures]]


class Record(msgspec.Struct, frozen=True):
    """The comparisons, and where they were made."""

    heading: str
    comparisons: list[Recorded]


def main() -> None:
    """Prints the figures of what is recorded, after recording it anew if that is asked for."""
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--make", type=int, metavar="COUNT", help="so many real comparisons of each of four kinds")
    if count := options.parse_args().make:
        make(count)
    record = read_record()
    print(record.heading)
    for each in record.comparisons:
        print(f"- {_kind(each.machine, slower=each.slower)}, {each.seconds:.0f} s: {each.sentence}")
    print(f"\n{table([each for machine in SLOWER for each in figures(record, machine)])}")


def read_record() -> Record:
    return msgspec.json.decode(RECORDED.read_bytes(), type=Record)


def _kind(machine: str, *, slower: bool) -> str:
    return f"{machine} machine, {f'{SLOWER[machine]:.0%} slower' if slower else 'equal builds'}"


def figures(record: Record, machine: str) -> Iterator[Figure]:
    """How often comparisons on such a machine report something."""
    for slower in (False, True):
        name, real = _kind(machine, slower=slower), of_kind(record, machine, slower=slower)
        whole = of_all_pairs(real)
        yield Figure(f"{name}: median latency of B over that of A, {whole.pairs} pairs", whole.value or math.nan, "")
        yield Figure(f"{name}: a real comparison takes", median(each.seconds for each in real), "s")
        limit = (POWER * DRAWS, "expected") if slower else (ALPHA * DRAWS, "allowed")
        yield Figure(f"{name}: {'found' if slower else 'false alarms'}", reported(real), f"of {DRAWS}", *limit)


def of_kind(record: Record, machine: str, *, slower: bool) -> list[Recorded]:
    return [each for each in record.comparisons if (each.machine, each.slower) == (machine, slower)]


def of_all_pairs(real: list[Recorded]) -> Ratio:
    """How much slower B really is, as far as all pairs together tell."""
    first, second = (
        [pair[side][PRIMARY_METRIC] or math.nan for each in real for pair in each.pairs] for side in (0, 1)
    )
    return estimate_paired_ratio(first, second)


def reported(real: list[Recorded]) -> int:
    """How many comparisons out of these pairs report a difference: of equal builds in any figure, of a slower one in the median latency."""
    pool, draw = [pair for each in real for pair in each.pairs], Random(1)
    most = min(len(DEFAULT_SEEDS), int(SECONDS * len(pool) / sum(each.seconds for each in real)))
    count = 0
    for _ in range(DRAWS):
        chosen = draw.sample(pool, most)
        if real[0].slower:
            main = estimate_ratios(_until_decided(chosen))[PRIMARY_METRIC]
            count += main.low is not None and main.low > 1
        else:  # equal builds can change their places
            turned = [(b, a) if draw.random() < 0.5 else (a, b) for a, b in chosen]
            count += any(each.differs for each in estimate_ratios(_until_decided(turned)).values())
    return count


def _until_decided(chosen: list[tuple[Figures, Figures]]) -> PairedRuns:
    """As many of them as `compare` would make."""
    runs: list[tuple[str, RunMetrics]] = []
    pairs = PairedRuns("A", "B", runs)
    for seed, pair in enumerate(chosen):
        for side, kept in zip(COMPARISON_SIDES, pair, strict=True):
            known = {name: math.nan if value is None else value for name, value in kept.items()}
            runs.append((side, RunMetrics(make_run_result(Plan(seed=seed), "pass", [""]), known)))
        if is_comparison_decided(pairs, {}, DEFAULT_TARGET_DIFFERENCE):
            break
    return pairs


def make(count: int) -> None:
    """Records so many comparisons of each kind, in turns."""
    record = Record(heading("comparisons"), [])
    slow = {machine: slowed(share) for machine, share in SLOWER.items()}
    for number in range(count):
        seeds = range(1 + number * len(DEFAULT_SEEDS), 1 + (number + 1) * len(DEFAULT_SEEDS))
        for machine in SLOWER:
            for slower in (True, False):
                with _beside(machine), scratch() as out:
                    builds = f"git:{slow[machine]}~1", f"git:{slow[machine]}{'' if slower else '~1'}"
                    plan = Plan(seconds=0.0, rate=0.0, nodes=3, out=str(out))
                    made = _compared(ComparisonSpec(plan, *builds, seeds), machine, slower=slower)
                print(f"{_kind(machine, slower=slower)}, {made.seconds:.0f} s: {made.sentence}", file=sys.stderr)
                record.comparisons.append(made)
                RECORDED.write_bytes(msgspec.json.encode(record) + b"\n")


def _compared(question: ComparisonSpec, machine: str, *, slower: bool) -> Recorded:
    began = time.monotonic()
    found = compare_builds(question, SilentProgress())
    seconds, plan = (
        time.monotonic() - began,
        msgspec.structs.replace(prepare_comparison_plan(question, SilentProgress()), side=COMPARISON_SIDES[0]),
    )
    kept: list[Figures] = [
        {name: float(f"{value:.5g}") if math.isfinite(value) else None for name, value in each.metrics.items()}
        for each in (measure_run(run, plan) for run in found.runs)
    ]
    return Recorded(machine, slower, found.message, round(seconds), list(zip(kept[::2], kept[1::2], strict=True)))


@contextmanager
def _beside(machine: str) -> Iterator[None]:
    """Keeps one core busy meanwhile, if the machine is to be a busy one."""
    with subprocess.Popen([sys.executable, "-c", "while True: pass" if machine == "busy" else ""]) as other:
        try:
            yield
        finally:
            other.kill()


def slowed(share: float) -> str:
    """A commit of this revision whose node takes so much longer to answer; it is in no branch."""
    with tempfile.TemporaryDirectory() as folder:
        index = {**os.environ, "GIT_INDEX_FILE": f"{folder}/index"}

        def git(*words: str, given: str = "") -> str:
            done = subprocess.run(
                ["git", "-C", str(ROOT), *words], env=index, input=given, capture_output=True, text=True, check=True
            )
            return done.stdout.strip()

        server = git("show", "HEAD:raftnode/server.py") + SLOWNESS.replace("SHARE", str(share * OWN_SHARE))
        changed = git("hash-object", "-w", "--stdin", given=server)
        git("read-tree", "HEAD")
        git("update-index", "--cacheinfo", f"100644,{changed},raftnode/server.py")
        return git("commit-tree", git("write-tree"), "-p", "HEAD", "-m", "Answer later")


if __name__ == "__main__":
    main()
