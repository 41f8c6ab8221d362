"""Checks an adapter while nodes are killed or partitioned.

The adapter must identify the leader, and must not report an update as failed if it takes effect. If the adapter
declares the store durable, data must survive a restart.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import permutations

from splitbrain.harness.adapter_check.cluster_test_fixture import (
    CheckFixture,
    ClientResult,
    NoResponseError,
)
from splitbrain.harness.adapter_check.findings import FindingCollector
from splitbrain.harness.adapter_check.sample_updates import (
    PreparedUpdate,
    count_times_updates_applied,
    set_up_keys_for_test_updates,
    warm_up_connections,
)
from splitbrain.harness.adapters.loader import AdapterError
from splitbrain.harness.clusters.node_startup import NodeNotServingError
from splitbrain.harness.topology import RoleLayout
from splitbrain.workloads.adapter_checks import REPLICATION_TIMEOUT_SECONDS

# The cluster must elect a leader within this time. An ordinary run uses the same limit.
ELECTION_TIMEOUT_SECONDS = 10.0
RECOVERY_TIMEOUT_SECONDS = 15.0  # How long the cluster may take to serve reads again after a restart or a partition.
# During a partition, clients wait this long for a response. The check needs to see the store's own error responses, and
# a store may send one only after its internal timeout, which is seven seconds in etcd.
STORE_TIMEOUT_SECONDS = 8.0
REQUEST_ARRIVAL_SECONDS = 0.3
# How long to keep reading after the store has recovered from a partition. The reads look for updates that the adapter
# reported as failed, but that take effect late.
LATE_EFFECT_SECONDS = 2.0
OUTAGE_POLL_SECONDS = 0.2
# After a response with one of these HTTP statuses, the operation may still take effect.
INDETERMINATE_HTTP_STATUSES = frozenset({408, 500, 502, 504})

QUERY_NODE_ADVICE = "Ask the node itself whether it is the leader, and let the exception pass if it does not respond"
RESTART_ADVICE = "After a kill, the same command must start the node again, with its data from node.data"
DURABILITY_ADVICE = (
    "Let the store write to node.data before it responds, or set `durable = False` if it has only memory"
)
DEFINITE_ERRORS_ADVICE = (
    "Raise NotDone only for responses by which the store has refused the operation for good, not for its timeouts"
)


def check_single_leader(fixture: CheckFixture, collector: FindingCollector) -> None:
    """Checks the adapter's `is_leader` method on each group of nodes (role) that elects a leader."""
    for role in _list_roles_with_leader(fixture):
        _check_single_leader_of_role(fixture, collector, role)


def _list_roles_with_leader(fixture: CheckFixture) -> tuple[RoleLayout, ...]:
    # The fallback is for a store with only one kind of node. For such a store, the adapter check turns off
    # `has_leader`, so that the harness does not poll `is_leader` in the background. As a side effect,
    # `roles_with_leader` is empty. `roles` still has one entry, which covers all nodes.
    return fixture.topology.roles_with_leader or fixture.topology.roles


def _check_single_leader_of_role(fixture: CheckFixture, collector: FindingCollector, role: RoleLayout) -> None:
    """Checks that exactly one node claims to be the leader once an election is over, and measures a failover."""
    deadline = fixture.now_seconds() + fixture.scale_timeout(ELECTION_TIMEOUT_SECONDS)
    while True:
        leaders, errors = _poll_leaders(fixture, role.nodes)
        if len(leaders) == 1:
            # The failover time is measured by killing the leader and restarting it afterwards. So there must be a
            # second node to take over, and the killed node must keep its data.
            can_kill = fixture.capabilities.durable and role.durable and role.max_nodes_down > 0
            if can_kill and len(role.nodes) > 1 and collector.failover_seconds is None:
                _measure_failover(fixture, collector, leaders[0])
            return
        if fixture.now_seconds() > deadline:
            break
        fixture.poll_cluster(OUTAGE_POLL_SECONDS)
    if leaders:
        problem = f"keeps reporting several leaders: {' and '.join(leaders)}"
        collector.add_finding("is_leader", problem, QUERY_NODE_ADVICE, "these nodes all consider themselves the leader")
    else:
        problem = f"never reports a leader of {role.name}" if role.name else "never reports a leader"
        if errors:
            problem += f": {errors[0]}"
        advice = "Remove the method if the store has no leader"
        collector.add_finding("is_leader", problem, advice, "the store elects no leader")


def _measure_failover(fixture: CheckFixture, collector: FindingCollector, leader: str) -> None:
    """Kills the leader, measures how long the other nodes take to replace it, and restarts it."""
    node = fixture.cluster.nodes[leader]
    killed_at = fixture.now_seconds()
    node.kill()
    node.await_exit()
    deadline = killed_at + fixture.scale_timeout(ELECTION_TIMEOUT_SECONDS)
    while collector.failover_seconds is None and fixture.now_seconds() < deadline:
        fixture.poll_cluster(OUTAGE_POLL_SECONDS)
        new_leaders, _ = _poll_leaders(fixture, fixture.topology.role_of(leader).nodes)
        if new_leaders:
            collector.failover_seconds = round(fixture.now_seconds() - killed_at, 1)
    node.start()
    _await_restart(fixture, collector)


def _await_restart(fixture: CheckFixture, collector: FindingCollector) -> bool:
    """Waits until the restarted nodes are serving again. If one is not, records a warning and returns False."""
    try:
        if declared_seconds := fixture.capabilities.recovery_timeout_seconds:
            nodes = fixture.cluster.nodes.values()
            fixture.poll_cluster(declared_seconds, until=lambda: all(node.is_serving for node in nodes))
        fixture.cluster.await_all_serving()
    except NodeNotServingError as error:
        problem = f"cannot start a node again after a kill: {error}"
        collector.add_finding("command", problem, RESTART_ADVICE, "the store does not recover")
        return False
    return True


def _poll_leaders(fixture: CheckFixture, nodes: Sequence[str]) -> tuple[list[str], list[str]]:
    """Calls `is_leader` for each node. Returns the nodes that claim leadership, and the errors of failed calls."""
    leaders, errors = [], []
    for node in nodes:
        try:
            if fixture.call_adapter(node, "is_leader"):
                leaders.append(node)
        except AdapterError as error:
            errors.append(str(error))
    return leaders, errors


def check_failed_updates_are_not_applied(fixture: CheckFixture, collector: FindingCollector) -> None:
    """Checks that an update never takes effect after the adapter has reported it as certainly failed (`NotDone`).

    An adapter may mistake an ambiguous error of the store, such as "request timed out", for a certain failure. To
    provoke such errors, the updates are sent while the nodes are partitioned from each other.
    """
    refused = [(update, result) for update, result in _send_during_partition(fixture, collector) if result.is_not_done]
    deadline = fixture.now_seconds() + fixture.scale_recovery_timeout(RECOVERY_TIMEOUT_SECONDS)
    has_recovered = False
    while refused and fixture.now_seconds() < deadline:
        try:
            counts = count_times_updates_applied(fixture, [update for update, _ in refused])
        except NoResponseError:  # Reads fail until the nodes have elected a leader again.
            fixture.poll_cluster(OUTAGE_POLL_SECONDS)
            continue
        if not has_recovered:
            has_recovered = True
            deadline = fixture.now_seconds() + LATE_EFFECT_SECONDS
        for (update, result), count in zip(refused, counts, strict=True):
            if count > 0:
                problem = (
                    f"reports that nothing happened, but the update took effect after this response: {result.error}"
                )
                store_explanation = None
                if result.first_http_status not in INDETERMINATE_HTTP_STATUSES:
                    store_explanation = "the store has applied an update that it had refused"
                collector.add_finding(update.probe.f, problem, DEFINITE_ERRORS_ADVICE, store_explanation)
        refused = [(update, result) for update, result in refused if not collector.has_finding_for(update.probe.f)]
        fixture.poll_cluster(OUTAGE_POLL_SECONDS)


def _send_during_partition(
    fixture: CheckFixture, collector: FindingCollector
) -> list[tuple[PreparedUpdate, ClientResult]]:
    """Partitions all nodes from each other, sends test updates through each node's clients, and returns the results.

    Each update must reach the store only once, so that its result can be compared with its effect. To prevent retries,
    the clients' outgoing traffic is blocked shortly after sending. Responses still get through.
    """
    network = fixture.network
    assert network is not None
    updates = [(home, update) for home in fixture.nodes for update in set_up_keys_for_test_updates(fixture, collector)]
    for home in fixture.nodes:
        warm_up_connections(fixture, len(updates) // len(fixture.nodes), home)
    blocked_links = list(permutations([node.address for node in fixture.cluster.nodes.values()], 2))
    request_links = [link for home in fixture.nodes for link in fixture.request_links(home)]
    network.install_partition(blocked_links)
    try:
        op_ids = [
            fixture.start_without_redirects(*update.operation, home=home, seconds=STORE_TIMEOUT_SECONDS)
            for home, update in updates
        ]
        fixture.poll_cluster(REQUEST_ARRIVAL_SECONDS)
        network.install_partition(request_links)
        blocked_links += request_links
        results = [fixture.await_result(op_id) for op_id in op_ids]
        # A client may have retried its update while its outgoing traffic was blocked. TCP would deliver that retry once
        # the partition heals, and the update could then take effect after all. Reset the connections to prevent this.
        network.reset_connections([link for home in fixture.nodes for link in fixture.response_links(home)])
    finally:
        network.heal_partition(blocked_links)
    return [(update, result) for (_, update), result in zip(updates, results, strict=True)]


def check_restart_of_all_nodes(fixture: CheckFixture, collector: FindingCollector) -> None:
    """Kills and restarts the nodes. If the adapter declares the store `durable`, earlier updates must survive.

    Normally, all nodes are killed at once. If the adapter declares several kinds of nodes (roles), some may be spared:

    - Nodes that lose their data in a restart, such as a cache, are not killed.
    - If a role limits how many of its nodes may be down at once, only that many are killed.
    """
    updates = set_up_keys_for_test_updates(fixture, collector) if fixture.capabilities.durable else []
    fixture.run_updates_in_order([update.operation for update in updates], home=fixture.home)
    deadline = fixture.now_seconds() + REPLICATION_TIMEOUT_SECONDS
    # Wait until the updates are visible before killing the nodes. The node that serves the reads may lag behind.
    while (counts := count_times_updates_applied(fixture, updates)) != [1] * len(
        updates
    ) and fixture.now_seconds() < deadline:
        fixture.poll_cluster(OUTAGE_POLL_SECONDS)
    visible_updates = [update for update, count in zip(updates, counts, strict=True) if count == 1]
    names = [name for role in fixture.topology.roles if role.durable for name in role.nodes[: role.max_nodes_down]]
    nodes = [fixture.cluster.nodes[name] for name in names]
    for node in nodes:
        node.kill()
    for node in nodes:
        node.await_exit()
    if fixture.has_methods("is_leader"):
        possible_leaders = [name for role in _list_roles_with_leader(fixture) for name in role.nodes if name in names]
        dead_leaders, _ = _poll_leaders(fixture, possible_leaders)
        if dead_leaders:
            problem = f"reports {' and '.join(dead_leaders)} as the leader, although all nodes were killed"
            collector.add_finding("is_leader", problem, QUERY_NODE_ADVICE)
    for node in nodes:
        node.start()
    if _await_restart(fixture, collector):
        _check_updates_survived(fixture, collector, visible_updates)


def _check_updates_survived(fixture: CheckFixture, collector: FindingCollector, updates: list[PreparedUpdate]) -> None:
    """Reports a finding if an update is lost after all nodes were restarted.

    The reads are repeated for a while, because a restarted store may serve reads before it has replayed its whole log.
    """
    deadline = fixture.now_seconds() + fixture.scale_recovery_timeout(RECOVERY_TIMEOUT_SECONDS)
    missing = updates
    last_error: NoResponseError | None = None
    while missing and fixture.now_seconds() < deadline:
        try:
            counts = count_times_updates_applied(fixture, missing)
        except NoResponseError as error:
            last_error = error
        else:
            last_error = None
            missing = [update for update, count in zip(missing, counts, strict=True) if count != 1]
            deadline = min(deadline, fixture.now_seconds() + fixture.scale_timeout(REPLICATION_TIMEOUT_SECONDS))
        if missing:
            fixture.poll_cluster(OUTAGE_POLL_SECONDS)
    if last_error:
        problem = f"gets no response after all nodes were killed and started again: {last_error}"
        collector.add_finding(last_error.method, problem, RESTART_ADVICE, "the store does not recover")
    elif missing:
        method = missing[0].probe.f.replace("-", "_")
        problem = f"starts nodes that lose their data: after all were killed, the effect of {method}() is gone"
        collector.add_finding("command", problem, DURABILITY_ADVICE, "the store loses data")
