"""What pairs of runs say of two builds: an outcome, one sentence that holds, and a table.

B is judged against A. Only safety decides, and limits that the user sets: the comparison is a violation if B has broken a promise that A
has kept, or if it is shown to be beyond a limit. All intervals together miss the truth in at most one comparison of twenty.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from statistics import fmean
from typing import Literal
from urllib.parse import quote

import msgspec

from splitbrain.harness.analysis.findings import OUTCOMES, broken_guarantees, worst_outcome
from splitbrain.harness.analysis.legacy import is_interrupted, load_stored_findings
from splitbrain.harness.campaigns.compare.intervals import ALPHA, Ratio, estimate_geometric_mean, estimate_paired_ratio
from splitbrain.harness.campaigns.compare.metrics import METRICS, ComparisonMetric, RunMetrics
from splitbrain.harness.reports.templates import render_html_page, render_markdown_document
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.stats import Estimate, fisher_exact_p_value, wilson_interval
from splitbrain.harness.util.text import format_count, join_with_and

PROVED = {"pass", "violation"}
METRIC_KEYS = [figure.key for figure in METRICS]
PRIMARY_METRIC = "p50"  # the figure whose smallest visible difference the sentence tells
LEAST_PAIRS = 8  # fewer may agree by chance
LEAST_SPREAD = 0.025  # of the times of real clusters that are started anew; pairs that agree better do so by chance
MOST_TOLD = 3  # figures that differ, in the sentence
LONGEST_NAME = 40
TENFOLD = 10.0
LEAST_REACH = 1.25  # of the drawing, to both sides of 1
SELDOM = 0.01  # what chance alone does less often is a difference
# A run that answered a smaller share of operations has no figures worth a comparison: such runs are counted.
SILENT = 0.1


class ComparisonRow(msgspec.Struct, frozen=True):
    """One line of the table; `ratio` is B against A, where it means something."""

    name: str
    unit: str
    a: Estimate
    b: Estimate
    ratio: Ratio | None = None


class Comparison(msgspec.Struct, frozen=True):
    """What a comparison came to; `compare --json` prints it."""

    outcome: str
    message: str = msgspec.field(name="sentence")
    a: str
    b: str
    seeds: list[int]
    broken_by_a: list[str]
    broken_by_b: list[str]
    same_schedules: bool
    interrupted: bool
    rows: list[ComparisonRow]
    runs: list[RunResult]
    folder: str
    wall_seconds: float
    rate: float = 0.0  # operations a second during the faults; 0: a quarter of what each build can answer


class Side:
    """The runs of one build, and what they came to."""

    def __init__(self, name: str, samples: Sequence[RunMetrics]) -> None:
        self.name, self.samples, self.runs = name, samples, len(samples)
        records = [sample.record for sample in samples]
        violations = [record for record in records if record.outcome == "violation"]
        self.broken = sorted(
            {promise for record in violations for promise in broken_guarantees(load_stored_findings(record))}
        )
        self.violations = len(violations)
        self.proved = sum(record.outcome in PROVED for record in records)
        self.silent = sum(map(_is_silent, samples))


NewIn = Callable[[RunResult], Sequence[str]]


class PairedRuns(msgspec.Struct, frozen=True):
    """The runs so far, with the names of the builds.

    A campaign has a list of known failures. `new_in` names those of a run that are not in it; then these count against B, whatever A does.
    """

    a: str
    b: str
    runs: Sequence[tuple[str, RunMetrics]]  # "a" or "b", and what was seen
    new_in: NewIn | None = None

    def side(self, which: str) -> list[RunMetrics]:
        return [sample for side, sample in self.runs if side == which]

    @property
    def sides(self) -> tuple[Side, Side]:
        """Both; the sentence calls them by their builds, unless that is the same one, or their names are too long to read."""
        names = ("A", "B") if self.a == self.b or max(len(self.a), len(self.b)) > LONGEST_NAME else (self.a, self.b)
        return Side(names[0], self.side("a")), Side(names[1], self.side("b"))

    @property
    def matched(self) -> list[tuple[RunMetrics, RunMetrics]]:
        """The runs of both sides with the same seed; an interrupted comparison may lack the second of the last pair."""
        by_seed = {sample.record.seed: sample for sample in self.side("b")}
        return [(sample, by_seed[sample.record.seed]) for sample in self.side("a") if sample.record.seed in by_seed]


def analyze_comparison(
    pairs: PairedRuns, folder: Path, limits: Mapping[str, float], rate: float = 0.0, target_difference: float = math.inf
) -> Comparison:
    """The outcome, the sentence and the table; `limits`: by how much each figure may be worse, 0.2 for a fifth; `see`: what was to show."""
    records, (a, b) = [sample.record for _, sample in pairs.runs], pairs.sides
    ratios = estimate_ratios(pairs)
    outcome, sentence = _judged(pairs, ratios, limits, target_difference)
    interrupted = any(map(is_interrupted, records))
    return Comparison(
        outcome=outcome,
        message=f"{sentence}; it was interrupted" if interrupted else sentence,
        a=pairs.a,
        b=pairs.b,
        seeds=list(dict.fromkeys(record.seed for record in records)),
        broken_by_a=a.broken,
        broken_by_b=b.broken,
        same_schedules=all(_schedule(x) == _schedule(y) for x, y in pairs.matched),
        interrupted=interrupted,
        rows=_rows(a, b, ratios),
        runs=records,
        folder=str(folder),
        wall_seconds=round(sum(record.wall_seconds for record in records), 3),
        rate=rate,
    )


def estimate_ratios(pairs: PairedRuns) -> dict[str, Ratio]:
    """Each figure of B against A. They share the chance of a false alarm, and the main one gets most, so that it sees most.

    A sixth of that chance is left over for the early end: a comparison ends sooner if its pairs happen to agree, and its intervals are then a little too narrow.
    """
    matched = [pair for pair in pairs.matched if not any(map(_is_silent, pair))]
    a, b = ([pair[side].metrics for pair in matched] for side in (0, 1))
    real, found = any(sample.record.cluster != "sim" for _, sample in pairs.runs), {}
    for key in METRIC_KEYS:
        wrong = ALPHA / 3 if key == PRIMARY_METRIC else ALPHA / 2 / (len(METRIC_KEYS) - 1)
        least = LEAST_SPREAD if real and key not in {"availability", "written"} else 0.0
        found[key] = estimate_paired_ratio([each[key] for each in a], [each[key] for each in b], wrong, least)
    return found


def is_comparison_decided(pairs: PairedRuns, limits: Mapping[str, float], target_difference: float) -> bool:
    """Whether a difference of size `see` would have shown, and each limit is kept or broken. Whether the builds differ plays no part."""
    if len(pairs.matched) < LEAST_PAIRS:
        return False
    ratios = estimate_ratios(pairs)
    seen = (ratios[PRIMARY_METRIC].min_detectable or math.inf) <= 1 + target_difference
    return seen and None not in _kept(*pairs.sides, ratios, limits).values()


# --- the sentence -----------------------------------------------------------------------------------------------------------


def _judged(pairs: PairedRuns, ratios: Mapping[str, Ratio], limits: Mapping[str, float], see: float) -> tuple[str, str]:
    """The outcome and the sentence."""
    a, b = pairs.sides
    other = [promise for promise in b.broken if promise not in a.broken]
    new = sorted({name for each in b.samples for name in pairs.new_in(each.record)}) if pairs.new_in else other
    kept = _kept(a, b, ratios, limits)
    if not new and (unproved := _unproved(pairs)):
        return unproved
    if new or False in kept.values():
        outcome = "violation"
    else:
        outcome = "inconclusive" if None in kept.values() or (limits and not kept) else "pass"
    differing = sorted(
        (each for each in METRICS if ratios[each.key].differs), key=lambda each: each.key != PRIMARY_METRIC
    )
    verdict, said = _verdict(a, b, ratios, differing), [_safety(a, b, other)]
    if pairs.new_in and b.broken:
        verdict = f"{b.name} has a new failure" if new else verdict
        said.append(f"not marked as known: {', '.join(new)}" if new else f"those of {b.name} are known")
    said += [
        *_differences(a, b, ratios, differing),
        *_limits(kept, limits),
        *_unseen(pairs, ratios[PRIMARY_METRIC], see),
    ]
    return outcome, f"{verdict}: {'; '.join(said)}"


def _differences(a: Side, b: Side, ratios: Mapping[str, Ratio], differing: Sequence[ComparisonMetric]) -> Iterator[str]:
    if a.silent or b.silent:
        runs = format_count(a.runs, "run")
        yield f"{a.name} answered hardly anything in {a.silent} of {runs}, {b.name} in {b.silent} of {b.runs}"
    for figure in differing[:MOST_TOLD]:
        found = ratios[figure.key]
        yield f"{figure.name} is {found.value:.3g} times that of {a.name} [{found.low:.3g}, {found.high:.3g}]"
    if more := differing[MOST_TOLD:]:
        yield f"the table has {format_count(len(more), 'more difference')}"
    else:
        yield "nothing else differs" if differing else "no figure differs"


def _limits(kept: Mapping[str, bool | None], limits: Mapping[str, float]) -> Iterator[str]:
    if beyond := [name for name, held in kept.items() if held is False]:
        yield f"beyond the limit: {join_with_and(beyond)}"
    if undecided := [name for name, held in kept.items() if held is None]:
        yield f"more seeds are needed to decide the limit of {join_with_and(undecided)}"
    lacking = [figure.key for figure in METRICS if figure.key in limits and figure.name not in kept]
    if lacking and (not kept or len(limits) < len(METRIC_KEYS)):  # a limit for all figures asks for none of them
        yield f"no run has a figure for the limit of {join_with_and(lacking)}"


def _unseen(pairs: PairedRuns, found: Ratio, see: float) -> Iterator[str]:
    """What would not have shown, and how much longer it takes until `see` does: half the difference needs four times as many pairs."""
    if found.value and found.pairs < LEAST_PAIRS and not found.differs:
        yield f"the median latency was {found.value:.3g} times that of A, but it takes {LEAST_PAIRS} pairs of runs to tell"
    if found.min_detectable is None or found.pairs < LEAST_PAIRS:
        return
    yield f"a difference of less than {_seen(found)} in the median latency would not show"
    if found.min_detectable > 1 + see and not pairs.new_in:  # a campaign has no such option
        needed = math.ceil(found.pairs * (math.log(found.min_detectable) / math.log1p(see)) ** 2)
        seconds = fmean(max(a.record.wall_seconds, b.record.wall_seconds) for a, b in pairs.matched)
        minutes = format_count(math.ceil(needed * seconds / 60), "minute")
        yield f"{_percent(see)} would show after {needed} pairs of runs, in some {minutes}: --seeds {needed}"


def _verdict(a: Side, b: Side, ratios: Mapping[str, Ratio], differing: Sequence[ComparisonMetric]) -> str:
    """Which of the two is the better one, in a few words."""
    more, less = zip(_chances(a, b, "violations"), _chances(a, b, "silent"), strict=True)
    slower = [((ratios[figure.key].value or 1) < 1) == figure.more_is_better for figure in differing]
    new, gone = set(b.broken) - set(a.broken), set(a.broken) - set(b.broken)
    worse = "is worse" if min(more) < SELDOM or True in slower else "may be worse" if new else ""
    better = "is better" if min(less) < SELDOM or False in slower else "may be better" if gone else ""
    if worse and better:
        return f"{b.name} {worse} in one way and {better} in another"
    alike = "no difference shown" if 0 < ratios[PRIMARY_METRIC].pairs < LEAST_PAIRS else "no difference"
    return f"{b.name} {worse or better}" if worse or better else alike


def _safety(a: Side, b: Side, new: Sequence[str]) -> str:
    """Who has broken promises, in how many runs."""
    in_a, in_b = (f"{side.violations} of {format_count(side.runs, 'run')}" for side in (a, b))
    if not a.broken and not b.broken:
        return f"neither {a.name} nor {b.name} had a violation"
    if not b.broken:
        return f"only {a.name} had violations, in {in_a} ({', '.join(a.broken)})"
    if not a.broken:
        return f"only {b.name} had violations, in {in_b} ({', '.join(b.broken)})"
    if new:
        return f"{b.name} had violations in {in_b} ({', '.join(new)}); {a.name} had other ones ({', '.join(a.broken)})"
    chance, _ = _chances(a, b, "violations")
    often = f", a difference that chance alone makes in {_percent(chance)} of comparisons" if chance < SELDOM else ""
    return f"both had the same violation ({', '.join(b.broken)}), {a.name} in {in_a}, {b.name} in {in_b}{often}"


def _chances(a: Side, b: Side, what: Literal["violations", "silent"]) -> tuple[float, float]:
    """How likely it is that B has so many more of them than A by chance alone; and A than B."""
    hits, tries = (getattr(a, what), getattr(b, what)), (a.runs, b.runs)
    return fisher_exact_p_value(hits, tries), fisher_exact_p_value(hits[::-1], tries[::-1])


def _percent(share: float) -> str:
    return f"{100 * share:.2g} %" if share < 1 else f"{100 * share:.0f} %"


def _unproved(pairs: PairedRuns) -> tuple[str, str] | None:
    """What to say instead of a pass unless more than half of the pairs of runs were conclusive on both sides."""
    a, b = pairs.sides
    for side in (a, b):
        records = [sample.record for sample in side.samples]
        if not side.proved:
            outcome = "infrastructure" if "infrastructure" in [each.outcome for each in records] else "inconclusive"
            why = f": {records[0].reasons[0]}" if records else ""
            return outcome, f"no run of {side.name} was conclusive{why}"
    both = sum({x.record.outcome, y.record.outcome} <= PROVED for x, y in pairs.matched)
    wanted = max(a.runs, b.runs)
    if 2 * both > wanted:
        return None
    only = f"only {both} of {format_count(wanted, 'pair')} of runs were"
    failed = [each.record for each in (*a.samples, *b.samples) if each.record.outcome not in PROVED]
    if not failed:
        return "inconclusive", f"{only} made on both sides: too few to compare"
    return worst_outcome(record.outcome for record in failed), (
        f"{only} conclusive on both sides ({a.proved} of {format_count(a.runs, 'run')} of {a.name}, {b.proved} of {b.runs} of"
        f" {b.name}): too few to compare; one of the reasons: {failed[0].reasons[0]}"
    )


def _kept(a: Side, b: Side, ratios: Mapping[str, Ratio], limits: Mapping[str, float]) -> dict[str, bool | None]:
    """Whether B keeps each limit, None where that is not shown. What no run has, as a failover without a killed leader, has none."""
    found: dict[str, bool | None] = {}
    for figure in (each for each in METRICS if each.key in limits):
        first, second = ({sample.metrics[figure.key] for sample in side.samples} for side in (a, b))
        if not any(value > 0 for value in first | second):
            continue
        if {0} in (first, second):  # no ratio says how much more something is than nothing
            found[figure.name] = (first == {0}) == figure.more_is_better
        else:
            found[figure.name] = _keeps(figure, ratios[figure.key], limits[figure.key])
    if limits and b.silent > a.silent:
        found["runs that answer"] = False if _chances(a, b, "silent")[0] < SELDOM else None
    return found


def _keeps(figure: ComparisonMetric, found: Ratio, limit: float) -> bool | None:
    """Whether a figure is at most so much worse; None where that is not shown either way."""
    if found.low is None or found.high is None:
        return None
    least, most = (1 / found.high, 1 / found.low) if figure.more_is_better else (found.low, found.high)
    return False if least > 1 + limit else True if most <= 1 + limit else None


def _is_silent(sample: RunMetrics) -> bool:
    """Whether a run answered next to nothing, or has no figures at all."""
    return not sample.metrics["availability"] >= SILENT


def _schedule(sample: RunMetrics) -> bytes:
    try:
        return (Path(sample.record.run) / "schedule.json").read_bytes()
    except OSError:
        return b""


# --- the table --------------------------------------------------------------------------------------------------------------


def _rows(a: Side, b: Side, ratios: Mapping[str, Ratio]) -> list[ComparisonRow]:
    rows = [ComparisonRow("runs", "", Estimate(a.runs), Estimate(b.runs))]
    for outcome in OUTCOMES:
        counts = [sum(sample.record.outcome == outcome for sample in side.samples) for side in (a, b)]
        rows.append(
            ComparisonRow(
                outcome, "share of runs", wilson_interval(counts[0], a.runs), wilson_interval(counts[1], b.runs)
            )
        )
    for figure in METRICS:
        first, second = (
            estimate_geometric_mean([sample.metrics[figure.key] for sample in side.samples]) for side in (a, b)
        )
        rows.append(ComparisonRow(figure.name, figure.unit, first, second, ratios[figure.key]))
    return rows


def format_comparison_table(result: Comparison, *, brief: bool = False) -> list[tuple[str, str, str, str, str]]:
    """The table as text, its head first: what, A, B, B against A, and from which difference on it would have been seen.

    `brief`: for a terminal, where only the ratios have room for their intervals.
    """
    table = [("", f"A: {result.a}", f"B: {result.b}", "B / A", "visible from")]
    for row in result.rows:
        name = f"{row.name} ({row.unit})" if row.unit else row.name
        a, b = (_shown(Estimate(each.value) if brief else each) for each in (row.a, row.b))
        table.append((name, a, b, _shown(row.ratio), _seen(row.ratio)))
    return table


def _seen(found: Ratio | None) -> str:
    """From which difference on it would have been seen; with two or three pairs that may be any number."""
    if found is None or found.min_detectable is None:
        return ""
    return _percent(found.min_detectable - 1) if found.min_detectable < TENFOLD else "over tenfold"


def _shown(estimate: Estimate | None) -> str:
    if estimate is None or estimate.value is None:
        return "-"
    if estimate.low is None or estimate.high is None:
        return f"{estimate.value:.4g}"
    return f"{estimate.value:.4g}  [{estimate.low:.4g}, {estimate.high:.4g}]"


def render_comparison_markdown(result: Comparison) -> str:
    """The comparison in Markdown."""
    return render_markdown_document("comparison.markdown", found=result, table=format_comparison_table(result))


def render_comparison_page(result: Comparison, runs: str = "") -> str:
    """The comparison as a page; `runs`: where `splitbrain serve` shows the folders of its runs; "": they lie beside it."""
    drawn = [row for row in result.rows if row.ratio and row.ratio.value]
    ends = [abs(math.log(end)) for row in drawn if row.ratio for end in (row.ratio.low, row.ratio.high) if end]
    reach = min(max([*ends, math.log(LEAST_REACH)]), math.log(TENFOLD))

    def place(factor: float) -> float:
        """Where it stands on a line of 100, in whose middle is 1."""
        return 50 + 50 * max(-1.0, min(1.0, math.log(factor) / reach))

    return render_html_page(
        "comparison.html",
        result.outcome,
        ["serve.css"],
        title=f"{result.a} and {result.b}",
        found=result,
        drawn=drawn,
        place=place,
        reach=math.exp(reach),
        worse={figure.name: not figure.more_is_better for figure in METRICS},
        table=format_comparison_table(result),
        shown=_shown,
        served=bool(runs),
        runs=[(run, f"{runs}{quote(Path(run.run).name)}/report.html") for run in result.runs],
    )
