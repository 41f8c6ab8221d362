"""Published histories have the verdicts that their labels say: Porcupine's, which are kept here, and those of a given folder."""

from __future__ import annotations

import os
from pathlib import Path

import published
import pytest

from splitbrain.checker.budget import Budget

KEPT = Path(__file__).parent / "porcupine"
"""The etcd and key-value logs of Porcupine's tests (MIT; its licence lies beside them)."""
GIVEN = os.environ.get("SPLITBRAIN_HISTORIES", "")


@pytest.mark.thorough("checker")
def test_the_logs_of_porcupine_have_their_verdicts() -> None:
    """The Porcupine etcd logs (MIT, with attribution, kept in tests) run in CI."""
    found = list(published.check_folder(KEPT, Budget(seconds=60)))
    assert len(found) == 53
    assert [each for each in found if each.verdict != each.label] == []


def test_each_kept_log_is_listed_with_its_licence_beside_it() -> None:
    """A log that nobody lists would prove nothing."""
    listed = {line.split(",")[0] for line in (KEPT / "verdicts.csv").read_text().splitlines()[1:]}
    assert listed == {path.name for path in KEPT.iterdir()} - {"verdicts.csv", "LICENSE.md"}
    assert "The MIT License" in (KEPT / "LICENSE.md").read_text()


@pytest.mark.slow
@pytest.mark.skipif(not GIVEN, reason="SPLITBRAIN_HISTORIES names no folder of labelled histories")
def test_the_histories_of_a_given_folder_have_their_verdicts() -> None:
    """No verdict is wrong, and unknown ones are listed with their reason."""
    found = list(published.check_folder(Path(GIVEN), Budget(seconds=60)))
    assert [each for each in found if not each.agrees] == []
    assert all(each.reason for each in found if each.verdict not in {"valid", "invalid"})
    assert sum(each.verdict in {"valid", "invalid"} for each in found) > 0.99 * len(found)
