"""Operators of a simulated cluster: they ask for members, snapshots and another leader; in the end all nodes are members again.

An operator is a client of the node's own API. It may ask a node that is no longer leader, or twice at once; the nodes must handle
that.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from splitbrain.harness.sim.env.config import MILLISECOND
from splitbrain.harness.sim.env.fault_context import SimulatedFaultContext
from splitbrain.harness.sim.env.host import SimulatedHost, stir
from splitbrain.harness.sim.env.pending_requests import Asking
from splitbrain.raftnode.answers import HttpAnswer
from splitbrain.raftnode.configuration import everyone
from splitbrain.raftnode.http_api import Call
from splitbrain.raftnode.messages import SnapshotWanted
from splitbrain.raftnode.replica import LEADER

ADMIN_RETRY_INTERVAL_NS = 100 * MILLISECOND  # until all are asked for again, where they are not in yet
REST = 400 * MILLISECOND  # after the last change, until everybody is called home

Heard = Callable[[dict[str, Any]], None]
"""Told what a node has answered, if it did what it was asked."""


def is_leader(host: SimulatedHost) -> bool:
    """Whether it leads, in its own eyes; there may be several."""
    return host.up and host.core.role == LEADER


def _post(
    scene: SimulatedFaultContext, host: SimulatedHost, path: bytes, body: dict[str, Any], heard: Heard = lambda _: None
) -> None:
    """Asks a node, from beside it."""

    def answered(what: tuple[Any, HttpAnswer | None], _link: Any) -> None:
        answer = what[1]
        if answer is not None and answer.status == 200:
            heard(msgspec.json.decode(answer.body))

    scene.admin_request_count += 1
    asking = Asking(-scene.admin_request_count, scene.network.responses[host.id][host.id], answered)
    host.ask(Call("POST", path, msgspec.json.encode(body)), asking)


def request_leadership_transfer(scene: SimulatedFaultContext, host: SimulatedHost, heir: str, heard: Heard) -> None:
    """Asks a node to hand its office over; `heir` "": it chooses. Only a leader will try."""
    _post(scene, host, b"/leader/transfer", {"target": heir}, heard)


def request_membership_change(
    scene: SimulatedFaultContext, host: SimulatedHost, voters: Iterable[str], learners: Iterable[str] = ()
) -> None:
    """Asks a node for a cluster of these nodes; nobody waits for the answer."""
    wanted = {*voters, *learners}
    body = {
        "voters": [{"id": node} for node in voters],
        "learners": [{"id": node} for node in learners],
        "remove": [node for node in everyone(host.core.configuration) if node not in wanted],
    }
    _post(scene, host, b"/members", body)


def latest_configuration_index(scene: SimulatedFaultContext) -> int:
    """The index of the newest configuration that any process goes by."""
    return max((host.core.configured_at for host in scene.hosts.values() if host.up), default=0)


def has_left_cluster(scene: SimulatedFaultContext, node: str) -> bool:
    """Whether a configuration without the node is committed and in force, by the word of whoever leads."""
    leaders = [host.core for host in scene.hosts.values() if is_leader(host)]
    core = max(leaders, key=lambda each: each.term, default=None)
    if core is None or core.configured_at > core.commit or core.changing is not None:
        return False
    return not core.configuration.old and node not in everyone(core.configuration)


def schedule_membership_restore(scene: SimulatedFaultContext) -> None:
    """All nodes are to vote, unless somebody wants another change first: at the end of a run each is asked for what it knows."""
    scene.scheduler.call_at(scene.scheduler.now_ns + REST, _go_home, scene, scene.membership_change_count)


def _go_home(scene: SimulatedFaultContext, moves: int) -> None:
    if moves != scene.membership_change_count:
        return  # there was another change since
    leaders = [host for host in scene.hosts.values() if is_leader(host)]
    if leaders:
        host = max(leaders, key=lambda each: each.core.term)
        core, ids = host.core, scene.network.node_ids
        home = set(core.configuration.voters) == set(ids) and not core.configuration.old
        # A leader that was stopped, or waits for somebody to catch up, may yet do what it was asked before.
        done = core.changing is None and not (host.pause_count or host.pending_requests.asked)
        if home and done and core.configured_at <= core.commit:
            return
        if not home:
            request_membership_change(scene, host, ids)
    scene.scheduler.call_at(scene.scheduler.now_ns + ADMIN_RETRY_INTERVAL_NS, _go_home, scene, moves)


def request_snapshot(host: SimulatedHost) -> None:
    """As `POST /snapshot` does."""
    host.disk.news.append(SnapshotWanted())
    stir(host)


def latest_snapshot_index(host: SimulatedHost) -> int:
    """The last index that it covers; 0: there is none."""
    snapshot = host.core.snapshot
    return snapshot.last.index if snapshot is not None else 0
