"""Tests that published histories get their labelled verdicts: Porcupine's logs, and an optional external folder."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from splitbrain.checker.budget import Budget
from tests.support.checker import published_histories as published

PORCUPINE_LOGS = Path(__file__).parent / "porcupine"
"""The etcd and key-value logs from Porcupine's tests. The folder includes their MIT licence."""
EXTERNAL_HISTORIES = os.environ.get("SPLITBRAIN_HISTORIES", "")


@pytest.mark.thorough
def test_porcupine_logs_get_their_labelled_verdicts() -> None:
    results = list(published.check_folder(PORCUPINE_LOGS, Budget(seconds=60)))
    assert len(results) == 53
    assert [result for result in results if result.verdict != result.label] == []


def test_every_porcupine_log_is_listed_and_the_licence_is_included() -> None:
    """A log that is missing from `verdicts.csv` would never be checked."""
    listed = {line.split(",")[0] for line in (PORCUPINE_LOGS / "verdicts.csv").read_text().splitlines()[1:]}
    assert listed == {path.name for path in PORCUPINE_LOGS.iterdir()} - {"verdicts.csv", "LICENSE.md"}
    assert "The MIT License" in (PORCUPINE_LOGS / "LICENSE.md").read_text()


@pytest.mark.slow
@pytest.mark.skipif(not EXTERNAL_HISTORIES, reason="SPLITBRAIN_HISTORIES names no folder of labelled histories")
def test_external_histories_get_their_labelled_verdicts() -> None:
    """No verdict may be wrong, and every history without a verdict must have a reason."""
    results = list(published.check_folder(Path(EXTERNAL_HISTORIES), Budget(seconds=60)))
    assert [result for result in results if not result.agrees] == []
    assert all(result.reason for result in results if result.verdict not in {"valid", "invalid"})
    assert sum(result.verdict in {"valid", "invalid"} for result in results) > 0.99 * len(results)
