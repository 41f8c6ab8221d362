"""Tests reading and updating known.toml, the list of known failures."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from splitbrain.harness.campaigns.campaign import run_campaign
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.jobs import run_job
from splitbrain.harness.campaigns.known_failures import read_known_failures, write_known_failures
from splitbrain.harness.commands import triage
from splitbrain.harness.commands.declarations.triage import TriageArgs
from splitbrain.harness.diagnosis.marks import KnownFailure, TriageStatus
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.fake_campaign import FakeRunner
from tests.support.harness.inline_pool import InlinePool

KNOWN, FIXED = TriageStatus.KNOWN, TriageStatus.FIXED


def test_updating_entries_preserves_comments_and_special_characters(tmp_path: Path) -> None:
    file, quoted = tmp_path / "known.toml", 'a "b" … \\ c'
    write_known_failures(file, [KnownFailure(quoted, note="first"), KnownFailure("other")])
    other_entry = '[[failure]]\nsignature = "other"'
    file.write_text(file.read_text().replace(other_entry, f"# a comment\n{other_entry}"))
    write_known_failures(file, [KnownFailure(quoted, status=FIXED), KnownFailure("other"), KnownFailure("third")])
    statuses = {entry.signature: entry.status for entry in read_known_failures(file)}
    assert statuses == {quoted: FIXED, "other": KNOWN, "third": KNOWN}
    for status in (KNOWN, FIXED, KNOWN):
        write_known_failures(file, [KnownFailure(quoted, status=status), KnownFailure("other", status=status)])
        assert [entry.status for entry in read_known_failures(file)] == [status, status]
    assert f"# a comment\n{other_entry}" in file.read_text()


def test_invalid_file_is_rejected_and_not_overwritten(tmp_path: Path) -> None:
    file = tmp_path / "known.toml"
    file.write_text("[[failure]]\nsignatur = 1")
    with pytest.raises(UsageError, match="is not a list of known failures"):
        read_known_failures(file)
    with pytest.raises(UsageError, match="is not a list of known failures"):
        write_known_failures(file, [KnownFailure("other")])
    assert file.read_text() == "[[failure]]\nsignatur = 1"


def test_file_may_start_with_the_byte_order_mark_that_windows_editors_write(tmp_path: Path) -> None:
    file = tmp_path / "known.toml"
    file.write_text('[[failure]]\nsignature = "a"\n', encoding="utf-8-sig")
    write_known_failures(file, [KnownFailure("a"), KnownFailure("b")])
    assert [entry.signature for entry in read_known_failures(file)] == ["a", "b"]


def test_rewritten_entry_keeps_its_comments(tmp_path: Path) -> None:
    file = tmp_path / "known.toml"
    file.write_text('[[failure]]\nsignature = "exit/# died"  # Ann\'s\n')
    write_known_failures(file, [KnownFailure("a")])
    assert file.read_text().startswith('[[failure]]\nsignature = "a"  # Ann\'s\n')


@pytest.mark.parametrize(
    "line, message",
    [
        ('settings = ["sync"]', "NAME=VALUE"),
        ('faults = "power"', "Expected `array`"),
        ("fault = []", "unknown field"),
        ('status = "fixd"', "or .fixed., not 'fixd' .in `status` of entry 1"),
    ],
)
def test_malformed_conditions_are_rejected(tmp_path: Path, line: str, message: str) -> None:
    (tmp_path / "known.toml").write_text(f'[[failure]]\nsignature = "a"\n{line}\n')
    with pytest.raises(UsageError, match=message):
        read_known_failures(tmp_path / "known.toml")


def test_campaign_and_triage_suggest_corrections_for_misspelled_signatures(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    messages: list[str] = []

    class RecordingProgress(SilentProgress):
        def print_message(self, message: str) -> None:
            messages.append(message)

    typos = {"my_store: stale-raed": "stale-read", "stale-read/folower": "follower", "vote-quorun": "vote-quorum"}
    valid = ("etcd: stale-read/follower", "vote-quorum/one-half", "liveness/election", "exit", "assertion/n# was alive")
    entries = [f'[[failure]]\nsignature = "{signature}"\n' for signature in (*typos, *valid)]
    (tmp_path / "known.toml").write_text("".join(entries))
    pool = InlinePool(partial(run_job, runner=FakeRunner()))
    run_campaign(Campaign("x", (Matrix(seeds="1"),)), tmp_path / "x.toml", tmp_path, RecordingProgress(), pool=pool)
    warnings = [message for message in messages if "signature" in message]
    assert len(warnings) == len(typos)
    for typo, correction in typos.items():
        assert any(repr(typo) in warning and f"mean {correction}?" in warning for warning in warnings)
    triage.list_or_mark_campaign_failures(TriageArgs("x", results=str(tmp_path)))
    assert capsys.readouterr().err.count("did you mean") == len(typos)
