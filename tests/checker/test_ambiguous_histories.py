"""Tests that a wrong guess about a history's model, fields or results never makes a correct history invalid."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from splitbrain.checker import History, HistoryError, Model, ModelError, Op, Verdict, check, make_model
from splitbrain.checker.file_check import check_file
from splitbrain.checker.models.locks import FencingLock
from splitbrain.checker.models.registers import Register
from tests.support.checker.command_line import run_check
from tests.support.checker.concurrent_clients import Event, sequential_events

Call = tuple[Event, Event]


def call(f: str, value: Any = None, result: Any = None, **response: Any) -> Call:
    return {"f": f, "value": value}, {"value": result, **response}


def call_by(process: int, f: str, result: Any = None) -> Call:
    return {"f": f, "process": process}, {"value": result, "process": process}


def save_history(folder: Path, *calls: Call) -> Path:
    path = folder / "history.jsonl"
    path.write_text("".join(f"{json.dumps(event)}\n" for event in sequential_events(*calls)))
    return path


def verdict_of(path: Path, meaning: str | None = None, model: str | None = None) -> Verdict:
    options = None
    if meaning:
        options = {"meaning": meaning}
    return check_file(path, model, options=options)


def test_null_is_not_a_refusal_if_the_client_then_releases_the_lock(tmp_path: Path) -> None:
    tokens = call_by(1, "acquire", "a8f"), call_by(1, "release"), call_by(1, "acquire", "b7e"), call_by(1, "release")
    unknown = {"f": "acquire", "process": 2}, {"type": "info", "process": 2}
    path = save_history(tmp_path, call_by(0, "acquire"), call_by(0, "release"), *tokens, unknown)
    assert verdict_of(path, model="owner-lock").verdict == "valid"


@pytest.mark.parametrize("write,read,model", [("write", "read", "cas-register"), ("put", "get", "key-value")])
def test_a_version_that_may_be_metadata_requires_a_model(tmp_path: Path, write: str, read: str, model: str) -> None:
    writes = call(write, 1, version=3), call(write, 2, version=2)
    path = save_history(tmp_path, *writes, call(read, None, 2, version=3))
    with pytest.raises(ModelError, match=f"invalid for model versioned and valid for model {model}.*--model"):
        verdict_of(path)
    assert verdict_of(path, model=model).verdict == "valid"
    assert verdict_of(path, model="versioned").verdict == "invalid"
    assert verdict_of(save_history(tmp_path, *writes, call(read, None, 1, version=3))).verdict == "invalid"


def test_versions_with_conditions_are_not_metadata(tmp_path: Path) -> None:
    winner: Call = {"f": "put", "value": 2, "if_version": 1}, {}
    assert verdict_of(save_history(tmp_path, call("put", 1, version=1), winner, winner)).verdict == "invalid"
    creators = [call("put", {"value": value, "version": 0}) for value in "ab"]
    assert verdict_of(save_history(tmp_path, *creators)).verdict == "invalid"


def test_a_revision_that_may_be_the_stores_requires_a_meaning(tmp_path: Path) -> None:
    conditional: Call = {"f": "put", "value": "b", "if_revision": 5}, {"revision": 10}
    calls = call("get", revision=4), call("put", "a", revision=5), call("get", None, "a", revision=9), conditional
    path = save_history(tmp_path, *calls)
    with pytest.raises(ModelError, match="--meaning read-revision=key or --meaning read-revision=store"):
        verdict_of(path)
    assert verdict_of(path, "read-revision=key").verdict == "invalid"
    verdict = verdict_of(path, "read-revision=store")
    assert (verdict.verdict, [part.name for part in verdict.ignored]) == ("valid", ["revision"])
    assert verdict_of(save_history(tmp_path, *calls, call("get", None, "a", revision=11))).verdict == "invalid"
    assert verdict_of(save_history(tmp_path, *calls, conditional)).verdict == "invalid"


@pytest.mark.parametrize(
    "calls",
    [
        [call("write", 1), call("cas", [2, 3], 0), call("read", None, 1)],
        [call("write", 1), call("cas", [2, 0], 0), call("read", None, 1)],
        [call("write", 1), call("cas", [1, 0], 0), call("read", None, 0)],
        [call("write", 0), call("cas", [5, 6], 0), call("cas", [0, 1], 0), call("read", None, 1)],
        [call("write", True), call("cas", [True, False], False), call("read", None, False)],
        [call("write", 1), call("cas", [2, False], False), call("read", None, 1)],
        [call("write", True, "OK"), call("write", False, False), call("read", None, False)],
        [
            call("enqueue", 1, "OK"),
            call("enqueue", False, False),
            call("dequeue", None, 1),
            call("dequeue", None, False),
        ],
        [call_by(1, "acquire", 0), call_by(1, "release"), call_by(2, "acquire", 7)],
    ],
    ids=str,
)
def test_zero_and_false_get_the_meaning_that_fits_the_states(tmp_path: Path, calls: list[Call]) -> None:
    assert verdict_of(save_history(tmp_path, *calls)).verdict == "valid"


@pytest.mark.parametrize(
    "model,calls,strict,lenient",
    [
        (None, [call("write", 1), call("cas", [1, 2], 0)], "cas=strict", "cas=ignored"),
        (
            None,
            [call("write", 1, "OK"), call("write", False, False), call("read", None, 1)],
            "write=echo",
            "write=success",
        ),
        (
            None,
            [call_by(1, "trylock", 7), call_by(0, "trylock", 0), call_by(1, "unlock")],
            "acquire=zero-granted",
            "acquire=zero-refused",
        ),
        ("mutex", [call_by(1, "trylock", 7), call_by(2, "trylock", 0)], "acquire=zero-granted", "acquire=zero-refused"),
        (
            None,
            [call_by(1, "lock"), call_by(2, "trylock", 0), call_by(2, "trylock", 0)],
            "acquire=zero-granted",
            "acquire=zero-refused",
        ),
    ],
)
def test_an_ambiguous_zero_or_false_requires_a_meaning(
    tmp_path: Path, model: str | None, calls: list[Call], strict: str, lenient: str
) -> None:
    path = save_history(tmp_path, *calls)
    with pytest.raises(ModelError, match=f"choose with --meaning {strict} or --meaning {lenient}"):
        verdict_of(path, model=model)
    assert verdict_of(path, strict, model).verdict == "invalid"
    assert verdict_of(path, lenient, model).verdict == "valid"


@pytest.mark.parametrize("refusal", [0, False])
def test_a_free_fencing_lock_must_not_refuse(refusal: int) -> None:
    history = History.from_events(
        sequential_events(call_by(1, "acquire", 7), call_by(1, "release"), call_by(2, "acquire", refusal))
    )
    assert check(history, make_model("fencing-lock")).verdict == "invalid"


@pytest.mark.parametrize("user_fields", [["a", "b"], {"ttl": 1}, 3, None, "ttl"])
def test_a_user_defined_model_may_use_the_attribute_fields_for_another_purpose(user_fields: Any) -> None:
    class Cell(Model):
        functions = frozenset({"write", "read"})
        init = 0
        fields = user_fields

        def step(self, state: Any, op: Op) -> Any:
            if op.f == "write":
                return op.value
            if op.type != "ok" or op.result == state:
                return state
            return None

    verdict = check(History.from_events(sequential_events(call("write", 1, ttl=5), call("read", None, 1))), Cell())
    assert (verdict.verdict, [part.name for part in verdict.ignored]) == ("valid", ["ttl"])


@pytest.mark.parametrize(
    "base,refused", [(Register, call("cas", [None, 2], False)), (FencingLock, call("acquire", None, False))]
)
def test_a_subclass_of_a_built_in_model_does_not_take_false_for_a_success(
    tmp_path: Path, base: type[Model], refused: Call
) -> None:
    model = type("Own", (base,), {"__module__": __name__})()
    for history in (History.from_events(sequential_events(refused)), History.open(save_history(tmp_path, refused))):
        with pytest.raises(HistoryError, match=r"(?i)false"):
            check(history, model)


@pytest.mark.parametrize("options", [[], ["--model", "key-value"]])
@pytest.mark.parametrize("result,status", [("a", 0), ("b", 1)])
def test_follow_ignores_the_case_of_functions(tmp_path: Path, options: list[str], result: str, status: int) -> None:
    path = save_history(tmp_path, call("PUT", "a"), call("Get", None, result))
    assert run_check([str(path), "--follow", "--idle", "0.01", *options]) == status


@pytest.mark.parametrize("layout", ["table", "events"])
def test_separately_recorded_results_that_equal_the_amount_require_a_meaning(tmp_path: Path, layout: str) -> None:
    if layout == "table":
        path = tmp_path / "history.csv"
        path.write_text("op,value,result,start,end\nincrement,1,1,0,1\nincrement,1,1,2,3\n")
    else:
        path = save_history(tmp_path, *[({"f": "increment", "value": 1}, {"result": 1})] * 2)
    with pytest.raises(ModelError, match="--meaning add=new or --meaning add=ignored"):
        verdict_of(path)
    assert verdict_of(path, "add=new").verdict == "invalid"
    assert verdict_of(path, "add=ignored").verdict == "valid"


def test_jepsens_echoed_amounts_require_no_meaning(tmp_path: Path) -> None:
    assert (
        verdict_of(save_history(tmp_path, call("add", 1, 1), call("add", 1, 1), call("read", None, 2))).verdict
        == "valid"
    )


@pytest.mark.parametrize("f", ["decr", "set"])
def test_a_counter_with_other_functions_gets_advice(tmp_path: Path, f: str) -> None:
    with pytest.raises(ModelError, match=f"counter lacks {f}.*negative amount.*--init.*--model FILE.py:NAME"):
        verdict_of(save_history(tmp_path, call(f, 1), call("incrby", 1), call("get", None, 0)))


def test_a_model_that_uses_undeclared_fields_gets_advice() -> None:
    class Stock(Model):
        functions = frozenset({"reserve"})
        init = 3

        def step(self, state: Any, op: Any) -> Any:
            return state - op.fields["qty"]

    history = History.from_events(sequential_events(({"f": "reserve", "qty": 2}, {})))
    assert "set fields = {'qty'}" in check(history, Stock()).reason
