"""Tests that the ways in which the model `watch` saves time and memory do not show in its verdicts."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from benchmarks.revision_histories import Event, WatchedKeys, iter_events
from splitbrain.checker import History, HistoryError, check, make_model
from tests.support.sampling import seeds


def generate_damaged_events(seed: int) -> list[Event]:
    rng = Random(seed)
    events = list(iter_events(WatchedKeys(), 50, 3, 0.05, seed))
    results = [event["value"] for event in events if event["f"] == "watch" and event["type"] == "ok"]
    batch = rng.choice([result["events"] for result in results if result["events"]])
    position = rng.randrange(len(batch))
    revision, key, value = change = batch[position]
    progress = {"progress": revision + rng.randint(-2, 1)}
    replacements: list[list[Any]] = [[], [change, change], [progress], [progress, change], [change, progress]]
    replacements += [[[revision + 1, key, value]], [[revision, "other", value]], [[revision, key, -1]], [change]]
    batch[position : position + 1] = rng.choice(replacements)
    return events


def test_comparing_whole_streams_changes_no_verdict(monkeypatch: pytest.MonkeyPatch) -> None:
    histories = [History.from_events(generate_damaged_events(seed)) for seed in seeds(100)]
    verdicts = [check(history, make_model("watch")) for history in histories]
    assert {verdict.verdict for verdict in verdicts} >= {"valid", "invalid"}
    monkeypatch.setattr("splitbrain.checker.watches.stream_check._is_slice_of_log", lambda *_: False)
    for history, verdict in zip(histories, verdicts, strict=True):
        assert check(history, make_model("watch")).anomalies == verdict.anomalies
        assert all(op["result"]["events"] for op in verdict.core if op["f"] == "watch")


@pytest.mark.parametrize(
    "fields, problem",
    [
        ({"f": "write", "key": 7, "value": 1}, "must be a string"),
        ({"f": "write", "key": "a"}, "needs a value"),
        ({"f": "watch", "key": "a", "value": {"stream": 1}}, "must be an object"),
    ],
)
def test_malformed_operations_are_found_in_columns(fields: Event, problem: str) -> None:
    events = [*iter_events(WatchedKeys(), 20), *({"process": 0, "type": kind, **fields} for kind in ("invoke", "ok"))]
    with pytest.raises(HistoryError, match=f"line 41: .*{problem}"):
        check(History.of_columns(History.from_events(events).columns), make_model("watch"))
