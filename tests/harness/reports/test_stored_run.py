"""Tests the record of run.json."""

import msgspec
import pytest

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.campaigns.recovery import recover_killed_run
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.reports.stored_run import StoredRun, read_run_json, read_stored_run
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.run_file_edits import update_json_file
from tests.support.harness.sample_run_folder import write_run_folder


def test_record_has_every_key_that_a_run_writes_and_recovery_loses_none(tmp_path):
    plan = Plan(cluster="sim", build="bug:read-without-quorum", seconds=10, seed=1, out=str(tmp_path))
    result = run_plan(plan, SilentProgress(), report=False)
    (folder,) = (path.parent for path in tmp_path.glob("*/2*/run.json"))
    assert read_run_json(folder).keys() <= set(StoredRun.__struct_encode_fields__)
    assert recover_killed_run(plan, 0, SilentProgress()) == result


def test_value_of_a_wrong_type_is_an_error_unless_it_may_be_skipped(tmp_path):
    (tmp_path / "run.json").write_text('{"version": 2, "outcome": "violation", "caveats": 7}')
    with pytest.raises(msgspec.ValidationError, match="caveats"):
        read_stored_run(tmp_path)
    assert read_stored_run(tmp_path, skips_damage=True).outcome == "violation"


def test_run_whose_workload_file_no_longer_imports_shows_its_report(tmp_path, capsys):
    folder, file = write_run_folder(tmp_path / "run", violation=True), tmp_path / "mine.py"
    file.write_text("from splitbrain.systems import NameOfAnEarlierRelease\n")
    plan = read_run_json(folder)["plan"] | {"workloads": ["mine"], "own_workloads": [str(file)]}
    update_json_file(folder / "run.json", plan=plan, workload=["mine"])
    for path in (folder / "history.jsonl", folder / "run.json", folder / "checks/register.json"):
        path.write_text(path.read_text().replace('"register"', '"mine"'))
    assert [run_command_line([command, str(folder)]) for command in ("report", "show")] == [0, 0]
    assert "violation" in capsys.readouterr().out
    assert (folder / "report.html").is_file()
