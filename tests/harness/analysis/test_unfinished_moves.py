"""Tests the caveat about a compound fault that took effect, but was always cut short."""

import pytest

from splitbrain.harness.analysis.caveats import list_caveats
from splitbrain.harness.analysis.slumps import SlumpDetector
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.record.run_log import create_empty_run_log


@pytest.mark.parametrize("has_finished", [False, True])
def test_move_that_never_finished_is_not_tested(has_finished):
    faults = tuple(Fault(f"compound-{number}", "compound", "double-vote", ("all",), {}, 1, 2) for number in (1, 2))
    log = create_empty_run_log(Plan(faults=("compound:double-vote",)), faults)
    for fault, completed in zip(faults, (has_finished, False), strict=True):
        log.faults.steps.append(FaultProgress(fault.id, FaultPhase.TOOK_EFFECT, 1, {}, {"completed": completed}))
    assert any("compound:double-vote" in caveat for caveat in list_caveats(log, {}, SlumpDetector(log))) != has_finished
