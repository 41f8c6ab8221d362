"""Tests which updates the adapter check sends."""

from unittest.mock import Mock

import pytest

from splitbrain.harness.adapter_check.sample_updates import set_up_keys_for_test_updates


@pytest.mark.parametrize(
    "skipped, sent",
    [
        ([], ["expiry-increment", "expiry-put-if-absent"]),
        (["add"], ["expiry-put-if-absent"]),
        (["delete:timed"], ["expiry-increment"]),
    ],
)
def test_skipped_requests_are_sent_neither_as_variants_nor_to_undo_others(skipped: list[str], sent: list[str]) -> None:
    fixture = Mock(skipped_requests=skipped, new_value=lambda: 7, read_as_witness=lambda reads: [None] * len(reads))
    collector = Mock(has_finding_for=lambda *_: False)
    updates = set_up_keys_for_test_updates(fixture, collector, ["expiry-increment", "expiry-put-if-absent"])
    assert [update.probe.f for update in updates] == sent
