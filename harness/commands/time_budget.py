"""Parses the time limit that `run` and `shrink` accept in their option `--budget`."""

from __future__ import annotations

import math

from splitbrain.harness.util.durations import parse_duration_seconds
from splitbrain.harness.util.errors import UsageError


def parse_budget_seconds(text: str | None) -> float | None:
    """Converts the value of --budget, such as "90" or "10m", to seconds.

    Raises `UsageError` unless the text is a positive number or duration.
    """
    if text is None:
        return None
    try:
        seconds = float(text)
    except ValueError:
        seconds = parse_duration_seconds(text, "--budget")
    if not 0 < seconds < math.inf:
        raise UsageError(f"--budget must be a number of seconds above 0, or like 10m or 6h, not {text!r}")
    return seconds
