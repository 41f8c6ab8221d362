"""Tests that an explanation suggests `--init` exactly when another initial value makes the history valid."""

from __future__ import annotations

import json
import re
import shlex
from typing import Any

import pytest

from splitbrain.checker import History, Op, Verdict, check, make_model

_Call = tuple[str | None, str, Any, Any]
"""The key, function, value and result of an operation."""


def check_sequential(name: str, init: Any, calls: list[_Call]) -> Verdict:
    """Checks a history in which the calls run one after another."""
    ops = [
        Op(process=n, f=f, key=key, value=value, result=result, type="ok", invoked=2 * n, returned=2 * n + 1)
        for n, (key, f, value, result) in enumerate(calls)
    ]
    return check(History(ops), make_model(name, init))


@pytest.mark.parametrize(
    "name, calls",
    [
        ("register", [(None, "read", None, 0), (None, "write", 5, None), (None, "read", None, 5)]),
        ("cas-register", [("x", "cas", [1, 2], None), ("y", "read", None, 1), ("x", "read", None, 2)]),
        ("key-value", [("x", "get", None, "v"), ("y", "get", None, "v"), ("x", "put", 2, None)]),
        ("counter", [(None, "add", 1, None), (None, "read", None, 8)]),
        ("append", [(None, "append", 1, None), (None, "read", None, [7, 1])]),
        ("kv", [(None, "append", "b", None), (None, "get", None, "ab")]),
        ("queue", [(None, "enqueue", 3, None), *((None, "dequeue", None, element) for element in (8, 9, 3))]),
        ("stack", [(None, "pop", None, 8), (None, "pop", None, 9)]),
        ("set", [(None, "contains", 3, True), (None, "remove", 4, True)]),
        ("grow-only-set", [(None, "add", 3, None), (None, "read", None, [3, 8])]),
        ("mutex", [(None, "release", None, None)]),
        ("owner-lock", [(None, "release", "a", None)]),
    ],
)
def test_suggested_initial_value_makes_the_history_valid(name: str, calls: list[_Call]) -> None:
    """A user who forgets `--init` should not have to look for a bug in the store."""
    verdict = check_sequential(name, None, calls)
    assert verdict.verdict == "invalid"
    assert verdict.warnings == []
    option = re.search(
        r"would be linearizable\. If that was the initial value, use (--init .*?)\.( |$)", verdict.explanation
    )
    assert option, verdict.explanation
    _, value = shlex.split(option[1])
    assert check_sequential(name, json.loads(value), calls).verdict == "valid"


def test_unknown_init_is_suggested_if_keys_need_different_initial_values() -> None:
    calls: list[_Call] = [("x", "read", None, 1), ("y", "read", None, 2), ("x", "write", 3, None)]
    verdict = check_sequential("register", None, calls)
    assert "With an initial value of its own each of these keys would be linearizable." in verdict.explanation
    assert "--init unknown." in verdict.explanation


def test_nothing_is_suggested_if_no_initial_value_helps() -> None:
    stale: list[_Call] = [(None, "write", 1, None), (None, "write", 2, None), (None, "read", None, 1)]
    unwritten: list[_Call] = [(None, "write", 1, None), (None, "read", None, 0)]
    assert "--init" not in check_sequential("register", None, stale).explanation
    assert "--init" not in check_sequential("register", None, unwritten).explanation


def test_failed_write_invoked_after_the_read_is_not_blamed() -> None:
    read = Op(process=0, f="read", result=0, type="ok", invoked=0, returned=1)
    write = Op(process=1, f="write", value=0, type="fail", invoked=2, returned=3)
    verdict = check(History([read, write]), make_model("register"))
    assert "no operation ever wrote 0" in verdict.explanation
    assert [row["f"] for row in verdict.core] == ["read"]


def test_explanation_lists_the_operations_of_the_core() -> None:
    ops = [
        Op(process=0, f="add", value=1, type="ok", result=1, invoked=0, returned=5),
        Op(process=1, f="read", type="ok", result=1, invoked=1, returned=2),
        Op(process=1, f="read", type="ok", result=0, invoked=3, returned=4),
    ]
    assert check(History(ops), make_model("counter")).explanation.endswith(
        "These 3 operations alone are impossible together: add 1 (process 0, events 0 to 5), "
        "read 1 (process 1, events 1 to 2), read 0 (process 1, events 3 to 4)."
    )
