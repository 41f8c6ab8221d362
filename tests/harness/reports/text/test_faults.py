"""Tests how the targets and the evidence of a fault are formatted."""

from __future__ import annotations

from itertools import permutations

import pytest

from splitbrain.harness.faults.recording.recorded_fault import RecordedFault
from splitbrain.harness.reports.text.faults import format_fault_targets, format_observed_fault_effects


@pytest.mark.parametrize(
    "links, expected_text",
    [
        ([("n3", "n1"), ("n1", "n3"), ("n3", "n2"), ("n2", "n3")], "n3 | n1 n2"),
        ([("n1", "n3"), ("n2", "n3")], "n1 n2 ↛ n3"),
        ([("n3", "n1"), ("n3", "n2")], "n3 ↛ n1 n2"),
        ([("n1", "n3"), ("n3", "n2")], "n1 ↛ n3; n3 ↛ n2"),
        (list(permutations(("n1", "n2", "n3"), 2)), "every link of n1 n2 n3"),
        ([], ""),
    ],
)
def test_partition_is_described_by_its_sides_or_its_links(links: list[tuple[str, str]], expected_text: str) -> None:
    assert format_fault_targets(RecordedFault("f", "partition", "x", "x", resolved={"edges": links})) == expected_text


def test_evidence_has_one_line_per_item() -> None:
    assert format_observed_fault_effects({"packets_dropped": {"n1->n2": 12}, "probe": "blocked", "seen": [1, 2]}) == [
        "packets dropped: n1->n2 12",
        "probe: blocked",
        "seen: 1, 2",
    ]


def test_many_counters_are_summed_and_only_the_largest_are_listed() -> None:
    evidence = {"frames_dropped": {"a>b": 0, "b>a": 1, "c>a": 5, "a>c": 0}}
    assert format_observed_fault_effects(evidence) == ["frames dropped: 6 over 4, most of them c>a 5, b>a 1"]
