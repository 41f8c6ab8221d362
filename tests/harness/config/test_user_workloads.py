"""Tests that a workload from a user's file runs, is checked by its own model, and can be loaded again."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.plan_resolution import resolve_plan
from splitbrain.harness.config.plan_validation import validate_plan
from splitbrain.harness.config.rerun_command import format_run_command
from splitbrain.harness.config.spec import copy_spec_with_workloads
from splitbrain.harness.config.user_workloads import register_workload_file
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.workloads.catalog import WORKLOADS
from tests.support.source_tree import ROOT


def make_ticket_workload_source(name: str, ticket_step: int = 1) -> str:
    """Returns the example of docs/custom-workloads.md under this name. Tickets must be `ticket_step` apart."""
    page = (ROOT / "docs" / "custom-workloads.md").read_text(encoding="utf-8")
    example = re.search(r"`tickets.py`:\s+```python\n(.*?)```", page, re.DOTALL)
    assert example
    return example[1].replace('"tickets', f'"{name}').replace("state + 1", f"state + {ticket_step}")


def capture_load_error(file: Path) -> str:
    with pytest.raises(UsageError) as raised:
        copy_spec_with_workloads(Plan(), [str(file)])
    return str(raised.value)


@pytest.mark.thorough
@pytest.mark.parametrize("ticket_step, outcome", [(1, Outcome.PASS), (2, Outcome.VIOLATION)])
def test_user_workload_runs_and_is_checked_by_its_model(ticket_step: int, outcome: Outcome, tmp_path: Path) -> None:
    name = f"tickets_by_{ticket_step}"
    file = tmp_path / f"{name}.py"
    file.write_text(make_ticket_workload_source(name, ticket_step))
    plan = Plan(cluster="sim", nodes=3, faults=("kill",), rate=50.0, seconds=10.0, seed=1, out=str(tmp_path))
    plan = validate_plan(copy_spec_with_workloads(plan, ["append", str(file)]))
    assert plan.workloads == ("append", name)
    assert f"--workload append,{file} " in format_run_command(plan)
    result = run_plan(plan, SilentProgress(), report=False)
    assert result.outcome == outcome, result.reasons
    # Another process would not have the workload in its catalog, and must load it from the plan's files.
    WORKLOADS.pop(name)
    with pytest.raises(UsageError, match="unknown workload"):
        validate_plan(plan)
    assert name not in WORKLOADS
    assert validate_plan(resolve_plan(plan)) == plan


def test_operations_with_a_wrong_workload_name_belong_to_the_workload_that_generated_them(tmp_path: Path) -> None:
    """A user may copy the example and rename the workload, but not its operations."""
    file = tmp_path / "vouchers.py"
    file.write_text(make_ticket_workload_source("vouchers").replace('Op("vouchers"', 'Op("tickets"'))
    plan = Plan(cluster="sim", nodes=1, faults=(), rate=50.0, seconds=10.0, seed=1, out=str(tmp_path))
    result = run_plan(validate_plan(copy_spec_with_workloads(plan, [str(file)])), SilentProgress(), report=False)
    assert result.outcome == Outcome.PASS, result.reasons


def test_invalid_workload_file_is_rejected_with_a_helpful_message_until_it_is_fixed(tmp_path: Path) -> None:
    file = tmp_path / "mine.py"
    assert capture_load_error(file).startswith(f"there is no file {file}")
    file.write_text("raise SystemExit")
    assert "ended the program while it was loaded" in capture_load_error(file)
    file.write_text("x = 1")
    assert "has no workload: expected NAME = Workload(...)" in capture_load_error(file)
    file.write_text("1 / 0")
    assert "cannot be loaded: ZeroDivisionError" in capture_load_error(file)
    file.write_text(make_ticket_workload_source("append"))
    assert "has a workload 'append', but that name is taken" in capture_load_error(file)
    file.write_text(make_ticket_workload_source("mine").replace('"take", f', '"grab", f'))
    assert capture_load_error(file) == f"{file}: the workload 'mine' generates 'grab', but its `kinds` are take"
    file.write_text(make_ticket_workload_source("mine"))
    assert register_workload_file(str(file)) == ("mine",) == register_workload_file(str(file))


def test_workload_file_can_define_dataclasses(tmp_path: Path) -> None:
    """The dataclass decorator looks up its class's module in `sys.modules`, so the file must be registered there."""
    file = tmp_path / "with_data.py"
    dataclass_source = (
        "from __future__ import annotations\nfrom dataclasses import dataclass\n@dataclass\nclass Seat:\n    row: int\n"
    )
    file.write_text(dataclass_source + make_ticket_workload_source("tickets_with_data"))
    assert register_workload_file(str(file)) == ("tickets_with_data",)


@pytest.mark.thorough
def test_user_workload_keeps_a_name_that_a_later_release_gave_to_a_built_in_one(tmp_path: Path) -> None:
    file = tmp_path / "mine.py"
    file.write_text(make_ticket_workload_source("watch"))
    plan = Plan(cluster="sim", nodes=1, faults=(), rate=50.0, seconds=10.0, seed=1, out=str(tmp_path))
    result = run_plan(validate_plan(copy_spec_with_workloads(plan, [str(file)])), SilentProgress(), report=False)
    assert result.outcome == Outcome.PASS, result.reasons
