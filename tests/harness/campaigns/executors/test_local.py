"""Errands in processes of their own: as many at once as there is room for, each measured, ended when it takes too long."""

from __future__ import annotations

import os
import signal
import time

import pytest

from splitbrain.harness.campaigns.executors.local import LocalProcessPool
from splitbrain.harness.campaigns.jobs import Job, JobResult, make_empty_result, to_seed_result
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.run_dir import ResultsWriteError


def errand(number: int, cluster: str = "sim", seconds: float = 30.0) -> Job:
    return Job(0, number, Plan(cluster=cluster, seed=number, seconds=seconds), (number,))


def done(errand: Job, outcome: str = "pass") -> JobResult:
    record = make_empty_result(errand.plan, "fine", outcome)
    return JobResult(errand.cell, errand.number, record, [to_seed_result(record)])


def all_of(crew: LocalProcessPool) -> list[JobResult]:
    found = []
    while crew.count_active_jobs():
        found += crew.poll_results()
    return found


def test_simulated_runs_go_on_one_a_core_and_a_cluster_has_the_machine_for_itself_at_first() -> None:
    def work(errand: Job) -> JobResult:
        time.sleep(0.3)
        return done(errand)

    crew = LocalProcessPool(cores=2, job_runner=work)
    for number in range(2):
        assert crew.has_capacity_for(errand(number))
        crew.submit_job(errand(number))
    assert not crew.has_capacity_for(errand(2))
    assert sorted(each.number for each in all_of(crew)) == [0, 1]
    crew.submit_job(errand(3, "local"))
    assert not crew.has_capacity_for(errand(4, "local"))
    assert not crew.has_capacity_for(errand(4))
    all_of(crew)
    crew._costs["local"] = 0.9
    crew.submit_job(errand(5, "local"))
    assert crew.has_capacity_for(errand(6, "local")), "it was measured: two of them fit"
    all_of(crew)


def test_a_process_that_dies_or_takes_too_long_is_infrastructure() -> None:
    def work(errand: Job) -> JobResult:
        if errand.number == 1:
            os.kill(os.getpid(), signal.SIGKILL)
        time.sleep(60)
        return done(errand)

    crew = LocalProcessPool(timeout=0.5, cores=2, job_runner=work)
    crew.submit_job(errand(1))
    crew.submit_job(errand(2))
    told = {each.number: each.record for each in all_of(crew)}
    assert {record.outcome for record in told.values()} == {"infrastructure"}
    assert "killed by signal 9" in told[1].reasons[0]
    assert "ended after 0 s" in told[2].reasons[0] or "ended after 1 s" in told[2].reasons[0]


def test_an_interrupted_run_says_what_it_has_seen_and_others_say_nothing() -> None:
    def work(errand: Job) -> JobResult:
        try:
            time.sleep(60)
        except KeyboardInterrupt:
            if errand.number == 1:
                return done(errand, "violation")
            raise
        return done(errand)

    crew = LocalProcessPool(cores=2, job_runner=work)
    crew.submit_job(errand(1))
    crew.submit_job(errand(2))
    time.sleep(0.5)
    crew.interrupt_jobs()
    assert [(each.number, each.record.outcome) for each in all_of(crew)] == [(1, "violation")]


def test_a_full_disk_is_told_also_where_another_run_ends_at_the_same_moment() -> None:
    def work(errand: Job) -> JobResult:
        if errand.number == 1:
            raise ResultsWriteError("the disk is full")
        return done(errand)

    crew = LocalProcessPool(cores=2, job_runner=work)
    crew.submit_job(errand(1))
    crew.submit_job(errand(2))
    time.sleep(1.0)
    assert [each.number for each in crew.poll_results()] == [2]
    assert crew.count_active_jobs()
    with pytest.raises(ResultsWriteError, match="the disk is full"):
        crew.poll_results()
    assert not crew.count_active_jobs()


def test_a_full_disk_ends_the_campaign() -> None:
    def work(_errand: Job) -> JobResult:
        raise ResultsWriteError("the disk is full")

    crew = LocalProcessPool(cores=1, job_runner=work)
    crew.submit_job(errand(1))
    with pytest.raises(ResultsWriteError, match="the disk is full"):
        all_of(crew)
