"""Tests that delayed faults stay delayed even if the run loop is late, as it is on a busy machine."""

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.loop import create_run_loop_state, run_all_test_phases
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.harness.fake_cluster import FakeCluster


class LateCluster(FakeCluster):
    """Every poll returns 300 ms late."""

    def poll(self, until):
        reports = super().poll(until)
        self._clock += 300_000_000
        return reports


def test_no_fault_starts_during_an_exclusive_one_even_if_the_loop_is_late():
    plan = Plan(nodes=3, faults=("chaos",), seconds=20.0, rate=10.0)
    parameters = {"order": plan.node_ids}
    crash = Fault("crash-1", "crash", "kill", ("one",), parameters, SECOND, 8 * SECOND)
    pauses = [
        Fault(f"pause-{n}", "pause", "pause", ("one",), parameters, n * SECOND + 1, (n + 1) * SECOND) for n in (2, 4)
    ]
    log = create_empty_run_log(plan, (crash, *pauses))
    run_all_test_phases(
        create_run_loop_state(plan, LateCluster(plan.node_ids), MemoryRecording(), log, SilentProgress())
    )
    times = {(step.fault, step.phase): step.at for step in log.faults.steps}
    assert times["pause-2", "requested"] >= times["crash-1", "heal-shown"]
