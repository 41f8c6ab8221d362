"""Tests that a history gets the same verdict as a table of operations, as a table of events, and as a stream."""

from __future__ import annotations

import csv
import io
import json
from collections.abc import Hashable
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.checker import HistoryError, ModelError
from splitbrain.checker.file_check import check_file
from splitbrain.checker.formats.edn import to_edn
from splitbrain.checker.formats.history_loader import load
from splitbrain.checker.history import freeze
from tests.support.sampling import scaled_count

NONE, NUMBER, FLAG = st.none(), st.integers(0, 2), st.booleans()
# For each model and function: a strategy for the argument and one for the result.
CALLS: dict[str, dict[str, tuple[st.SearchStrategy[Any], st.SearchStrategy[Any]]]] = {
    "cas-register": {
        "read": (NONE, NONE | NUMBER),
        "write": (NUMBER, NONE | NUMBER | FLAG),
        "cas": (st.lists(NUMBER, min_size=2, max_size=2), NONE | FLAG),
    },
    "counter": {"read": (NONE, NUMBER), "increment": (NUMBER, NONE | NUMBER)},
    "mutex": {"lock": (NONE, NONE | FLAG), "unlock": (NONE, NONE | FLAG)},
    "queue": {"enqueue": (NUMBER, NONE | FLAG), "dequeue": (NONE, NONE | NUMBER)},
}


class Call(NamedTuple):
    client: int
    op: str
    key: str
    value: Any
    result: Any
    status: str
    start: int
    end: int
    tag: str | None


@st.composite
def histories(draw: st.DrawFn) -> tuple[str, list[Call]]:
    """Draws a model and calls with distinct times. A client may continue after any outcome."""
    model = draw(st.sampled_from(sorted(CALLS)))
    clients = draw(st.lists(st.integers(0, 2), min_size=1, max_size=6))
    times: dict[int, list[int]] = {client: [] for client in clients}
    for time, client in enumerate(draw(st.permutations(clients * 2)), 1):
        times[client].append(time)
    tag = draw(st.sampled_from([None, "a"]))
    calls = []
    for client in clients:
        f = draw(st.sampled_from(sorted(CALLS[model])))
        value, result = (draw(strategy) for strategy in CALLS[model][f])
        status = draw(st.sampled_from(["ok", "ok", "ok", "fail", "info"]))
        start, end = times[client].pop(0), times[client].pop(0)
        key = draw(st.sampled_from("xxy"))
        calls.append(Call(client, f, key, value, result, status, start, end, tag))
    return model, calls


def to_events(calls: list[Call], *, result_field: bool = False) -> list[dict[str, Any]]:
    events = []
    for call in calls:
        common = {"process": call.client, "f": call.op, "key": call.key}
        if result_field:
            response = {"value": call.value, "result": call.result}
        else:
            response = {"value": call.result}
        events.append({**common, "type": "invoke", "time": call.start, "value": call.value, "tag": call.tag})
        events.append({**common, "type": call.status, "time": call.end, **response})
    return sorted(events, key=lambda event: event["time"])


def as_csv(rows: list[dict[str, Any]]) -> str:
    text = io.StringIO()
    writer = csv.DictWriter(text, dict.fromkeys(name for row in rows for name in row))
    writer.writeheader()
    writer.writerows(rows)
    return text.getvalue()


def as_json_lines(rows: list[dict[str, Any]]) -> str:
    return "".join(f"{json.dumps(row)}\n" for row in rows)


def as_edn(events: list[dict[str, Any]]) -> str:
    return "".join(to_edn({f":{name}": value for name, value in event.items()}) + "\n" for event in events)


def load_and_check(path: Path, model: str | None) -> Hashable:
    """Returns the parsed operations with the verdict and the ignored items, or with the type of the error."""
    operations = freeze([(op.process, op.f, op.key, op.value, op.type, op.result, op.fields) for op in load(path)])
    try:
        verdict = check_file(path, model, workers=1)
    except (HistoryError, ModelError) as error:
        return operations, type(error)
    ignored = frozenset((record.kind, record.name, record.count) for record in verdict.ignored)
    return operations, verdict.verdict, verdict.model, ignored


@settings(max_examples=scaled_count(40))
@given(history=histories(), guess_model=st.booleans())
def test_tables_and_event_streams_with_the_same_content_get_the_same_verdict(
    tmp_path_factory: pytest.TempPathFactory, history: tuple[str, list[Call]], *, guess_model: bool
) -> None:
    model, calls = history
    rows = [call._asdict() for call in calls]
    texts = {
        "events.jsonl": as_json_lines(to_events(calls)),
        "events.edn": as_edn(to_events(calls)),
        "events.csv": as_csv(to_events(calls)),
        "events-with-result.jsonl": as_json_lines(to_events(calls, result_field=True)),
        "events-with-result.csv": as_csv(to_events(calls, result_field=True)),
        "operations.jsonl": as_json_lines(rows),
        "operations.csv": as_csv(rows),
    }
    folder = tmp_path_factory.mktemp("history")
    model_name: str | None = model
    if guess_model:
        model_name = None
    outcomes = {}
    for name, text in texts.items():
        (folder / name).write_text(text)
        outcomes[name] = load_and_check(folder / name, model_name)
    assert outcomes == dict.fromkeys(texts, outcomes["events.jsonl"])


def test_events_accept_the_same_status_words_and_capitalization_as_tables(tmp_path: Path) -> None:
    events = [
        {"process": 0, "type": "call", "f": "Write", "value": 1, "time": 1},
        {"process": 0, "type": "timeout", "f": "Write", "time": 2},
        {"process": 1, "type": "call", "f": "Read", "time": 3},
        {"process": 1, "type": "return", "f": "Read", "value": 1, "time": 4},
        {"process": 1, "type": "call", "f": "Read", "time": 5},
        {"process": 1, "type": "return", "f": "Read", "time": 2**63 - 1},
    ]
    for text in (as_json_lines(events), as_csv(events)):
        (tmp_path / "history").write_text(text)
        assert [op.type for op in load(tmp_path / "history")] == ["info", "ok", "info"]
        assert check_file(tmp_path / "history").verdict == "valid"
