"""Sends updates after the final restart, since a correct store may refuse reads, or lag, until it gets one.

Such a *probe* goes to a key of its own if the run has a register or a list. Otherwise it goes to a key that is being
read, since some stores have only one set or counter. Those probes end at the first success, so that nodes can converge.
"""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.user_workloads import workload_source_file
from splitbrain.harness.driver.loop_state import FINAL_ATTEMPT_TIMEOUT_MS, RECOVERY_PROBE_KEY, LoopState
from splitbrain.harness.driver.operations import ANY_IDLE_WORKER, invoke_operation
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op
from splitbrain.workloads.load import Invocation
from splitbrain.workloads.workload import REGISTER_MODELS

INTERVAL_NS = 3 * SECOND
FIRST_UNUSED_VALUE = 10**9


class RestartProbes:
    def __init__(self, loop: LoopState) -> None:
        self._loop = loop
        self._sent: list[Op] = []
        self._start_ns = self._last_ns = loop.elapsed_ns()

    @property
    def has_succeeded(self) -> bool:
        return any(at_ns > self._start_ns for at_ns in self._loop.log.recovery.last_update_ns.values())

    def has_touched(self, read: Op) -> bool:
        return any((probe.workload, probe.key) == (read.workload, read.key) for probe in self._sent)

    def send_if_due(self, reads: Sequence[Op]) -> None:
        loop = self._loop
        if loop.elapsed_ns() - self._last_ns < INTERVAL_NS * loop.log.time_scale or not loop.idle_workers:
            return
        probe = _build_probe(loop.plan, reads, len(self._sent) + 1)
        if probe and (probe.key == RECOVERY_PROBE_KEY or not self.has_succeeded):
            self._sent.append(probe)
            self._last_ns = loop.elapsed_ns()
            timeout_ms = loop.plan.operation_timeout_ms
            invoke_operation(loop, Invocation(probe, ANY_IDLE_WORKER, timeout_ms, FINAL_ATTEMPT_TIMEOUT_MS))


def can_probe(plan: Plan, reads: Sequence[Op]) -> bool:
    return _build_probe(plan, reads, 1) is not None


def _build_probe(plan: Plan, reads: Sequence[Op], number: int) -> Op | None:
    """Leaves out the user's workloads: only their generators know which updates are valid."""
    shipped = {name: WORKLOADS[name] for name in plan.workloads if not workload_source_file(name)}
    for name, workload in shipped.items():
        if workload.model in {*REGISTER_MODELS, "append"} and not workload.key:
            return Op(name, workload.update, RECOVERY_PROBE_KEY, workload.value(number))
    for read in reads:
        if read.workload in shipped and (workload := shipped[read.workload]).invariants is None:
            value = workload.value(1 if workload.model == "counter" else FIRST_UNUSED_VALUE + number)
            return Op(read.workload, workload.update, workload.key or read.key, value)
    return None
