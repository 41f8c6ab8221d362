"""The simulator's result depends on the seed alone: the same trace in any process, in any order, watched or not."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.sampling import some

ROOT = Path(__file__).parents[3]

# One process tries the seeds in order; the other backwards, each after others have run in it, and counting what it sees.
SCRIPT = """
import json, sys
import msgspec
from splitbrain.harness.campaigns.seed_search import try_seed
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.sim.coverage.counters import Coverage

count, backwards = int(sys.argv[1]), sys.argv[2] == "backwards"
seeds = range(1, count + 1)
coverage = Coverage() if backwards else None
found = {}
for seed in reversed(seeds) if backwards else seeds:
    record = try_seed(Plan(cluster="sim", faults=("chaos",), seed=seed), coverage)
    found[seed] = [record.trace_hash, record.outcome, record.operations]
print(json.dumps(found))
"""


def traces(count: int, order: str, hash_seed: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-c", SCRIPT, str(count), order],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)},
        stdout=subprocess.PIPE,
        text=True,
    )


def test_the_same_seeds_in_two_processes_have_the_same_traces() -> None:
    assert_alike(12, ("0", "271828"))


@pytest.mark.slow
@pytest.mark.thorough
def test_many_seeds_under_four_hash_seeds() -> None:
    assert_alike(some(200), ("0", "1", "31415", "4294967295"))


def assert_alike(count: int, hash_seeds: tuple[str, ...]) -> None:
    """One process for each hash seed, by turns in the order of the seeds and backwards."""
    orders = ("forwards", "backwards") * len(hash_seeds)
    processes = [traces(count, order, hash_seed) for order, hash_seed in zip(orders, hash_seeds, strict=False)]
    told = [process.communicate()[0] for process in processes]
    assert [process.returncode for process in processes] == [0] * len(hash_seeds)
    first, *others = (json.loads(text) for text in told)
    assert len(first) == count
    for other in others:
        different = [seed for seed in first if first[seed] != other[seed]]
        assert not different, [(seed, first[seed], other[seed]) for seed in different[:3]]
