"""Plays nights that are killed, whose files are cut, and whose disk fills up. Only the cluster is a fake."""

import errno
import itertools
import multiprocessing
import os
import sys
from collections import defaultdict
from contextlib import nullcontext, suppress
from random import Random

import pytest

from splitbrain.harness.campaigns.campaign import run_campaign
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.failure_groups import METADATA_FILE
from splitbrain.harness.campaigns.history.nights import read_night
from splitbrain.harness.cluster import OperationAttempt
from splitbrain.harness.clusters.output_masking import mask_cluster_output
from splitbrain.harness.reports.stored_run import try_read_stored_run
from splitbrain.harness.run_dir import ResultsWriteError
from splitbrain.harness.runner import real_cluster_session
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.fake_cluster import FakeCluster, correct_response
from tests.support.harness.inline_pool import InlinePool
from tests.support.sampling import seeds

SECRET = "Xk7-pq92-secret"
TROUBLED_NIGHTS = 4
MAX_STEPS = 110  # about as many as the writes of a night
KILLED = 9


def open_cluster(folder, node_ids, **_):
    """Its runs with odd seeds have a violation."""
    (log := folder / "nodes/n1/stdout.log").parent.mkdir()
    log.write_text(SECRET)
    cluster = FakeCluster(node_ids)
    cluster.close = lambda: mask_cluster_output(folder)
    if int(folder.name.rpartition("-")[2]) % 2:
        wrong = [OperationAttempt("n1", 200, body={"value": -1})]
        cluster.respond = lambda op, state: wrong.pop() if wrong and op.f == "read" else correct_response(op, state)
    return cluster


def arrange_accident(results, accident, step):
    """From that step on, nothing more is written below `results`."""
    steps = itertools.count()

    def watch(event, arguments):
        is_write = event == "os.rename" or (event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR))
        if is_write and str(arguments[0]).startswith(str(results)) and next(steps) >= step:
            if accident == "kill":
                os._exit(KILLED)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    sys.addaudithook(watch)


def run_night(folder, first_seed):
    matrix = Matrix(f"{first_seed}..{first_seed + 2}", workloads=("register",), faults=("none",), time=10, rate=20)
    arguments = Campaign("night", (matrix,), bisect=False), folder / "night.toml", folder / "results", SilentProgress()
    return run_campaign(*arguments, pool=InlinePool(), with_experiments=False)


def play_troubled_night(folder, first_seed, accident, step):
    def play():
        arrange_accident(folder / "results", accident, step)
        with suppress(ResultsWriteError):
            run_night(folder, first_seed)

    process = multiprocessing.get_context("fork").Process(target=play)
    process.start()
    process.join()
    assert process.exitcode in {0, KILLED}


def cut_a_file(results, rng):
    files = sorted(path for path in results.rglob("*") if path.is_file() and path.stat().st_size)
    of_nights = [path for path in files if len(path.relative_to(results).parts) < 3]
    if candidates := rng.choice([of_nights, of_nights, [path for path in files if path.suffix == ".json"]]):
        path = rng.choice(candidates)
        os.truncate(path, rng.randrange(path.stat().st_size))


def list_failed_seeds(results):
    """Leaves out a night that has lost its own description, of which only the runs remain."""
    failed = defaultdict(set)
    for path in results.glob("night-*/*/run.json"):
        if (run := try_read_stored_run(path.parent)) and run.outcome == "violation":
            failed[path.parents[1]].add(run.plan.seed)
    return {night: own for night, own in failed.items() if (night / METADATA_FILE).exists()}


@pytest.mark.slow
@pytest.mark.usefixtures("without_reports")
@pytest.mark.filterwarnings("ignore:.*use of fork")
@pytest.mark.parametrize("seed", seeds(20))
def test_no_accident_loses_a_failure_or_stops_the_next_night(tmp_path, monkeypatch, seed):
    monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", open_cluster)
    monkeypatch.setenv("STORE_PASSWORD", SECRET)
    monkeypatch.setattr("splitbrain.harness.runner.run.mask_if_killed", nullcontext)  # It may die too.
    rng, results, first_seed = Random(seed), tmp_path / "results", 1
    assert run_night(tmp_path, first_seed).ended
    for _ in range(TROUBLED_NIGHTS):
        first_seed += rng.choice([0, 10])  # The same night again resumes.
        play_troubled_night(tmp_path, first_seed, rng.choice(["kill", "full"]), rng.randrange(MAX_STEPS))
        if rng.random() < 0.6:
            cut_a_file(results, rng)
    assert run_night(tmp_path, first_seed + 10).ended

    for folder, failed_seeds in list_failed_seeds(results).items():
        night = read_night(folder)
        assert night.ended
        assert sum(group.runs for group in night.groups) >= len(failed_seeds)
    assert [log for log in results.rglob("stdout.log") if SECRET in log.read_text()] == []
