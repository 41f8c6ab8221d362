"""Workloads that were written for earlier releases keep working."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.harness.config import user_workloads
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.earlier_keywords import CURRENT_NAMES
from splitbrain.workloads.register import REGISTER
from splitbrain.workloads.workload import Workload

RELEASED_FIELDS = (
    *("name", "model", "says", "kinds", "make", "update", "key", "asked_as", "eventual", "promise", "final"),
    *("answers", "value", "closing", "refuses", "owned", "options", "reads", "invariants"),
)


def test_positions_and_both_sets_of_keywords_give_the_same_workload() -> None:
    workload = Workload(*RELEASED_FIELDS)
    assert tuple(getattr(workload, name) for name in RELEASED_FIELDS) == RELEASED_FIELDS
    assert workload == Workload(**{name: name for name in RELEASED_FIELDS})
    assert workload == Workload(**{CURRENT_NAMES.get(name, name): name for name in RELEASED_FIELDS})


@pytest.mark.parametrize("earlier, current", CURRENT_NAMES.items())
def test_replace_takes_either_name(earlier: str, current: str) -> None:
    workload, original = REGISTER, getattr(REGISTER, current)
    for name, value in ((earlier, "a"), (current, "b"), (earlier, original), (earlier, "c"), (current, original)):
        workload = replace(workload, **{name: value})
        assert getattr(workload, earlier) == getattr(workload, current) == value


def test_conflicting_and_missing_keywords_are_rejected() -> None:
    with pytest.raises(TypeError, match="`says` is the earlier name of `description`"):
        replace(REGISTER, says="a", description="b")
    with pytest.raises(TypeError, match="Missing required argument 'generator'"):
        Workload("mine", "register", says="a", kinds=("write",), update="write")


@pytest.mark.parametrize("name", ["work-queue", "watch"])
def test_file_need_not_name_the_final_phase_of_a_queue_or_watch(name: str, tmp_path: Path) -> None:
    file = tmp_path / "mine.py"
    file.write_text(
        "from splitbrain.workloads.catalog import WORKLOADS, Workload\n"
        f"w = WORKLOADS[{name!r}]\n"
        "MINE = Workload('mine', w.model, w.says, (*w.kinds, w.final), w.make, w.update, final=w.final)\n"
    )
    user_workloads.register_workload_file(str(file))
    assert WORKLOADS["mine"].final_phase is WORKLOADS[name].final_phase
