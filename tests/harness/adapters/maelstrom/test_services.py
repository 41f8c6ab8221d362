"""Maelstrom's services: each keeps what its name says, and no more."""

from __future__ import annotations

import os
from pathlib import Path
from random import Random
from typing import Any

import pytest

from splitbrain.checker import Budget, History, check, make_model
from splitbrain.harness.adapters.maelstrom.node import Diary
from splitbrain.harness.adapters.maelstrom.services import LastWriteWins, Sequential, Service, Services, timestamps


def code(answer: dict[str, Any]) -> int:
    return int(answer["code"])


def test_a_store_answers_as_maelstroms_does() -> None:
    store = Sequential(Random(1), 1)
    assert code(store("n1", {"type": "read", "key": 1})) == 20
    assert code(store("n1", {"type": "cas", "key": 1, "from": 0, "to": 1})) == 20
    assert store("n1", {"type": "cas", "key": 1, "from": 0, "to": 1, "create_if_not_exists": True}) == {
        "type": "cas_ok"
    }
    assert code(store("n1", {"type": "cas", "key": 1, "from": 0, "to": 2})) == 22
    assert store("n1", {"type": "write", "key": "1", "value": [7]}) == {"type": "write_ok"}
    assert [store("n2", {"type": "read", "key": key})["value"] for key in (1, "1")] == [1, [7]]
    assert code(store("n1", {"type": "append", "key": 1})) == 10
    source = timestamps()
    assert [source("n1", {"type": "ts"})["ts"] for _ in range(3)] == [0, 1, 2]


def history(store: Service, seed: int) -> History:
    """One request after the other, by three nodes in turn, on one key."""
    draw, events = Random(seed), []
    for number in range(1, 200):
        process, f = draw.randrange(3), draw.choice(("read", "read", "write"))
        asked = {"process": process, "f": f, "value": None if f == "read" else number}
        answer = store(f"n{process}", {"type": f, "key": 1, "value": number})
        value = answer.get("value") if f == "read" else number
        events += [{**asked, "type": "invoke"}, {**asked, "type": "ok", "value": value}]
    return History.from_events(events)


def test_reads_of_the_sequential_store_are_old_but_never_go_back_for_the_same_node() -> None:
    verdicts = []
    for seed in range(10):
        verdict = check(history(Sequential(Random(seed)), seed), make_model("register"), Budget())
        verdicts.append(verdict.verdict)
        guarantees = verdict.promises.get("guarantees", {})
        assert all(each["holds"] is not False for each in guarantees.values()), guarantees
    assert "invalid" in verdicts
    assert check(history(Sequential(Random(1), 1), 1), make_model("register"), Budget()).verdict == "valid"


def test_a_write_that_changes_nothing_does_not_bring_the_newest_state() -> None:
    """Programs that write a constant before they read believe that it does."""
    found = set()
    for seed in range(20):
        store = Sequential(Random(seed))
        store("n1", {"type": "write", "key": "mine", "value": 0})
        for number in range(20):
            store("n2", {"type": "write", "key": 1, "value": number})
        store("n1", {"type": "write", "key": "mine", "value": 0})
        found.add(store("n1", {"type": "read", "key": 1}).get("value"))
    assert len(found) > 2
    store("n1", {"type": "write", "key": "mine", "value": 1})
    assert store("n1", {"type": "read", "key": 1})["value"] == 19


def test_of_two_writes_the_earlier_one_may_win_for_ever() -> None:
    last = set()
    for seed in range(20):
        store = LastWriteWins(Random(seed))
        for number in range(10):
            store("n1", {"type": "write", "key": 1, "value": number})
        settled = [store("n1", {"type": "read", "key": 1})["value"] for _ in range(60)][-20:]
        assert len(set(settled)) == 1, "the copies agree in the end"
        last.add(settled[0])
    assert {9, 8} <= last


@pytest.mark.parametrize("other", ["1", 1.0, True, [1]])
def test_values_and_keys_keep_their_types(other: Any) -> None:
    for store in (Sequential(Random(1), 1), LastWriteWins(Random(1))):
        store("n1", {"type": "write", "key": 1, "value": 1})
        for _ in range(20):  # until both copies have it
            store("n1", {"type": "read", "key": 1})
        assert code(store("n1", {"type": "read", "key": other})) == 20
        assert code(store("n1", {"type": "cas", "key": 1, "from": other, "to": 2})) == 22


def test_requests_that_lack_a_field_are_answered() -> None:
    store = Sequential(Random(1), 1)
    assert code(store("n1", {})) == 10
    assert store("n1", {"type": "write", "key": 1}) == {"type": "write_ok"}
    assert store("n1", {"type": "read", "key": 1}) == {"type": "read_ok", "value": None}


def test_nodes_reach_the_services_however_long_the_way_to_their_folder_is(tmp_path: Path) -> None:
    folder = tmp_path / ("long" * 40) / "n1"
    folder.mkdir(parents=True)
    services = Services([folder / ".services"], 1, Diary(os.open(os.devnull, os.O_WRONLY)))
    try:
        assert (folder / ".services").is_socket()
    finally:
        services.servers[0].shutdown()
        services.servers[0].server_close()
