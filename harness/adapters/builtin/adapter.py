"""The adapter of the built-in Raft store: how a node starts, which node is the leader, and the admin operations."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Any

from splitbrain.harness.adapters.api import Members, Node, NotDone, Position, System, http_request
from splitbrain.harness.adapters.builtin.client import StoreClient
from splitbrain.harness.adapters.builtin.operation_http_requests import OPERATIONS
from splitbrain.harness.adapters.builtin.ordered_requests import ORDERED_REQUESTS
from splitbrain.harness.adapters.protocols.administration import (
    SupportsFailpoints,
    SupportsJoin,
    SupportsLeadershipTransfer,
    SupportsMembership,
    SupportsSnapshots,
)

PEER_PORT = 7002
# To keep a deposed leader from counting as the leader, a node must have heard from a majority within this many
# milliseconds. No new leader can be elected in so short a time, because followers that have just heard from a leader
# refuse to vote (Ongaro's PhD thesis on Raft, section 4.2.3).
MIN_LEADERSHIP_MS = 300


class Splitbrain(
    System, SupportsMembership, SupportsJoin, SupportsLeadershipTransfer, SupportsSnapshots, SupportsFailpoints
):
    """The adapter of the built-in Raft store. Client operations are implemented in `StoreClient`, not here."""

    port = 7001
    events = True
    survives_minority_loss = True
    maintenance: Sequence[str] = ("take_snapshot",)
    _client, _operations = StoreClient, OPERATIONS

    def __init_subclass__(cls, **kwargs: Any) -> None:
        """A subclass gets the workload `ordered` only if it declares `ordered_requests`."""
        super().__init_subclass__(**kwargs)
        if not hasattr(cls, "ordered_requests"):
            cls._operations = frozenset(cls._operations).difference(ORDERED_REQUESTS)

    def prepare(self) -> Mapping[str, Any]:
        # This import is slow, and the client processes, which also load this adapter, do not need it.
        from splitbrain.harness.adapters.builtin.builds import build_node_launch_settings

        return build_node_launch_settings(self.build or "current", self.settings)

    @cached_property  # Unlike `property`, this lets a subclass assign to `self.workloads`.
    def workloads(self) -> Sequence[str]:  # type: ignore[override]
        # Do not change these default workloads, or saved seeds would produce different runs.
        #
        # A subclass gets an empty tuple instead. The harness then picks the workloads that the subclass's methods
        # support, as it does for any other adapter.
        return ("register", "append") if type(self) is Splitbrain else ()

    @property
    def environment(self) -> Mapping[str, str]:
        return dict(self.settings.get("environment", {}))

    @property
    def image(self) -> str:  # type: ignore[override]
        return str(self.settings.get("image", ""))

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        return self._build_node_argv(node, nodes, "--members", ",".join(member.name for member in nodes))

    def join(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        return self._build_node_argv(node, nodes, "--join")

    def _build_node_argv(self, node: Node, nodes: Sequence[Node], *membership_options: str) -> Sequence[object]:
        options = {
            "--id": node.name,
            "--data": node.data,
            "--client": node.address,
            "--peer": f"{node.host}:{PEER_PORT}",
            "--peers": ",".join(f"{peer.name}={peer.host}:{PEER_PORT}" for peer in nodes if peer != node),
            "--clients": ",".join(f"{member.name}=http://{member.address}" for member in nodes),
            "--cluster": self.settings["run"],
            "--seed": self.settings["seed"],
        }
        argv = [*self.settings["program"], *membership_options]
        for option, value in options.items():
            argv += [option, value]
        return argv

    def is_leader(self, node: Node) -> int:
        status = http_request(node, "GET", "/status").json
        if status["role"] == "leader" and (status["last_quorum_ms"] or 0) < MIN_LEADERSHIP_MS:
            return int(status["term"])
        return 0

    def cluster_members(self, node: Node) -> Members:
        configuration = _send_admin_request(node, "GET", "/members")
        # Skip the nodes that are leaving the cluster. During joint consensus, they vote only in the old configuration.
        members = [member for member in configuration["members"] if member["vote"] or not member["old_vote"]]
        return Members(
            index=configuration["index"],
            settled=configuration["committed"] and not configuration["joint"],
            voters=[member["id"] for member in members if member["vote"]],
            learners=[member["id"] for member in members if not member["vote"]],
        )

    def change_members(self, node: Node, voters: Sequence[str], learners: Sequence[str]) -> None:
        current = self.cluster_members(node)
        body = {
            "voters": [{"id": name} for name in voters],
            "learners": [{"id": name} for name in learners],
            "remove": sorted({*current.voters, *current.learners} - {*voters, *learners}),
        }
        _send_admin_request(node, "POST", "/members", body)

    def transfer_leadership(self, node: Node, transferee: str) -> str:
        return str(_send_admin_request(node, "POST", "/leader/transfer", {"target": transferee}).get("leader", ""))

    def take_snapshot(self, node: Node) -> bool:
        return http_request(node, "POST", "/snapshot").status == 202

    def arm_failpoint(self, node: Node, point: str, act: str, nth: int) -> bool:
        failpoints = _send_admin_request(node, "POST", "/points", {"point": point, "act": act, "nth": nth})
        return point in {*failpoints["armed"], *failpoints["sprung"]}

    def fired_failpoints(self, node: Node) -> Sequence[str]:
        fired: Sequence[str] = _send_admin_request(node, "GET", "/points")["sprung"]
        return fired

    def position(self, node: Node) -> Position:
        status = _send_admin_request(node, "GET", "/status")
        return Position(status["applied"], status["snapshot"], status["first"])


def _send_admin_request(node: Node, method: str, path: str, body: Any = None) -> dict[str, Any]:
    """Returns the JSON body of a node's response. Raises `NotDone` if the node rejects the request."""
    response = http_request(node, method, path, body)
    content: dict[str, Any] = response.json
    if response.status != 200:
        raise NotDone(content.get("code", response.status))
    return content
