"""Tests campaigns on Dask workers, which are local processes or threads here."""

from __future__ import annotations

import io
import subprocess
import sys
import threading
import time
import zipfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import msgspec
import pandas as pd
import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns.campaign import run_campaign
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.executors import dask_task
from splitbrain.harness.campaigns.executors.dask import DaskPool, install_and_import, zip_source_tree
from splitbrain.harness.campaigns.executors.worker_key import KEY_VARIABLE, create_key_if_missing
from splitbrain.harness.campaigns.jobs import (
    Job,
    JobResult,
    make_result_for_unstarted_run,
    summarize_run_for_campaign,
)
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import default_simulator_parameters
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.store_setup import prepare_plan_adapter
from splitbrain.harness.search import history_file
from splitbrain.harness.search.history import SearchRunRecord, SearchTotals
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.inline_pool import InlinePool
from tests.support.harness.plans import fit_plan_to_adapter
from tests.support.raftnode.loopback_cluster import find_free_ports
from tests.support.source_tree import ROOT

SIMULATED_CAMPAIGN = Campaign(
    "many", (Matrix(seeds="1..60", block=5, clusters=("sim",), faults=("chaos",), builds=("bug:quorum-half",)),)
)
CONNECT_TIMEOUT_SECONDS = 300.0


def ignore_message(_message: str) -> None:
    pass


@pytest.fixture
def processes() -> Iterator[list[subprocess.Popen[bytes]]]:
    """Returns a list whose processes are killed at the end of the test."""
    started: list[subprocess.Popen[bytes]] = []
    yield started
    for process in reversed(started):
        process.kill()
        process.wait()


def start_worker_command(*arguments: str) -> subprocess.Popen[bytes]:
    argv = [sys.executable, "-P", "-m", "splitbrain", "worker", *arguments]
    return subprocess.Popen(argv, stderr=subprocess.DEVNULL, stdout=subprocess.DEVNULL)


def start_in_process_dask_cluster(threads: int, resources: dict[str, int]) -> Any:
    return install_and_import("distributed", ignore_message).LocalCluster(
        n_workers=1,
        threads_per_worker=threads,
        processes=False,
        protocol="tcp",
        host="127.0.0.1",
        dashboard_address="127.0.0.1:0",
        resources=resources,
    )


def connect_when_two_workers_are_ready(address: str, out: Path) -> DaskPool:
    deadline = time.monotonic() + CONNECT_TIMEOUT_SECONDS
    pool = None
    while pool is None or pool.count_threads() < 2:
        assert time.monotonic() < deadline
        time.sleep(0.1)
        with suppress(ClusterError):
            pool = pool or DaskPool(address, out, ignore_message)
    return pool


def wait_for_all_results(pool: DaskPool) -> list[JobResult]:
    results = []
    while pool.count_active_jobs():
        results += pool.poll_results()
    return results


@pytest.mark.slow
@pytest.mark.thorough
def test_killed_worker_neither_loses_nor_duplicates_runs(
    tmp_path: Path, processes: list[subprocess.Popen[bytes]]
) -> None:
    # Dask is installed first, so that the three processes do not all install it at the same time.
    install_and_import("distributed", ignore_message)
    (port,) = find_free_ports(1)
    address = f"tcp://127.0.0.1:{port}"
    processes.append(start_worker_command("--scheduler", "--port", str(port)))
    processes += [start_worker_command(address, "--clusters") for _ in range(2)]
    file = tmp_path / "many.toml"
    with closing(connect_when_two_workers_are_ready(address, tmp_path / "remote")) as pool:
        kill_timer = threading.Timer(3.0, processes[1].kill)
        kill_timer.start()
        remote = run_campaign(SIMULATED_CAMPAIGN, file, tmp_path / "remote", SilentProgress(), pool=pool)
        kill_timer.join()
    local = run_campaign(SIMULATED_CAMPAIGN, file, tmp_path / "local", SilentProgress(), pool=InlinePool())
    columns = ["seed", "outcome", "ok", "fail", "info", "reason"]
    remote_rows, local_rows = (
        pd.read_parquet(report.folder / "runs.parquet")[columns].sort_values("seed", ignore_index=True)
        for report in (remote, local)
    )
    assert len(remote_rows) == 60
    pd.testing.assert_frame_equal(remote_rows, local_rows)
    violations = [record for record in remote.results.records if record.outcome == Outcome.VIOLATION]
    assert all((Path(record.run) / "report.html").is_file() for record in violations)


def run_fake_job_on_worker(_source_zip: bytes, _digest: str, job_json: bytes, _timeout: float) -> tuple[bytes, bytes]:
    """Replaces the Dask task. All runs get a folder with the same name, whose run.json contains only the seed."""
    job = msgspec.json.decode(job_json, type=Job)
    time.sleep(0.3)
    record = replace(
        make_result_for_unstarted_run(job.plan, f"seed {job.plan.seed}", Outcome.PASS), run="/remote/x/same-name"
    )
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        archive.writestr(f"{job.plan.name}/same-name/run.json", str(job.plan.seed))
    return msgspec.json.encode(
        JobResult(0, job.number, record, [summarize_run_for_campaign(record)])
    ), buffer.getvalue()


@pytest.mark.slow
@pytest.mark.thorough
def test_campaigns_with_the_same_name_on_one_scheduler_get_their_own_results(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The same happens if a campaign is resumed while a worker still runs a job from before the campaign was killed."""
    monkeypatch.setattr(dask_task, "run_job_on_worker", run_fake_job_on_worker)
    seeds_by_folder = {"one": [1, 2], "two": [11, 12]}
    with start_in_process_dask_cluster(4, {"sim": 4}) as cluster, ExitStack() as cleanup:
        pools = {name: DaskPool(cluster.scheduler_address, tmp_path / name, ignore_message) for name in seeds_by_folder}
        for name, pool in pools.items():
            cleanup.callback(pool.close)
            (tmp_path / name).mkdir()
            for number, seed in enumerate(seeds_by_folder[name], 1):
                pool.submit_job(
                    Job(0, number, Plan(cluster="sim", seed=seed, name="nightly-20261222T020000Z"), (seed,))
                )
        for name, pool in pools.items():
            results = wait_for_all_results(pool)
            assert sorted(result.record.seed for result in results) == seeds_by_folder[name]
            stored_seeds = [int(Path(result.record.run, "run.json").read_text()) for result in results]
            assert sorted(stored_seeds) == seeds_by_folder[name]
            assert all(result.rows[0].run == Path(result.record.run).name for result in results)


@pytest.mark.slow
@pytest.mark.thorough
def test_jobs_run_after_the_only_worker_with_the_source_is_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dask_task, "run_job_on_worker", run_fake_job_on_worker)
    with (
        start_in_process_dask_cluster(1, {"sim": 1}) as cluster,
        closing(DaskPool(cluster.scheduler_address, tmp_path, ignore_message)) as pool,
    ):
        pool.submit_job(Job(0, 1, Plan(cluster="sim", seed=1, name="nightly"), (1,)))
        wait_for_all_results(pool)
        (first_worker,) = cluster.scheduler.workers
        cluster.scale(2)
        cluster.wait_for_workers(2)
        cluster.sync(cluster.scheduler.remove_worker, first_worker, stimulus_id="lost")
        pool.submit_job(Job(0, 2, Plan(cluster="sim", seed=2, name="nightly"), (2,)))
        assert [result.record.outcome for result in wait_for_all_results(pool)] == [Outcome.PASS]


def run_fake_job_once_released(source_zip: bytes, digest: str, job_json: bytes, timeout: float) -> tuple[bytes, bytes]:
    folder = Path(msgspec.json.decode(job_json, type=Job).plan.out)
    (folder / "started").touch()
    while not (folder / "released").exists():
        time.sleep(0.02)
    return run_fake_job_on_worker(source_zip, digest, job_json, timeout)


@pytest.mark.slow
@pytest.mark.thorough
def test_interrupt_keeps_the_run_in_progress(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dask_task, "run_job_on_worker", run_fake_job_once_released)
    with (
        start_in_process_dask_cluster(1, {"sim": 1}) as cluster,
        closing(DaskPool(cluster.scheduler_address, tmp_path, ignore_message)) as pool,
    ):
        for seed in (1, 2):
            pool.submit_job(Job(0, seed, Plan(cluster="sim", seed=seed, out=str(tmp_path), name="nightly"), (seed,)))
            while not (tmp_path / "started").exists():
                time.sleep(0.02)
        pool.interrupt_jobs()
        (tmp_path / "released").touch()
        assert [result.record.seed for result in wait_for_all_results(pool)] == [1]


def test_zip_of_the_source_tree_is_reproducible(monkeypatch: pytest.MonkeyPatch) -> None:
    first = zip_source_tree()
    with monkeypatch.context() as patch:
        patch.setattr("time.time", lambda: 1e9)
        assert zip_source_tree() == first


@pytest.mark.slow
@pytest.mark.thorough
def test_run_on_a_worker_reads_and_extends_the_search_memory_of_the_results_folder(tmp_path: Path) -> None:
    plan = Plan(nodes=3, faults=("chaos",), seconds=10, rate=50, concurrency=6, out=str(tmp_path), name="nightly")
    history_file.add_run_to_tried_fault_counts(plan, SearchRunRecord(SearchTotals(runs=41), []))
    with (
        start_in_process_dask_cluster(1, {"local": 1}) as cluster,
        closing(DaskPool(cluster.scheduler_address, tmp_path, ignore_message)) as pool,
    ):
        pool.submit_job(Job(0, 0, plan, (plan.seed,)))
        (result,) = wait_for_all_results(pool)
    assert result.record.coverage.so_far.runs == 42
    memory = history_file.load_tried_fault_counts(plan)
    assert memory.totals == result.record.coverage.so_far
    assert memory.kinds


@pytest.mark.slow
@pytest.mark.thorough
def test_simultaneous_runs_of_a_store_with_roles_share_the_search_history(tmp_path: Path) -> None:
    adapter = str(ROOT / "tests/support/harness/tiered_store/adapter.py")
    plan = Plan(system=adapter, faults=("chaos",), seconds=10, out=str(tmp_path), skip_adapter_check=True)
    prepared = prepare_plan_adapter(plan, default_simulator_parameters(plan), SilentProgress())
    fitted = fit_plan_to_adapter(plan, prepared.capabilities)
    assert fitted.nodes != plan.nodes
    history_file.add_run_to_tried_fault_counts(fitted, SearchRunRecord(SearchTotals(runs=41), []))
    jobs = [Job(0, seed, replace(plan, seed=seed), (seed,)) for seed in range(3)]
    with (
        start_in_process_dask_cluster(2, {"local": 2}) as cluster,
        closing(DaskPool(cluster.scheduler_address, tmp_path, ignore_message)) as pool,
    ):
        pool.submit_job(jobs[0])
        pool.submit_job(jobs[1])
        would_queue = pool.has_capacity_for(jobs[2])
        results = wait_for_all_results(pool)
    assert [result.record.coverage.so_far.runs for result in results] == [42, 42]
    assert history_file.load_tried_fault_counts(fitted).totals.runs == 43
    assert not would_queue


@pytest.mark.parametrize("arguments", [("--scheduler", "--host", "192.0.2.1"), ("tcp://scheduler.invalid:8786",)])
def test_worker_beyond_loopback_needs_a_key(splitbrain, monkeypatch, arguments):
    monkeypatch.delenv(KEY_VARIABLE, raising=False)
    monkeypatch.setattr("os.execve", pytest.fail)
    result = splitbrain("worker", *arguments)
    assert result.returncode == 2
    assert KEY_VARIABLE in result.stderr


@pytest.mark.slow
@pytest.mark.thorough
def test_scheduler_accepts_only_its_own_key(tmp_path, monkeypatch, processes):
    install_and_import("distributed", ignore_message)
    (port,) = find_free_ports(1)
    address = f"tcp://127.0.0.1:{port}"
    monkeypatch.setenv(KEY_VARIABLE, str(tmp_path / "key"))
    assert create_key_if_missing().stat().st_mode & 0o777 == 0o600
    processes.append(start_worker_command("--scheduler", "--port", str(port)))
    processes += [start_worker_command(address, "--clusters") for _ in range(2)]
    connect_when_two_workers_are_ready(address, tmp_path).close()
    for key in (tmp_path / "other", ""):
        monkeypatch.setenv(KEY_VARIABLE, str(key))
        create_key_if_missing()
        with pytest.raises(ClusterError, match="cannot reach a scheduler"):
            DaskPool(address, tmp_path, ignore_message)
