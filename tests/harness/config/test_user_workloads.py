"""A workload from a user's file runs, is judged by the model beside it, and can be run again."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from splitbrain.harness.config.plan import Plan, format_run_command, validate_plan, with_workloads
from splitbrain.harness.config.user_workloads import register_workload_file
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.workloads.catalog import WORKLOADS
from tests.support.source_tree import ROOT

EXAMPLE = re.search(r"```python\n(.*?)```", (ROOT / "docs" / "workloads.md").read_text(encoding="utf-8"), re.DOTALL)
"""A workload that hands out tickets, as the page on runs has it."""


def tickets(name: str, step: int = 1) -> str:
    """The example under another name; its model expects tickets to be so far apart."""
    assert EXAMPLE
    return EXAMPLE[1].replace('"tickets', f'"{name}').replace("state + 1", f"state + {step}")


@pytest.fixture(autouse=True)
def _shipped_alone_afterwards() -> Iterator[None]:
    shipped = dict(WORKLOADS)
    yield
    WORKLOADS.clear()
    WORKLOADS.update(shipped)


@pytest.mark.parametrize("step, outcome", [(1, "pass"), (2, "violation")])
def test_it_is_run_and_judged(step: int, outcome: str, tmp_path: Path) -> None:
    name = f"tickets_by_{step}"
    file = tmp_path / f"{name}.py"
    file.write_text(tickets(name, step))
    plan = Plan(cluster="sim", faults=("kill",), rate=50.0, seconds=10.0, seed=1, out=str(tmp_path))
    plan = validate_plan(with_workloads(plan, ["append", str(file)]))
    assert plan.workloads == ("append", name)
    assert f"--workload append,{file} " in format_run_command(plan)
    record = run_plan(plan, SilentProgress())
    assert record.outcome == outcome, record.reasons
    WORKLOADS.pop(name)
    assert validate_plan(plan) == plan  # as another process reads it


def test_operations_belong_to_the_workload_that_asks_them_whatever_they_say(tmp_path: Path) -> None:
    """As where somebody copies the example and renames the workload alone."""
    file = tmp_path / "vouchers.py"
    file.write_text(tickets("vouchers").replace('Op("vouchers"', 'Op("tickets"'))
    plan = Plan(cluster="sim", faults=(), rate=50.0, seconds=10.0, seed=1, out=str(tmp_path))
    record = run_plan(validate_plan(with_workloads(plan, [str(file)])), SilentProgress())
    assert record.outcome == "pass", record.reasons


def test_what_is_no_workload_is_refused_with_what_is_expected(tmp_path: Path) -> None:
    def refusal(file: Path) -> str:
        with pytest.raises(UsageError) as raised:
            with_workloads(Plan(), [str(file)])
        return str(raised.value)

    file = tmp_path / "mine.py"
    assert refusal(file).startswith(f"there is no file {file}")
    file.write_text("raise SystemExit")
    assert "ended the program while it was loaded" in refusal(file)
    file.write_text("x = 1")
    assert "has no workload: expected NAME = Workload(...)" in refusal(file)
    file.write_text("1 / 0")
    assert "cannot be loaded: ZeroDivisionError" in refusal(file)
    file.write_text(tickets("append"))
    assert "has a workload 'append', but that name is taken" in refusal(file)
    file.write_text(tickets("mine").replace('"take", f', '"grab", f'))
    assert refusal(file) == f"{file}: the workload 'mine' asks 'grab', but its `kinds` are take"
    file.write_text(tickets("mine"))
    assert register_workload_file(str(file)) == ("mine",) == register_workload_file(str(file))


def test_a_file_may_have_dataclasses(tmp_path: Path) -> None:
    """They look for their module by its name."""
    file = tmp_path / "with_data.py"
    seat = (
        "from __future__ import annotations\nfrom dataclasses import dataclass\n@dataclass\nclass Seat:\n    row: int\n"
    )
    file.write_text(seat + tickets("tickets_with_data"))
    assert register_workload_file(str(file)) == ("tickets_with_data",)
