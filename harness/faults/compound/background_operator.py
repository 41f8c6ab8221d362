"""Sends an operator's requests to real nodes in the background, so that a script can strike while they are served."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor  # noqa: TID251 - Only real nodes use this module.
from functools import partial

from splitbrain.harness.adapters.cluster_admin_actions import CHANGE_TIMEOUT_SECONDS, OPERATOR_POLL_SECONDS
from splitbrain.harness.faults.admin.reconfiguration import Reconfiguration
from splitbrain.harness.faults.compound.fault_injection_interface import Injection
from splitbrain.harness.faults.context import FaultContext
from splitbrain.harness.faults.fault_lifecycle import FaultLifecycle
from splitbrain.harness.util.units import MILLISECOND, SECOND


class BackgroundOperator:
    """A request that a fault has aborted is no failure, so an injection is verified as True or not at all."""

    def __init__(self, lifecycle: FaultLifecycle, ctx: FaultContext) -> None:
        self._lifecycle, self._admin = lifecycle, ctx.admin
        self.reconfiguration = Reconfiguration(lifecycle, ctx)
        self._executor = ThreadPoolExecutor(1, "operator")
        self._changes: list[Future[bool]] = []
        self._wanted_voters: Sequence[str] | None = None

    def request_transfer(self, leader: str, heir: str) -> Injection:
        transfer = self._executor.submit(self._admin.transfer_leadership, leader, heir)
        return Injection("transfer", lambda: None, lambda: transfer.result() == heir or None)

    def remove_member(self, node: str) -> Injection:
        request_count = self.reconfiguration.request_count
        removal = self._begin_change([name for name in self._admin.nodes if name != node])
        # The script times its next step from the request, and finding the leader comes first.
        deadline = self._lifecycle.now_seconds() + CHANGE_TIMEOUT_SECONDS
        while self.reconfiguration.request_count == request_count and self._lifecycle.now_seconds() < deadline:
            self._lifecycle.sleep_ns(MILLISECOND)
        undo = partial(self._begin_change, self._admin.nodes)
        return Injection("removal", undo, lambda: (removal.done() and removal.result()) or None)

    def request_voters(self, node: str, voters: Sequence[str]) -> Injection:
        self.reconfiguration.announce_voters(voters)
        # The request has its own thread, because the one before it may block until its timeout.
        executor = ThreadPoolExecutor(1, "operator")
        request = executor.submit(self._admin.request_membership_change, node, voters, ())
        executor.shutdown(wait=False)
        return Injection("request for voters", request.result, lambda: None)

    def has_voters(self, voters: Sequence[str]) -> bool:
        return set(voters) == set(self._wanted_voters or ()) and self._changes[-1].done()

    def close(self) -> None:
        """Stops after the current request, and raises any error of the background thread."""
        self._wanted_voters = None
        self._executor.shutdown()
        for change in self._changes:
            change.result()

    def _begin_change(self, voters: Sequence[str]) -> Future[bool]:
        self._wanted_voters = voters
        self._changes.append(self._executor.submit(self._pursue_change, voters))
        return self._changes[-1]

    def _pursue_change(self, voters: Sequence[str]) -> bool:
        while self._wanted_voters == voters:
            self._lifecycle.raise_if_abandoned()
            if self.reconfiguration.advance(voters):
                return True
            self._lifecycle.sleep_ns(round(OPERATOR_POLL_SECONDS * SECOND))
        return False
