"""Reads the compare.json of any release."""

from __future__ import annotations

from pathlib import Path

from splitbrain.harness.campaigns.compare.comparison_result import COMPARISON_VERSION, Comparison
from splitbrain.harness.migrations.decoding import decode_versioned
from splitbrain.harness.migrations.nights import upgrade_comparison


def read_comparison(path: Path) -> Comparison:
    """Raises one of `JSON_READ_ERRORS`."""
    return decode_versioned(path.read_bytes(), Comparison, COMPARISON_VERSION, upgrade_comparison)
