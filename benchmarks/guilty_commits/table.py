"""Formats the results of the repositories: a line for each, and a table of all."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median

from benchmarks.guilty_commits.nights import Result
from benchmarks.guilty_commits.repositories import Trap
from benchmarks.guilty_commits.verdicts import Verdict
from splitbrain.harness.util.stats import wilson_interval


def format_progress(result: Result) -> str:
    case = ", ".join([f"{result.bug} in {result.percent} %", *result.traps])
    line = f"seed {result.seed} ({case}): {result.verdict} after {result.runs} runs and {result.seconds:.0f} s"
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
    lines = [
        "| repositories | solved within ten minutes | an innocent commit named | median runs | median night |",
        "|---|---|---|---|---|",
    ]
    for name, row in rows.items():
        if row:
            shares = f"{_format_share(row, Verdict.SOLVED)} | {_format_share(row, Verdict.WRONG)}"
            runs, seconds = median(each.runs for each in row), median(each.seconds for each in row)
            lines.append(f"| {name} | {shares} | {runs:.0f} | {seconds:.0f} s |")
    return "\n".join([*lines, "", "The brackets hold 95 % Wilson intervals. Runs are those of the bisections."])


def _format_share(results: Sequence[Result], verdict: Verdict) -> str:
    count = sum(result.verdict == verdict for result in results)
    interval = wilson_interval(count, len(results))
    return f"{count} of {len(results)} [{100 * (interval.low or 0):.0f}, {100 * (interval.high or 0):.0f} %]"
