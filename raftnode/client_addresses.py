"""Tracks a client's addresses for the nodes: the configured addresses, and those learned from the cluster.

Learning addresses lets an active client find the cluster even after all of its initial nodes have been replaced.

The client prefers a configured address, because the user may have chosen a special route for this client. It switches
to the learned address only if the node has moved or cannot be reached.
"""

from __future__ import annotations

from collections.abc import Mapping
from urllib.parse import urlsplit

from .attempts import Got, KnownNodes
from .bodies import Members


class ClientAddresses(KnownNodes):
    """The nodes that a client knows, with their base URLs."""

    def __init__(self, endpoints: Mapping[str, str]) -> None:
        """Stores the initial addresses. `endpoints` maps node ids to base URLs, and must not be empty."""
        super().__init__(endpoints)
        self.urls = {node: url.rstrip("/") for node, url in endpoints.items()}
        self._configured_urls = dict(self.urls)
        # Maps each current or former member to the URL that the cluster's member list last gave for it.
        self._reported_urls: dict[str, str] = {}
        self._configuration_index = -1  # the log index of the last configuration passed to `update_members`
        self._unreachable_node: str | None = None  # the node to which the client most recently failed to connect

    def record_attempt(self, result: Got) -> None:
        """Learns from the result of a request: notes whether the node was unreachable, and where a redirect pointed."""
        if not result.sent:
            self._unreachable_node = result.node
        elif result.node == self._unreachable_node:
            self._unreachable_node = None
        if result.leader and result.location:
            location = urlsplit(result.location)
            self._record_redirect(result.leader, f"{location.scheme}://{location.netloc}")

    def _record_redirect(self, leader: str, url: str) -> None:
        if leader not in self.urls:
            self.urls[leader] = url
            self.order.append(leader)
        elif leader == self._unreachable_node:
            # The client was redirected to a leader that it has just failed to reach. It may know two addresses for that
            # leader: the one in the redirect, and one that the user configured. Switch between the two.
            if self.urls[leader] != url:
                self.urls[leader] = url
            else:
                self.urls[leader] = self._configured_urls.get(leader, url)

    def is_newer_configuration(self, index: str) -> bool:
        """Checks whether a response's X-Raft-Members header announces a newer membership than the client knows."""
        return index.isdecimal() and int(index) > self._configuration_index

    def update_members(self, members: Members) -> None:
        """Updates the client's node addresses from the cluster's member list, and drops nodes that were removed.

        An address that never belonged to a member is kept, because it may be a load balancer.
        """
        member_urls = {member.id: member.client.rstrip("/") for member in members.members}
        for node, url in member_urls.items():
            has_moved = url != self._reported_urls.get(node, url)
            if url and (node not in self.urls or has_moved):
                self.urls[node] = url
        self._reported_urls |= member_urls
        self._configuration_index = members.index
        addressable_members = [node for node in member_urls if node in self.urls]
        non_members = [node for node in self.order if node not in self._reported_urls]
        if addressable_members or non_members:
            self.order = addressable_members + non_members
