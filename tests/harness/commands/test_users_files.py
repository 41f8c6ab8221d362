"""Tests that commands replace only Splitbrain's own files, and take a run's folder for data."""

import json

import pytest
from msgspec.structs import replace

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.trust import require_trusted_files
from splitbrain.harness.driver.scenario import encode_scenario, generate_scenario
from splitbrain.harness.failures.bug_report import require_no_foreign_files
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.run_index import write_run_index_page
from splitbrain.harness.run_dir import RunFolder, find_run_folder
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.unruly_runs import ADAPTER

NAMES = ("index.html", "runs.parquet", "latest")


def finish_run(results):
    folder = RunFolder(results, "runs", "a")
    folder.write_json("run.json", {"outcome": "pass"})
    folder.update_latest_links(Outcome.PASS)
    write_run_index_page(results)
    return folder.path


@pytest.mark.parametrize("is_users", [False, True])
def test_only_own_files_are_replaced(tmp_path, is_users):
    for name in NAMES * is_users:
        (tmp_path / name).write_text("mine")
    finish_run(tmp_path)
    last = finish_run(tmp_path)
    assert find_run_folder(tmp_path, "latest") == last
    assert {path.name for path in tmp_path.glob("splitbrain-*")} == {f"splitbrain-{name}" for name in NAMES * is_users}
    assert all((tmp_path / name).read_text() == "mine" for name in NAMES * is_users)


@pytest.mark.parametrize("name", ["issue.md", "report.html", "scenario.json", "test_my_store.py"])
def test_bug_report_replaces_no_file_of_the_user(tmp_path, name):
    (folder := tmp_path / "my_store").mkdir()
    require_no_foreign_files(folder)
    (folder / name).write_text("mine")
    with pytest.raises(UsageError, match="Splitbrain has not written it"):
        require_no_foreign_files(folder)


def test_replay_asks_again_before_it_goes_to_an_external_cluster(splitbrain, tmp_path):
    plan = Plan(system=str(ADAPTER), nodes=1, faults=(), workloads=("read-write",))
    plan = replace(plan, cluster="elsewhere", at=("127.0.0.1:1",), i_own=("127.0.0.1",))
    (tmp_path / "scenario.json").write_bytes(encode_scenario(generate_scenario(plan)))
    result = splitbrain("replay", "scenario.json", cwd=tmp_path)
    assert result.returncode == 2
    assert "say so with --i-own 127.0.0.1" in result.stderr


@pytest.fixture
def strangers_run(tmp_path):
    (run := tmp_path / "project/results/run").mkdir(parents=True)
    (tmp_path / "project/.git").mkdir()
    for file in (tmp_path / "outside.py", tmp_path / "project/own.py", run / "inside.py"):
        file.write_text(f"open({str(tmp_path / 'executed')!r}, 'w').close()")
    return run


def test_only_files_of_the_project_are_trusted(strangers_run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path / "project/results")
    require_trusted_files(["../own.py", "missing.py"], strangers_run, [])
    for file in (tmp_path / "outside.py", strangers_run / "inside.py"):
        require_trusted_files([str(file)], strangers_run, [file])
        with pytest.raises(UsageError, match="add --trust"):
            require_trusted_files([str(file)], strangers_run, [])


def test_check_executes_a_strangers_file_only_if_it_is_named(splitbrain, strangers_run, tmp_path):
    file = str(tmp_path / "outside.py")
    (strangers_run / "run.json").write_text(json.dumps({"plan": {"own_workloads": [file]}}))
    (strangers_run / "history.jsonl").touch()
    assert "add --trust" in splitbrain("check", str(strangers_run), cwd=tmp_path / "project").stderr
    assert not (tmp_path / "executed").exists()
    splitbrain("check", str(strangers_run), "--trust", file, cwd=tmp_path / "project")
    assert (tmp_path / "executed").exists()
