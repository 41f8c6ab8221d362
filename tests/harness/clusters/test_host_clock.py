"""Tests that a step of the host's clock is noticed and reported, and excuses only what a clock fault would."""

from types import SimpleNamespace

import pytest

from splitbrain.harness.clusters import host_clock
from splitbrain.harness.driver.clock_faults import measure_seconds_since_clock_fault
from splitbrain.harness.record.subjects import ClockStep
from splitbrain.harness.util.units import SECOND
from tests.support.harness.scripted_run import ScriptedRun


def test_steps_are_found_and_preemption_is_none(monkeypatch):
    # Each triple is the monotonic clock, the wall clock, and the monotonic clock again.
    readings = [(0, 101, 2), (3, 103, 3), (4, 109, 9), (10, 113, 10), (11, 114, 11), (12, 114, 12)]
    read = iter([seconds * SECOND for triple in readings for seconds in triple]).__next__
    monkeypatch.setattr(host_clock, "time", SimpleNamespace(monotonic_ns=read, time_ns=read))
    steps = map(host_clock.HostClockMonitor().find_step, range(1, 6))
    assert list(steps) == [None, None, ClockStep(2, 3, 3 * SECOND), None, ClockStep(4, 5, -SECOND)]


@pytest.mark.parametrize(
    "seconds, output, is_excused",
    [
        (5, "panic: the clock went backwards\n", True),
        (3, "panic: the clock went backwards\n", False),
        (9, "panic: the clock went backwards\n", False),
        (5, "panic: the log has a gap\n", False),
    ],
)
def test_step_counts_as_a_clock_fault(tmp_path, seconds, output, is_excused):
    run = ScriptedRun(tmp_path)
    run.log.machine.clock_steps.append(ClockStep(4 * SECOND, 4 * SECOND, -3 * SECOND))
    run.exit_node("n1", seconds, output, crashed=True)
    assert bool(run.analyze_findings()) != is_excused
    assert measure_seconds_since_clock_fault(run.log, (), 6 * SECOND) == 2
    assert "stepped by -3.00 s at 4.0 s" in str(run.analysis.caveats)
