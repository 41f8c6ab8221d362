"""Checks an adapter's methods for an operator's requests: snapshots, leadership transfers and changes of members.

A store may refuse any request for a while, so each is repeated, as the faults do. Only a method that keeps raising a
programming error is wrong. A request that has no effect in time may be the store's fault.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from splitbrain.harness.adapter_check.cluster_test_fixture import POLL_INTERVAL_SECONDS, CheckFixture
from splitbrain.harness.adapter_check.findings import FindingCollector
from splitbrain.harness.adapter_check.maintenance_checks import write_sample_data
from splitbrain.harness.adapters.admin_method_calls import PERSISTENT_ERROR_SECONDS
from splitbrain.harness.adapters.api import Members, Position
from splitbrain.harness.adapters.clients.results import format_value
from splitbrain.harness.adapters.cluster_admin_actions import OPERATOR_TIMEOUT_SECONDS, ClusterOperator
from splitbrain.harness.adapters.loader import AdapterError, AdapterProgrammingError
from splitbrain.harness.cluster import ClusterError, Fault
from splitbrain.harness.faults.admin.members import MEMBERS, MEMBERSHIP_CONTRACT
from splitbrain.harness.faults.admin.reconfiguration import Reconfiguration
from splitbrain.harness.faults.admin.replace import restart_with_empty_disk
from splitbrain.harness.faults.admin.snapshot import SNAPSHOT_CONTRACT
from splitbrain.harness.faults.admin.transfer import TRANSFER_CONTRACT
from splitbrain.harness.faults.compound.compound_fault_definition import MIN_NODES
from splitbrain.harness.faults.fault_lifecycle import FaultLifecycle
from splitbrain.harness.nodes.cluster_node import NodeProgram
from splitbrain.harness.topology import RoleLayout

RESULT_TYPES = {"cluster_members": Members, "position": Position}
ADVICE = "Compare the method with its description in docs/reference/adapters.md"


def find_operated_role(fixture: CheckFixture) -> RoleLayout | None:
    """Returns None if the adapter does not say for which of several roles its methods are meant."""
    roles = fixture.topology.roles_with_leader or fixture.topology.roles
    return roles[0] if len(roles) == 1 else None


def can_remove_member(fixture: CheckFixture) -> bool:
    role = find_operated_role(fixture)
    can_rejoin = fixture.has_methods("join") or not fixture.capabilities.removal_is_final
    return role is not None and len(role.nodes) >= MIN_NODES and role.max_nodes_down > 0 and can_rejoin


class _Requests:
    """The requests of one step, and how the latest call of each method has ended."""

    def __init__(self, fixture: CheckFixture, collector: FindingCollector) -> None:
        role, capabilities = find_operated_role(fixture), fixture.capabilities
        assert role is not None
        self._fixture, self._collector = fixture, collector
        self._errors: dict[str, str] = {}
        self._buggy_since_seconds: dict[str, float] = {}
        self.operator = ClusterOperator(
            role.nodes,
            capabilities.methods,
            self.call,
            removal_is_final=capabilities.removal_is_final,
            joins_by_itself=capabilities.joins_by_itself,
        )

    def call(self, node: str, method: str, arguments: Sequence[Any] = (), seconds: float = 0.0) -> Any:
        """Returns None if the call fails."""
        seconds = self._fixture.scale_timeout(max(1.0, seconds))
        try:
            result = self._fixture.cluster.client_processes.call_adapter(node, method, *arguments, seconds=seconds)
        except AdapterError as error:
            self._record_error(method, error)
            return None
        if result is not None and (expected := RESULT_TYPES.get(method)) and not _has_fields_of(result, expected):
            self._record_bug(method, f"returns {format_value(result)} instead of `{expected.__name__}`")
            return None
        self._record_success(method)
        return result

    def fetch_joining_program(self, node: str, variant: str) -> NodeProgram:
        try:
            program = self._fixture.cluster.context.get_program(node, variant)
        except ClusterError as error:
            self._record_error("join", error.__cause__ or error)
            raise
        self._record_success("join")
        return program

    def _record_success(self, method: str) -> None:
        self._errors.pop(method, None)
        self._buggy_since_seconds.pop(method, None)

    def _record_error(self, method: str, error: BaseException) -> None:
        if isinstance(error, AdapterProgrammingError):
            self._record_bug(method, f"raises {error}")
        else:
            self._errors[method] = f"fails: {error}"
            self._buggy_since_seconds.pop(method, None)

    def _record_bug(self, method: str, problem: str) -> None:
        self._errors[method] = problem
        self._buggy_since_seconds.setdefault(method, self._fixture.now_seconds())

    def repeat_until(self, is_done: Callable[[], object], subject: str, problem: str) -> bool:
        """Returns False if it gives up. The finding is then about a method that fails, or else about `subject`."""
        fixture = self._fixture
        deadline = fixture.now_seconds() + fixture.scale_recovery_timeout(OPERATOR_TIMEOUT_SECONDS)
        while not is_done():
            method = next((each for each in (subject, "cluster_members", "join") if each in self._errors), subject)
            since_seconds = self._buggy_since_seconds.get(method, deadline)
            if fixture.now_seconds() > since_seconds + fixture.scale_timeout(PERSISTENT_ERROR_SECONDS):
                self._collector.add_finding(method, self._errors[method], ADVICE)
                return False
            if fixture.now_seconds() > deadline:
                explanation = "the store does not carry out this request"
                self._collector.add_finding(method, self._errors.get(method, problem), ADVICE, explanation)
                return False
            fixture.poll_cluster(POLL_INTERVAL_SECONDS)
        return True

    def ask_leader(self, request: Callable[[str], object]) -> object:
        claim = self.operator.find_leader()
        return claim and request(claim[0])

    def await_leader(self) -> str | None:
        """Another step judges `is_leader`."""
        fixture = self._fixture
        deadline = fixture.now_seconds() + fixture.scale_recovery_timeout(OPERATOR_TIMEOUT_SECONDS)
        while (claim := self.operator.find_leader()) is None and fixture.now_seconds() < deadline:
            fixture.poll_cluster(POLL_INTERVAL_SECONDS)
        return claim[0] if claim else None


def _has_fields_of(result: object, record_type: type[Members | Position]) -> bool:
    return isinstance(result, Mapping) and result.keys() >= record_type.__dataclass_fields__.keys()


def check_snapshot(fixture: CheckFixture, collector: FindingCollector) -> None:
    """One node that takes a snapshot is enough, since a store may leave that to its leader."""
    requests = _Requests(fixture, collector)
    operator = requests.operator
    write_sample_data(fixture)
    initial: dict[str, Mapping[str, int]] = {}

    def fetch_initial_positions() -> bool:
        initial.update(operator.call_on_all_nodes("position"))
        return bool(initial)

    def request_snapshots() -> bool:
        return any(operator.call_on_all_nodes("take_snapshot").values())

    def has_snapshot() -> bool:
        request_snapshots()
        applied = max(each["applied"] for each in initial.values())  # A follower may have applied nothing yet.
        return any(each["snapshot"] >= applied for each in operator.call_on_all_nodes("position").values())

    has_positions = fixture.has_methods("position") and requests.repeat_until(
        fetch_initial_positions, "position", "returns None on every node"
    )
    if requests.repeat_until(request_snapshots, "take_snapshot", "returns True on no node") and has_positions:
        requests.repeat_until(has_snapshot, "take_snapshot", f"has no effect: {SNAPSHOT_CONTRACT}")


def check_transfer(fixture: CheckFixture, collector: FindingCollector) -> None:
    requests = _Requests(fixture, collector)
    operator = requests.operator
    if not requests.await_leader():
        return

    successor = ""

    def hand_over_to_itself(leader: str) -> bool:
        return operator.transfer_leadership(leader, leader) == leader

    def hand_over(leader: str) -> bool:
        nonlocal successor
        if leader != successor and (named := operator.transfer_leadership(leader, "")) not in {"", leader}:
            successor = named
        return leader == successor

    method = "transfer_leadership"
    problem = "does not return the leader's name if that is the transferee"
    if (
        requests.repeat_until(lambda: requests.ask_leader(hand_over_to_itself), method, problem)
        and len(operator.nodes) > 1
    ):
        requests.repeat_until(lambda: requests.ask_leader(hand_over), method, f"has no effect: {TRANSFER_CONTRACT}")


def check_membership(fixture: CheckFixture, collector: FindingCollector) -> None:
    """Removes a follower and adds it again. No step may follow on this cluster, which may be left with fewer nodes."""
    requests = _Requests(fixture, collector)
    operator = requests.operator
    if not requests.await_leader():
        return

    def lists_all_nodes() -> bool:
        members = operator.fetch_membership()
        return members is not None and members.settled and members.voters | members.learners == set(operator.nodes)

    problem = f"does not return the settled members {', '.join(operator.nodes)}"
    if not requests.repeat_until(lists_all_nodes, "cluster_members", problem) or not can_remove_member(fixture):
        return
    if not (leader := requests.await_leader()):
        return
    *remaining, follower = sorted(operator.nodes, key=lambda node: node != leader)
    fixture.allow_exits(follower)
    fault = Fault("members-1", MEMBERS.name, "remove", (follower,), {}, 0, 0)
    lifecycle = FaultLifecycle(fault, lambda *_progress: None, leader=leader, time_scale=fixture.scale_timeout(1.0))
    context = replace(fixture.cluster.context, admin=operator, get_program=requests.fetch_joining_program)
    change = Reconfiguration(lifecycle, context)
    problem = f"does not remove {follower}: {MEMBERSHIP_CONTRACT}"
    if not requests.repeat_until(lambda: change.advance(remaining), "change_members", problem):
        return

    def replace_disk() -> bool:
        with suppress(ClusterError):
            restart_with_empty_disk(context, context.nodes[follower])
            return True
        return False

    needs_new_disk = fixture.has_methods("join") and not operator.removal_is_final
    if needs_new_disk and not requests.repeat_until(replace_disk, "join", f"does not start {follower}"):
        return
    requests.repeat_until(change.restore, "change_members", f"does not add {follower} again: {MEMBERSHIP_CONTRACT}")
