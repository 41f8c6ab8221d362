"""Tests saving failures as regression tests, which later campaigns run first."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns.config import read_campaign
from splitbrain.harness.campaigns.matrix import expand_campaign
from splitbrain.harness.campaigns.regressions import choose_regressions_file, save_failure_as_regression_test
from splitbrain.harness.config.rerun_command import format_run_command
from splitbrain.harness.driver.scenario import encode_scenario, generate_scenario
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.fake_campaign import FakeRunner, run_nightly_campaign
from tests.support.harness.run_file_edits import update_json_file


def test_saved_failure_is_added_once_and_runs_first_in_later_campaigns(tmp_path: Path) -> None:
    failing_run = run_nightly_campaign(tmp_path, "bug:vote-twice").results.records_by_cell[1][0]
    file = tmp_path / "regressions.toml"
    assert f"seeds = [{failing_run.seed}]" in save_failure_as_regression_test(Path(failing_run.run), file)
    assert save_failure_as_regression_test(Path(failing_run.run), file) == ""
    assert len(read_campaign(file).matrix) == 1
    runner = FakeRunner()
    run_nightly_campaign(tmp_path, runner=runner, regressions="regressions.toml")
    assert runner.seeds[0] == failing_run.seed


def test_passing_run_cannot_be_saved_as_a_regression(tmp_path: Path) -> None:
    passing_run = run_nightly_campaign(tmp_path).results.records[0]
    with pytest.raises(UsageError, match="did not fail"):
        save_failure_as_regression_test(Path(passing_run.run), tmp_path / "regressions.toml")


def test_default_file_is_in_the_campaigns_folder_if_it_exists(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert choose_regressions_file(Path("my_store-stale-read"), Path("results")) == Path("regressions.toml")
    Path("campaigns").mkdir()
    assert choose_regressions_file(Path("my_store-stale-read"), Path("results")) == Path("campaigns/regressions.toml")


@pytest.mark.parametrize("option, expected", [("app=3,cache=2", "app=3,cache=2"), ("3", 3)])
def test_regression_keeps_the_number_of_nodes(tmp_path: Path, option: str, expected: str | int) -> None:
    run = Path(run_nightly_campaign(tmp_path, "bug:vote-twice").results.records_by_cell[1][0].run)
    update_json_file(run / "run.json", command=f"splitbrain run --nodes {option} --seed 1")
    save_failure_as_regression_test(run, tmp_path / "regressions.toml")
    assert read_campaign(tmp_path / "regressions.toml").matrix[0].nodes == expected


def list_versions(folder: Path, text: str, regressions: str = "") -> list[int]:
    file = folder / "nightly.toml"
    file.write_text(f'name = "nightly"\nregressions = "kept.toml"\n{text}')
    (folder / "kept.toml").write_text(f'name = "regressions"\n{regressions}')
    return [cell.plan.schedule_version for cell in expand_campaign(read_campaign(file), file, "nightly-1")]


def test_seed_that_an_earlier_release_has_kept_repeats_its_faults(tmp_path: Path) -> None:
    own = '[[matrix]]\nseeds = [1]\n[[matrix]] # stale-read\nseeds = [2]\n[[matrix]] # new\nseeds = "fresh 1"\n'
    kept = "[[matrix]]\nseeds = [3]\n[[matrix]] # stale-read\nseeds = [4]\nschedule_version = 2\n"
    assert list_versions(tmp_path, own, kept) == [1, 2, 2, 1, 2]
    plan = expand_campaign(read_campaign(tmp_path / "kept.toml"), tmp_path / "kept.toml", "x")[1].plan
    old = replace(plan, schedule_version=1)
    assert "--schedule-version 1" in format_run_command(old)
    assert "--schedule-version" not in format_run_command(plan)
    partitions = [fault.kind for fault in generate_scenario(old).faults if fault.family == "partition"]
    assert partitions[:3] == ["halves", "isolate-leader", "leaders-apart"]


def test_unknown_schedule_version_is_refused(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="schedule-version"):
        list_versions(tmp_path, "[[matrix]]\nseeds = [1]\nschedule_version = 3\n")


@pytest.mark.parametrize("is_earlier, version", [(True, 1), (False, 2)])
def test_regression_keeps_the_schedule_version_of_its_run(tmp_path, is_earlier, version):
    run = Path(run_nightly_campaign(tmp_path, "bug:vote-twice").results.records_by_cell[1][0].run)
    plan = json.loads((run / "run.json").read_text())["plan"]
    if is_earlier:
        del plan["schedule_version"]
    update_json_file(run / "run.json", plan=plan)
    save_failure_as_regression_test(run, tmp_path / "regressions.toml")
    assert read_campaign(tmp_path / "regressions.toml").matrix[0].schedule_version == version


def test_shrunk_scenario_goes_where_its_campaign_reads_and_the_night_names_a_missing_file(tmp_path):
    report = run_nightly_campaign(tmp_path, regressions="kept/all.toml")
    (shrunk := tmp_path / "shrunk").mkdir()
    (shrunk / "scenario.json").write_bytes(encode_scenario(generate_scenario(report.metadata.cells[0].plan)))
    assert choose_regressions_file(shrunk, tmp_path / "results") == tmp_path / "kept/all.toml"
    for page in ("index.html", "summary.md"):
        assert "all.toml does not exist" in (report.folder / page).read_text()
