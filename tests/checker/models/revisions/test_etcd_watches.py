"""Tests `check` on the folders of etcd's robustness tests that have a `watch.json`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from splitbrain.checker import HistoryError
from splitbrain.checker.file_check import check_file

Record = dict[str, Any]


def put(key: str, value: str, lease: int = 0) -> Record:
    return {"Type": "put-operation", "Put": {"Key": key, "Value": {"Value": value}, "LeaseID": lease}}


def transaction(
    steps: list[Record], revision: int | None, results: list[Record] | None = None
) -> tuple[Record, Record]:
    request = {"Type": "txn", "Txn": {"OperationsOnSuccess": steps}}
    if revision is None:
        return request, {"Error": "context deadline exceeded"}
    return request, {"Txn": {"Results": results or [{} for _ in steps]}, "Revision": revision}


def event(revision: int, key: str, value: str | None, **fields: Any) -> Record:
    if value is None:
        return {"Type": "delete-operation", "Key": key, "Value": {}, "Revision": revision, **fields}
    return {"Type": "put-operation", "Key": key, "Value": {"Value": value}, "Revision": revision, **fields}


DELETE_A = {"Type": "delete-operation", "Delete": {"Key": "/a"}}
REQUESTS = [
    transaction([put("/a", "1")], 2),
    transaction([put("/a", "2"), put("/b", "x" * 30)], 3),
    transaction([DELETE_A], 4, [{"Deleted": 1}]),
    transaction([DELETE_A], 4),
    transaction([put("/c", "4")], None),
    ({"Type": "leaseGrant", "LeaseGrant": {"LeaseID": 7}}, {"LeaseGrant": {}, "Revision": 5}),
    transaction([put("/d", "5", lease=7)], 6),
    ({"Type": "leaseRevoke", "LeaseRevoke": {"LeaseID": 7}}, {"LeaseRevoke": {}, "Revision": 7}),
]
A1 = event(2, "/a", "1", IsCreate=True)
A2 = event(3, "/a", "2", PrevValue={"Value": {"Value": "1"}, "ModRevision": 2, "Version": 1})
B = event(3, "/b", "x" * 30, IsCreate=True)
A3, C = event(4, "/a", None), event(5, "/c", "4", IsCreate=True)
D1, D2 = event(6, "/d", "5", IsCreate=True), event(7, "/d", None)


def watch(*responses: list[Record] | int, start: int = 1, key: str = "/") -> Record:
    """Returns a watch. A response is a list of events, or the revision of a progress notification."""
    records = [
        {"IsProgressNotify": True, "Revision": response} if isinstance(response, int) else {"Events": response}
        for response in responses
    ]
    request = {"Key": key, "Revision": start, "WithPrefix": key == "/", "WithProgressNotify": True, "WithPrevKV": True}
    return {"Request": request, "Responses": [{**record, "Time": 1000} for record in records]}


def write_report(folder: Path, *watches: Record) -> Path:
    operations = [
        {"ClientId": 1, "Input": request, "Call": 10 * index, "Output": response, "Return": 10 * index + 5}
        for index, (request, response) in enumerate(REQUESTS)
    ]
    for name, records in (("client-1/operations.json", operations), ("client-2/watch.json", watches)):
        (folder / name).parent.mkdir()
        (folder / name).write_text("".join(json.dumps(record, indent=2) + "\n" for record in records))
    return folder


def test_correct_watches_are_valid(tmp_path: Path) -> None:
    compacted = {"Request": watch()["Request"], "Responses": [{"Revision": 7, "Error": "has been compacted"}]}
    watches = [
        watch([A1, A2, B], 3, [A3], [C, D1, D2], 7),
        watch([A3, C], start=0),
        watch([A1], [A2, A3], 7, key="/a"),
        {"Request": watch()["Request"]},
        compacted,
    ]
    verdict = check_file(write_report(tmp_path, *watches))
    assert (verdict.verdict, verdict.operations, verdict.ignored) == ("valid", len(REQUESTS) + len(watches), [])


@pytest.mark.parametrize(
    "rule,watches",
    [
        ("watch-missing-event", [watch([A1, A2], [A3])]),
        ("watch-missing-event", [watch([A3, C], start=4), watch([A3, D1], start=4)]),
        ("watch-resume-gap", [watch([C], start=4)]),
        ("watch-duplicate-event", [watch([A1], [A2, B], [A1])]),
        ("watch-reordered-events", [watch([A3], [A1], start=0)]),
        ("watch-event-before-start", [watch([A3], start=9)]),
        ("watch-early-progress", [watch(2, [A1])]),
        ("watch-wrong-key", [watch([A1, A2, B], key="/a")]),
        ("value-from-nowhere", [watch([A3, event(5, "/a", None)], start=4)]),
        ("watch-split-revision", [watch([A1, A2], [B])]),
        ("watch-wrong-previous-value", [watch([A1, {**A2, "IsCreate": True}, B])]),
        ("watch-wrong-previous-value", [watch([A1, {**A2, "PrevValue": {"Value": {"Value": "0"}, "ModRevision": 2}}])]),
    ],
)
def test_wrong_watch_breaks_its_rule(rule: str, watches: list[Record], tmp_path: Path) -> None:
    verdict = check_file(write_report(tmp_path, *watches))
    assert (verdict.verdict, list(verdict.anomalies)) == ("invalid", [rule])


@pytest.mark.parametrize(
    "field,record",
    [
        ("Revision", watch([{**A1, "Revision": "two"}])),
        ("Value", watch([{**A1, "Value": {"Value": 1}}])),
        ("Time", {**watch(), "Responses": [{"Events": [A1]}]}),
    ],
)
def test_malformed_watch_is_reported_with_its_file(field: str, record: Record, tmp_path: Path) -> None:
    with pytest.raises(HistoryError, match=rf"client-2/watch\.json.*not a watch of etcd's tests.*{field}"):
        check_file(write_report(tmp_path, record))


def test_watch_file_alone_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(HistoryError, match="name the report's folder"):
        check_file(write_report(tmp_path, watch([A1])) / "client-2/watch.json")


def test_other_model_warns_that_it_skips_the_watches(tmp_path: Path) -> None:
    write_report(tmp_path, watch([A1]))
    request, response = REQUESTS[0]
    record = {"ClientId": 1, "Input": request, "Call": 0, "Output": response, "Return": 5}
    (tmp_path / "client-1/operations.json").write_text(json.dumps(record))
    assert any("watches were not checked" in warning for warning in check_file(tmp_path, "register").warnings)
