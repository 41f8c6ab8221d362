"""Tests that a night fits the runs of chaos to a store that is slow to start."""

import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns.config import Campaign, Matrix
from tests.support.harness.fake_campaign import FakeRunner, run_fake_campaign


@pytest.mark.parametrize(
    "fields, lengths",
    [
        ({"faults": ("chaos",)}, [30, 100, 100]),
        ({"faults": ("chaos",), "time": 30}, [30, 30, 30]),
        ({"faults": ("kill",)}, [30, 30, 30]),
    ],
)
def test_only_chaos_without_a_time_gets_longer_runs(tmp_path, fields, lengths):
    planned = []

    def run_slow_store(plan, *arguments):
        planned.append(plan.seconds)
        result = FakeRunner()(plan, *arguments)
        return replace(result, load_seconds=plan.seconds, wall_seconds=plan.seconds + 20)

    run_fake_campaign(tmp_path, run_slow_store, Campaign("x", (Matrix(seeds="1..3", **fields),), time="5h"))
    assert planned == lengths
