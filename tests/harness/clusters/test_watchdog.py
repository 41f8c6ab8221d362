"""Tests the budget of a run: its size, and what becomes of real nodes that exceed it."""

import json
import os
import shutil
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from splitbrain.harness.clusters import budget, container_node
from splitbrain.harness.clusters.node_usage import has_lazy_heap, measure_folders
from splitbrain.harness.record.overruns import GIGABYTE, Resource
from splitbrain.harness.reports.charts import build_charts
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.runner.reanalysis import reanalyze_run
from tests.support.harness.unruly_runs import list_arguments, run_unruly_store

SMALL_BUDGET = {"SPLITBRAIN_MEMORY_GB": "0.25", "SPLITBRAIN_DISK_GB": "0.1", "SPLITBRAIN_PROCESSES": "300"}


@pytest.fixture
def small_budget(monkeypatch):
    for name, value in SMALL_BUDGET.items():
        monkeypatch.setenv(name, value)


@pytest.mark.slow
@pytest.mark.usefixtures("small_budget", "without_reports")
@pytest.mark.parametrize(
    "habit, resource, cluster",
    [
        ("leak", "memory", "local"),
        pytest.param("flood", "disk", "local", marks=pytest.mark.thorough),
        pytest.param("threads", "processes", "local", marks=pytest.mark.thorough),
        pytest.param("shared", "memory", "local", marks=pytest.mark.thorough),
        pytest.param("tmp", "memory", "docker", marks=[pytest.mark.thorough, pytest.mark.docker]),
        pytest.param("leak", "memory", "docker", marks=[pytest.mark.thorough, pytest.mark.docker]),
        pytest.param("flood", "disk", "docker", marks=[pytest.mark.thorough, pytest.mark.docker]),
    ],
)
def test_runaway_node_is_stopped_and_named(splitbrain, tmp_path, habit, resource, cluster):
    result = run_unruly_store(splitbrain, tmp_path, f"habit={habit}", nodes=3, cluster=cluster)
    assert result["outcome"] == "inconclusive"
    (finding,) = result["findings"]
    assert (finding["check"], finding["rule"], finding["node"]) == ("liveness", f"growth/{resource}", "n1")
    rows = build_charts(read_run(Path(result["run"])))["growth"]["datasets"]["growth"]
    assert max(rows, key=lambda row: row["used"])["node"] == "n1"
    assert reanalyze_run(Path(result["run"])).current.stored.outcome == "inconclusive"


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.usefixtures("small_budget", "without_reports")
def test_files_in_shared_memory_count(splitbrain, tmp_path):
    if subprocess.run(["unshare", "-Urmn", "true"], check=False).returncode:
        pytest.skip("this machine allows no namespaces")
    (finding,) = run_unruly_store(splitbrain, tmp_path, "habit=shm", nodes=2)["findings"]
    assert finding["rule"] == "growth/memory"


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.docker
@pytest.mark.skipif(os.getuid() != 0, reason="only root can write to the container's top folder")
@pytest.mark.usefixtures("small_budget", "without_reports")
def test_files_in_a_containers_own_layer_count(splitbrain, tmp_path, monkeypatch):
    choose_options = container_node._choose_default_options

    def choose_writable_root(spec):  # as a Compose service has
        options = choose_options(spec)
        return replace(options, host={**options.host, "read_only": False, "tmpfs": {}})

    monkeypatch.setattr(container_node, "_choose_default_options", choose_writable_root)
    (finding,) = run_unruly_store(splitbrain, tmp_path, "habit=layer", nodes=2, cluster="docker")["findings"]
    assert (finding["rule"], finding["node"]) == ("growth/disk", "n1")


@pytest.mark.skipif(not shutil.which("javac"), reason="needs a JDK")
def test_jvm_has_a_lazy_heap_and_python_has_not(tmp_path):
    (source := tmp_path / "Wait.java").write_text(
        "class Wait { public static void main(String[] a) throws Exception { System.out.println(); System.in.read(); }}"
    )
    with subprocess.Popen(["java", source], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as java:
        java.stdout.readline()
        assert has_lazy_heap({os.getpid(), java.pid})
    assert not has_lazy_heap({os.getpid()})


@pytest.mark.slow
@pytest.mark.thorough
def test_leak_during_the_adapter_check_is_not_blamed_on_the_adapter(splitbrain, tmp_path, monkeypatch):
    monkeypatch.setenv("SPLITBRAIN_MEMORY_GB", "0.12")
    arguments = list_arguments(tmp_path, "habit=leak")
    arguments.remove("--skip-adapter-check")
    result = json.loads(splitbrain(*arguments).stdout)
    assert [finding["rule"] for finding in result["findings"]] == ["growth/memory"]
    assert 'id="chart-growth"' in Path(result["run"], "report.html").read_text()


@pytest.mark.slow
@pytest.mark.usefixtures("small_budget")
def test_store_that_needs_a_larger_machine_is_told_so(splitbrain, tmp_path):
    result = run_unruly_store(splitbrain, tmp_path, "habit=large", nodes=2)
    assert result["outcome"] == "infrastructure"
    assert "use a larger machine, or fewer --jobs or --nodes, or set SPLITBRAIN_MEMORY_GB" in result["reasons"][0]
    assert 'id="chart-growth"' in Path(result["run"], "report.html").read_text()


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.usefixtures("small_budget", "without_reports")
def test_reserved_memory_and_holes_cost_nothing(splitbrain, tmp_path):
    assert run_unruly_store(splitbrain, tmp_path, "habit=reserve")["outcome"] == "pass"


@pytest.mark.parametrize("text", ["2GB", "0", "-1", "nan", "inf"])
def test_wrong_budget_is_refused(splitbrain, tmp_path, monkeypatch, text):
    monkeypatch.setenv("SPLITBRAIN_DISK_GB", text)
    result = splitbrain(*list_arguments(tmp_path))
    assert result.returncode == 2
    assert "it must be a positive number of gigabytes" in result.stdout + result.stderr
    assert not (tmp_path / "runs").exists()


def test_jobs_share_the_machine_unless_the_user_sets_the_budget(tmp_path, monkeypatch):
    monkeypatch.setattr(budget, "measure_free_memory_bytes", lambda: 8 * GIGABYTE)
    monkeypatch.setattr(budget, "measure_process_limit", lambda: 4000)
    monkeypatch.setattr(budget.shutil, "disk_usage", lambda _: SimpleNamespace(free=100 * GIGABYTE))
    alone = budget.compute_budget(tmp_path)
    monkeypatch.setattr(budget, "SHARE", budget.MachineShare(jobs=4, memory_bytes=8 * GIGABYTE))
    shared = budget.compute_budget(tmp_path)
    assert alone[Resource.MEMORY] == 6.4 * GIGABYTE
    assert all(alone[name] / 5 < shared[name] <= alone[name] / 4 + 1 for name in Resource)
    monkeypatch.setenv("SPLITBRAIN_MEMORY_GB", "50")
    assert budget.compute_budget(tmp_path) == shared | {Resource.MEMORY: 50 * GIGABYTE}


def test_file_counts_once_with_its_blocks(tmp_path):
    (data := tmp_path / "data").mkdir()
    (data / "segment").write_bytes(os.urandom(10**6))
    (data / "snapshot").hardlink_to(data / "segment")
    os.truncate(data / "segment", GIGABYTE)
    assert 10**6 <= measure_folders([tmp_path, data]) < 1.5 * 10**6
