"""Tests that the checker, given no model name, infers the right model or asks, and never reports a false violation."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from splitbrain.checker import MODELS, Checker, History, HistoryError, Model, ModelError, Op, check, make_model
from splitbrain.checker.file_check import check_file
from splitbrain.checker.formats.history_loader import load_from_bytes
from splitbrain.checker.models.catalog import infer_model_name
from splitbrain.harness.__main__ import run_command_line

AMBIGUOUS = "ambiguous"
"""Replaces the name of the inferred model if the checker must ask the user to choose one."""
Step = tuple[int, str, Any, Any]
"""(process, function, argument, result)."""


def etcd_put(key: str, value: str) -> dict[str, Any]:
    return {"OperationsOnSuccess": [{"Type": "put-operation", "Put": {"Key": key, "Value": {"Value": value}}}]}


# Each example is (a model for which the history is valid, the model that is inferred, the history).
EXAMPLES: list[tuple[str, str, list[Step]]] = [
    ("register", "cas-register", [(0, "write", 1, 1), (1, "read", None, 1)]),
    ("register", "cas-register", [(0, "write", [1, "a"], None), (1, "read", None, [1, "a"])]),
    ("cas-register", "cas-register", [(0, "write", 1, 1), (0, "cas", [1, 2], [1, 2]), (1, "read", None, 2)]),
    # Several keys: in Jepsen's [key, value] form, and with reads whose argument is just the key.
    (
        "register",
        "cas-register",
        [(0, "write", ["x", 5], ["x", 5]), (0, "write", ["y", 6], ["y", 6]), (1, "read", ["x", None], ["x", 5])],
    ),
    (
        "register",
        "cas-register",
        [(0, "write", ["x", 5], ["x", 5]), (0, "write", ["y", 6], ["y", 6]), (1, "read", "x", 5)],
    ),
    (
        "register",
        "cas-register",
        [(0, "write", ["x", 5], None), (0, "write", ["y", 6], None), (1, "read", "x", ["x", 5])],
    ),
    (
        "register",
        "cas-register",
        [
            (0, "write", ["x", 5], None),
            (0, "write", ["y", 6], None),
            (0, "cas", ["x", 5, 7], None),
            (1, "read", "x", 7),
        ],
    ),
    (
        "key-value",
        "key-value",
        [(0, "put", ["x", 5], None), (0, "put", ["y", 6], None), (0, "delete", "y", None), (1, "get", "x", 5)],
    ),
    (
        "kv",
        "kv",
        [
            (0, "put", ["x", "a"], None),
            (0, "put", ["y", "b"], None),
            (0, "append", ["x", "c"], None),
            (1, "get", "x", "ac"),
        ],
    ),
    ("append", "append", [(0, "append", 1, 1), (0, "append", 2, 2), (1, "read", None, [1, 2])]),
    ("kv", "kv", [(0, "put", "a", None), (0, "append", "b", None), (1, "get", None, "ab")]),
    ("key-value", "key-value", [(0, "put", 1, None), (1, "get", None, 1)]),
    ("key-value", "key-value", [(0, "append", "a", None), (1, "get", None, ["a"])]),
    ("set", "set", [(0, "add", 1, True), (0, "contains", 1, True), (1, "remove", 1, True), (1, "contains", 1, False)]),
    ("grow-only-set", "grow-only-set", [(0, "add", 1, 1), (0, "add", 2, 2), (1, "read", None, [2, 1])]),
    ("set-full", "grow-only-set", [(0, "add", 1, 1), (1, "read", None, [1])]),
    ("set-full", "set-full", [(0, "broadcast", 1, None), (1, "read", None, []), (1, "read", None, [1])]),
    ("set-full", AMBIGUOUS, [(0, "add", 1, 1), (1, "read", None, []), (1, "read", None, [1])]),  # One read is stale.
    ("counter", "counter", [(0, "add", 3, 3), (0, "add", -1, -1), (1, "read", None, 2)]),
    ("g-counter", AMBIGUOUS, [(0, "add", 3, 3), (1, "read", None, 0), (1, "read", None, 3)]),
    ("pn-counter", AMBIGUOUS, [(0, "add", 3, 3), (0, "add", -1, -1), (1, "read", None, 3), (1, "read", None, 2)]),
    ("queue", "queue", [(0, "enqueue", 1, 1), (0, "enqueue", 2, 2), (1, "dequeue", None, 1)]),
    ("queue", "queue", [(0, "add", 1, None), (0, "add", 2, None), (1, "remove", None, 1)]),
    ("queue", AMBIGUOUS, [(0, "push", 1, None), (0, "push", 2, None), (1, "pop", None, 1)]),  # A stack would return 2.
    ("queue", "queue", [(0, "enqueue", ["q", 1], None), (0, "enqueue", ["p", 2], None), (1, "dequeue", "p", 2)]),
    ("unordered-queue", AMBIGUOUS, [(0, "enqueue", 1, 1), (0, "enqueue", 2, 2), (1, "dequeue", None, 2)]),
    (
        "total-queue",
        "total-queue",
        [(0, "enqueue", 1, 1), (0, "enqueue", 2, 2), (1, "dequeue", None, 2), (1, "drain", None, [1])],
    ),
    ("total-queue", "total-queue", [(0, "enqueue", 1, 1), (1, "dequeue", None, 1), (1, "drain", None, ":exhausted")]),
    (
        "work-queue",
        "work-queue",
        [
            (0, "enqueue", 1, 1),
            (1, "receive", None, {"unacknowledged": 1}),
            (1, "receive", None, 1),
            (1, "drain", None, None),
        ],
    ),
    (
        "unordered-work-queue",
        AMBIGUOUS,
        [(0, "enqueue", 1, 1), (0, "enqueue", 2, 2), (1, "receive", None, 2), (1, "receive", None, 1)],
    ),
    ("stack", "stack", [(0, "push", 1, 1), (0, "push", 2, 2), (1, "pop", None, 2)]),
    ("mutex", "mutex", [(0, "acquire", None, None), (0, "release", None, None), (1, "acquire", None, None)]),
    ("mutex", "mutex", [(0, "acquire", None, 1), (0, "release", None, 1), (2, "acquire", None, 1)]),
    ("owner-lock", "mutex", [(0, "acquire", None, None), (0, "release", None, None), (1, "acquire", None, None)]),
    ("reentrant-lock", AMBIGUOUS, [(0, "acquire", None, None), (0, "acquire", None, None), (0, "release", None, None)]),
    ("fencing-lock", "fencing-lock", [(0, "acquire", None, 5), (0, "release", None, None), (1, "acquire", None, 7)]),
    ("semaphore", AMBIGUOUS, [(0, "acquire", None, None), (1, "acquire", None, None), (1, "release", None, None)]),
    ("unique-ids", "unique-ids", [(0, "generate", None, 1), (1, "generate", None, 2)]),
    ("echo", "echo", [(0, "echo", "a", "a")]),
    (
        "monotonic",
        "monotonic",
        [(0, "inc", {"2": None}, {"2": 1}), (1, "read", {"2": None, "3": None}, {"2": 1, "3": 0})],
    ),
    (
        "list-append",
        "list-append",
        [(0, "txn", [["append", 1, 5]], [["append", 1, 5]]), (1, "txn", [["r", 1, None]], [["r", 1, [5]]])],
    ),
    (
        "rw-register",
        "rw-register",
        [(0, "txn", [["w", 1, 5]], [["w", 1, 5]]), (1, "txn", [["r", 1, None]], [["r", 1, 5]])],
    ),
    (
        "txn",
        "txn",
        [
            (0, "txn", [["w", 1, 5]], [["w", 1, 5]]),
            (0, "txn", [["append", 2, 5]], [["append", 2, 5]]),
            (1, "txn", [["r", 1, None]], [["r", 1, 5]]),
        ],
    ),
    (
        "txn",
        "txn",
        [
            (0, "txn", [["w", 1, 5]], [["w", 1, 5]]),
            (0, "txn", [["w", 1, 5]], [["w", 1, 5]]),
            (1, "txn", [["r", 1, None]], [["r", 1, 5]]),
        ],
    ),
    ("bank", "bank", [(0, "transfer", {"from": 0, "to": 1, "amount": 5}, None), (1, "read", None, {"0": 5, "1": 15})]),
    ("etcd", "etcd", [(0, "transaction", etcd_put("a", "1"), {"Revision": 2, "Results": [{}]})]),
    (
        "kafka",
        "kafka",
        [
            (0, "send", [["send", "x", 1]], [["send", "x", [0, 1]]]),
            (1, "poll", [["poll"]], [["poll", {"x": [[0, 1]]}]]),
        ],
    ),
    (
        "kafka",
        "kafka",
        [(0, "txn", [["send", "x", 1]], [["send", "x", [0, 1]]]), (1, "txn", [["poll"]], [["poll", {"x": [[0, 1]]}]])],
    ),
    (
        "long-fork",
        "long-fork",
        [
            (0, "write", [["w", 11, 1]], [["w", 11, 1]]),
            (1, "read", [["r", 11, None], ["r", 12, None]], [["r", 11, 1], ["r", 12, None]]),
        ],
    ),
    (
        "mutex",
        AMBIGUOUS,
        [(0, "acquire", None, 5), (0, "release", None, None), (1, "acquire", None, 3)],
    ),  # Lease IDs need not increase.
    ("register", AMBIGUOUS, [(0, "write", [["r", 1, 2]], None), (0, "read", None, [["r", 1, 2]])]),
    (
        "long-fork",
        "rw-register",
        [
            (0, "txn", [["w", 11, 1]], [["w", 11, 1]]),
            (1, "txn", [["r", 11], ["r", 12]], [["r", 11, 1], ["r", 12, None]]),
        ],
    ),
    (
        "long-fork",
        AMBIGUOUS,
        [
            (0, "txn", [["w", 11, 1]], [["w", 11, 1]]),
            (1, "txn", [["r", 11, None], ["r", 12, None]], [["r", 11, None], ["r", 12, None]]),
        ],
    ),  # The read sees an old snapshot.
    (
        "versioned",
        "versioned",
        [(0, "put", {"value": "a", "version": 0}, None), (1, "get", None, {"value": "a", "version": 1})],
    ),
    ("watch", "watch", [(0, "write", 7, 2), (1, "watch", None, {"stream": 1, "events": [[2, "", 7]]})]),
    ("ordered", "ordered", [(0, "put", {"key": "a", "value": 1}, {}), (1, "scan", {}, {"entries": [["a", 1, None]]})]),
    ("comments", "comments", [(0, "write", 1, 1), (0, "write", 2, 2), (1, "read", None, [1, 2])]),
    ("sequential", "sequential", [(0, "write", 5, 5), (1, "read", 5, [5, [None, "5_0"]])]),
]


def make_events(steps: list[Step]) -> list[dict[str, Any]]:
    """Turns each step into an invocation that is directly followed by its completion."""
    return [
        {"process": process, "type": kind, "f": f, "value": value}
        for process, f, argument, result in steps
        for kind, value in (("invoke", argument), ("ok", result))
    ]


def rename_fields(event: dict[str, Any], new_names: dict[str, str]) -> dict[str, Any]:
    return {new_names.get(name, name): value for name, value in event.items()}


def test_every_model_has_an_example() -> None:
    assert {name for name, _, _ in EXAMPLES} == MODELS.keys() - {"lease"}  # It needs times: test_lease_model.py


@pytest.mark.parametrize("name,inferred,steps", EXAMPLES)
def test_inferred_model_never_rejects_a_valid_history(
    name: str, inferred: str, steps: list[Step], tmp_path: Path
) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text("".join(json.dumps(event) + "\n" for event in make_events(steps)))
    assert check_file(path, name).verdict == "valid"
    if inferred == AMBIGUOUS:
        with pytest.raises(ModelError, match=r"is invalid for model .* and valid for model .*: choose with --model"):
            check_file(path)
    else:
        verdict = check_file(path)
        assert (verdict.model, verdict.verdict) == (inferred, "valid")


@pytest.mark.parametrize(
    "steps,model",
    [
        ([(0, "write", 1, 1), (0, "write", 2, 2), (1, "read", None, 1)], "cas-register"),
        ([(0, "write", ["x", 5], None), (0, "write", ["x", 6], None), (1, "read", "x", 5)], "cas-register"),
        ([(0, "enqueue", 1, 1), (1, "dequeue", None, 1), (1, "dequeue", None, 1)], "queue"),
        ([(0, "add", 1, 1), (1, "read", None, [1]), (1, "read", None, [])], "grow-only-set"),
        ([(0, "add", 3, 3), (1, "read", None, 5)], "counter"),
        (
            [(0, "acquire", None, 5), (0, "release", None, None), (1, "acquire", None, 5), (0, "release", None, None)],
            "fencing-lock",
        ),
        ([(0, "release", None, None)], "mutex"),
        ([(0, "txn", [["w", 1, 5]], [["w", 1, 5]]), (1, "txn", [["r", 1, None]], [["r", 1, 6]])], "rw-register"),
        (
            [
                (0, "txn", [["w", 1, 5]], [["w", 1, 5]]),
                (1, "txn", [["r", 1, None], ["r", 1, None]], [["r", 1, 5], ["r", 1, None]]),
            ],
            "rw-register",
        ),
    ],
)
def test_history_that_no_candidate_model_allows_is_invalid(steps: list[Step], model: str, tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text("".join(json.dumps(event) + "\n" for event in make_events(steps)))
    verdict = check_file(path)
    assert (verdict.model, verdict.verdict) == (model, "invalid")


@pytest.mark.parametrize("argument,result", [("x", 5), ("x", ["x", 5]), (["x", None], ["x", 5]), (["x", None], 5)])
def test_keys_embedded_in_values_are_recognized_in_events(argument: Any, result: Any) -> None:
    steps: list[Step] = [(0, "write", ["x", 5], None), (0, "write", ["y", 6], None), (1, "read", argument, result)]
    verdict = check(History.from_events(make_events(steps)), make_model("register"))
    assert [(row["key"], row["verdict"]) for row in verdict.per_key] == [("x", "valid"), ("y", "valid")]


@pytest.mark.parametrize(
    "model,steps",
    [
        (
            "register",
            [
                (0, "write", ["a", 1], ["a", 1]),
                (1, "read", "quorum", ["a", 1]),
                (0, "write", ["b", 2], None),
                (1, "read", "quorum", ["b", 2]),
            ],
        ),
        ("queue", [(0, "enqueue", [1, 2], [1, 2]), (1, "dequeue", 0, [1, 2])]),
        (
            "cas-register",
            [(0, "write", 1, 1), (0, "cas", [1, 3], [1, 3]), (0, "read", 0, 3), (0, "cas", [3, 4], [3, 4])],
        ),
        ("cas-register", [(0, "cas", [None, 3], None), (0, "cas", [3, 4], None), (0, "read", 3, 4), (0, "read", 0, 4)]),
        ("register", [(0, "write", 1, 1), (1, "read", 0, 1), (0, "write", 2, 2), (1, "read", 1, 2)]),
    ],
)
def test_read_argument_is_not_mistaken_for_a_key(model: str, steps: list[Step]) -> None:
    """The argument of a read may be the client's last value, a placeholder or a consistency level."""
    assert check(History.from_events(make_events(steps)), make_model(model)).verdict == "valid"
    impossible_step: Step = (1, "read", steps[-1][2], 9)
    if model == "queue":
        impossible_step = (1, "dequeue", 0, 9)
    invalid_steps = [*steps, impossible_step]
    assert check(History.from_events(make_events(invalid_steps)), make_model(model)).verdict == "invalid"


def test_read_argument_is_ignored_if_there_is_a_key_field() -> None:
    for result, expected in ((5, "valid"), (4, "invalid")):
        events = make_events([(0, "write", 5, 5), (1, "read", "strong", 5), (1, "read", "weak", result)])
        history = History.from_events({**event, "key": "x"} for event in events)
        assert check(history, make_model("register")).verdict == expected


KEYED_EVENTS = [
    {"process": 0, "type": "invoke", "f": "write", "key": "r1", "value": 1},
    {"process": 0, "type": "ok", "f": "write", "key": "r1"},
    {"process": 0, "type": "invoke", "f": "write", "key": "r2", "value": 2},
    {"process": 0, "type": "ok", "f": "write", "key": "r2"},
    {"process": 1, "type": "invoke", "f": "read", "key": "r1"},
    {"process": 1, "type": "ok", "f": "read", "key": "r1", "value": 1},
]


@pytest.mark.parametrize("options", [[], ["--follow", "--idle", "0.1"]])
@pytest.mark.parametrize(
    "names",
    [
        {"key": "register"},
        {"key": "table"},
        {"key": "k", "value": "v"},
        {"value": "result"},
        {"process": "thread", "f": "op"},
    ],
)
def test_events_accept_the_same_field_aliases_as_tables(
    names: dict[str, str], options: list[str], tmp_path: Path
) -> None:
    path = tmp_path / "history.jsonl"
    for result, status in ((1, 0), (2, 1)):
        events = [*KEYED_EVENTS[:-1], {**KEYED_EVENTS[-1], "value": result}]
        lines = [json.dumps(rename_fields(event, names)) for event in events]
        path.write_text("\n".join([*lines, ""]))
        assert run_command_line(["check", str(path), *options]) == status


def test_cas_that_returns_false_did_not_take_effect() -> None:
    events = make_events([(0, "write", 1, 1), (0, "cas", [5, 2], False), (0, "read", None, 1)])
    for history in (History.from_events(events), load_from_bytes("\n".join(map(json.dumps, events)).encode())):
        assert check(history, make_model("cas-register")).verdict == "valid"


def test_acknowledgement_is_not_mistaken_for_a_value() -> None:
    lines = []
    for event in make_events([(0, "add", "ok", "OK"), (1, "contains", "ok", True)]):
        if event["type"] == "ok":
            event["result"] = event.pop("value")
        lines.append(json.dumps(event))
    assert check(load_from_bytes("\n".join(lines).encode()), make_model("set")).verdict == "valid"


@pytest.mark.parametrize("options", [[], ["--follow", "--idle", "0.1"]])
def test_field_that_may_be_a_key_is_reported_as_ambiguous(
    options: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "history.jsonl"
    for name, status in (("name", 2), ("host", 1)):
        lines = [json.dumps(rename_fields(event, {"key": name})) for event in KEYED_EVENTS]
        path.write_text("\n".join([*lines, ""]))
        assert run_command_line(["check", str(path), *options]) == status
    assert "valid if 'name' tells objects apart, and invalid if it does not" in capsys.readouterr().err


@pytest.mark.parametrize("form", ["events", "operations", "table"])
def test_value_in_an_unknown_field_is_not_treated_as_nil(form: str, tmp_path: Path) -> None:
    """Treating it as nil would fail a correct store. If the writes had no values either, any store would pass."""
    path = tmp_path / "history"
    for value_field, result_field, message in (
        ("value", "seen", "no read has a result: say with --field whether 'seen' holds it"),
        ("number", "number", "no write has a value: say with --field whether 'number' holds it"),
        ("value", "result", None),
        ("value", "ret", None),
    ):
        rows = [
            {"client": 0, "op": "write", value_field: 1, "start": 1, "end": 2, "ms": 1},
            {"client": 1, "op": "read", result_field: 1, "start": 3, "end": 4, "ms": 1},
        ]
        if form == "events":
            write, read = ({"f": row["op"], "process": row["client"]} for row in rows)
            rows = [
                {**write, "type": "invoke", value_field: 1},
                {**write, "type": "ok", "ms": 1},
                {**read, "type": "invoke"},
                {**read, "type": "ok", result_field: 1, "ms": 1},
            ]
        if form == "table":
            names = list(dict.fromkeys(name for row in rows for name in row))
            path.write_text(
                "\n".join([",".join(names), *(",".join(str(row.get(name, "")) for name in names) for row in rows)])
            )
        else:
            path.write_text("".join(json.dumps(row) + "\n" for row in rows))
        if message:
            with pytest.raises(HistoryError, match=message):
                check_file(path)
        else:
            assert check_file(path).verdict == "valid"


def test_error_lists_all_models_that_support_the_functions() -> None:
    history = History.from_events(make_events([(0, "add", 0.5, None), (1, "read", None, 0.5)]))
    with pytest.raises(ModelError, match="expected --model with one of grow-only-set, counter"):
        infer_model_name(history)


def test_history_with_embedded_keys_has_a_witness(tmp_path: Path) -> None:
    path, order = tmp_path / "history.jsonl", tmp_path / "order.jsonl"
    steps: list[Step] = [(0, "write", ["x", 5], None), (0, "write", ["y", 6], None), (1, "read", "x", 5)]
    path.write_text("".join(json.dumps(event) + "\n" for event in make_events(steps)))
    assert run_command_line(["check", str(path), "--witness", str(order)]) == 0
    assert [json.loads(line)["key"] for line in order.read_text().splitlines()] == ["x", "x", "y"]


def test_follow_mode_selects_the_same_model_as_a_normal_check(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The cases are keys that are embedded in values, and a history that may be of a queue or of a stack."""
    path = tmp_path / "history.jsonl"
    for steps, status in (
        ([(0, "write", ["x", 5], None), (0, "write", ["y", 6], None), (1, "read", "x", 5)], 0),
        ([(0, "write", ["x", 5], None), (0, "write", ["x", 6], None), (1, "read", "x", 5)], 1),
        ([(0, "push", 1, None), (0, "push", 2, None), (1, "pop", None, 1)], 2),
    ):
        path.write_text("".join(json.dumps(event) + "\n" for event in make_events(steps)))
        assert run_command_line(["check", str(path), "--follow", "--idle", "0.1"]) == status
    assert "invalid for model stack and valid for model queue" in capsys.readouterr().err


def test_reads_of_several_keys_require_keys_on_the_writes() -> None:
    """The history does not show which key the write belongs to."""
    history = History.from_events(make_events([(0, "write", 5, None), (1, "read", "x", 5), (1, "read", "y", None)]))
    with pytest.raises(HistoryError, match=r"reads ask for 'x' and 'y', .* put the keys into a field \"key\""):
        check(history, make_model("register"))


def test_read_without_a_key_is_rejected_if_other_operations_have_keys() -> None:
    events = make_events([(0, "write", 5, None), (1, "read", None, 5)])
    history = History.from_events([{**event, "key": "x"} for event in events[:2]] + events[2:])
    with pytest.raises(HistoryError, match="read of process 1 has no key, while other operations have one"):
        check(history, make_model("register"))


class Store(Model):
    """Models a map. `put` takes [key, value], and `count` returns the number of keys."""

    name, functions, init = "store", frozenset({"put", "count"}), ()

    def step(self, state: Any, op: Op) -> Any:
        if op.f == "put":
            return tuple(sorted({**dict(state), op.value[0]: op.value[1]}.items()))
        if op.type == "ok" and op.result != len(state):
            return None
        return state


class OneKey(Store):
    """Models a single key of that map, so `count` returns 0 or 1."""

    def step(self, state: Any, op: Op) -> Any:
        if op.f == "put":
            return op.value[:1]
        if op.type == "ok" and op.result != len(state):
            return None
        return state


class PartitionedOneKey(OneKey):
    """Models a single key, and declares that keys are independent."""

    def partition(self, op: Op) -> Any:
        return op.key


def make_keyed_events(count: int) -> list[dict[str, Any]]:
    """Returns two puts that have keys, followed by a count that has none."""
    events = make_events([(0, "put", (1, 5), None), (0, "put", (2, 5), None), (1, "count", None, count)])
    keyed = [{**event, "key": key} for event, key in zip(events, [1, 1, 2, 2], strict=False)]
    return [*keyed, *events[4:]]


def test_operation_without_a_key_applies_to_all_keys_of_a_user_model() -> None:
    expected_warning = "count has no key, so the operations of all keys were checked together"
    for count, expected in ((2, "valid"), (1, "invalid")):
        verdict = check(History.from_events(make_keyed_events(count)), Store())
        assert verdict.verdict == expected
        assert any(expected_warning in warning for warning in verdict.warnings)
    with pytest.raises(ModelError, match=r"invalid together and valid key by key. Add partition\(self, op\)"):
        check(History.from_events(make_keyed_events(0)), OneKey())
    assert check(History.from_events(make_keyed_events(0)), PartitionedOneKey()).verdict == "valid"


def test_streaming_check_rejects_a_late_operation_without_a_key() -> None:
    checker = Checker(Store())
    *puts, count_invocation, _ = make_keyed_events(2)
    for event in puts:
        checker.feed(event)
    with pytest.raises(ModelError, match="count of process 1 has no key, unlike the operations before it: add part"):
        checker.feed(count_invocation)
