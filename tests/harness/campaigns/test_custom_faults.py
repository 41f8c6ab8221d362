"""Tests that a campaign checks its faults against those of the user's adapter before any run."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from splitbrain.harness.campaigns.campaign import run_campaign
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.jobs import run_job
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.fake_campaign import FakeRunner
from tests.support.harness.inline_pool import InlinePool

ADAPTER = """
from splitbrain.systems import CustomFault, System

class Reshard(CustomFault):
    def do(self, node, nodes, rng): ...
    def evidence(self, node, nodes): ...

class Store(System):
    custom_faults = {"reshard": Reshard}

    def command(self, node, nodes): return ["true"]
    def read(self, node, key): ...
    def write(self, node, key, value): ...
"""


def run_with_faults(folder: Path, runner: FakeRunner, *faults: str, has_workers: bool = False) -> None:
    (folder / "store.py").write_text(ADAPTER)
    campaign = Campaign("x", (Matrix(seeds=(1,), systems=("store.py",), faults=faults),), bisect=False)
    pool = InlinePool(partial(run_job, runner=runner))
    run_campaign(campaign, folder / "x.toml", folder / "results", SilentProgress(), pool=pool, has_workers=has_workers)


@pytest.mark.parametrize("faults, meant", [("partiton,kill", "partition"), ("chaos,-reshrad", "reshard")])
def test_misspelled_fault_is_refused_before_any_run(tmp_path: Path, faults: str, meant: str) -> None:
    runner = FakeRunner()
    with pytest.raises(UsageError, match=f"the campaign x: unknown fault .*; did you mean {meant}"):
        run_with_faults(tmp_path, runner, "kill", faults)
    assert not runner.runs
    assert not (tmp_path / "results").exists()


@pytest.mark.parametrize("has_workers", [False, True])
def test_declared_fault_runs(tmp_path: Path, *, has_workers: bool) -> None:
    runner = FakeRunner()
    run_with_faults(tmp_path, runner, "reshard,kill", "reshard:leader", "chaos,-reshard", has_workers=has_workers)
    assert len(runner.runs) == 3
