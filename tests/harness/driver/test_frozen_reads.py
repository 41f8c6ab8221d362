"""Tests which reads make the examination wait."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from splitbrain.harness.driver.frozen_reads import FrozenReadDetector
from splitbrain.workloads.append import APPEND
from splitbrain.workloads.counters import COUNTER
from splitbrain.workloads.generator import Op
from splitbrain.workloads.register import KV, REGISTER
from splitbrain.workloads.strings import STRINGS
from splitbrain.workloads.workload import Workload

CAS_WITH_RESULT = replace(REGISTER, returns_value=frozenset({"read", "cas"}))


def is_frozen_after(workload: Workload, updates: list[tuple[str, Any]], result: Any) -> bool:
    """The updates are sequential. A question mark stands for an unknown outcome."""
    detector = FrozenReadDetector()
    for index, (f, value) in enumerate([*updates, (workload.final, result)], start=1):
        op = Op(workload.name, f.rstrip("?"), "a", value, "info" if f.endswith("?") else "ok")
        detector.observe(workload, op, 2 * index, 2 * index + 1)
    return detector.is_frozen(op)


@pytest.mark.parametrize(
    "workload, updates, result",
    [
        (STRINGS, [("put", "x"), ("delete", None)], None),
        (STRINGS, [("delete?", None), ("put", "x")], ""),
        (REGISTER, [("write", 1), ("write", 2), ("write?", 1)], 1),
        (REGISTER, [("write", 1), ("write?", 0)], 0),
        (REGISTER, [("write?", 1)], None),
        (CAS_WITH_RESULT, [("write", 1), ("cas", False)], 1),
        (COUNTER, [("add", 5), ("add?", -2)], 3),
        (APPEND, [("append", (1, 2))], [[1, 2]]),
    ],
)
def test_correct_read_is_not_frozen(workload: Workload, updates: list[tuple[str, Any]], result: Any) -> None:
    assert not is_frozen_after(workload, updates, result)


@pytest.mark.parametrize(
    "workload, updates, result",
    [
        (STRINGS, [("put", "x"), ("delete", None)], "x"),
        (KV, [("delete", None), ("write", 1)], None),
        (REGISTER, [("write", 1), ("cas", [1, 2]), ("write?", 3)], 1),
        (COUNTER, [("add", 5), ("add?", 1), ("add", 2)], 6),
        (APPEND, [("append", 1)], []),
    ],
)
def test_read_without_newest_update_is_frozen(workload: Workload, updates: list[tuple[str, Any]], result: Any) -> None:
    assert is_frozen_after(workload, updates, result)
