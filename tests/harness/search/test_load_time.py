"""Tests which part of a run counts as time under load."""

import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.search.run_record import measure_load_ns
from splitbrain.harness.util.units import SECOND


@pytest.mark.parametrize(
    "outage, load_end, seconds",
    [(range(5, 9), 30, 30), (range(4, 99), 30, 3), (range(6, 25), 30, 10), (range(0), 8, 8)],
    ids=["failover", "dead", "long outage", "stopped early"],
)
def test_load_counts_only_while_the_cluster_serves(outage, load_end, seconds):
    log = create_empty_run_log(Plan(seconds=30.0), ())
    log.operations.completions = [
        (at * SECOND, "register", "read", "fail" if at in outage else "ok") for at in range(60)
    ]
    log.times.load_end_ns = load_end * SECOND
    assert measure_load_ns(log) == seconds * SECOND
