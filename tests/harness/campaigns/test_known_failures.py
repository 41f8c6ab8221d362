"""Tests reading and updating known.toml, the list of known failures."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from splitbrain.harness.campaigns.campaign import run_campaign
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.jobs import run_job
from splitbrain.harness.campaigns.known_failures import (
    KnownFailure,
    TriageStatus,
    lookup_failure_triage_status,
    read_known_failures,
    write_known_failures,
)
from splitbrain.harness.commands import triage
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
    write_known_failures(file, [KnownFailure(quoted, status=FIXED), KnownFailure("third")])
    statuses = {entry.signature: entry.status for entry in read_known_failures(file)}
    assert statuses == {quoted: FIXED, "other": KNOWN, "third": KNOWN}
    for status in (KNOWN, FIXED, KNOWN):
        write_known_failures(file, [KnownFailure("other", status=status), KnownFailure(quoted, status=status)])
        assert [entry.status for entry in read_known_failures(file)] == [status, status, KNOWN]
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
    write_known_failures(file, [KnownFailure("b")])
    assert [entry.signature for entry in read_known_failures(file)] == ["a", "b"]


def test_new_entry_replaces_only_the_signatures_and_builds_that_it_covers(tmp_path: Path) -> None:
    """A group's main signature can change over time, and a planted bug says nothing about the correct build."""
    file = tmp_path / "known.toml"

    def read_status(signature: str, build: str) -> TriageStatus | None:
        return lookup_failure_triage_status(read_known_failures(file), signature, build)

    entries = [KnownFailure("a", also=("b",), status=FIXED), KnownFailure("c", status=FIXED), KnownFailure("other")]
    write_known_failures(file, entries)
    write_known_failures(file, [KnownFailure("a", planted=("bug:x",))])
    assert [read_status("a", build) for build in ("current", "bug:x")] == [FIXED, KNOWN]

    write_known_failures(file, [KnownFailure("b", also=("c",))])
    assert [entry.signature for entry in read_known_failures(file)] == ["b", "a", "other", "a"]
    assert [read_status(signature, "current") for signature in ("a", "b", "c", "other")] == [FIXED, KNOWN, KNOWN, KNOWN]

    write_known_failures(file, [KnownFailure("a", planted=("bug:x", "bug:y"))])
    write_known_failures(file, [KnownFailure("a", planted=("bug:x",))])
    assert [read_status("a", build) for build in ("bug:x", "bug:y", "bug:z")] == [KNOWN, KNOWN, FIXED]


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
    triage.list_or_mark_campaign_failures("x", results=str(tmp_path))
    assert capsys.readouterr().err.count("did you mean") == len(typos)
