"""Parses the time limit that `run` and `shrink` accept in their option `--budget`."""

from __future__ import annotations

import math

from splitbrain.harness.campaigns.config import parse_duration_seconds
from splitbrain.harness.util.errors import UsageError


def parse_budget_seconds(text: str | None) -> float | None:
    """Accepts a number of seconds, or a duration such as 10m.

    Raises `UsageError` if the text is neither, or is not above zero.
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
