"""Administers a running cluster through its adapter: changes the membership, transfers leadership, takes snapshots.

The faults in `harness/faults/` use the class `ClusterOperator` for these tasks. Its requests reach every node, even
during a partition. A leader may refuse a request or be down, so callers must retry until the request has worked.

A task counts as done only when the nodes report its result: a new committed configuration, another leader in a later
term, or a newer snapshot on disk.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from operator import itemgetter
from typing import Any

import msgspec

from splitbrain.harness.adapters.clients.results import (
    convert_numeric_strings_to_ints,
    stringify_bytes_and_big_ints,
)
from splitbrain.harness.adapters.declarations.custom_faults import (
    CustomFaultDeclaration,
    CustomFaultStep,
    format_custom_fault_method_name,
)
from splitbrain.harness.cluster import Fault

OPERATOR_POLL_SECONDS = 0.05
STATUS_TIMEOUT_SECONDS = 0.25
# The timeout of one request for a leadership transfer or a membership change. The leader responds only once it has
# completed or abandoned the change. For a transfer, that can take a whole election timeout.
CHANGE_TIMEOUT_SECONDS = 1.0
# A membership change or a leadership transfer must succeed within this time, including all retries. The limit is
# generous because a series of other faults may delay the change, and a restart takes seconds on a busy machine.
OPERATOR_TIMEOUT_SECONDS = 18.0
# The timeout for a maintenance action, such as a compaction. It is generous because the action may start a separate
# program, which is slow on a busy machine.
MAINTENANCE_TIMEOUT_SECONDS = 20.0
LOCAL_STATE_TIMEOUT_SECONDS = 5.0

CallAdapter = Callable[[str, str, Sequence[Any], float], Any]
"""Takes a node, a method name, arguments and a timeout in seconds. Returns the method's result, or None if it fails."""


class Membership(msgspec.Struct, frozen=True):
    """The cluster's voters and learners, according to the current leader."""

    leader: str
    index: int
    settled: bool
    """Whether the configuration is committed, and no membership change is in progress."""
    voters: frozenset[str]
    learners: frozenset[str]


class ClusterOperator:
    """Performs administrative actions on a cluster, such as membership changes and snapshots. It is thread-safe."""

    def __init__(
        self,
        nodes: Sequence[str],
        methods: Collection[str],
        call_adapter: CallAdapter,
        recent_errors: Callable[[Collection[str]], list[str]] = lambda _methods: [],
        *,
        maintenance_actions: Sequence[str] = (),
        has_local_state: bool = False,
        removal_is_final: bool = False,
        joins_by_itself: bool = False,
        can_remove_leader: bool = True,
        custom_faults: Mapping[str, CustomFaultDeclaration] | None = None,
        call_adapter_or_raise: CallAdapter | None = None,
    ) -> None:
        """Prepares to send administrative requests, such as membership changes, to `nodes`.

        - `methods` lists the methods that the adapter implements.
        - `recent_errors` is a function that takes method names, and returns their latest error messages.
        - `call_adapter_or_raise` is like `call_adapter`, but raises `AdapterError` if the method fails.
        """
        self.nodes = tuple(nodes)
        self.maintenance_actions = tuple(maintenance_actions)
        self.has_local_state = has_local_state
        self.removal_is_final = removal_is_final
        self.joins_by_itself = joins_by_itself
        self.can_remove_leader = can_remove_leader
        self.custom_faults = custom_faults or {}
        self.recent_errors = recent_errors
        # A membership fault holds this lock until it has restored the original members, so such faults never overlap.
        self.membership_lock = threading.Lock()
        self._methods = frozenset(methods)
        self._call_adapter = call_adapter
        self._call_adapter_or_raise = call_adapter_or_raise or call_adapter
        self._committed_config_index = 0

    def can(self, *methods: str) -> bool:
        return self._methods.issuperset(methods)

    def call_on_all_nodes(self, method: str) -> dict[str, Any]:
        """Calls an adapter method for all nodes in parallel, and returns the results of the nodes that respond."""
        with ThreadPoolExecutor(len(self.nodes)) as pool:
            results = pool.map(lambda node: self._call_adapter(node, method, (), STATUS_TIMEOUT_SECONDS), self.nodes)
            return {node: result for node, result in zip(self.nodes, results, strict=True) if result is not None}

    def find_leader(self) -> tuple[str, int] | None:
        """Returns (leader, term), or None if no node claims to be the leader. If several do, the highest term wins."""
        terms = {node: int(term) for node, term in self.call_on_all_nodes("is_leader").items() if term}
        return max(terms.items(), key=itemgetter(1), default=None)

    def fetch_leader_term(self, node: str) -> int:
        """Returns the node's term if it claims to be the leader. Returns 0 otherwise, or if it does not respond."""
        return int(self._call_adapter(node, "is_leader", (), STATUS_TIMEOUT_SECONDS) or 0)

    def fetch_membership(self) -> Membership | None:
        """Returns the leader's configuration, or None if no current leader responds."""
        leader_and_term = self.find_leader()
        if leader_and_term is None:
            return None
        leader, _ = leader_and_term
        members = self._call_adapter(leader, "cluster_members", (), CHANGE_TIMEOUT_SECONDS)
        # A deposed leader may not have noticed its replacement yet, and then reports an outdated configuration. So
        # ignore any configuration with a lower log index than one that is already known to be committed.
        if not members or members["index"] < self._committed_config_index:
            return None
        if members["settled"]:
            self._committed_config_index = members["index"]
        return Membership(
            leader, members["index"], members["settled"], frozenset(members["voters"]), frozenset(members["learners"])
        )

    def request_membership_change(self, leader: str, voters: Collection[str], learners: Collection[str]) -> None:
        """Asks the leader to switch to these voters and learners, and waits briefly. The leader may refuse."""
        arguments = (sorted(voters), sorted(learners))
        self._call_adapter(leader, "change_members", arguments, CHANGE_TIMEOUT_SECONDS)

    def transfer_leadership(self, leader: str, transferee: str) -> str:
        """Asks `leader` to hand over to `transferee`. Returns the new leader, or "" if the response names none."""
        if "transfer_leadership" not in self._methods:
            return ""
        return str(self._call_adapter(leader, "transfer_leadership", (transferee,), CHANGE_TIMEOUT_SECONDS) or "")

    def take_snapshot(self, node: str) -> bool:
        """Requests a snapshot of a node's applied state, and returns whether the node accepted the request."""
        return bool(self._call_adapter(node, "take_snapshot", (), STATUS_TIMEOUT_SECONDS))

    def run_maintenance_action(self, node: str, action: str, seconds: float = MAINTENANCE_TIMEOUT_SECONDS) -> bool:
        """Runs a maintenance action, such as a compaction, on a node. Returns whether the action completed.

        The result is False if the action raised an exception or timed out. An action may also return False itself, if
        it does not apply to this node.
        """
        result = self._call_adapter(node, action, (), seconds)
        return result is not None and result is not False

    def call_custom_fault(self, node: str, fault: Fault, step: CustomFaultStep, seconds: float) -> str | None:
        """Calls a method of a user-defined fault on a node. Raises `AdapterError` if the method fails.

        See `CustomFaultRunner.call` for the return value.
        """
        method = format_custom_fault_method_name(fault.family, step)
        arguments = (fault.id, fault.parameters.get("seed", 0))
        result: str | None = self._call_adapter_or_raise(node, method, arguments, seconds)
        return result

    def fetch_local_state(self, node: str, seconds: float = LOCAL_STATE_TIMEOUT_SECONDS) -> dict[str, Any] | None:
        """Returns the node's own copy of the data, with values in the form that the history uses.

        Returns None if the adapter has no `local_state`, or if the call fails or does not return a dict.
        """
        if not self.has_local_state:
            return None
        state = self._call_adapter(node, "local_state", (), seconds)
        if not isinstance(state, dict):
            return None
        return {
            str(stringify_bytes_and_big_ints(key)): convert_numeric_strings_to_ints(value)
            for key, value in state.items()
        }

    def arm_failpoint(self, node: str, point: str, act: str, nth: int) -> bool:
        """Asks a node to crash, stall or fail the `nth` time it reaches a failpoint.

        Returns whether the node accepted the request.
        """
        return bool(self._call_adapter(node, "arm_failpoint", (point, act, nth), STATUS_TIMEOUT_SECONDS))

    def fetch_fired_failpoints(self, node: str) -> Sequence[str] | None:
        """Returns the failpoints that a node has triggered since its last start, or None if it does not respond."""
        failpoints: Sequence[str] | None = self._call_adapter(node, "fired_failpoints", (), STATUS_TIMEOUT_SECONDS)
        return failpoints

    def find_unsupported_reason(
        self,
        fault_type: str,
        methods: Collection[str],
        probe: Callable[[str], bool],
        contract: str,
        *,
        needs_leader: bool = True,
    ) -> str | None:
        """Tests whether this store supports a type of fault, such as membership changes. Returns None if it does.

        Otherwise, returns a message that says what is missing.

        Args:
            fault_type: the name of the fault type, for the message.
            methods: the adapter methods that the fault needs.
            probe: sends a harmless request to the given leader, and returns whether the response was as expected.
            contract: a description of the expected response, for the message.
            needs_leader: if false, and the adapter does not know the leader, any node may take the request.
        """
        if missing := set(methods) - self._methods:
            return f"the adapter of this store has no method {' or '.join(sorted(missing))}"
        if not self.can("is_leader"):
            if needs_leader:
                return "the adapter of this store has no method is_leader"
            reason = f"no node takes the requests of {fault_type} faults: {contract}"
            return None if any(map(probe, self.nodes)) else "; ".join([reason, *self.recent_errors(methods)])
        deadline = time.monotonic() + OPERATOR_TIMEOUT_SECONDS
        # The test request must go to the leader. The nodes may have just started, so wait for them to elect one.
        while (leader_and_term := self.find_leader()) is None:
            if time.monotonic() > deadline:
                reason = f"no leader was found in {OPERATOR_TIMEOUT_SECONDS:g} s"
                return "; ".join([reason, *self.recent_errors(["is_leader"])])
            time.sleep(OPERATOR_POLL_SECONDS)
        leader, _ = leader_and_term
        if probe(leader):
            return None
        reason = f"{leader} does not take the requests of {fault_type} faults: {contract}"
        return "; ".join([reason, *self.recent_errors(methods)])
