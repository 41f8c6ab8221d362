"""Asks nodes to take a snapshot of the state that they have applied.

When this fault is enabled, the nodes keep only short logs (see `SHORT_LOG_LIMITS`). So a node that was away for a while
has to install its leader's snapshot.
"""

from __future__ import annotations

from collections.abc import Mapping

from splitbrain.harness.adapters.cluster_admin_actions import OPERATOR_TIMEOUT_SECONDS
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import choose_is_or_are_by_count, format_nodes
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SchedulePolicy,
    SimulatedImplementation,
    format_fault_type_and_targets,
)
from splitbrain.harness.simenv.admin_requests import latest_snapshot_index, request_snapshot
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFault, SimulatedFaultContext

# These settings make the built-in store discard old log entries early, so that lagging nodes need a snapshot.
SHORT_LOG_LIMITS = {"kept_entries": 100, "segment_bytes": 256 * 1024}
SNAPSHOT_METHODS = frozenset({"take_snapshot", "position"})
SNAPSHOT_CONTRACT = "after take_snapshot, position must show a newer snapshot that includes all that was applied before"

LogPosition = Mapping[str, int]
"""Holds three indexes of a node's Raft log, as the adapter's `position` method reports them.

`first` is the start of the log, `snapshot` is the last entry in the snapshot, and `applied` is the last applied entry.
"""


def _snapshot_unsupported_reason(ctx: FaultContext) -> str | None:
    contract = "take_snapshot must return True"
    probe = ctx.admin.take_snapshot
    return ctx.admin.find_unsupported_reason("snapshot", SNAPSHOT_METHODS, probe, contract, needs_leader=False)


def _has_new_snapshot(position: LogPosition, initial: LogPosition) -> bool:
    """Returns whether the node has taken a snapshot that covers all entries it had applied when the fault began.

    `initial` holds the node's log indexes from the beginning of the fault, and `position` holds the current ones.
    """
    return position["snapshot"] > initial["snapshot"] and position["snapshot"] >= initial["applied"]


def _run_real_snapshot(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Asks the target nodes for snapshots, until each one reports a higher snapshot index than before."""
    initial_positions: dict[str, LogPosition] = {}

    def fetch_log_positions() -> dict[str, LogPosition]:
        positions = ctx.admin.call_on_all_nodes("position")
        return {node: position for node, position in positions.items() if node in targets.nodes}

    def request_and_confirm_snapshots() -> Evidence | None:
        positions = fetch_log_positions()
        for node, position in positions.items():
            initial_positions.setdefault(node, position)
        finished = [node for node in sorted(positions) if _has_new_snapshot(positions[node], initial_positions[node])]
        pending = [node for node in sorted(positions) if node not in finished]
        for node in pending:
            ctx.admin.take_snapshot(node)
        # Do not wait for a node that has applied nothing since its last snapshot, because it cannot take a newer one.
        idle = [node for node in pending if positions[node]["snapshot"] == positions[node]["applied"]]
        if not finished or len(finished) + len(idle) < len(targets.nodes):
            return None
        return {
            "snapshots_before": {node: initial_positions[node]["snapshot"] for node in finished},
            "snapshots": {node: positions[node]["snapshot"] for node in finished},
            "logs_begin_at": {node: positions[node]["first"] for node in finished},
        }

    def probe_all_nodes_respond() -> Evidence | None:
        responding = sorted(fetch_log_positions())
        if len(responding) != len(targets.nodes):
            return None
        return {"answering": responding}

    lifecycle.report_phase(FaultPhase.INSTALLED, mechanism="a request to each node")
    lifecycle.await_effect_and_heal_request(
        request_and_confirm_snapshots, OPERATOR_TIMEOUT_SECONDS, reason=SNAPSHOT_CONTRACT
    )
    lifecycle.await_recovery(probe_all_nodes_respond, lambda: {"answering": sorted(fetch_log_positions())})


def _request_simulated_snapshots(ctx: SimulatedFaultContext, active: SimulatedFault) -> None:
    """Asks each target node that is up for a snapshot, as `POST /snapshot` does on a real node."""
    for node in active.nodes:
        host = ctx.hosts[node]
        if host.up:
            active.saved_state[node] = latest_snapshot_index(host)
            request_snapshot(host)


def _list_new_simulated_snapshots(ctx: SimulatedFaultContext, active: SimulatedFault) -> Evidence:
    """Returns the nodes that have taken the requested snapshot, as evidence that the fault took effect."""
    nodes = [
        node
        for node, index_before in active.saved_state.items()
        if ctx.hosts[node].up and latest_snapshot_index(ctx.hosts[node]) > index_before
    ]
    return {"snapshots": nodes}


SNAPSHOT = FaultType(
    name="snapshot",
    description=(
        "nodes take snapshots every few seconds and keep short logs, so a node that was away needs the leader's"
        " snapshot"
    ),
    real=RealImplementation(
        _run_real_snapshot,
        unsupported_reason=_snapshot_unsupported_reason,
        adapter_methods=SNAPSHOT_METHODS,
        external_methods=SNAPSHOT_METHODS,
    ),
    simulated=SimulatedImplementation(_request_simulated_snapshots, _list_new_simulated_snapshots),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.3, 0.8), gap_seconds=(1.5, 3.0), first_delay_seconds=4.0, max_first_delay_share=0.35
        ),
        variants=("leader", "all", "followers", "all"),
    ),
    sequential=True,
    format_label=format_fault_type_and_targets,
    describe_start=lambda _fault, nodes, _resolved: (
        f"{format_nodes(nodes)} {choose_is_or_are_by_count(nodes)} asked for a snapshot"
    ),
)
