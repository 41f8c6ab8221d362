"""Formats the results of the repositories: a line for each, and a table of all."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from statistics import median

from benchmarks.guilty_commits.nights import Result
from benchmarks.guilty_commits.repositories import Trap
from benchmarks.guilty_commits.verdicts import Verdict
from splitbrain.harness.util.stats import wilson_interval

COLUMNS = (
    "repositories",
    "solved within ten minutes",
    "only confirmed as a rise",
    "an innocent commit in an answer",
    "in any headline",
    "median runs",
    "median night",
)


def format_progress(result: Result) -> str:
    case = ", ".join([f"{result.bug} in {result.percent} %", *result.traps])
    line = f"seed {result.seed} ({case}): {result.verdict} after {result.runs} runs and {result.seconds:.0f} s"
    line += "".join(f"; WRONG HEADLINE: {each}" for each in result.wrong_headlines)
    if result.verdict == Verdict.SOLVED:
        return line
    for answer in result.answers:
        subjects = " or ".join(repr(suspect.subject) for suspect in answer.suspects)
        line += f"; {answer.state}: {subjects if answer.state == 'found' else answer.reason or answer.signature}"
    return line


def format_table(results: Sequence[Result]) -> str:
    rows = {
        "all": list(results),
        **{str(trap): [result for result in results if trap in result.traps] for trap in Trap},
        "bug in less than half of the runs": [result for result in results if result.percent < 50],
    }
    lines = [f"| {' | '.join(COLUMNS)} |", f"|{'---|' * len(COLUMNS)}"]
    for name, row in rows.items():
        if row:
            verdicts = Counter(each.verdict for each in row)
            headlines = sum(bool(each.wrong_headlines) for each in row)
            counts = verdicts[Verdict.SOLVED], verdicts[Verdict.RISE], verdicts[Verdict.WRONG], headlines
            shares = " | ".join(_format_share(count, len(row)) for count in counts)
            runs, seconds = median(each.runs for each in row), median(each.seconds for each in row)
            lines.append(f"| {name} | {shares} | {runs:.0f} | {seconds:.0f} s |")
    return "\n".join([*lines, "", "The brackets hold 95 % Wilson intervals. Runs are those of the bisections."])


def _format_share(count: int, total: int) -> str:
    interval = wilson_interval(count, total)
    return f"{count} of {total} [{100 * (interval.low or 0):.0f}, {100 * (interval.high or 0):.0f} %]"
