"""Tells slow recovery from none, by waiting on after the recovery timeout. That extra wait is the overtime.

A run has one overtime, which all steps of its recovery share.
"""

from __future__ import annotations

from collections.abc import Callable

from splitbrain.harness.driver.known_waits import describe_symptom, is_known_wait, record_vain_wait
from splitbrain.harness.driver.loop_state import LoopState
from splitbrain.harness.record.calm_periods import has_fault_in_force
from splitbrain.harness.record.sick_periods import compute_client_margin_ns
from splitbrain.harness.util.units import SECOND

SHORT_WAIT_SHARE = 0.25  # of the recovery timeout; the requests after that timeout must show the failure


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
    symptom = describe_symptom(log, awaited, log.recovery.start_ns)
    if log.recovery.standstill and log.recovery.standstill.is_cut_short:
        return False
    if is_known_wait(log, symptom):
        loop.progress.print_message(f"{awaited} are missing, as in an earlier run; not waiting for a slow recovery")
        margin_ns = max(round(SHORT_WAIT_SHARE * log.max_outage_ns), compute_client_margin_ns(log))
        deadline_ns = min(deadline_ns, loop.cluster.now() + margin_ns)
    else:
        loop.progress.print_message(
            f"{awaited} are still missing after {timeout_ns / SECOND:.3g} s;"
            f" waiting up to {(deadline_ns - loop.cluster.now()) / SECOND:.0f} s more, to tell slow recovery from none"
        )
    if wait_until(deadline_ns):
        return True
    if loop.cluster.now() >= deadline_ns:
        record_vain_wait(log, symptom, loop.elapsed_ns() - log.recovery.start_ns)
    return False
