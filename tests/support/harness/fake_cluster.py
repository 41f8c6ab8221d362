"""Provides an in-memory cluster in virtual time, for tests of the run loop. It is correct unless a test breaks it."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from splitbrain.harness.cluster import (
    REAL_TIME,
    ClusterReport,
    Completion,
    Fault,
    FaultProgress,
    NodeEvent,
    OperationAttempt,
    OperationRequest,
    UnsupportedFault,
)
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.holds.place_coverage import PlaceCoverage
from splitbrain.harness.record.failover import isolates_leader
from splitbrain.harness.util.units import MILLISECOND

LATENCY_NS = 2 * MILLISECOND


class FakeCluster:
    """Serves every request from one dict after two milliseconds.

    By default all faults take effect and heal, and a leader that is killed or isolated is replaced. Tests change the
    public attributes to make the cluster misbehave.
    """

    def __init__(self, node_ids: tuple[str, ...] = ("n1", "n2", "n3", "n4", "n5")) -> None:
        self.node_ids = node_ids
        self.event_latency_ns = 0
        self.timing = REAL_TIME
        self.subscribed_kinds: frozenset[str] = frozenset()
        self.injected: list[tuple[int, Fault]] = []
        self.close_count = 0
        self.respond: Callable[[OperationRequest, dict[str, Any]], OperationAttempt] = correct_response
        self.faults_take_effect = True
        self.elects_leaders = True
        self.election_delay_ns = 300 * MILLISECOND
        self.kills_miss_leader_until_ns = 0  # Earlier kills hit a follower instead of the leader.
        self.unsupported_faults: dict[str, str] = {}
        self.node_exit_at_ns: int | None = None
        self.node_exit_interval_ns: int | None = None
        self.node_exits_under = ""  # n2 exits shortly after the first fault of this type starts.
        self.exit_events: list[NodeEvent] = []
        self.cpu_waits = []
        self.overrun_error = None
        self.exit_fields: dict[str, Any] = {}  # These fields are added to the `process-exited` event.
        self.interrupt_at_ns: int | None = None
        # A whole run also uses these parts of `RealCluster`. The fake nodes have no logs and no local data to compare.
        self.nodes: dict[str, Any] = {}
        self.context = SimpleNamespace(
            admin=SimpleNamespace(has_local_state=False), place_coverage=PlaceCoverage(), optional_partitions=None
        )
        self.backend = SimpleNamespace(list_caveats=list, find_shared_files=dict, disks=None)
        self._clock = 0
        self._state: dict[str, Any] = {}
        self._events: list[tuple[int, int, ClusterReport]] = []
        self._number = 0
        self._term = 0
        self._elect_next_leader(0)

    def now(self) -> int:
        return self._clock

    def check_fault_support(self, family: str) -> UnsupportedFault | None:
        return UnsupportedFault(family, self.unsupported_faults[family]) if family in self.unsupported_faults else None

    def prepare_faults(self, fault_types: set[str]) -> None:
        """Does nothing, because the fake faults need no set-up."""

    def list_down_nodes(self, _responders):
        return []

    def end_load(self) -> None:
        """Does nothing, because no fake fault waits for the load."""

    continue_load = end_load

    def reply_to_demand(self, _fault, _is_met) -> None:
        """Does nothing, because no fake fault makes demands."""

    def stop_restarting(self, node: str) -> None:
        self.node_exit_at_ns = None

    def enable_automatic_restarts(self) -> None:
        """Does nothing, because a fake node serves again right after it has exited."""

    def subscribe(self, kinds: frozenset[str]) -> None:
        self.subscribed_kinds = kinds

    def submit(self, request: OperationRequest) -> None:
        attempt = self.respond(request, self._state)
        self._schedule_report(LATENCY_NS, Completion(request.worker, request.op, (attempt,)))

    def inject(self, fault: Fault) -> None:
        self.injected.append((self._clock, fault))
        if fault.family == self.node_exits_under:
            self.node_exit_at_ns, self.node_exits_under = self._clock + 100 * MILLISECOND, ""
        misses_leader = fault.family == "kill" and self._clock < self.kills_miss_leader_until_ns
        target = next(node for node in self.node_ids if node != self._leader) if misses_leader else self._leader
        resolved = {"leader": self._leader, "nodes": [target]}
        phases = [FaultPhase.REQUESTED]
        if self.faults_take_effect:
            phases += [FaultPhase.INSTALLED, FaultPhase.TOOK_EFFECT]
        for phase in phases:
            self._schedule_report(0, FaultProgress(fault.id, phase, self._clock, resolved))
        if (fault.family == "kill" or isolates_leader(fault)) and self.elects_leaders and not misses_leader:
            self._elect_next_leader(self.election_delay_ns)

    def heal(self, fault: str) -> None:
        for phase in (FaultPhase.HEALED, FaultPhase.HEAL_CONFIRMED):
            self._schedule_report(0, FaultProgress(fault, phase, self._clock))

    def poll(self, until: int) -> list[ClusterReport]:
        if self.interrupt_at_ns is not None and self._clock >= self.interrupt_at_ns:
            raise KeyboardInterrupt
        if self.node_exit_at_ns is not None and self._clock >= self.node_exit_at_ns:
            self._schedule_report(
                0,
                NodeEvent(
                    "n2", "process-exited", self._clock, {"code": 3, "last_lines": ["out of paper"], **self.exit_fields}
                ),
            )
            self.node_exit_at_ns = (
                None if self.node_exit_interval_ns is None else self._clock + self.node_exit_interval_ns
            )
        self._clock = max(self._clock, min(until, self._events[0][0] if self._events else until))
        due = []
        while self._events and self._events[0][0] <= self._clock:
            due.append(heapq.heappop(self._events)[2])
        return due

    def close(self) -> None:
        self.close_count += 1

    def _schedule_report(self, delay_ns: int, report: ClusterReport) -> None:
        self._number += 1
        heapq.heappush(self._events, (self._clock + delay_ns, self._number, report))

    def _elect_next_leader(self, delay_ns: int) -> None:
        self._term += 1
        self._leader = self.node_ids[self._term % len(self.node_ids)]
        at = self._clock + delay_ns
        self._schedule_report(delay_ns, NodeEvent(self._leader, "leader-elected", at, {"term": self._term, "index": 0}))


def correct_response(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
    """Returns the response of a correct store, from the request's preferred node."""
    node = request.preferred_node or "n1"
    match request.f:
        case "read" | "elements" | "members" if request.key not in state:
            return OperationAttempt(node, 200, body={"value": None})
        case "read" | "elements" | "members":
            return OperationAttempt(node, 200, body={"value": state[request.key]})
        case "cas" if state.get(request.key) != request.value[0]:
            return OperationAttempt(node, 409, "cas-mismatch", definite=True, body={"actual": state.get(request.key)})
        case "cas":
            state[request.key] = request.value[1]
        case "total":
            return OperationAttempt(node, 200, body={"value": state.get(request.key, 0)})
        case "increase":
            state[request.key] = state.get(request.key, 0) + request.value
        case "write":
            state[request.key] = request.value
        case "append" | "add":
            state[request.key] = [*state.get(request.key, []), request.value]
    return OperationAttempt(node, 200, body={"index": 1})
