"""Sends an operator's requests to simulated nodes: membership changes, snapshots and leadership transfers.

The operator is an ordinary client of the node's API. It may send a request to a node that is no longer the leader, or
send two requests at once, and the nodes must handle both cases.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFaultContext
from splitbrain.harness.simenv.host import SimulatedHost, wake_event_loop
from splitbrain.harness.simenv.pending_requests import PendingClientRequest
from splitbrain.harness.util.units import MILLISECOND
from splitbrain.raftnode.answers import HttpAnswer
from splitbrain.raftnode.configuration import everyone
from splitbrain.raftnode.http_api import Call
from splitbrain.raftnode.messages import SnapshotWanted
from splitbrain.raftnode.replica import LEADER

ADMIN_RETRY_INTERVAL_NS = 100 * MILLISECOND
MEMBERSHIP_RESTORE_DELAY_NS = 400 * MILLISECOND

SuccessCallback = Callable[[dict[str, Any]], None]
"""A success callback receives the decoded body of a response with HTTP status 200."""


def is_leader(host: SimulatedHost) -> bool:
    """Returns whether the node considers itself the leader. Several nodes can do so at the same time."""
    return host.up and host.core.role == LEADER


def find_newest_leader(hosts: Iterable[SimulatedHost]) -> SimulatedHost | None:
    """Returns the running leader with the highest term, or None if there is no leader."""
    return max(filter(is_leader, hosts), key=lambda host: host.core.term, default=None)


def _post_admin_request(
    ctx: SimulatedFaultContext,
    host: SimulatedHost,
    path: bytes,
    body: dict[str, Any],
    on_success: SuccessCallback | None = None,
) -> None:
    """Sends a POST request from the node's own machine, so that no partition can block it."""

    def handle_admin_response(payload: tuple[int, HttpAnswer | None], _link: Any) -> None:
        _token, response = payload
        if on_success is not None and response is not None and response.status == 200:
            on_success(msgspec.json.decode(response.body))

    ctx.admin_request_count += 1
    # Admin requests get negative request ids (tokens), so that they cannot collide with the ids of client requests.
    token = -ctx.admin_request_count
    pending = PendingClientRequest(token, ctx.network.responses[host.id][host.id], handle_admin_response)
    host.receive_request(Call("POST", path, msgspec.json.encode(body)), pending)


def request_leadership_transfer(
    ctx: SimulatedFaultContext, host: SimulatedHost, transferee: str, on_success: SuccessCallback
) -> None:
    """Asks a leader to transfer its leadership. If `transferee` is empty, the leader chooses a follower."""
    _post_admin_request(ctx, host, b"/leader/transfer", {"target": transferee}, on_success)


def request_membership_change(
    ctx: SimulatedFaultContext, host: SimulatedHost, voters: Iterable[str], learners: Iterable[str] = ()
) -> None:
    """Asks a node to make exactly these nodes the members of the cluster. The response is ignored."""
    members = {*voters, *learners}
    body = {
        "voters": [{"id": node} for node in voters],
        "learners": [{"id": node} for node in learners],
        "remove": [node for node in everyone(host.core.configuration) if node not in members],
    }
    _post_admin_request(ctx, host, b"/members", body)


def latest_configuration_index(ctx: SimulatedFaultContext) -> int:
    """Returns the log index of the newest configuration that any running node uses."""
    return max((host.core.configured_at for host in ctx.hosts.values() if host.up), default=0)


def has_left_cluster(ctx: SimulatedFaultContext, node: str) -> bool:
    """Returns whether the leader has committed a configuration without this node, and has no change in progress."""
    leader = find_newest_leader(ctx.hosts.values())
    if leader is None:
        return False
    core = leader.core
    if core.configured_at > core.commit or core.changing is not None:
        return False
    return not core.configuration.old and node not in everyone(core.configuration)


def schedule_membership_restore(ctx: SimulatedFaultContext) -> None:
    """Makes all nodes voters again after a short delay, unless another membership change is requested first.

    The final reads of a run go to every node, so every node must be a member by then.
    """
    restore_ns = ctx.scheduler.now_ns + MEMBERSHIP_RESTORE_DELAY_NS
    ctx.scheduler.call_at(restore_ns, _restore_full_membership, ctx, ctx.membership_change_count)


def _restore_full_membership(ctx: SimulatedFaultContext, membership_change_count: int) -> None:
    """Asks the leader to make all nodes voters, and repeats that until the configuration is committed."""
    if membership_change_count != ctx.membership_change_count:
        return  # Give up, because another membership change has been requested in the meantime.
    leader = find_newest_leader(ctx.hosts.values())
    if leader is not None:
        core, node_ids = leader.core, ctx.network.node_ids
        all_nodes_vote = set(core.configuration.voters) == set(node_ids) and not core.configuration.old
        # Even if all nodes are voters now, an earlier request to remove one may still take effect. For example, that
        # request may be queued at a paused leader, or be waiting for a new node to catch up. So keep checking until the
        # leader has no pending work.
        is_idle = core.changing is None and not leader.pause_count and not leader.pending_requests.new_requests
        if all_nodes_vote and is_idle and core.configured_at <= core.commit:
            return
        if not all_nodes_vote:
            request_membership_change(ctx, leader, node_ids)
    retry_ns = ctx.scheduler.now_ns + ADMIN_RETRY_INTERVAL_NS
    ctx.scheduler.call_at(retry_ns, _restore_full_membership, ctx, membership_change_count)


def request_snapshot(host: SimulatedHost) -> None:
    """Makes a node take a snapshot, as `POST /snapshot` does."""
    host.disk.events_for_core.append(SnapshotWanted())
    wake_event_loop(host)


def latest_snapshot_index(host: SimulatedHost) -> int:
    """Returns the last log index that the node's newest snapshot covers, or 0 if it has no snapshot."""
    snapshot = host.core.snapshot
    return snapshot.last.index if snapshot is not None else 0
