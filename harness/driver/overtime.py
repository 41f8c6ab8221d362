"""Tells slow recovery from none, by waiting on after the recovery timeout. That extra wait is the overtime.

A run has one overtime, which all steps of its recovery share.
"""

from __future__ import annotations

from collections.abc import Callable

from splitbrain.harness.driver.loop_state import LoopState
from splitbrain.harness.record.calm_periods import has_fault_in_force
from splitbrain.harness.util.units import SECOND


def wait_overtime(loop: LoopState, awaited: str, wait_until: Callable[[int], bool]) -> bool:
    """Continues a wait that has timed out, and returns whether it succeeded after all.

    `wait_until` gets a deadline on the cluster's clock. `awaited` names the operations, such as "reads".
    """
    log, timeout_ns = loop.log, loop.log.recovery_timeout_ns
    deadline_ns = loop.start_ns + log.recovery.start_ns + log.longest_wait_ns
    # With a fault in force, the run can neither pass nor blame the store, however long it waits.
    if log.capabilities.is_deterministic or has_fault_in_force(log) or not loop.can_wait_until(deadline_ns):
        return False
    if log.nodes.abandoned:
        return False
    loop.progress.print_message(
        f"{awaited} are still missing after {timeout_ns / SECOND:.3g} s;"
        f" waiting up to {(deadline_ns - loop.cluster.now()) / SECOND:.0f} s more, to tell slow recovery from none"
    )
    return wait_until(deadline_ns)
