"""Tests that a verdict which would rest on a guess becomes a question or unknown, and that no other verdict does."""

import json
import os

import pytest

from splitbrain.checker import Checker, History, Model, check, make_model
from tests.support.checker.command_line import run_check

VALID, INVALID, ASKS, UNKNOWN = range(4)


def completion(process, f, value, **fields):
    return {"process": process, "type": "ok", "f": f, "key": "x", "value": value, **fields}


def call(f, value=None, result=None, outcome="ok", key="x", time=None):
    request = {"process": 0, "f": f, "key": key}
    times = ({}, {}) if time is None else ({"time": time * 10**9}, {"time": (time + 1) * 10**9})
    return [
        {**request, "type": "invoke", "value": value, **times[0]},
        {**request, "type": outcome, "value": result, **times[1]},
    ]


def read(result, **fields):
    return call("read", None, result, **fields)


def indexed(*events):
    return [{"index": index, **event} for index, event in enumerate(events)]


@pytest.fixture
def run(tmp_path):
    def check_events(events, *options):
        (tmp_path / "history.jsonl").write_text("".join(f"{json.dumps(event)}\n" for event in events))
        return run_check([str(tmp_path / "history.jsonl"), "--out", str(tmp_path / "results"), *options])

    return check_events


WRITES = [completion(0, "write", 1), completion(1, "write", 2)]
LATE_READ = indexed(*read(None, time=5), *call("write", 1, time=1))
EARLY_READ = indexed(*call("write", 1, time=5), *read(None, time=1))
MISSED_KEY = [*call("write", 1, key=7), *read(None, key="7")]
SEEN_KEY = [*call("write", 1, key=7), *read(1, key="7")]
CASES = {
    "completions, overwritten value": ([*WRITES, completion(2, "read", 1)], "", UNKNOWN),
    "completions, own overwritten value": ([*WRITES, completion(1, "read", 1)], "", UNKNOWN),
    "completions, last value": ([*WRITES, completion(2, "read", 2)], "", VALID),
    "completions, unwritten value": ([*WRITES, completion(2, "read", 3)], "", INVALID),
    "completions, overwritten by time": (
        [completion(0, "write", 1, time=2), completion(1, "write", 2, time=1), completion(2, "read", 2, time=3)],
        "",
        UNKNOWN,
    ),
    "index, invalid by time": (LATE_READ, "", ASKS),
    "index, invalid by time, events": (LATE_READ, "--order events", VALID),
    "index, invalid by time, time": (LATE_READ, "--order time", INVALID),
    "index, valid by time": (EARLY_READ, "", ASKS),
    "index, valid in both orders": (indexed(*call("write", 1, time=5), *read(None, key="y", time=1)), "", VALID),
    "key types, missed write": (MISSED_KEY, "", ASKS),
    "key types, missed write, different": (MISSED_KEY, "--field key=data", VALID),
    "key types, seen write": (SEEN_KEY, "", ASKS),
    "key types, seen write, different": (SEEN_KEY, "--field key=data", INVALID),
    "key types, valid either way": ([*read(None, key="7"), *call("write", 1, key=7)], "", VALID),
    "key types, invalid either way": ([*call("write", 1, key=7), *read(2, key="7")], "", INVALID),
    "no values, read of 5": ([*call("write"), *read(5)], "", ASKS),
    "no values, read of 5, nil written": ([*call("write"), *read(5)], "--meaning write=ignored", INVALID),
    "no values, read of nil": ([*call("write"), *read(None)], "", ASKS),
    "no values, read of nil, nil written": ([*call("write"), *read(None)], "--meaning write=ignored", VALID),
    "no values, initial value replaced": ([*call("write"), *read(None)], "--init 5", VALID),
    "no values, appends": ([*call("append"), *read([5])], "", ASKS),
    "no values, set": ([*call("add"), *read([5])], "--model grow-only-set", ASKS),
    "no values, queue": ([*call("enqueue"), *call("dequeue", None, 5)], "--model queue", ASKS),
    "no values, counter": ([*call("increment"), *read(5)], "--model counter", INVALID),
    "no values, failed write": ([*call("write", outcome="fail"), *read(5)], "", INVALID),
    "one write of nil": ([*call("write", 1), *call("write"), *read(5)], "", INVALID),
    "write of nil after a cas": ([*call("cas", [None, 1]), *call("write"), *read(None)], "", VALID),
    "following, open read": ([*call("write", 1), *read(1), read(None)[0]], "--follow --idle 0.01", UNKNOWN),
    "following, indeterminate read": (
        [*call("write", 1), *read(1), *read(None, outcome="info")],
        "--follow --idle 0.01",
        VALID,
    ),
    "following, open read after a violation": ([*call("write", 1), *read(2), read(1)[0]], "--follow", INVALID),
    "complete file, open read": ([*call("write", 1), *read(1), read(None)[0]], "", VALID),
}


@pytest.mark.parametrize("name", CASES)
def test_exit_status(name, run):
    events, options, status = CASES[name]
    assert run(events, *options.split()) == status


@pytest.mark.parametrize(
    "name",
    [
        "completions, overwritten value",
        "completions, last value",
        "index, invalid by time",
        "key types, missed write",
        "key types, missed write, different",
        "no values, read of 5",
    ],
)
def test_report_has_the_same_verdict(name, run):
    events, options, status = CASES[name]
    assert run(events, "--report", *options.split()) == status


def test_python_interface_does_not_guess_when_operations_began(run, tmp_path):
    run([*WRITES, completion(2, "read", 1)])
    verdict = check(History.open(tmp_path / "history.jsonl"), make_model("register"))
    assert verdict.verdict == "unknown"
    assert "only completions" in verdict.reason


@pytest.mark.parametrize("outcome, result, is_named", [("fail", None, True), ("ok", False, True), ("ok", None, False)])
def test_function_that_never_succeeded_is_named(outcome, result, is_named):
    expected = 1 if outcome == "ok" and result is None else 7
    events = [*call("write", 1), *read(1), *call("cas", [expected, 1], result, outcome) * 3]
    verdict = check(History.from_events(events), make_model("cas-register"))
    assert verdict.verdict == "valid"
    assert ("no cas succeeded, of 3 tried" in verdict.warnings) == is_named


@pytest.mark.parametrize("result, status", [(1, UNKNOWN), (2, VALID)])
def test_report_of_a_pipe_has_the_same_verdict(result, status, tmp_path):
    read_fd, write_fd = os.pipe()
    with open(read_fd, "rb"):
        with open(write_fd, "w") as pipe:
            pipe.writelines(f"{json.dumps(event)}\n" for event in [*WRITES, completion(2, "read", result)])
        assert run_check([f"/dev/fd/{read_fd}", "--report", "--out", str(tmp_path)]) == status


def test_imported_copy_of_completions_is_not_valid_either(tmp_path):
    (file := tmp_path / "mine.jsonl").write_text("\n".join(map(json.dumps, [*WRITES, completion(2, "read", 1)])))
    assert run_check([str(file), "--report", "--out", str(tmp_path / "results")]) == UNKNOWN
    (folder,) = (tmp_path / "results").glob("*/*Z-mine")
    assert run_check([str(folder)]) == UNKNOWN


@pytest.mark.parametrize("releaser, verdict", [(0, None), (1, "invalid")])
def test_model_that_reads_the_process_is_still_checked_online(releaser, verdict):
    class Lock(Model):
        name, functions, init = "lock", frozenset({"acquire", "release", "idle"}), "free"

        def step(self, state, op):
            if op.f == "idle":
                return state
            if op.f == "acquire":
                return op.process if state == "free" else None
            return "free" if state == op.process else None

    checker = Checker(Lock())
    for process, f in ((2, "idle"), (0, "acquire"), (0, "release"), (0, "acquire"), (releaser, "release")):
        checker.feed({"process": process, "type": "invoke", "f": f})
        found = checker.feed({"process": process, "type": "ok", "f": f})
    assert (found and found.verdict) == verdict
