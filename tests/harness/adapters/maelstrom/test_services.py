"""Each of Maelstrom's services keeps its consistency model, and no stronger one."""

from __future__ import annotations

import os
from pathlib import Path
from random import Random
from typing import Any

import pytest

from splitbrain.checker import Budget, History, check, make_model
from splitbrain.harness.adapters.maelstrom.node import MessageLog
from splitbrain.harness.adapters.maelstrom.services import (
    LastWriteWinsKv,
    SequentialKv,
    Service,
    Services,
    make_timestamp_oracle,
)


def error_code(response: dict[str, Any]) -> int:
    return int(response["code"])


def test_the_services_respond_as_in_maelstrom() -> None:
    store = SequentialKv(Random(1), 1)
    assert error_code(store("n1", {"type": "read", "key": 1})) == 20
    assert error_code(store("n1", {"type": "cas", "key": 1, "from": 0, "to": 1})) == 20
    assert store("n1", {"type": "cas", "key": 1, "from": 0, "to": 1, "create_if_not_exists": True}) == {
        "type": "cas_ok"
    }
    assert error_code(store("n1", {"type": "cas", "key": 1, "from": 0, "to": 2})) == 22
    assert store("n1", {"type": "write", "key": "1", "value": [7]}) == {"type": "write_ok"}
    assert [store("n2", {"type": "read", "key": key})["value"] for key in (1, "1")] == [1, [7]]
    assert error_code(store("n1", {"type": "append", "key": 1})) == 10
    oracle = make_timestamp_oracle()
    assert [oracle("n1", {"type": "ts"})["ts"] for _ in range(3)] == [0, 1, 2]


def record_history(store: Service, seed: int) -> History:
    """Returns the history of sequential requests by three nodes on one key."""
    rng, events = Random(seed), []
    for number in range(1, 200):
        process, f = rng.randrange(3), rng.choice(("read", "read", "write"))
        invocation = {"process": process, "f": f, "value": None if f == "read" else number}
        response = store(f"n{process}", {"type": f, "key": 1, "value": number})
        value = response.get("value") if f == "read" else number
        events += [{**invocation, "type": "invoke"}, {**invocation, "type": "ok", "value": value}]
    return History.from_events(events)


def test_seq_kv_reads_are_stale_but_monotonic_for_each_node() -> None:
    verdicts = []
    for seed in range(10):
        verdict = check(record_history(SequentialKv(Random(seed)), seed), make_model("register"), Budget())
        verdicts.append(verdict.verdict)
        guarantees = verdict.promises.get("guarantees", {})
        assert all(guarantee["holds"] is not False for guarantee in guarantees.values()), guarantees
    assert "invalid" in verdicts
    assert check(record_history(SequentialKv(Random(1), 1), 1), make_model("register"), Budget()).verdict == "valid"


def test_a_write_without_change_does_not_make_seq_kv_reads_fresh() -> None:
    """Some programs write a constant before a read, and wrongly assume that the read is then fresh."""
    read_values = set()
    for seed in range(20):
        store = SequentialKv(Random(seed))
        store("n1", {"type": "write", "key": "mine", "value": 0})
        for number in range(20):
            store("n2", {"type": "write", "key": 1, "value": number})
        store("n1", {"type": "write", "key": "mine", "value": 0})
        read_values.add(store("n1", {"type": "read", "key": 1}).get("value"))
    assert len(read_values) > 2
    store("n1", {"type": "write", "key": "mine", "value": 1})
    assert store("n1", {"type": "read", "key": 1})["value"] == 19


def test_lww_kv_may_converge_on_the_earlier_write() -> None:
    final_values = set()
    for seed in range(20):
        store = LastWriteWinsKv(Random(seed))
        for number in range(10):
            store("n1", {"type": "write", "key": 1, "value": number})
        settled = [store("n1", {"type": "read", "key": 1})["value"] for _ in range(60)][-20:]
        assert len(set(settled)) == 1, "the copies agree in the end"
        final_values.add(settled[0])
    assert {9, 8} <= final_values


@pytest.mark.parametrize("other", ["1", 1.0, True, [1]])
def test_values_and_keys_keep_their_types(other: Any) -> None:
    for store in (SequentialKv(Random(1), 1), LastWriteWinsKv(Random(1))):
        store("n1", {"type": "write", "key": 1, "value": 1})
        for _ in range(20):  # These reads let both replicas receive the value.
            store("n1", {"type": "read", "key": 1})
        assert error_code(store("n1", {"type": "read", "key": other})) == 20
        assert error_code(store("n1", {"type": "cas", "key": 1, "from": other, "to": 2})) == 22


def test_a_request_with_missing_fields_gets_a_response() -> None:
    store = SequentialKv(Random(1), 1)
    assert error_code(store("n1", {})) == 10
    assert store("n1", {"type": "write", "key": 1}) == {"type": "write_ok"}
    assert store("n1", {"type": "read", "key": 1}) == {"type": "read_ok", "value": None}


def test_the_socket_is_created_even_in_a_folder_with_a_long_path(tmp_path: Path) -> None:
    folder = tmp_path / ("long" * 40) / "n1"
    folder.mkdir(parents=True)
    services = Services([folder / ".services"], 1, MessageLog(os.open(os.devnull, os.O_WRONLY)))
    try:
        assert (folder / ".services").is_socket()
    finally:
        services.servers[0].shutdown()
        services.servers[0].server_close()
