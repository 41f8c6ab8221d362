"""Parses the durations that users write in options and in a campaign's file."""

from __future__ import annotations

import re
from contextlib import suppress

import durationpy

from splitbrain.harness.util.errors import UsageError


def parse_duration_seconds(text: str, option: str) -> float:
    """Converts a duration such as 90s, 10m, 1h30m or 1d to seconds. An empty string gives 0.

    Raises `UsageError` if the text is not a positive duration. `option` is the option's name for that error message.
    """
    if not text:
        return 0.0
    with suppress(durationpy.DurationError):
        seconds: float = durationpy.from_str(re.sub(r"\s+(?=[a-z])", "", text.strip())).total_seconds()
        if seconds > 0:
            return seconds
    raise UsageError(f"{option} must be like 90s, 10m or 1h30m, not {text!r}")
