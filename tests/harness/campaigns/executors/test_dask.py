"""Campaigns on workers of other machines, played by processes: one dies, and no run is lost or counted twice."""

from __future__ import annotations

import io
import os
import signal
import socket
import subprocess
import sys
import threading
import time
import zipfile
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import msgspec
import pandas as pd
import pytest

from splitbrain.harness.campaigns.campaign import run_campaign
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.executors import dask
from splitbrain.harness.campaigns.executors.dask import DaskPool, install_and_import, zip_source_tree
from splitbrain.harness.campaigns.jobs import Job, JobResult, make_empty_result, to_seed_result
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.search import memory_file
from splitbrain.harness.search.memory import SearchRunRecord, SearchTotals
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.inline_pool import InlinePool

MANY = Campaign(
    "many", (Matrix(seeds="1..60", block=5, clusters=("sim",), faults=("chaos",), builds=("bug:quorum-half",)),)
)
PARTS = ("harness/campaigns", "harness/commands/worker.py", "harness/adapters/dependencies.py")
SECONDS = 60.0


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


@pytest.fixture
def processes() -> Iterator[list[subprocess.Popen[bytes]]]:
    started: list[subprocess.Popen[bytes]] = []
    yield started
    for process in reversed(started):
        process.kill()
        process.wait()


def worker(*words: str) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        [sys.executable, "-P", "-m", "splitbrain", "worker", *words],
        stderr=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
    )


def connected(address: str, out: Path) -> DaskPool:
    """The crew, once the scheduler listens and has both workers."""
    until = time.monotonic() + SECONDS
    while True:
        try:
            crew = DaskPool(address, out, lambda _: None)
        except ClusterError:
            assert time.monotonic() < until
            continue
        while crew.count_threads() < 2:
            assert time.monotonic() < until
            time.sleep(0.1)
        return crew


@pytest.mark.slow
@pytest.mark.thorough
def test_a_worker_that_dies_loses_nothing_and_nothing_counts_twice(
    tmp_path: Path, processes: list[subprocess.Popen[bytes]]
) -> None:
    install_and_import("distributed", lambda _: None)  # installed once, and not by three processes at a time
    port = free_port()
    address = f"tcp://127.0.0.1:{port}"
    processes.append(worker("--scheduler", "--port", str(port)))
    processes += [worker(address, "--clusters") for _ in range(2)]
    with closing(connected(address, tmp_path / "there")) as crew:
        killing = threading.Timer(3.0, lambda: os.kill(processes[1].pid, signal.SIGKILL))
        killing.start()
        there = run_campaign(MANY, tmp_path / "many.toml", tmp_path / "there", SilentProgress(), pool=crew)
        killing.join()
    here = run_campaign(MANY, tmp_path / "many.toml", tmp_path / "here", SilentProgress(), pool=InlinePool())
    columns = ["seed", "outcome", "ok", "fail", "info", "reason"]
    rows = [
        pd.read_parquet(night.folder / "runs.parquet")[columns].sort_values("seed", ignore_index=True)
        for night in (there, here)
    ]
    assert len(rows[0]) == 60
    pd.testing.assert_frame_equal(*rows)
    assert all(
        (Path(record.run) / "report.html").is_file()
        for record in there.results.records
        if record.outcome == "violation"
    )


def ran(_tree: bytes, _digest: str, errand: bytes, _limit: float) -> tuple[bytes, bytes]:
    """What a worker does, with a folder whose name says when the run began, and no more."""
    job = msgspec.json.decode(errand, type=Job)
    time.sleep(0.3)
    record = msgspec.structs.replace(
        make_empty_result(job.plan, f"seed {job.plan.seed}", "pass"), run="/there/x/begun-now"
    )
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as file:
        file.writestr(f"{job.plan.name}/begun-now/run.json", str(job.plan.seed))
    return msgspec.json.encode(JobResult(0, job.number, record, [to_seed_result(record)])), packed.getvalue()


@pytest.mark.slow
@pytest.mark.thorough
def test_campaigns_that_begin_together_on_one_scheduler_hear_their_own_results(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So does a campaign that goes on while a worker still does what it was given before a kill."""
    monkeypatch.setattr(dask.dask_task, "do", ran)
    cluster = install_and_import("distributed", lambda _: None).LocalCluster(
        n_workers=1, threads_per_worker=4, processes=False, protocol="tcp", host="127.0.0.1", dashboard_address="127.0.0.1:0",
        resources={"sim": 4},
    )  # fmt: skip
    with cluster, ExitStack() as ending:
        crews = [DaskPool(cluster.scheduler_address, tmp_path / name, lambda _: None) for name in ("one", "two")]
        for place, crew in enumerate(crews):
            ending.enter_context(closing(crew))
            (tmp_path / ("one", "two")[place]).mkdir()
            for number in (1, 2):
                plan = Plan(cluster="sim", seed=10 * place + number, name="nightly-20261222T020000Z")
                crew.submit_job(Job(0, number, plan, (plan.seed,)))
        for place, crew in enumerate(crews):
            done: list[JobResult] = []
            while crew.count_active_jobs():
                done += crew.poll_results()
            seeds = [10 * place + 1, 10 * place + 2]
            assert sorted(each.record.seed for each in done) == seeds
            assert sorted((Path(each.record.run) / "run.json").read_text() for each in done) == [*map(str, seeds)]
            assert all(each.rows[0].run == Path(each.record.run).name for each in done)


def test_the_same_tree_travels_under_the_same_digest() -> None:
    assert zip_source_tree() == zip_source_tree()


@pytest.mark.slow
@pytest.mark.thorough
def test_workers_continue_the_search_of_the_results_folder(tmp_path):
    cluster = install_and_import("distributed", lambda _: None).LocalCluster(
        n_workers=1,
        threads_per_worker=1,
        processes=False,
        protocol="tcp",
        host="127.0.0.1",
        dashboard_address="127.0.0.1:0",
        resources={"local": 1},
    )
    plan = Plan(nodes=3, faults=("chaos",), seconds=10, rate=50, concurrency=6, out=str(tmp_path), name="nightly")
    memory_file.add_run_to_memory(plan, SearchRunRecord(SearchTotals(runs=41), []))
    with cluster, closing(DaskPool(cluster.scheduler_address, tmp_path, lambda _: None)) as workers:
        workers.submit_job(Job(0, 0, plan, (plan.seed,)))
        results = []
        while workers.count_active_jobs():
            results += workers.poll_results()
    (result,) = results
    assert result.record.coverage.so_far.runs == 42
    memory = memory_file.load_memory(plan)
    assert memory.totals == result.record.coverage.so_far
    assert memory.kinds
