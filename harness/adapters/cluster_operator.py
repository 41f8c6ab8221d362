"""What an operator asks of a running cluster: to change its members, to hand its leadership over, to take snapshots.

Done through the adapter, which has a method for each of these where the store can do it (`api.py`). An operator asks every node
directly, whatever links are cut, and again until it is done, since a leader may refuse or be gone. The evidence is what nodes report
afterwards: another configuration is committed, another node leads in a later term, a newer snapshot is durable. A node that reports an
older configuration than one already seen committed is ignored. Not here: the faults that this makes (`harness/faults/`).
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import msgspec

from splitbrain.harness.adapters.return_values import normalize_value, to_storable_text

OPERATOR_POLL_SECONDS = 0.05  # between two looks
STATUS_SECONDS = 0.25
ANSWER_SECONDS = 1.0  # for what is answered once it is done: a leader gives a transfer up after an election timeout
# Until it is so: faults of other families may keep the cluster from it one after the other, and a busy machine takes seconds
# for the restart of a node.
OPERATOR_TIMEOUT_SECONDS = 18.0
MAINTENANCE_TIMEOUT_SECONDS = 20.0  # an action may start a program of its own, which takes long on a busy machine
LOCAL_STATE_SECONDS = 5.0

Ask = Callable[[str, str, Sequence[Any], float], Any]
"""(node, method, arguments, seconds) -> what the adapter's method returns about that node; None if it fails or takes too long."""


class Membership(msgspec.Struct, frozen=True):
    """The configuration that the leader goes by."""

    leader: str
    index: int
    settled: bool  # committed, and no change goes on
    voters: frozenset[str]
    learners: frozenset[str]


class ClusterOperator:
    """Whoever runs a cluster. Methods may be called from any thread."""

    def __init__(
        self,
        nodes: Sequence[str],
        methods: Collection[str],
        call_adapter: Ask,
        recent_errors: Callable[[Collection[str]], list[str]] = lambda _methods: [],
        *,
        maintenance_actions: Sequence[str] = (),
        has_local_state: bool = False,
    ) -> None:
        """`methods` are those that the adapter has. `recent_errors` says how calls of some methods have failed."""
        self.maintenance_actions = tuple(maintenance_actions)
        self.has_local_state = has_local_state
        self.recent_errors = recent_errors
        self.nodes = tuple(nodes)
        self.membership_lock = threading.Lock()  # one change of the membership at a time, until everybody is home again
        self._methods = frozenset(methods)
        self._ask = call_adapter
        self._committed = 0  # the index of the last configuration that was seen committed

    def call_on_all_nodes(self, method: str) -> dict[str, Any]:
        """The answers of all nodes that give one."""
        with ThreadPoolExecutor(len(self.nodes)) as pool:
            answers = pool.map(lambda node: self._ask(node, method, (), STATUS_SECONDS), self.nodes)
            return {node: answer for node, answer in zip(self.nodes, answers, strict=True) if answer is not None}

    def find_leader(self) -> tuple[str, int] | None:
        """Who leads, and in which term; None where nobody is known to."""
        terms = {node: int(term) for node, term in self.call_on_all_nodes("leads").items() if term}
        return max(terms.items(), key=lambda each: each[1], default=None)

    def fetch_leader_term(self, node: str) -> int:
        """Returns the term in which one node claims to lead, or 0 if it does not lead or does not respond."""
        return int(self._ask(node, "leads", (), STATUS_SECONDS) or 0)

    def fetch_membership(self) -> Membership | None:
        """Who is in the cluster, as its leader has it; None where nobody is known to lead."""
        leader = self.find_leader()
        told = leader and self._ask(leader[0], "cluster_members", (), STATUS_SECONDS)
        if not leader or not told or told["index"] < self._committed:
            return None  # what was committed stays: who goes by less has handed its office over unawares
        if told["settled"]:
            self._committed = told["index"]
        return Membership(
            leader[0], told["index"], told["settled"], frozenset(told["voters"]), frozenset(told["learners"])
        )

    def request_membership_change(
        self, present: Membership, voters: Collection[str], learners: Collection[str]
    ) -> None:
        """Asks the leader for these members, and waits a while for the end; it may refuse."""
        self._ask(present.leader, "change_members", (sorted(voters), sorted(learners)), ANSWER_SECONDS)

    def transfer_leadership(self, leader: str, transferee: str) -> str:
        """Asks the leader to hand its office over; to whom it says that it did, "" if to nobody."""
        return str(self._ask(leader, "hand_over", (transferee,), ANSWER_SECONDS) or "")

    def take_snapshot(self, node: str) -> bool:
        """Asks a node for a snapshot of what it has applied; whether it took that in."""
        return bool(self._ask(node, "take_snapshot", (), STATUS_SECONDS))

    def run_maintenance_action(self, node: str, action: str, seconds: float = MAINTENANCE_TIMEOUT_SECONDS) -> bool:
        """Runs one of `maintenance_actions` on a node, and returns whether the action completed.

        The result is False if the action raised an exception, took too long, or returned False because it does not
        apply to this node.
        """
        result = self._ask(node, action, (), seconds)
        return result is not None and result is not False

    def fetch_local_state(self, node: str, seconds: float = LOCAL_STATE_SECONDS) -> dict[str, Any] | None:
        """Returns the node's own copy of the data, with values in the form that the history uses.

        Returns None if the adapter has no `local_state`, or if the call fails or does not return a dict.
        """
        state = self._ask(node, "local_state", (), seconds) if self.has_local_state else None
        if not isinstance(state, dict):
            return None
        return {str(to_storable_text(key)): normalize_value(value) for key, value in state.items()}

    def arm_failpoint(self, node: str, point: str, act: str, nth: int) -> bool:
        """Has a node crash, stall or fail at a point of its work; whether it took that in."""
        return bool(self._ask(node, "arm", (point, act, nth), STATUS_SECONDS))

    def fetch_fired_failpoints(self, node: str) -> Sequence[str] | None:
        """The points at which that has happened in the node's present life; None if it does not say."""
        told: Sequence[str] | None = self._ask(node, "sprung", (), STATUS_SECONDS)
        return told

    def find_unsupported_reason(
        self, fault_type: str, methods: Collection[str], probe: Callable[[str], bool], contract: str
    ) -> str:
        """Returns why a fault family cannot be used, or "" if it can.

        `works` sends the leader a request that changes nothing. `contract` says what the adapter must do for it.
        """
        if missing := set(methods) - self._methods:
            return f"the adapter of this store has no method {' or '.join(sorted(missing))}"
        end = time.monotonic() + OPERATOR_TIMEOUT_SECONDS
        while (leader := self.find_leader()) is None:  # nodes that have just started elect one first
            if time.monotonic() > end:
                return "; ".join(
                    [f"no leader was found in {OPERATOR_TIMEOUT_SECONDS:g} s", *self.recent_errors(["leads"])]
                )
            time.sleep(OPERATOR_POLL_SECONDS)
        name = leader[0]
        if probe(name):
            return ""
        return "; ".join(
            [f"{name} does not take the requests of {fault_type} faults: {contract}", *self.recent_errors(methods)]
        )

    def reconcile_membership(
        self, voters: Collection[str], learners: Collection[str], index: int
    ) -> dict[str, Any] | None:
        """Asks for these members until they are in force by a configuration behind `index`; then says so."""
        present = self.fetch_membership()
        if present is None or not present.settled:
            return None
        if (present.voters, present.learners) != (frozenset(voters), frozenset(learners)):
            self.request_membership_change(present, voters, learners)
            return None
        return {"configured": present.index, "voters": sorted(voters)} if present.index > index else None
