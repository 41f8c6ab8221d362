"""Without a name, a history is judged by the model that it was made for, or somebody is asked: never by another one that accuses it."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from splitbrain.checker import MODELS, Checker, History, HistoryError, Model, ModelError, Op, check, make_model
from splitbrain.checker.command import check_file
from splitbrain.checker.formats.files import loads
from splitbrain.checker.models.catalog import infer_model_name
from splitbrain.harness.__main__ import run_command_line

ASKED = "asked"
Step = tuple[int, str, Any, Any]
"""Process, function, what was asked, and what was answered."""


def put(key: str, value: str) -> dict[str, Any]:
    return {"OperationsOnSuccess": [{"Type": "put-operation", "Put": {"Key": key, "Value": {"Value": value}}}]}


FORMS: list[tuple[str, str, list[Step]]] = [
    ("register", "cas-register", [(0, "write", 1, 1), (1, "read", None, 1)]),
    ("register", "cas-register", [(0, "write", [1, "a"], None), (1, "read", None, [1, "a"])]),
    ("cas-register", "cas-register", [(0, "write", 1, 1), (0, "cas", [1, 2], [1, 2]), (1, "read", None, 2)]),
    # several keys: as Jepsen writes them, and where reads name the key alone
    ("register", "cas-register", [(0, "write", ["x", 5], ["x", 5]), (0, "write", ["y", 6], ["y", 6]), (1, "read", ["x", None], ["x", 5])]),
    ("register", "cas-register", [(0, "write", ["x", 5], ["x", 5]), (0, "write", ["y", 6], ["y", 6]), (1, "read", "x", 5)]),
    ("register", "cas-register", [(0, "write", ["x", 5], None), (0, "write", ["y", 6], None), (1, "read", "x", ["x", 5])]),
    ("register", "cas-register", [(0, "write", ["x", 5], None), (0, "write", ["y", 6], None), (0, "cas", ["x", 5, 7], None), (1, "read", "x", 7)]),
    ("key-value", "key-value", [(0, "put", ["x", 5], None), (0, "put", ["y", 6], None), (0, "delete", "y", None), (1, "get", "x", 5)]),
    ("kv", "kv", [(0, "put", ["x", "a"], None), (0, "put", ["y", "b"], None), (0, "append", ["x", "c"], None), (1, "get", "x", "ac")]),
    ("append", "append", [(0, "append", 1, 1), (0, "append", 2, 2), (1, "read", None, [1, 2])]),
    ("kv", "kv", [(0, "put", "a", None), (0, "append", "b", None), (1, "get", None, "ab")]),
    ("key-value", "key-value", [(0, "put", 1, None), (1, "get", None, 1)]),
    ("key-value", "key-value", [(0, "append", "a", None), (1, "get", None, ["a"])]),
    ("set", "set", [(0, "add", 1, True), (0, "contains", 1, True), (1, "remove", 1, True), (1, "contains", 1, False)]),
    ("grow-only-set", "grow-only-set", [(0, "add", 1, 1), (0, "add", 2, 2), (1, "read", None, [2, 1])]),
    ("set-full", "grow-only-set", [(0, "add", 1, 1), (1, "read", None, [1])]),
    ("set-full", "set-full", [(0, "broadcast", 1, None), (1, "read", None, []), (1, "read", None, [1])]),
    ("set-full", ASKED, [(0, "add", 1, 1), (1, "read", None, []), (1, "read", None, [1])]),  # stale for a while
    ("counter", "counter", [(0, "add", 3, 3), (0, "add", -1, -1), (1, "read", None, 2)]),
    ("g-counter", ASKED, [(0, "add", 3, 3), (1, "read", None, 0), (1, "read", None, 3)]),
    ("pn-counter", ASKED, [(0, "add", 3, 3), (0, "add", -1, -1), (1, "read", None, 3), (1, "read", None, 2)]),
    ("queue", "queue", [(0, "enqueue", 1, 1), (0, "enqueue", 2, 2), (1, "dequeue", None, 1)]),
    ("queue", "queue", [(0, "add", 1, None), (0, "add", 2, None), (1, "remove", None, 1)]),
    ("queue", ASKED, [(0, "push", 1, None), (0, "push", 2, None), (1, "pop", None, 1)]),  # a stack gives 2
    ("queue", "queue", [(0, "enqueue", ["q", 1], None), (0, "enqueue", ["p", 2], None), (1, "dequeue", "p", 2)]),
    ("unordered-queue", ASKED, [(0, "enqueue", 1, 1), (0, "enqueue", 2, 2), (1, "dequeue", None, 2)]),
    ("total-queue", "total-queue", [(0, "enqueue", 1, 1), (0, "enqueue", 2, 2), (1, "dequeue", None, 2), (1, "drain", None, [1])]),
    ("total-queue", "total-queue", [(0, "enqueue", 1, 1), (1, "dequeue", None, 1), (1, "drain", None, ":exhausted")]),
    ("work-queue", "work-queue", [(0, "enqueue", 1, 1), (1, "receive", None, {"unacknowledged": 1}), (1, "receive", None, 1), (1, "drain", None, None)]),
    ("unordered-work-queue", ASKED, [(0, "enqueue", 1, 1), (0, "enqueue", 2, 2), (1, "receive", None, 2), (1, "receive", None, 1)]),
    ("stack", "stack", [(0, "push", 1, 1), (0, "push", 2, 2), (1, "pop", None, 2)]),
    ("mutex", "mutex", [(0, "acquire", None, None), (0, "release", None, None), (1, "acquire", None, None)]),
    ("mutex", "mutex", [(0, "acquire", None, 1), (0, "release", None, 1), (2, "acquire", None, 1)]),
    ("owner-lock", "mutex", [(0, "acquire", None, None), (0, "release", None, None), (1, "acquire", None, None)]),
    ("reentrant-lock", ASKED, [(0, "acquire", None, None), (0, "acquire", None, None), (0, "release", None, None)]),
    ("fencing-lock", "fencing-lock", [(0, "acquire", None, 5), (0, "release", None, None), (1, "acquire", None, 7)]),
    ("semaphore", ASKED, [(0, "acquire", None, None), (1, "acquire", None, None), (1, "release", None, None)]),
    ("unique-ids", "unique-ids", [(0, "generate", None, 1), (1, "generate", None, 2)]),
    ("echo", "echo", [(0, "echo", "a", "a")]),
    ("monotonic", "monotonic", [(0, "inc", {"2": None}, {"2": 1}), (1, "read", {"2": None, "3": None}, {"2": 1, "3": 0})]),
    ("list-append", "list-append", [(0, "txn", [["append", 1, 5]], [["append", 1, 5]]), (1, "txn", [["r", 1, None]], [["r", 1, [5]]])]),
    ("rw-register", "rw-register", [(0, "txn", [["w", 1, 5]], [["w", 1, 5]]), (1, "txn", [["r", 1, None]], [["r", 1, 5]])]),
    ("txn", "txn", [(0, "txn", [["w", 1, 5]], [["w", 1, 5]]), (0, "txn", [["append", 2, 5]], [["append", 2, 5]]), (1, "txn", [["r", 1, None]], [["r", 1, 5]])]),
    ("txn", "txn", [(0, "txn", [["w", 1, 5]], [["w", 1, 5]]), (0, "txn", [["w", 1, 5]], [["w", 1, 5]]), (1, "txn", [["r", 1, None]], [["r", 1, 5]])]),
    ("bank", "bank", [(0, "transfer", {"from": 0, "to": 1, "amount": 5}, None), (1, "read", None, {"0": 5, "1": 15})]),
    ("etcd", "etcd", [(0, "transaction", put("a", "1"), {"Revision": 2, "Results": [{}]})]),
    ("kafka", "kafka", [(0, "send", [["send", "x", 1]], [["send", "x", [0, 1]]]), (1, "poll", [["poll"]], [["poll", {"x": [[0, 1]]}]])]),
    ("kafka", "kafka", [(0, "txn", [["send", "x", 1]], [["send", "x", [0, 1]]]), (1, "txn", [["poll"]], [["poll", {"x": [[0, 1]]}]])]),
    ("long-fork", "long-fork", [(0, "write", [["w", 11, 1]], [["w", 11, 1]]), (1, "read", [["r", 11, None], ["r", 12, None]], [["r", 11, 1], ["r", 12, None]])]),
    ("mutex", ASKED, [(0, "acquire", None, 5), (0, "release", None, None), (1, "acquire", None, 3)]),  # leases, which do not grow
    ("register", ASKED, [(0, "write", [["r", 1, 2]], None), (0, "read", None, [["r", 1, 2]])]),
    ("long-fork", "rw-register", [(0, "txn", [["w", 11, 1]], [["w", 11, 1]]), (1, "txn", [["r", 11], ["r", 12]], [["r", 11, 1], ["r", 12, None]])]),
    ("long-fork", ASKED, [(0, "txn", [["w", 11, 1]], [["w", 11, 1]]), (1, "txn", [["r", 11, None], ["r", 12, None]], [["r", 11, None], ["r", 12, None]])]),  # an old snapshot
    ("versioned", "versioned", [(0, "put", {"value": "a", "version": 0}, None), (1, "get", None, {"value": "a", "version": 1})]),
    ("comments", "comments", [(0, "write", 1, 1), (0, "write", 2, 2), (1, "read", None, [1, 2])]),
    ("sequential", "sequential", [(0, "write", 5, 5), (1, "read", 5, [5, [None, "5_0"]])]),
]  # fmt: skip


def events(steps: list[Step]) -> list[dict[str, Any]]:
    return [
        {"process": process, "type": kind, "f": f, "value": asked if kind == "invoke" else answer}
        for process, f, asked, answer in steps
        for kind in ("invoke", "ok")
    ]


def test_each_model_has_a_form() -> None:
    assert {name for name, _, _ in FORMS} == MODELS.keys()


@pytest.mark.parametrize("name,chosen,steps", FORMS)
def test_a_valid_history_is_never_accused_by_another_model(
    name: str, chosen: str, steps: list[Step], tmp_path: Path
) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text("".join(json.dumps(event) + "\n" for event in events(steps)))
    assert check_file(path, name).verdict == "valid"
    if chosen == ASKED:
        with pytest.raises(ModelError, match=r"is invalid for model .* and valid for model .*: choose with --model"):
            check_file(path)
    else:
        verdict = check_file(path)
        assert (verdict.model, verdict.verdict) == (chosen, "valid")


@pytest.mark.parametrize(
    "steps,model",
    [
        ([(0, "write", 1, 1), (0, "write", 2, 2), (1, "read", None, 1)], "cas-register"),
        ([(0, "write", ["x", 5], None), (0, "write", ["x", 6], None), (1, "read", "x", 5)], "cas-register"),
        ([(0, "enqueue", 1, 1), (1, "dequeue", None, 1), (1, "dequeue", None, 1)], "queue"),
        ([(0, "add", 1, 1), (1, "read", None, [1]), (1, "read", None, [])], "grow-only-set"),
        ([(0, "add", 3, 3), (1, "read", None, 5)], "counter"),
        ([(0, "acquire", None, 5), (0, "release", None, None), (1, "acquire", None, 5), (0, "release", None, None)], "fencing-lock"),
        ([(0, "release", None, None)], "mutex"),
        ([(0, "txn", [["w", 1, 5]], [["w", 1, 5]]), (1, "txn", [["r", 1, None]], [["r", 1, 6]])], "rw-register"),
        ([(0, "txn", [["w", 1, 5]], [["w", 1, 5]]), (1, "txn", [["r", 1, None], ["r", 1, None]], [["r", 1, 5], ["r", 1, None]])], "rw-register"),
    ],
)  # fmt: skip
def test_what_no_such_model_allows_is_a_violation(steps: list[Step], model: str, tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text("".join(json.dumps(event) + "\n" for event in events(steps)))
    verdict = check_file(path)
    assert (verdict.model, verdict.verdict) == (model, "invalid")


@pytest.mark.parametrize("asked,answer", [("x", 5), ("x", ["x", 5]), (["x", None], ["x", 5]), (["x", None], 5)])
def test_values_hold_keys_in_events_as_in_files(asked: Any, answer: Any) -> None:
    steps: list[Step] = [(0, "write", ["x", 5], None), (0, "write", ["y", 6], None), (1, "read", asked, answer)]
    verdict = check(History.from_events(events(steps)), make_model("register"))
    assert [(row["key"], row["verdict"]) for row in verdict.per_key] == [("x", "valid"), ("y", "valid")]


@pytest.mark.parametrize(
    "model,steps",
    [
        ("register", [(0, "write", ["a", 1], ["a", 1]), (1, "read", "quorum", ["a", 1]), (0, "write", ["b", 2], None), (1, "read", "quorum", ["b", 2])]),
        ("queue", [(0, "enqueue", [1, 2], [1, 2]), (1, "dequeue", 0, [1, 2])]),
        ("cas-register", [(0, "write", 1, 1), (0, "cas", [1, 3], [1, 3]), (0, "read", 0, 3), (0, "cas", [3, 4], [3, 4])]),
        ("cas-register", [(0, "cas", [None, 3], None), (0, "cas", [3, 4], None), (0, "read", 3, 4), (0, "read", 0, 4)]),
        ("register", [(0, "write", 1, 1), (1, "read", 0, 1), (0, "write", 2, 2), (1, "read", 1, 2)]),
    ],
)  # fmt: skip
def test_what_reads_are_invoked_with_may_be_no_key(model: str, steps: list[Step]) -> None:
    """Their last value, a placeholder or how they are to be answered."""
    assert check(History.from_events(events(steps)), make_model(model)).verdict == "valid"
    wrong = [*steps, (1, "dequeue" if model == "queue" else "read", steps[-1][2] if model != "queue" else 0, 9)]
    assert check(History.from_events(events(wrong)), make_model(model)).verdict == "invalid"


def test_reads_of_a_key_may_be_invoked_with_anything() -> None:
    for answer, expected in ((5, "valid"), (4, "invalid")):
        told = events([(0, "write", 5, 5), (1, "read", "strong", 5), (1, "read", "weak", answer)])
        history = History.from_events({**event, "key": "x"} for event in told)
        assert check(history, make_model("register")).verdict == expected


NAMED = [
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
def test_events_may_call_their_fields_as_tables_do(names: dict[str, str], options: list[str], tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    for answer, status in ((1, 0), (2, 1)):
        told = [*NAMED[:-1], {**NAMED[-1], "value": answer}]
        lines = [json.dumps({names.get(name, name): part for name, part in event.items()}) for event in told]
        path.write_text("\n".join([*lines, ""]))
        assert run_command_line(["check", str(path), *options]) == status


def test_a_cas_that_answered_false_is_no_success() -> None:
    told = events([(0, "write", 1, 1), (0, "cas", [5, 2], False), (0, "read", None, 1)])
    for history in (History.from_events(told), loads("\n".join(map(json.dumps, told)).encode())):
        assert check(history, make_model("cas-register")).verdict == "valid"


def test_an_acknowledgement_is_no_value() -> None:
    told = events([(0, "add", "ok", "OK"), (1, "contains", "ok", True)])
    lines = [
        json.dumps(
            {"result" if name == "value" and event["type"] == "ok" else name: part for name, part in event.items()}
        )
        for event in told
    ]
    assert check(loads("\n".join(lines).encode()), make_model("set")).verdict == "valid"


@pytest.mark.parametrize("options", [[], ["--follow", "--idle", "0.1"]])
def test_a_field_that_may_name_objects_is_asked_about(
    options: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "history.jsonl"
    for name, status in (("name", 2), ("host", 1)):
        lines = [
            json.dumps({name if field == "key" else field: part for field, part in event.items()}) for event in NAMED
        ]
        path.write_text("\n".join([*lines, ""]))
        assert run_command_line(["check", str(path), *options]) == status
    assert "valid if 'name' tells objects apart, and invalid if it does not" in capsys.readouterr().err


@pytest.mark.parametrize("form", ["events", "operations", "table"])
def test_a_value_under_an_unknown_name_is_not_taken_for_nil(form: str, tmp_path: Path) -> None:
    """A correct store would be accused, and if writes have no values either, any store would pass."""
    path = tmp_path / "history"
    for asked, answered, sentence in (
        ("value", "seen", "no read has an answer: if 'seen' holds it, name it 'result'"),
        ("number", "number", "no write has a value: if 'number' holds it, name it 'value'"),
        ("value", "result", ""),
        ("value", "ret", ""),
    ):
        rows = [
            {"client": 0, "op": "write", asked: 1, "start": 1, "end": 2, "ms": 1},
            {"client": 1, "op": "read", answered: 1, "start": 3, "end": 4, "ms": 1},
        ]
        if form == "events":
            write, read = ({"f": row["op"], "process": row["client"]} for row in rows)
            rows = [
                {**write, "type": "invoke", asked: 1},
                {**write, "type": "ok", "ms": 1},
                {**read, "type": "invoke"},
                {**read, "type": "ok", answered: 1, "ms": 1},
            ]
        if form == "table":
            names = list(dict.fromkeys(name for row in rows for name in row))
            path.write_text(
                "\n".join([",".join(names), *(",".join(str(row.get(name, "")) for name in names) for row in rows)])
            )
        else:
            path.write_text("".join(json.dumps(row) + "\n" for row in rows))
        if sentence:
            with pytest.raises(HistoryError, match=sentence):
                check_file(path)
        else:
            assert check_file(path).verdict == "valid"


def test_all_models_that_know_the_functions_are_named() -> None:
    told = History.from_events(events([(0, "add", 0.5, None), (1, "read", None, 0.5)]))
    with pytest.raises(ModelError, match="expected --model with one of grow-only-set, counter"):
        infer_model_name(told)


def test_values_that_hold_keys_have_a_witness(tmp_path: Path) -> None:
    path, order = tmp_path / "history.jsonl", tmp_path / "order.jsonl"
    steps: list[Step] = [(0, "write", ["x", 5], None), (0, "write", ["y", 6], None), (1, "read", "x", 5)]
    path.write_text("".join(json.dumps(event) + "\n" for event in events(steps)))
    assert run_command_line(["check", str(path), "--witness", str(order)]) == 0
    assert [json.loads(line)["key"] for line in order.read_text().splitlines()] == ["x", "x", "y"]


def test_a_file_that_is_followed_is_judged_as_a_whole_one(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Values that hold keys, and a queue that may be a stack."""
    path = tmp_path / "history.jsonl"
    for steps, status in (
        ([(0, "write", ["x", 5], None), (0, "write", ["y", 6], None), (1, "read", "x", 5)], 0),
        ([(0, "write", ["x", 5], None), (0, "write", ["x", 6], None), (1, "read", "x", 5)], 1),
        ([(0, "push", 1, None), (0, "push", 2, None), (1, "pop", None, 1)], 2),
    ):
        path.write_text("".join(json.dumps(event) + "\n" for event in events(steps)))
        assert run_command_line(["check", str(path), "--follow", "--idle", "0.1"]) == status
    assert "invalid for model stack and valid for model queue" in capsys.readouterr().err


def test_reads_that_ask_for_several_things_need_keys() -> None:
    """Nothing says which of them the writes are of."""
    history = History.from_events(events([(0, "write", 5, None), (1, "read", "x", 5), (1, "read", "y", None)]))
    with pytest.raises(HistoryError, match=r"reads ask for 'x' and 'y', .* put the keys into a field \"key\""):
        check(history, make_model("register"))


def test_reads_without_a_key_are_of_none_of_the_keys_that_others_have() -> None:
    told = events([(0, "write", 5, None), (1, "read", None, 5)])
    history = History.from_events([{**event, "key": "x"} for event in told[:2]] + told[2:])
    with pytest.raises(HistoryError, match="read of process 1 has no key, while other operations have one"):
        check(history, make_model("register"))


class Store(Model):
    """A map: put [key, value], and count, which says how many keys there are."""

    name, functions, init = "store", frozenset({"put", "count"}), ()

    def step(self, state: Any, op: Op) -> Any:
        if op.f == "put":
            return tuple(sorted({**dict(state), op.value[0]: op.value[1]}.items()))
        return state if op.type != "ok" or op.result == len(state) else None


class OneKey(Store):
    """The same as if it knew one key: count is 0 or 1."""

    def step(self, state: Any, op: Op) -> Any:
        if op.f == "put":
            return op.value[:1]
        return state if op.type != "ok" or op.result == len(state) else None


class AllKeys(OneKey):
    """And it says so."""

    def partition(self, op: Op) -> Any:
        return op.key


def with_keys(count: int) -> list[dict[str, Any]]:
    """Two puts with their keys, and a count of all."""
    told = events([(0, "put", (1, 5), None), (0, "put", (2, 5), None), (1, "count", None, count)])
    keyed = [{**event, "key": each} for event, each in zip(told, [1, 1, 2, 2], strict=False)]
    return [*keyed, *told[4:]]


def test_an_operation_without_a_key_concerns_all_keys_of_a_model_of_ones_own() -> None:
    together = "count has no key, so the operations of all keys were judged together"
    for count, expected in ((2, "valid"), (1, "invalid")):
        verdict = check(History.from_events(with_keys(count)), Store())
        assert verdict.verdict == expected
        assert any(together in warning for warning in verdict.warnings)
    with pytest.raises(ModelError, match=r"invalid together and valid key by key. Add partition\(self, op\)"):
        check(History.from_events(with_keys(0)), OneKey())
    assert check(History.from_events(with_keys(0)), AllKeys()).verdict == "valid"


def test_what_is_judged_while_it_grows_has_to_know_its_objects() -> None:
    checker = Checker(Store())
    *first, asked, _ = with_keys(2)
    for event in first:
        checker.feed(event)
    with pytest.raises(ModelError, match="count of process 1 has no key, unlike the operations before it: add part"):
        checker.feed(asked)
