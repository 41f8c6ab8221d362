"""Tests that `check` uses the data that decides a verdict, or asks, and that it asks about nothing else."""

import json

import pytest

from splitbrain.checker.file_check import check_file
from splitbrain.checker.questions import InputError

ASKS = "asks"
VERSIONS = {"fields": {"at": "if-match", "now": "version"}}


def op(f, value=None, result=None, sent=None, **completion):
    return {"type": "invoke", "f": f, "value": value, **(sent or {})}, {
        "type": "ok",
        "f": f,
        "value": result,
        **completion,
    }


def read(result, **completion):
    return op("read", None, result, **completion)


def late(f, *values):
    return [op(f, None, value) for value in values]


def echoed(f, *values):
    return [op(f, value, value) for value in values]


@pytest.fixture
def check(tmp_path):
    def check_operations(operations, **options):
        events = ({"process": process, **event} for process, pair in enumerate(operations) for event in pair)
        (tmp_path / "history.jsonl").write_text("".join(f"{json.dumps(event)}\n" for event in events))
        return check_file(tmp_path / "history.jsonl", workers=1, **options)

    return check_operations


CASES = {
    "late values": ([*late("write", 1, 2), read(2)], "valid"),
    "late values, stale": ([*late("write", 1, 2), read(1)], "invalid"),
    "late values, lost": ([*late("write", 1, 2), read(None)], ASKS),
    "late values, one unknown": ([*late("write", 1), op("write", type="info"), read(1), read(2)], ASKS),
    "late values with keys": ([op("write", ["x", None], ["x", 1]), op("read", ["x", None], ["x", None])], ASKS),
    "late values after a plain write": ([op("write", 0), *late("write", 1, 2), read(None)], ASKS),
    "late values and a cas": (
        [*late("write", 1, 2), op("cas", [2, 3], True), read(3), *late("write", 4), read(4)],
        "valid",
    ),
    "lines": ([*echoed("put", "x 1"), *echoed("append", "x 2"), read("x 1\nx 2")], ASKS),
    "conditions of two keys": (
        [*(op("append", [key, 1], sent={"if_match": 0}) for key in "ab"), op("read", ["a", None], ["a", [1]])],
        "valid",
    ),
    "late values that a cas names": ([*late("write", 1, 2), op("cas", [1, 2], type="fail"), read(None)], ASKS),
    "late value that a cas replaces": ([*late("write", 1), read(1), *echoed("cas", [1, 2]), read(2)], "valid"),
    "refusal in a field": ([*echoed("write", 1), op("cas", [1, 3], [1, 3], swapped=False), read(3)], ASKS),
    "amount in a field": ([op("incr", sent={"by": 5}), read(1)], ASKS),
    "other number of an increment": ([op("incr", sent={"seq": 5}), read(1)], "valid"),
    "late elements": ([*late("add", 5, 6), read([5, 6])], "valid"),
    "nil that returns the old value": ([op("write", 1), op("write", None, 1), read(None)], "valid"),
    "nil that returns a revision": ([op("write", "a", 1), op("write", None, 2), read(None)], "valid"),
    "value in a field": ([op("write", sent={"cargo": 1}), read(None)], ASKS),
    "result in a field": ([*echoed("write", 1), read(None, got=1)], ASKS),
    "other field of a lost write": ([*echoed("write", 1), read(None, hops=3)], "invalid"),
    "strings": ([*echoed("write", "a"), *echoed("append", "b"), read("ab")], "valid"),
    "strings, stale": ([*echoed("append", "a", "b"), read("a")], "invalid"),
    "list of strings": ([*echoed("append", "a", "b"), read(["a", "b"])], "valid"),
    "separators": ([*echoed("append", "a", "b"), read("a,b")], ASKS),
    "separators, reordered": ([*echoed("append", "a", "b"), read("b,a")], "invalid"),
    "batches": ([*echoed("append", [1, 2], [3]), read([1, 2, 3])], ASKS),
    "list of lists, stale": ([*echoed("append", [1, 2], [3]), read([[1, 2]])], "invalid"),
    "empty string for a missing key": ([read(""), *echoed("write", "a"), read("a")], ASKS),
    "empty string for a lost write": ([*echoed("write", "a"), read("")], "invalid"),
    "one condition twice": ([*(op("append", n, sent={"if_match": 0}) for n in (1, 2)), read([1, 2])], ASKS),
    "two conditions": ([*(op("append", n, sent={"if_match": n}) for n in (1, 2)), read([1, 2])], "valid"),
}


@pytest.mark.parametrize("operations, expected", CASES.values(), ids=CASES)
def test_verdict_or_question(check, operations, expected):
    if expected == ASKS:
        with pytest.raises(InputError):
            check(operations)
    else:
        assert check(operations).verdict == expected


def test_user_can_say_that_nil_was_written(check):
    assert check([*late("write", 1, 2), read(None)], options={"meaning": "write=ignored"}).verdict == "valid"


def test_declared_version_is_not_dropped_from_a_valid_history(check):
    appends = [op("append", n, sent={"at": 0}, now=n) for n in (1, 2)]
    with pytest.raises(InputError, match="cannot use --field at=if-match"):
        check([*appends, read([1, 2])], **VERSIONS)
    assert check([*appends, read([2])], **VERSIONS).verdict == "invalid"


@pytest.mark.parametrize("failures, is_said", [(98, True), (10, False)])
def test_valid_history_says_if_nearly_everything_failed(check, failures, is_said):
    verdict = check([*echoed("write", 1), read(1), *[op("write", 2, type="fail")] * failures])
    assert verdict.verdict == "valid"
    assert verdict.warnings == ["only 2 of 100 operations succeeded, so the verdict says little"] * is_said


def test_keys_of_json_objects_are_no_mixup_of_types(check):
    transfer = echoed("transfer", {"from": 0, "to": 1, "amount": 10})
    verdict = check([read({"0": 50, "1": 50}), *transfer, read({"0": 30, "1": 70})], options={"linearizable": True})
    assert verdict.verdict == "invalid"
    assert "never converted" not in f"{verdict.explanation} {verdict.warnings}"
