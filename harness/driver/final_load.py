"""Keeps the load going after the last fault, until the store serves as it did before.

The loop waits for an update of each workload, for the end of each slump (`harness/analysis/slumps.py`), and briefly for
the retests of interrupted keys (`workloads/evidence.py`). The operations come from the load itself, since the adapter
might not handle a made-up key or value. Only a stuck key gets probes, because the load has usually gone on to others.
"""

from __future__ import annotations

from splitbrain.harness.analysis.live_rules import Slump
from splitbrain.harness.cluster import ANY_NODE
from splitbrain.harness.driver.known_waits import describe_symptom, is_known_wait
from splitbrain.harness.driver.loop_state import RETRY_INTERVAL_NS, LoopState
from splitbrain.harness.driver.operations import invoke_operation
from splitbrain.harness.driver.overtime import wait_overtime
from splitbrain.harness.driver.polling import await_and_handle_cluster_events, wait_before_retry
from splitbrain.harness.driver.probes import KeyProbes
from splitbrain.harness.driver.standstills import give_up_if_known
from splitbrain.harness.record.answers import list_proving_updates
from splitbrain.harness.record.calm_periods import has_fault_in_force
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import MILLISECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.load import NEVER

# The pause between operations grows by this with each failure. A healthy store is then done at once, a stuck one does
# not fill the history with unknown outcomes, and an overloaded one can catch up.
PAUSE_STEP_NS = 2 * MILLISECOND
CONFIRMING_OPERATIONS = 40  # at most, for slumps that seem to be over
MAX_OPERATIONS_WITHOUT_REQUEST = 200  # After that, the load no longer has requests of that slump's kind.


def run_final_load(loop: LoopState) -> None:
    log = loop.log
    # The simulator has its own probe (`check_recovery`).
    if log.capabilities.is_deterministic or has_fault_in_force(log) or log.nodes.abandoned:
        return
    if loop.evidence:
        loop.evidence.end_faults(loop.elapsed_ns())
    load = FinalLoad(loop)
    if not load.is_done():
        loop.progress.print_message("the load is over; waiting until the store serves as it did before")
        if not load.send_until_timeout() and load.is_worth_overtime():
            wait_overtime(loop, _name_awaited(log), load.send_until_done)
        log.recovery.waited_ns["updates"] = loop.elapsed_ns() - log.recovery.start_ns
        deadline_ns = loop.new_recovery_deadline()
        while loop.has_operations_in_flight() and loop.can_wait_until(deadline_ns):
            await_and_handle_cluster_events(loop, deadline_ns)
    stuck = _list_stuck_workloads(log)
    if stuck and _has_load_ended(loop) and log.recovery.waited_ns["updates"] < log.recovery_timeout_ns:
        log.caveats.append(
            f"not tested: updates of {join_with_and(stuck)} after the last fault, since the scenario ends too early"
        )
    elif loop.has_given_up or not loop.should_stop_load():
        log.recovery.stuck_workloads = stuck


class FinalLoad:
    def __init__(self, loop: LoopState) -> None:
        self._loop = loop
        self._probes = KeyProbes(loop)
        self._sent_count = 0
        self._earlier_failures = len(loop.log.operations.failed)
        self._last_requests: dict[object, tuple[int, int]] = {}  # by service: its replies, and `_sent_count` then

    def is_done(self) -> bool:
        loop = self._loop
        if loop.evidence and loop.evidence.awaits_retests(loop.elapsed_ns()):
            return False
        return not (_list_stuck_workloads(loop.log) or self._list_awaited_slumps() or self._probes.is_needed())

    def is_worth_overtime(self) -> bool:
        """More time explains nothing if the updates have never worked."""
        loop, stuck = self._loop, _list_stuck_workloads(self._loop.log)
        has_worked = not stuck or not loop.log.recovery.last_update_ns.keys().isdisjoint(stuck)
        return has_worked and not _has_load_ended(loop) and not loop.should_stop_load()

    def send_until_timeout(self) -> bool:
        """A known failure gets only the timeout that the adapter declares, also if the default one is longer."""
        loop, log, deadline_ns = self._loop, self._loop.log, self._loop.new_recovery_deadline()
        if self.send_until_done(min(deadline_ns, loop.cluster.now() + log.max_outage_ns)):
            return True
        is_known = is_known_wait(log, describe_symptom(log, _name_awaited(log), log.recovery.start_ns))
        return not is_known and self.send_until_done(deadline_ns)

    def send_until_done(self, deadline_ns: int) -> bool:
        loop = self._loop
        while not self.is_done():
            give_up_if_known(loop)
            if not loop.can_wait_until(deadline_ns) or loop.should_stop_load() or loop.log.nodes.abandoned:
                return False
            stuck = _list_stuck_workloads(loop.log)
            if not stuck:
                self._probes.send_if_due(deadline_ns)
            if invocation := loop.load.next_invocation(loop.elapsed_ns(), loop.idle_workers):
                # Clients would avoid a node that has refused them.
                home = loop.home_node_of(loop.workers[invocation.worker])
                is_awaited = any(slump.service.node == home for slump in self._list_awaited_slumps())
                invoke_operation(loop, invocation, home if is_awaited else ANY_NODE)
                self._sent_count += 1
            elif _has_load_ended(loop) and (stuck or not self._probes.is_needed()):
                return False
            failure_count = len(loop.log.operations.failed) - self._earlier_failures
            pause_ns = min((1 + failure_count) * PAUSE_STEP_NS, RETRY_INTERVAL_NS)
            if invocation and invocation.op.workload not in stuck and WORKLOADS[invocation.op.workload].timer_seconds:
                pause_ns = PAUSE_STEP_NS  # Timers go first, and after a long pause the next one would always be due.
            wait_before_retry(loop, deadline_ns, pause_ns)
        return True

    def _list_awaited_slumps(self) -> list[Slump]:
        loop, awaited = self._loop, []
        for slump in loop.slumps.list_open_slumps():
            reply_count, sent_count = self._last_requests.get(slump.service, (0, 0))
            if reply_count != len(slump.replies):
                sent_count = self._sent_count
                self._last_requests[slump.service] = len(slump.replies), sent_count
            is_requested = self._sent_count - sent_count < MAX_OPERATIONS_WITHOUT_REQUEST
            if self._sent_count < CONFIRMING_OPERATIONS or (is_requested and slump.goes_on):
                awaited.append(slump)
        return awaited


def _name_awaited(log: RunLog) -> str:
    return "updates" if _list_stuck_workloads(log) else "answers"


def _list_stuck_workloads(log: RunLog) -> list[str]:
    """Returns the workloads with no successful update since the last heal, or whose updates failed again after it."""
    recovery, last_heal_ns = log.recovery, log.last_heal_ns
    return [
        name
        for name in log.plan.workloads
        if list_proving_updates(WORKLOADS[name])
        and recovery.last_update_ns.get(name, 0) <= max(last_heal_ns, recovery.last_failed_update_ns.get(name, 0))
    ]


def _has_load_ended(loop: LoopState) -> bool:
    """Returns whether a replay has run out of recorded operations."""
    return not loop.has_operations_in_flight() and loop.load.next_due_ns(loop.idle_workers) == NEVER
