"""Where a client finds the nodes of its cluster: at the addresses that it was given, and at those that the nodes have named since.

A client that goes on asking finds the cluster even if all of its first nodes have been replaced. A given address comes first, since
it may be a link of this client's own; the one that the cluster names takes its place if the node has moved or cannot be reached.
"""

from __future__ import annotations

from collections.abc import Mapping
from urllib.parse import urlsplit

from .attempts import Got, KnownNodes
from .bodies import Members


class ClientAddresses(KnownNodes):
    """The nodes that a client knows, with their base URLs."""

    def __init__(self, given: Mapping[str, str]) -> None:
        """`given`: node id to base URL, at least one."""
        super().__init__(given)
        self.urls = {name: url.rstrip("/") for name, url in given.items()}
        self._given = dict(self.urls)
        self._members: dict[str, str] = {}  # all that ever were members, with the addresses that they told last
        self._index = -1  # of the latest configuration that was learnt
        self._unreachable = ""  # the node to which no connection came about last

    def record_attempt(self, got: Got) -> None:
        """Takes in where a redirect leads. An address at which that node could not be reached is replaced."""
        if not got.sent:
            self._unreachable = got.node
        elif got.node == self._unreachable:
            self._unreachable = ""
        if got.leader and got.location:
            leader, named = got.leader, "{0.scheme}://{0.netloc}".format(urlsplit(got.location))
            if leader not in self.urls:
                self.urls[leader] = named
                self.order.append(leader)
            elif leader == self._unreachable:
                self.urls[leader] = named if self.urls[leader] != named else self._given.get(leader, named)

    def is_newer_configuration(self, index: str) -> bool:
        """Whether a node goes by a later configuration than the one that was learnt; `index` as its answer says it."""
        return index.isdecimal() and int(index) > self._index

    def update_members(self, members: Members) -> None:
        """These are the members now. Those that have left are asked no more; a name that never was a member's may be a balancer's."""
        now = {member.id: member.client.rstrip("/") for member in members.members}
        for name, url in now.items():
            if url and (name not in self.urls or url != self._members.get(name, url)):
                self.urls[name] = url
        self._members |= now
        self._index = members.index
        strangers = [name for name in self.order if name not in self._members]
        self.order = [*(name for name in now if name in self.urls), *strangers] or self.order
