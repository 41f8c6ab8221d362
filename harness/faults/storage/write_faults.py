"""Write faults: the kinds of `disk` that a node may live through. They need real nodes.

1. The node's writes fail for a moment (`harness/disk/write_errors.py`).
2. The disk works again, and the node gets time to write more. It may instead have exited, or refuse updates.
3. The node is killed and restarted, so that it has to read what it has written. No unsynced data is discarded.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from random import Random

import msgspec

from splitbrain.harness.disk.disk_fault_interface import WriteCounts
from splitbrain.harness.disk.mapped_files import list_mapped_files
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.fault_lifecycle import (
    EFFECT_GRACE_SECONDS,
    OPTIONAL_PARAMETER,
    RECOVERY_TIMEOUT_SECONDS,
    FaultLifecycle,
    wait_until_nodes_serve_again,
)
from splitbrain.harness.faults.fault_type import FaultKind, SampledFault
from splitbrain.harness.faults.process.kill import await_exit_of_killed_nodes, kill_and_record_nodes, start_killed_nodes
from splitbrain.harness.faults.step import Effect
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import MILLISECOND, SECOND

NO_SPACE = "no-space"
FAILING_WRITES = "failing-writes"
DESCRIPTIONS = {
    NO_SPACE: "a disk fills up, with a short write and ENOSPC; it gets room again, and later its node is restarted",
    FAILING_WRITES: "writes fail with EIO for a moment; then they work again, and later their node is restarted",
}
WRITE_FAULT_KINDS = {
    name: FaultKind(
        name,
        targets=("leader", "one", "all"),
        description=description,
        exclusive=True,
        needs_real_nodes=True,
        records_steps=True,
        adds_kill=True,
        fails_writes=True,
    )
    for name, description in DESCRIPTIONS.items()
}
WRITE_FAULT_VARIANTS = tuple(variant for kind in WRITE_FAULT_KINDS.values() for variant in kind.variants)
NO_WRITE_SEEN = "no write to the data folder was within reach during the fault"
NO_AIO_ERROR_ARRIVED = "the store writes through Linux AIO, and no error could be delivered to it"

ERROR_DURATIONS_MS = (20, 200, 600)  # from the first error
# How long a write takes to fail. Meanwhile, peers may acknowledge the same data, and later writes may queue up.
ERROR_DELAYS_MS = (0, 20, 80)
POLL_NS = 20 * MILLISECOND
FIRST_ERROR_TIMEOUT_SECONDS = 3.0  # The cluster may still be electing a leader after the previous fault.
LATER_WRITES = 5
LATER_WRITES_TIMEOUT_SECONDS = 1.5  # Many stores retry once a second.


class WriteFaultEvidence(msgspec.Struct, frozen=True):
    writes: dict[str, WriteCounts] = {}  # by node
    mapped_files: list[str] = []


def sample_write_fault(variant: str, rng: Random) -> SampledFault:
    kind, _, target = variant.rpartition("-")
    duration_ms, delay_ms = rng.choice(ERROR_DURATIONS_MS), rng.choice(ERROR_DELAYS_MS)
    return SampledFault(kind, (target,), {"errors_ns": duration_ms * MILLISECOND, "slow_ns": delay_ms * MILLISECOND})


def explain_no_error(counts: Iterable[WriteCounts]) -> str:
    return NO_AIO_ERROR_ARRIVED if any(each.missed_aio or each.undelivered_aio for each in counts) else NO_WRITE_SEEN


def run_write_fault(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    _WriteFault(lifecycle, ctx, [ctx.nodes[name] for name in targets.nodes]).run()


class _WriteFault:
    def __init__(self, lifecycle: FaultLifecycle, ctx: FaultContext, nodes: Sequence[ClusterNode]) -> None:
        self._lifecycle = lifecycle
        self._fault = lifecycle.fault
        self._ctx = ctx
        self._nodes = nodes

    def run(self) -> None:
        self._intercept_writes()
        mapped_files = {
            path for node in self._nodes for path in list_mapped_files(node.runtime.process_ids(), node.folder / "data")
        }
        with self._lifecycle.heal_on_exit(self._restart_affected_nodes):
            self._fail_writes()
            self._wait_until(partial(self._has_gone_on, self._ctx.acknowledged_updates()), LATER_WRITES_TIMEOUT_SECONDS)
            counts = {node.name: self._ctx.disks.write_counts(node.name) for node in self._nodes}
            evidence = msgspec.to_builtins(WriteFaultEvidence(counts, sorted(mapped_files)))
            has_effect = any(each.first_call for each in counts.values())
            is_too_late = not has_effect and not self._ctx.is_under_load()
            if has_effect:
                self._lifecycle.report_phase(FaultPhase.TOOK_EFFECT, **evidence)
            elif not is_too_late:
                self._lifecycle.report_phase(FaultPhase.NO_EFFECT, reason=explain_no_error(counts.values()), **evidence)
        if is_too_late:
            self._lifecycle.report_phase(
                FaultPhase.NOT_REACHED, reason="the load ended before a write failed", **evidence
            )
        else:
            wait_until_nodes_serve_again(self._lifecycle, self._nodes)

    def _intercept_writes(self) -> None:
        """Restarts the nodes that began before this fault was planned, since a seccomp filter cannot be extended."""
        disks = self._ctx.disks
        if nodes := [node for node in self._nodes if not disks.can_fail_writes(node.name)]:
            disks.expect_write_errors(lambda: True)
            start_killed_nodes(self._lifecycle, self._kill(nodes))
        self._wait_until(lambda: all(node.is_serving for node in self._nodes), RECOVERY_TIMEOUT_SECONDS)

    def _fail_writes(self) -> None:
        disks, steps = self._ctx.disks, self._lifecycle.steps
        error = errno.ENOSPC if self._fault.kind == NO_SPACE else errno.EIO
        since_ns = steps.now_ns()
        for node in self._nodes:
            node.allow_exit(self._fault.id)
            disks.begin_write_errors(node.name, error, self._fault.parameters["slow_ns"] / SECOND)
        self._lifecycle.report_phase(FaultPhase.INSTALLED, mechanism="writes return an error")
        is_optional = self._fault.parameters.get(OPTIONAL_PARAMETER)
        timeout_seconds = FIRST_ERROR_TIMEOUT_SECONDS if is_optional else EFFECT_GRACE_SECONDS
        if self._wait_until(self._count_affected_writes, timeout_seconds):
            self._wait_until(lambda: False, self._fault.parameters["errors_ns"] / SECOND)
        for node in self._nodes:
            disks.end_write_errors(node.name)
        if counts := self._count_affected_writes():
            text = _describe_errors(self._fault.kind, counts)
            steps.end(steps.begin(Effect.DISK_ERROR, list(counts), text, since_ns=since_ns))

    def _count_affected_writes(self) -> dict[str, WriteCounts]:
        """Leaves out the nodes that have noticed nothing."""
        counts = {node.name: self._ctx.disks.write_counts(node.name) for node in self._nodes}
        return {name: each for name, each in counts.items() if each.first_call}

    def _has_gone_on(self, earlier_updates: int) -> bool:
        living = [each for name, each in self._count_affected_writes().items() if not self._ctx.nodes[name].is_down]
        updates = self._ctx.acknowledged_updates() - earlier_updates
        return all(min(counts.later, updates) >= LATER_WRITES for counts in living)

    def _restart_affected_nodes(self) -> None:
        counts = {node.name: self._ctx.disks.write_counts(node.name) for node in self._nodes}
        # A node whose error did not arrive would wait for that write for ever.
        affected = {name for name, each in counts.items() if each.first_call or each.undelivered_aio}
        self._kill([node for node in self._nodes if node.name in affected])
        for node in self._nodes:
            self._ctx.disks.forget_write_errors(node.name)
            if node.name not in affected:
                node.withdraw_exposure(self._fault.id)
            node.forbid_exit(self._fault.id)
        start_killed_nodes(self._lifecycle, self._nodes)

    def _kill(self, nodes: Sequence[ClusterNode]) -> list[ClusterNode]:
        down = kill_and_record_nodes(self._lifecycle, nodes)
        await_exit_of_killed_nodes(self._ctx, down)
        return down

    def _wait_until(self, condition: Callable[[], object], timeout_seconds: float) -> bool:
        """Gives up early once there can be no more writes."""
        lifecycle = self._lifecycle
        deadline = lifecycle.now_seconds() + timeout_seconds * lifecycle.time_scale
        while not condition():
            lifecycle.raise_if_abandoned()
            is_idle = not self._ctx.is_under_load() or all(node.is_down for node in self._nodes)
            if is_idle or lifecycle.now_seconds() >= deadline:
                return False
            lifecycle.sleep_ns(POLL_NS)
        return True


def _describe_errors(kind: str, counts: Mapping[str, WriteCounts]) -> str:
    nodes = join_with_and(sorted(counts))
    calls = join_with_and(sorted({f"`{each.first_call}`" for each in counts.values()}))
    if kind == FAILING_WRITES:
        return f"the writes of {nodes} failed with EIO, first at {calls}"
    short_write = ", with a short write" if any(each.short for each in counts.values()) else ""
    return f"{nodes} ran out of disk space at {calls}{short_write}"
