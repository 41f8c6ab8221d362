"""Tests the pool of local processes: its capacity, timeouts, interrupts, and errors in a job's process."""

from __future__ import annotations

import json
import os
import signal
import time
from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns.executors import local_process_pool
from splitbrain.harness.campaigns.executors.local_process_pool import LocalProcessPool
from splitbrain.harness.campaigns.executors.usage_meter import Usage, UsageMeter
from splitbrain.harness.campaigns.jobs import (
    Job,
    JobResult,
    make_result_for_unstarted_run,
    summarize_run_for_campaign,
)
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.signatures import select_failures
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.run_dir import ResultsWriteError
from tests.support.harness.real_time_polling import wait_until


def make_job(number: int, cluster: str = "sim") -> Job:
    return Job(0, number, Plan(cluster=cluster, seed=number, seconds=30.0), (number,))


def make_job_result(job: Job, outcome: Outcome = Outcome.PASS) -> JobResult:
    record = make_result_for_unstarted_run(job.plan, "fine", outcome)
    return JobResult(job.cell, job.number, record, [summarize_run_for_campaign(record)])


def wait_for_all_results(pool: LocalProcessPool) -> list[JobResult]:
    results = []
    while pool.count_active_jobs():
        results += pool.poll_results()
    return results


def test_pool_runs_one_simulation_per_core() -> None:
    pool = LocalProcessPool(cores=2, job_runner=make_job_result)
    for number in range(2):
        assert pool.has_capacity_for(make_job(number))
        pool.submit_job(make_job(number))
    assert not pool.has_capacity_for(make_job(2))
    assert sorted(result.number for result in wait_for_all_results(pool)) == [0, 1]


def test_real_cluster_gets_the_whole_machine_until_its_cpu_use_is_known() -> None:
    pool = LocalProcessPool(cores=2, job_runner=make_job_result)
    pool.submit_job(make_job(1, "local"))
    assert not pool.has_capacity_for(make_job(2, "local"))
    assert not pool.has_capacity_for(make_job(2))
    wait_for_all_results(pool)

    (key,) = pool._usages
    pool._usages[key] = Usage(0.9, 0)
    pool.submit_job(make_job(3, "local"))
    assert pool.has_capacity_for(make_job(4, "local"))
    wait_for_all_results(pool)


def test_a_fixed_number_of_jobs_replaces_the_measurement() -> None:
    pool = LocalProcessPool(cores=1, job_runner=make_job_result, max_jobs=3)
    for number in range(3):
        assert pool.has_capacity_for(make_job(number, "local"))
        pool.submit_job(make_job(number, "local"))
    assert not pool.has_capacity_for(make_job(3, "local"))
    wait_for_all_results(pool)


def test_killed_process_is_an_infrastructure_error() -> None:
    pool = LocalProcessPool(job_runner=lambda _job: os.kill(os.getpid(), signal.SIGKILL))
    pool.submit_job(make_job(1))
    (result,) = wait_for_all_results(pool)
    assert result.record.outcome == Outcome.INFRASTRUCTURE
    assert "killed by signal 9" in result.record.reasons[0]


def test_only_sigkill_is_attributed_to_a_lack_of_memory() -> None:
    pool = LocalProcessPool(job_runner=lambda _job: os.kill(os.getpid(), signal.SIGUSR2))
    pool.submit_job(make_job(1))
    (result,) = wait_for_all_results(pool)
    assert result.record.reasons[0].endswith(f"was killed by signal {signal.SIGUSR2.value}")


@pytest.mark.parametrize("cluster, failures", [("sim", []), ("local", ["liveness/time-limit"])])
def test_process_that_exceeds_the_timeout_is_killed_and_a_real_store_may_be_the_reason(cluster, failures) -> None:
    pool = LocalProcessPool(timeout_seconds=0.4, job_runner=lambda _job: time.sleep(3600))
    pool.submit_job(make_job(1, cluster))
    (result,) = wait_for_all_results(pool)
    assert result.record.outcome == Outcome.INFRASTRUCTURE
    assert "killed after 0 s" in result.record.reasons[0]
    assert list(select_failures(result.record.findings)) == failures


def test_interrupted_job_has_a_result_only_if_it_found_a_violation(tmp_path: Path) -> None:
    def wait_for_interrupt(job: Job) -> JobResult:
        try:
            (tmp_path / f"started-{job.number}").touch()
            while True:
                time.sleep(0.05)
        except KeyboardInterrupt:
            if job.number == 1:
                return make_job_result(job, Outcome.VIOLATION)
            raise

    pool = LocalProcessPool(cores=2, job_runner=wait_for_interrupt)
    pool.submit_job(make_job(1))
    pool.submit_job(make_job(2))
    while len(list(tmp_path.glob("started-*"))) < 2:
        assert pool.poll_results() == []
    pool.interrupt_jobs()
    assert [(result.number, result.record.outcome) for result in wait_for_all_results(pool)] == [(1, Outcome.VIOLATION)]


def fill_disk_in_job_1(job: Job) -> JobResult:
    if job.number == 1:
        raise ResultsWriteError("the disk is full")
    return make_job_result(job)


def test_full_disk_is_raised_in_the_parent_process() -> None:
    pool = LocalProcessPool(cores=1, job_runner=fill_disk_in_job_1)
    pool.submit_job(make_job(1))
    with pytest.raises(ResultsWriteError, match="the disk is full"):
        wait_for_all_results(pool)


def test_full_disk_is_raised_after_the_results_that_arrive_in_the_same_poll() -> None:
    pool = LocalProcessPool(cores=2, job_runner=fill_disk_in_job_1)
    pool.submit_job(make_job(1))
    pool.submit_job(make_job(2))
    for worker in pool._workers:
        worker.result_pipe.poll(timeout=None)
    assert [result.number for result in pool.poll_results()] == [2]
    assert pool.count_active_jobs()
    with pytest.raises(ResultsWriteError, match="the disk is full"):
        pool.poll_results()
    assert not pool.count_active_jobs()


def test_pool_respects_the_affinity(monkeypatch):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0})
    pool = LocalProcessPool(job_runner=make_job_result)
    pool.submit_job(make_job(1))
    assert not pool.has_capacity_for(make_job(2))
    wait_for_all_results(pool)


@pytest.mark.thorough
@pytest.mark.parametrize("limit_bytes, has_room", [(2**28, False), (2**36, True)])
def test_each_store_is_measured_and_must_fit_into_the_memory(tmp_path, monkeypatch, limit_bytes, has_room):
    def run_job(job):
        _memory = b"x" * 2**27
        (tmp_path / "allocated").touch()
        wait_until((tmp_path / "measured").exists)
        return make_job_result(job)

    monkeypatch.setattr(local_process_pool, "measure_memory_limit_bytes", lambda: limit_bytes)
    pool, job = LocalProcessPool(cores=64, job_runner=run_job), make_job(1, "local")
    pool._usages[local_process_pool._get_usage_key(job.plan)] = Usage(0, 0)  # as after a run that ended early
    pool.submit_job(job)
    wait_until((tmp_path / "allocated").exists)
    pool.poll_results()
    (tmp_path / "measured").touch()
    wait_for_all_results(pool)
    pool.submit_job(job)
    assert pool.has_capacity_for(job) == has_room
    assert not pool.has_capacity_for(replace(job, plan=replace(job.plan, system="etcd")))
    wait_for_all_results(pool)


def test_containers_count_across_their_restarts(tmp_path):
    samples = [("n1", 1, 10), ("n2", 5, 7), ("n1", 3, 30), ("n1", 2, 20)]
    lines = ({"kind": "resources", "node": node, "cpu_seconds": cpu, "rss_bytes": rss} for node, cpu, rss in samples)
    (tmp_path / "cluster.jsonl").write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    meter = UsageMeter(os.getpid())
    meter.add_containers(tmp_path)
    assert (meter.cpu_seconds, meter.memory_bytes) == (10, 37)
