"""Tests that a simulated run depends only on its seed, and not on the process, earlier runs or coverage probes."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.support.sampling import REPETITION, scaled_count
from tests.support.source_tree import ROOT

# With "backwards", the script runs the seeds in reverse order and with coverage probes, so that each run has a
# different past than it has in the other process.
SIMULATE_SEEDS_SCRIPT = """
import json, sys
from splitbrain.harness.campaigns.seed_search import simulate_seed
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.sim.coverage.counters import Coverage

seed_count, backwards = int(sys.argv[1]), sys.argv[2] == "backwards"
seeds = range(1, seed_count + 1)
coverage = Coverage() if backwards else None
results = {}
for seed in reversed(seeds) if backwards else seeds:
    result = simulate_seed(Plan(cluster="sim", faults=("chaos",), seed=seed), coverage)
    results[seed] = [result.trace_hash, result.outcome, result.operations]
print(json.dumps(results))
"""


def start_simulation_process(seed_count: int, order: str, hash_seed: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-c", SIMULATE_SEEDS_SCRIPT, str(seed_count), order],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)},
        stdout=subprocess.PIPE,
        text=True,
    )


def assert_processes_agree(seed_count: int, hash_seeds: tuple[str, ...]) -> None:
    """Runs the seeds in one process for each Python hash seed, with every second process going backwards."""
    processes = []
    with ExitStack() as cleanup:
        for index, hash_seed in enumerate(hash_seeds):
            order = "backwards" if index % 2 else "forwards"
            process = cleanup.enter_context(start_simulation_process(seed_count, order, hash_seed))
            # A process that outlives a timeout would cause a ResourceWarning, and so fail an unrelated test.
            cleanup.callback(process.kill)
            processes.append(process)
        outputs = [process.communicate()[0] for process in processes]
    assert [process.returncode for process in processes] == [0] * len(hash_seeds)
    first, *others = (json.loads(output) for output in outputs)
    assert len(first) == seed_count
    for other in others:
        differing_seeds = [seed for seed in first if first[seed] != other[seed]]
        assert not differing_seeds, [(seed, first[seed], other[seed]) for seed in differing_seeds[:3]]


@pytest.mark.parametrize("seed_count", [2, pytest.param(12, marks=pytest.mark.thorough)])
def test_same_seeds_have_the_same_traces_in_two_processes(seed_count: int) -> None:
    assert_processes_agree(seed_count, ("0", "271828"))


@pytest.mark.slow
@REPETITION
def test_many_seeds_have_the_same_traces_under_four_python_hash_seeds() -> None:
    assert_processes_agree(scaled_count(200), ("0", "1", "31415", "4294967295"))
