"""Skews the clocks of nodes: a clock runs fast or slow, jumps ahead, freezes, or strobes between fast and frozen.

A correct store's safety does not depend on clocks. The exception is reads under a lease, which assume a bounded drift.

These faults change the monotonic clock, which drives a node's timers. If a fault has the parameter `wall_ns`, the wall
clock of a real node also jumps forward or back by that much. Simulated nodes have no wall clock, and the built-in
store never reads it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from functools import partial
from random import Random
from typing import Any, TypeVar

from splitbrain.harness.cluster import Fault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import format_as_ms, format_nodes
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle, TargetsDownError
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    NumberParameter,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
    pick_random_fault_target,
    shuffled_copy,
)
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.process.faketime import (
    CLOCK_MONOTONIC,
    CLOCK_REALTIME,
    ClockBusyError,
    ProcessClocks,
    list_live_pids_in_tree,
    pause_before_retry,
)
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFault, SimulatedFaultContext
from splitbrain.harness.simenv.host import reschedule_timer
from splitbrain.harness.util.units import MILLISECOND, SECOND

SKEW_KINDS = ("rate", "jump", "freeze")
STROBE = "strobe"
# The time between two switches of a strobing clock, which alternates between running fast and standing still.
STROBE_PERIOD_NS = 100 * MILLISECOND
CLOCK_TARGETS = ("leader", "one", "minority")
# Slowing a clock down by one million parts per million stops it.
FROZEN_RATE_PPM = -1_000_000
DAY_SECONDS = 86_400
# The maximum number of retries for patching the clock functions of a process. Patching is not possible while one of the
# process's threads is executing those functions.
MAX_PATCH_RETRIES = 100
# How often a clock fault checks for restarted nodes. A restart removes the clock skew, so the fault must apply it
# again.
RESTART_POLL_INTERVAL_NS = 50 * MILLISECOND

Result = TypeVar("Result")


def call_on_each_process_clock(node: ClusterNode, operation: Callable[[ProcessClocks], Result]) -> dict[int, Result]:
    """Reads or changes a node's clocks by calling `operation` on each of its processes, while the node is suspended.

    Returns the results by process id, or an empty mapping if the node is not serving.

    Raises `HostError` if a clock cannot be accessed.
    """
    results: dict[int, Result] = {}
    for attempt in range(1, MAX_PATCH_RETRIES + 2):
        with node.suspend_temporarily() as is_serving:
            if not is_serving:
                break
            try:
                for pid in list_live_pids_in_tree(node.pid):
                    if pid not in results:
                        with closing(ProcessClocks(pid)) as clocks:
                            results[pid] = operation(clocks)
            except ClockBusyError:
                if attempt > MAX_PATCH_RETRIES:
                    raise
            else:
                break
        pause_before_retry(attempt)
    return results


def _check_clocks_can_be_skewed(ctx: FaultContext) -> None:
    """Tests whether this machine allows changing the clocks of a node's process. Raises `HostError` if not.

    The test applies a skew of zero to one node.
    """
    node = next(iter(ctx.nodes.values()))
    call_on_each_process_clock(node, lambda clocks: clocks.skew_clock(CLOCK_MONOTONIC))


class _RealClockSkew:
    """Makes the clocks of real nodes run wrong for one fault, by patching the clock functions in their processes."""

    def __init__(self, lifecycle: FaultLifecycle, nodes: Sequence[ClusterNode]) -> None:
        self.node_by_skewed_pid: dict[int, ClusterNode] = {}
        self._lifecycle = lifecycle
        self._nodes = nodes
        # A `strobe` fault switches a clock back and forth between double speed (+100 %) and standing still (-100 %).
        # This attribute is the sign of the current speed change. For all other clock faults, it stays 1.
        self._direction = 1
        self.wall_seconds = lifecycle.fault.parameters.get("wall_ns", 0) / SECOND
        self.shift = _describe_monotonic_skew("monotonic clock", lifecycle.fault)
        if self.wall_seconds:
            wall_shift = describe_wall_clock_shift(lifecycle.fault.kind, self.wall_seconds)
            self.shift = f"{wall_shift}; {self.shift}"

    def skew_new_processes(self) -> bool:
        """Skews the clocks of node processes that still have the true time, such as those that have just restarted.

        Returns whether this fault has skewed any process so far.
        """
        for node in self._nodes:
            if node.is_serving and node.pid not in self.node_by_skewed_pid:
                self.node_by_skewed_pid.update(
                    dict.fromkeys(call_on_each_process_clock(node, self._skew_process), node)
                )
        return bool(self.node_by_skewed_pid)

    def reverse_strobe(self) -> None:
        self._direction = -self._direction
        for node in self._running_skewed_nodes():
            call_on_each_process_clock(node, self._skew_process)

    def reset_all_clocks(self) -> None:
        """Returns the skewed clocks to the true time, without ever setting a monotonic clock back.

        A clock that is ahead is first frozen. It is reset once the true time has caught up with it.
        """
        for _ in range(2):
            freeze_durations_ns: list[int] = []
            for node in dict.fromkeys(self.node_by_skewed_pid.values()):
                reset = partial(ProcessClocks.reset_clocks, is_running=node.is_up)
                freeze_durations_ns += call_on_each_process_clock(node, reset).values()
            self._lifecycle.sleep_ns(max(freeze_durations_ns, default=0))

    def read_offsets_ms(self) -> Evidence:
        """Returns how far each node's monotonic clock is ahead of the true time.

        A node is left out if the process whose clock was skewed has since exited.
        """
        return {
            node.name: round(_read_monotonic_offset_ns(node) / MILLISECOND, 3) for node in self._running_skewed_nodes()
        }

    def probe_all_skewed(self) -> Evidence | None:
        self.skew_new_processes()
        offsets_ms = self.read_offsets_ms()
        if not offsets_ms or not all(offsets_ms.values()):
            return None
        return {"shift": self.shift, "ahead_ms": offsets_ms}

    def probe_all_reset(self) -> Evidence | None:
        if any(self.read_offsets_ms().values()):
            return None
        return {"ahead_ms": 0}

    def _running_skewed_nodes(self) -> list[ClusterNode]:
        return [node for pid, node in self.node_by_skewed_pid.items() if node.pid == pid and node.is_serving]

    def _skew_process(self, clocks: ProcessClocks) -> None:
        parameters = self._lifecycle.fault.parameters
        clocks.skew_clock(
            CLOCK_MONOTONIC, self._direction * parameters.get("rate_ppm", 0), parameters.get("jump_ns", 0)
        )
        clocks.skew_clock(CLOCK_REALTIME, 0, self._direction * parameters.get("wall_ns", 0))


def _read_monotonic_offset_ns(node: ClusterNode) -> int:
    """Returns how far the monotonic clock of the node's main process is ahead of the true one. It may be negative."""
    offsets_ns = call_on_each_process_clock(node, lambda clocks: clocks.offset_ns(CLOCK_MONOTONIC))
    return next(iter(offsets_ns.values()), 0)


def _run_real_clock_skew(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Skews the nodes' clocks until the fault ends.

    To confirm that the skew works, it reads each node's clock offset from the memory of the node's process.
    """
    parameters = lifecycle.fault.parameters
    skew = _RealClockSkew(lifecycle, [ctx.nodes[name] for name in targets.nodes])
    with lifecycle.heal_on_exit(skew.reset_all_clocks):
        if not lifecycle.poll_until(skew.skew_new_processes):
            raise TargetsDownError
        lifecycle.report_phase(
            FaultPhase.INSTALLED,
            mechanism="the clock functions in the memory of its processes are replaced",
            pids=sorted(skew.node_by_skewed_pid),
            wall_clock_ahead_seconds=skew.wall_seconds,
            shift=skew.shift,
        )
        if lifecycle.await_effect(skew.probe_all_skewed):
            while not lifecycle.wait_for_heal_request(parameters.get("period_ns", RESTART_POLL_INTERVAL_NS) / SECOND):
                if lifecycle.fault.kind == STROBE:
                    skew.reverse_strobe()
                skew.skew_new_processes()
    lifecycle.await_recovery(skew.probe_all_reset, skew.read_offsets_ms)


def _inject_simulated_clock_skew(ctx: SimulatedFaultContext, active: SimulatedFault) -> None:
    parameters = active.fault.parameters
    rate_ppm, jump_ns = parameters.get("rate_ppm"), parameters.get("jump_ns", 0)
    for node in active.nodes:
        host = ctx.hosts[node]
        if jump_ns or rate_ppm not in {None, host.clock.rate_ppm}:
            active.saved_state[node] = (host.clock.skew_ns(), host.iteration_count)
        host.clock.add_skew(rate_ppm, jump_ns)
        reschedule_timer(host)
    if active.fault.kind == STROBE:
        active.saved_state[STROBE] = parameters["rate_ppm"]
        ctx.scheduler.call_at(ctx.scheduler.now_ns + parameters["period_ns"], _reverse_simulated_strobe, ctx, active)


def _reverse_simulated_strobe(ctx: SimulatedFaultContext, active: SimulatedFault) -> None:
    """Switches strobing clocks between fast and frozen, and schedules the next switch."""
    if active.is_healed:
        return
    old_rate_ppm = active.saved_state[STROBE]
    active.saved_state[STROBE] = -old_rate_ppm
    for node in active.nodes:
        host = ctx.hosts[node]
        host.clock.remove_skew(old_rate_ppm)
        host.clock.add_skew(-old_rate_ppm)
        reschedule_timer(host)
    period_ns = active.fault.parameters["period_ns"]
    ctx.scheduler.call_at(ctx.scheduler.now_ns + period_ns, _reverse_simulated_strobe, ctx, active)


def _heal_simulated_clock_skew(ctx: SimulatedFaultContext, active: SimulatedFault) -> Evidence:
    """Removes the skew, and returns how far each node's clock has drifted, as evidence that the fault worked."""
    active.is_healed = True
    rate_ppm = active.saved_state.get(STROBE, active.fault.parameters.get("rate_ppm"))
    drift_ns_by_node = {}
    for node in active.nodes:
        host = ctx.hosts[node]
        if node in active.saved_state:
            skew_before_ns, iterations_before = active.saved_state[node]
            has_run = host.up or host.iteration_count > iterations_before
            if has_run and (drift_ns := host.clock.skew_ns() - skew_before_ns):
                drift_ns_by_node[node] = drift_ns
        host.clock.remove_skew(rate_ppm)
        reschedule_timer(host)
    return {"moved_ns": drift_ns_by_node}


def _sample_skew_parameters(
    rng: Random, kind: str, rates_ppm: tuple[int, ...], jumps_ms: tuple[int, ...]
) -> dict[str, int]:
    if kind == "jump":
        return {"jump_ns": rng.choice(jumps_ms) * MILLISECOND}
    if kind == "rate":
        return {"rate_ppm": rng.choice(rates_ppm)}
    return {"rate_ppm": FROZEN_RATE_PPM}


def _sample_clock_skew_for_chaos(rng: Random, node_ids: tuple[str, ...]) -> SampledFault:
    kind = rng.choice(SKEW_KINDS)
    order = shuffled_copy(rng, node_ids)
    skew = _sample_skew_parameters(rng, kind, (-500_000, -50_000, 50_000, 1_000_000), (30, 100, 300, 1_000, 10_000))
    return SampledFault(kind, pick_random_fault_target(rng), {"order": order, **skew})


def _sample_clock_skew_variant(variant: str, rng: Random, _number: int) -> SampledFault:
    kind, _, target = variant.partition("-")
    wall_jump_ns = rng.choice((-DAY_SECONDS, -60, 0, 60, DAY_SECONDS)) * SECOND
    if kind == STROBE:
        skew = {"rate_ppm": 1_000_000, "period_ns": STROBE_PERIOD_NS}
    else:
        skew = _sample_skew_parameters(rng, kind, (-500_000, 250_000, 1_000_000), (100, 300, 1_000))
    return SampledFault(kind, (target,), {"wall_ns": wall_jump_ns, **skew})


def _describe_clock_skew(fault: Fault, nodes: Sequence[str], _resolved: Mapping[str, Any]) -> str:
    return _describe_monotonic_skew(f"the clock of {format_nodes(nodes)}", fault)


def describe_wall_clock_shift(kind: str, seconds: float) -> str:
    amount = "1 day" if abs(seconds) == DAY_SECONDS else f"{abs(seconds):g} s"
    shift = f"wall clock {amount} {'ahead' if seconds > 0 else 'behind'}"
    return f"{shift}, on and off" if kind == STROBE else shift


def _describe_monotonic_skew(clock: str, fault: Fault) -> str:
    if fault.kind == STROBE:
        return f"{clock} alternates between running fast and standing still"
    if jump_ns := fault.parameters.get("jump_ns"):
        direction = "ahead" if jump_ns > 0 else "back"
        return f"{clock} jumps {format_as_ms(abs(jump_ns))} {direction}"
    speed = 1 + fault.parameters.get("rate_ppm", 0) / 1_000_000
    if speed == 0:
        return f"{clock} stands still"
    return f"{clock} runs {speed:g} times as fast"


CLOCK = FaultType(
    name="clock",
    description="a clock runs fast or slow, jumps, stops, or alternates between running fast and standing still",
    skews_clocks=True,
    real=RealImplementation(_run_real_clock_skew, unsupported_reason=_check_clocks_can_be_skewed),
    simulated=SimulatedImplementation(_inject_simulated_clock_skew, _heal_simulated_clock_skew),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.8, 1.6), gap_seconds=(1.2, 2.4), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=tuple(f"{kind}-{target}" for kind in SKEW_KINDS for target in CLOCK_TARGETS),
        long_run_variants=tuple(f"{STROBE}-{target}" for target in CLOCK_TARGETS),
        sample_variant=_sample_clock_skew_variant,
        opening_variants=("rate-leader", "jump-one"),
        leader_variant="rate-leader",
    ),
    sample_for_chaos=_sample_clock_skew_for_chaos,
    parameters=(
        # A jump cannot be negative, because a monotonic clock never goes back.
        NumberParameter("jump_ns", 0, DAY_SECONDS * SECOND, kind="jump"),
        NumberParameter("period_ns", MILLISECOND, DAY_SECONDS * SECOND, kind=STROBE),
    ),
    describe_start=_describe_clock_skew,
)
