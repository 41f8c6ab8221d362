"""Formats benchmark results as a table of measured values, reference values and their ratios.

A benchmark only prints its figures, and never decides whether they are good enough. Each table starts with the machine,
the revision and the time of the measurement, because figures cannot be compared without them.
"""

from __future__ import annotations

import datetime as dt
import os
import platform
import re
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import msgspec

from splitbrain.harness.util.stats import Estimate

ROOT = Path(__file__).resolve().parents[1]
GIBIBYTE = 2**30


class Figure(msgspec.Struct, frozen=True):
    """One row of a benchmark's table."""

    name: str
    value: float
    unit: str
    reference: float | None = None
    reference_name: str = ""  # The reference is another store or a limit of the machine, measured in the same run.


def format_table(figures: Sequence[Figure]) -> str:
    """Returns the figures as a Markdown table."""
    lines = ["| figure | measured | compared with | ratio |", "|---|---|---|---|"]
    for figure in figures:
        reference, ratio = "", ""
        if figure.reference is not None:
            reference = f"{_format_number(figure.reference)} {figure.unit} ({figure.reference_name})"
            ratio = _format_number(figure.value / figure.reference)
        lines.append(f"| {figure.name} | {_format_number(figure.value)} {figure.unit} | {reference} | {ratio} |")
    return "\n".join(lines)


def _format_number(value: float) -> str:
    """Rounds to three significant digits, because a single measurement is not more precise."""
    if abs(value) >= 100:
        return f"{value:.0f}"
    return f"{value:.3g}"


@contextmanager
def scratch_folder() -> Iterator[Path]:
    """Creates a temporary folder on the disk that runs write to, and removes it afterwards."""
    results = ROOT / "results"
    results.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="benchmark-", dir=results) as name:
        yield Path(name)


def format_heading(name: str) -> str:
    """Returns a heading that describes the machine. Call it first, since it includes the load average."""
    now = dt.datetime.now(dt.UTC).strftime("%Y-%m-%d %H:%M")
    cpu = re.search(r"(?m)^model name\s*: (.*)$", Path("/proc/cpuinfo").read_text(encoding="utf-8"))
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / GIBIBYTE
    details = [
        f"{os.cpu_count()} cores ({cpu[1] if cpu else platform.machine()})",
        f"{memory:.0f} GiB",
        f"Linux {platform.release()}",
        f"Python {platform.python_version()}",
        f"load average before {os.getloadavg()[0]:.1f}",
    ]
    return f"### {name}\n\n{now} UTC, revision {describe_revision()}; {', '.join(details)}.\n"


def describe_revision() -> str:
    """Returns the short id of the current commit, and notes uncommitted changes."""
    git = ["git", "-C", str(ROOT)]
    revision = subprocess.run([*git, "rev-parse", "--short", "HEAD"], capture_output=True, text=True, check=False)
    changes = subprocess.run([*git, "status", "--porcelain"], capture_output=True, text=True, check=False)
    if revision.returncode != 0:
        return "unknown"
    return revision.stdout.strip() + (" with changes" if changes.stdout.strip() else "")


def format_failure_rate(rate: Estimate) -> str:
    """Formats a rate with its confidence interval, for example "25 % [11, 47]"."""
    if rate.value is None or rate.low is None or rate.high is None:
        return "-"
    value, low, high = (
        f"{100 * share:.0f}" if share > 0.1 else f"{100 * share:.2g}" for share in (rate.value, rate.low, rate.high)
    )
    return f"{value} % [{low}, {high}]"
