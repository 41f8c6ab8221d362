"""The methods with which the harness injects faults and inspects nodes.

Arguments are passed by position. A method has `node.seconds` to return, and raises if the node does not respond.
The methods for members and transfers also get all nodes if they have the keyword-only parameter `nodes`.
`SupportsLeader` is declared with `System`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Protocol

from splitbrain.harness.adapters.api import AllNodes, Members, Node, Position
from splitbrain.harness.adapters.protocols.declaration import MaybeAwaitable, declaration_only


@declaration_only
class SupportsMembership(Protocol):
    """Changes of the cluster's members, for the faults `members` and `replace`."""

    def cluster_members(self, node: Node, /) -> MaybeAwaitable[Members]:
        """Returns the configuration as the node knows it."""

    def change_members(self, node: Node, voters: list[str], learners: list[str], /) -> object:
        """Asks the leader, `node`, to change the configuration to the nodes with these names.

        It is called again until the change is complete, so it may take just one step.
        """


@declaration_only
class SupportsJoin(Protocol):
    """New nodes, for the fault `replace`."""

    def join(self, node: Node, nodes: AllNodes, /) -> MaybeAwaitable[Sequence[object]]:
        """Returns the command line for an empty node that waits to be added.

        With `removal_is_final`, the node has been added already, unless the adapter sets `joins_by_itself`.
        """


@declaration_only
class SupportsLeadershipTransfer(Protocol):
    """Planned changes of the leader, for the faults `transfer` and `point`."""

    def transfer_leadership(self, node: Node, transferee: str, /) -> MaybeAwaitable[str | None]:
        """Asks the leader, `node`, to hand over, and returns the name of the new leader.

        `transferee` is a node's name, or "" for any node. If it is the leader's, change nothing and return that name.
        """


@declaration_only
class SupportsSnapshots(Protocol):
    """Snapshots on request, for the faults `snapshot` and `point`."""

    def take_snapshot(self, node: Node, /) -> MaybeAwaitable[bool]:
        """Requests a snapshot, and returns whether the node accepted the request."""

    def position(self, node: Node, /) -> MaybeAwaitable[Position]:
        """Returns the node's log indexes, which show whether it has taken a snapshot."""


@declaration_only
class SupportsFailpoints(Protocol):
    """Failures at named places in a node's code, for the fault `point`. docs/node.md lists the points and acts."""

    def arm_failpoint(self, node: Node, point: str, act: str, nth: int, /) -> MaybeAwaitable[bool]:
        """Asks the node to do `act` when it passes `point` for the nth time, and returns whether it will."""

    def fired_failpoints(self, node: Node, /) -> MaybeAwaitable[Sequence[str]]:
        """Returns the points at which the node has failed since its last start."""


@declaration_only
class SupportsKill(Protocol):
    """The faults `kill` and `restart` on an external cluster."""

    def kill(self, node: Node, /) -> object:
        """Ends the node at once, as SIGKILL does."""

    def start(self, node: Node, /) -> object:
        """Starts a killed node again."""


@declaration_only
class SupportsPause(Protocol):
    """The fault `pause` on an external cluster."""

    def pause(self, node: Node, /) -> object:
        """Freezes the node, as SIGSTOP does."""

    def resume(self, node: Node, /) -> object:
        """Lets a paused node continue."""


@declaration_only
class SupportsPartition(Protocol):
    """The faults `partition` and `clog` on an external cluster. `other` is the name of a node."""

    def cut(self, node: Node, other: str, /) -> object:
        """Drops the packets that `other` sends to `node`."""

    def heal(self, node: Node, other: str, /) -> object:
        """Undoes `cut`, even one that failed."""

    def can_receive_from(self, node: Node, other: str, /) -> MaybeAwaitable[bool]:
        """Probes whether the packets of `other` reach `node`."""


@declaration_only
class SupportsReadiness(Protocol):
    """For a store that opens its port before it can serve. Without roles, `ready` needs `@readiness_check`."""

    def ready(self, node: Node, /) -> object:
        """Returns a true value once the node has started. An exception means that it has not."""


@declaration_only
class SupportsLocalState(Protocol):
    """The comparison of replicas after a run."""

    def local_state(self, node: Node, /) -> MaybeAwaitable[Mapping[Any, object]]:
        """Returns the node's own copy of the data by key, read without consensus."""
