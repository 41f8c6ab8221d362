"""Sends *probes*: updates that are not part of the load. Only shipped workloads get them.

After the final restart, a correct store may refuse reads, or lag, until it gets an update. That probe goes to a key of
its own if the run has a register or a list. Otherwise it goes to a key that is being read, since some stores have only
one set or counter. Those probes end at the first success, so that nodes can converge.

Last of all, a key that has been read gets an update, to show that the restarted store is not read-only.

A key that seems stuck is probed until an update succeeds. It is read first, since the probe may overwrite a loss.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.user_workloads import workload_source_file
from splitbrain.harness.driver.final_reads import send_to_every_node
from splitbrain.harness.driver.loop_state import FINAL_ATTEMPT_TIMEOUT_MS, RECOVERY_PROBE_KEY, LoopState
from splitbrain.harness.driver.operations import ANY_IDLE_WORKER, invoke_operation
from splitbrain.harness.driver.overtime import wait_overtime
from splitbrain.harness.driver.polling import await_and_handle_cluster_events, wait_before_retry
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op
from splitbrain.workloads.load import Invocation
from splitbrain.workloads.transactions import KEY as TRANSACTION_KEY
from splitbrain.workloads.workload import REGISTER_MODELS

INTERVAL_NS = 3 * SECOND
FIRST_UNUSED_VALUE = 10**9
FIRST_KEY_PROBE_VALUE = FIRST_UNUSED_VALUE + 10**6
FIRST_LAST_PROBE_VALUE = FIRST_UNUSED_VALUE + 2 * 10**6
KEY_INTERVAL_NS = 250 * MILLISECOND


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


class KeyProbes:
    def __init__(self, loop: LoopState) -> None:
        self._loop = loop
        self._count = 0
        self._due_ns = 0
        self._read_keys: set[tuple[str, str]] = set()

    def is_needed(self) -> bool:
        return bool(self._list_probes())

    def send_if_due(self, deadline_ns: int) -> None:
        loop, probes = self._loop, self._list_probes()
        if not probes or loop.elapsed_ns() < self._due_ns:
            return
        probe = probes[0]
        if (probe.workload, key := probe.list_keys()[0]) not in self._read_keys:
            self._read_keys.add((probe.workload, key))
            reads = [op for op in loop.list_final_ops() if op.workload == probe.workload and key in op.list_keys()]
            send_to_every_node(loop, reads, deadline_ns)
        elif loop.idle_workers:
            self._count += 1
            self._due_ns = loop.elapsed_ns() + KEY_INTERVAL_NS
            loop.is_final_phase = True  # A replay sends its own probes, and must not repeat this value.
            timeout_ms = loop.plan.operation_timeout_ms
            invoke_operation(loop, Invocation(probe, ANY_IDLE_WORKER, timeout_ms, timeout_ms))
            loop.is_final_phase = False

    def _list_probes(self) -> list[Op]:
        value = FIRST_KEY_PROBE_VALUE + self._count
        probes = (_build_key_probe(each.workload, each.key, value) for each in self._loop.slumps.list_stuck_keys())
        return [probe for probe in probes if probe]


def require_update(loop: LoopState, reads: Sequence[Op]) -> None:
    """Records the workload as stuck unless an update succeeds, of a kind and a key that the store has handled."""
    log, start_ns, values = loop.log, loop.log.last_heal_ns, count(FIRST_LAST_PROBE_VALUE)
    handled = {(workload, f) for _, workload, f, type_ in log.operations.completions if type_ == "ok"}
    keys = [(op.workload, op.list_keys()[0]) for op in reads if (op.workload, WORKLOADS[op.workload].update) in handled]
    target = next((each for each in keys if _build_key_probe(*each, 0)), None)

    def has_succeeded() -> bool:
        return any(at_ns > start_ns for at_ns in log.recovery.last_update_ns.values())

    def send_until_done(deadline_ns: int) -> bool:
        while target and not has_succeeded() and loop.can_wait_until(deadline_ns):
            if loop.has_operations_in_flight():
                await_and_handle_cluster_events(loop, deadline_ns)
                continue
            if (value := next(values)) > FIRST_LAST_PROBE_VALUE:
                wait_before_retry(loop, deadline_ns, KEY_INTERVAL_NS)
            probe, timeout_ms = _build_key_probe(*target, value), loop.plan.operation_timeout_ms
            assert probe
            invoke_operation(loop, Invocation(probe, ANY_IDLE_WORKER, timeout_ms, timeout_ms))
        return has_succeeded()

    if not target or send_until_done(loop.new_recovery_deadline()) or wait_overtime(loop, "updates", send_until_done):
        return
    log.recovery.waited_ns["updates"] = loop.elapsed_ns() - log.recovery.start_ns
    if not loop.should_stop_load():
        log.recovery.stuck_workloads = [target[0]]


def _build_key_probe(name: str, key: str, value: int) -> Op | None:
    workload = WORKLOADS[name]
    if workload_source_file(name):
        return None
    if workload.model in {*REGISTER_MODELS, "append"}:
        argument = workload.value(value)
        # Clients would read a string of digits back as a number.
        return Op(name, workload.update, key, f"v{argument}" if isinstance(argument, str) else argument)
    if workload.model in {"list-append", "rw-register"}:
        ((step, _, _),) = workload.value(value)
        return Op(name, workload.update, TRANSACTION_KEY, [[step, key, value]])
    return None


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
