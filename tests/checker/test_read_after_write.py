"""Compares the check of read-after-write with its definition, and tests what it says about a violation."""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from splitbrain.checker import History, HistoryError, ModelError, Op, Verdict, check, make_model, rules
from splitbrain.checker.file_check import check_file
from splitbrain.checker.models.base import Start
from tests.support.sampling import seeds

UPDATES = {
    "cas-register": ("write", "write", "delete", "cas"),
    "kv": ("put", "put", "delete"),
    "set": ("add", "remove"),
    "grow-only-set": ("add",),
}
READS = {"cas-register": "read", "kv": "get", "set": "contains", "grow-only-set": "read"}
VALUES = ("a", "b", "c")


def make_op(f: str, value: Any, start: int, end: int | None, outcome: str = "ok", **fields: Any) -> Op:
    fields["result" if f in {"read", "get"} else "value"] = value
    outcome = "info" if end is None else outcome
    return Op(process=start, f=f, type=outcome, invoked=start, returned=end, invoke_index=start, **fields)


def judge(model: str, operations: Sequence[Op], init: Any = None) -> Verdict:
    return check(History(operations), make_model(model, init, consistency="read-after-write"), require_success=False)


def list_allowed(read: Op, writes: list[tuple[Op, Any]], initial: Any) -> list[Any]:
    """The definition, word for word."""
    assert read.returned is not None
    spans = [(op.invoked, op.returned or math.inf, value) for op, value in writes if op.type != "fail"]
    return [
        value
        for began, ended, value in [(-2, -1, initial), *spans]
        if began < read.returned and not any(ended < start and end < read.invoked for start, end, _ in spans)
    ]


def is_read_allowed(model: str, read: Op, operations: Sequence[Op], init: Any) -> bool:
    updates = [op for op in operations if op.key == read.key and op.f != read.f]
    if "set" not in model:
        return read.result in list_allowed(read, [(op, op.value and op.value[-1]) for op in updates], init)
    shown = {read.value: read.result} if model == "set" else {value: read.result.count(value) for value in VALUES}
    return all(
        count in list_allowed(read, [(op, op.f == "add") for op in updates if op.value == value], value in (init or ()))
        for value, count in shown.items()
    )


def is_valid(model: str, operations: Sequence[Op], init: Any) -> bool:
    reads = (op for op in operations if op.f == READS[model] and op.type == "ok")
    return all(is_read_allowed(model, read, operations, init) for read in reads)


def generate_history(model: str, init: Any, rng: Random) -> list[Op]:
    """Most reads return a random one of their allowed results."""
    operations = []
    for number in range(rng.randint(2, 12)):
        f = READS[model] if rng.random() < 0.45 else rng.choice(UPDATES[model])
        value = {"delete": None, "cas": rng.choices(VALUES, k=2), "read": None, "get": None}.get(f, rng.choice(VALUES))
        end = None if rng.random() < 0.15 else 100 * (number + rng.choice((0, 0, 1, 4))) + number + 1
        outcome = "fail" if rng.random() < 0.1 else "ok"
        operations.append(make_op(f, value, 100 * number, end, outcome, key=rng.choice("xxxy")))
    for index, op in enumerate(operations):
        if op.f != READS[model] or op.type != "ok":
            continue
        for _ in range(1 if rng.random() < 0.3 else 50):
            results = {"set": rng.random() < 0.5, "grow-only-set": rng.choices(VALUES, k=rng.randint(0, 3))}
            operations[index] = replace(op, result=results.get(model, rng.choice((None, *VALUES))))
            if is_read_allowed(model, operations[index], operations, init):
                break
    return operations


def compare_with_definition(model: str, seed: int) -> str:
    rng = Random(seed)
    init = rng.choice((None, None, ["a"] if "set" in model else "a"))
    operations = generate_history(model, init, rng)
    verdict = judge(model, operations, init)
    assert verdict.verdict == ("valid" if is_valid(model, operations, init) else "invalid"), seed
    assert not any("explaining it failed" in warning for warning in verdict.warnings), seed
    if verdict.verdict == "invalid":
        core = [op for op in operations if op.invoked in {row["invoke_index"] for row in verdict.core}]
        assert not is_valid(model, core, init), seed
        (read,) = (op for op in core if op.f == READS[model])
        assert not is_read_allowed(model, read, operations, init), seed
    return verdict.verdict


@pytest.mark.parametrize("model", UPDATES)
def test_agrees_with_the_definition_and_counterexamples_are_invalid_alone(model: str) -> None:
    verdicts = Counter(compare_with_definition(model, seed) for seed in seeds(2000))
    assert min(verdicts["valid"], verdicts["invalid"]) > verdicts.total() / 6


def test_counterexample_is_not_supported_by_another_wrong_read() -> None:
    assert compare_with_definition("kv", 776) == "invalid"


WRITES = [make_op("write", 1, 0, 1), make_op("write", 2, 2, 3)]
FINAL = {"final": True}


@pytest.mark.parametrize(
    "rest, rule",
    [
        ([make_op("write", 3, 4, None), make_op("read", 3, 5, 6), make_op("read", 2, 7, 8, fields=FINAL)], ""),
        ([make_op("read", 1, 4, 5)], rules.STALE_OR_LOST),
        ([make_op("read", 1, 4, 5), make_op("read", 2, 6, 7)], rules.STALE),
        ([make_op("read", 1, 4, 5), make_op("read", 2, 6, 7), make_op("read", 1, 8, 9, fields=FINAL)], rules.LOST),
        ([make_op("read", 1, 4, 5), make_op("read", 9, 6, 7)], rules.INVENTED),
        ([make_op("read", 3, 4, 5), make_op("write", 3, 6, 7)], rules.EARLY),
        ([make_op("write", 3, 4, 5, "fail"), make_op("read", 3, 6, 7)], rules.REFUSED),
        ([make_op("cas", [2, 3], 4, 5, result=False), make_op("read", 2, 6, 7)], ""),
        ([make_op("cas", [7, 3], 4, 5, result=True), make_op("read", 3, 6, 7)], ""),
        ([make_op("delete", None, 4, 5, result=False), make_op("read", 2, 6, 7)], ""),
    ],
)
def test_names_the_worst_anomaly(rest: list[Op], rule: str) -> None:
    verdict = judge("register", [*WRITES, *rest])
    assert (verdict.verdict, verdict.rule) == ("invalid" if rule else "valid", rule)
    assert any("checks no conditions" in warning for warning in verdict.warnings) == (rest[0].f == "cas")


def test_element_that_may_vanish_does_not_explain_a_stale_read() -> None:
    adds = [make_op("add", 1, 0, None), make_op("read", [1], 1, 2), make_op("add", 2, 3, 4)]
    verdict = judge("set-full", [*adds, make_op("read", [], 5, 6), make_op("read", [2], 7, 8, fields=FINAL)])
    assert verdict.fate is not None
    assert (verdict.rule, verdict.fate.value) == (rules.STALE, 2)


def test_refuses_what_it_does_not_define() -> None:
    with pytest.raises(HistoryError, match="appends"):
        judge("kv", [make_op("append", "a", 0, 1)])
    with pytest.raises(ModelError, match="known initial value"):
        judge("register", WRITES, Start.UNKNOWN)
    with pytest.raises(ModelError, match="no option 'consistency'"):
        judge("counter", [])


@pytest.mark.parametrize(
    "model, operations",
    [
        ("register", [*WRITES, make_op("delete", None, 4, 5, result=0), make_op("read", 2, 6, 7)]),
        ("grow-only-set", [make_op("add", 1, 0, 1, result=0), make_op("read", [], 2, 3)]),
    ],
)
def test_zero_that_may_be_a_return_code_excuses_no_read(model: str, operations: list[Op]) -> None:
    with pytest.raises(ModelError) as question:
        judge(model, operations)
    meanings = [answer.arguments[1] for answer in question.value.answers]
    models = [make_model(model, consistency="read-after-write", meaning=meaning) for meaning in meanings]
    assert [check(History(operations), each).verdict for each in models] == ["invalid", "valid"]


@pytest.mark.parametrize("options", [{}, {"consistency": "read-after-write"}])
def test_siblings_are_not_blamed(tmp_path: Path, options: dict[str, str]) -> None:
    def check_last_read(result: list[int]) -> Verdict:
        calls = [("write", 1, 0, 2), ("write", 2, 1, 3), ("read", [1, 2], 4, 5)]
        calls += [("write", 3, 6, 7), ("read", result, 8, 9)]
        events = {}
        for f, value, start, end in calls:
            events[start] = {
                "process": start,
                "type": "invoke",
                "f": f,
                "key": "a",
                "value": None if f == "read" else value,
            }
            events[end] = {**events[start], "type": "ok", "value": value}
        (tmp_path / "history.json").write_text(json.dumps([events[index] for index in sorted(events)]))
        return check_file(tmp_path / "history.json", options=options)

    with pytest.raises(ModelError, match="concurrent values"):
        check_last_read([3])
    assert check_last_read([1, 3]).verdict == "invalid"
