"""Tracks one fault on real nodes through its phases: installed, took effect, healed, and recovery confirmed.

The fault types use `FaultLifecycle` to report these phases, to poll for evidence, and to make sure that a fault is
healed even if one of its steps fails.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, TypeVar

from splitbrain.harness.cluster import ClusterError, Fault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.recording.recorder import StepRecorder
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.util.units import SECOND

POLL_INTERVAL_SECONDS = 0.05
# How long to wait for the cluster to recover after a fault. A restarted node usually needs about a second, but up to
# ten seconds on a busy machine.
RECOVERY_TIMEOUT_SECONDS = 18.0
# A fault may not have taken effect by its planned end, for example because its target nodes were down. It then gets
# this much extra time.
EFFECT_GRACE_SECONDS = 10.0
# Marks a fault that a pass does not depend on. It gets no extra time to wait for a sync, which may never come.
OPTIONAL_PARAMETER = "optional"

ALL_TARGETS_DOWN = "all of its nodes were down until its end"
NO_FSYNC_CALLED = "the store called no fsync meanwhile; writes to files opened with O_DSYNC cannot be held back"

Evidence = dict[str, Any]
"""Holds observations, such as exit statuses, which show that a fault has taken effect or has been healed.

They are saved in `faults.jsonl`. Each fault type chooses its own keys.
"""

EvidenceProbe = Callable[[], Evidence | None]
"""A function that checks once whether a fault has taken effect or healed. It returns the evidence, or None."""

FaultProgressCallback = Callable[[str, FaultPhase, dict[str, Any], Evidence], None]
"""A function that is called, from any thread, when a fault reaches a new phase, such as installed or healed.

The arguments are the fault's id, the phase, the choices made at run time (such as which nodes were hit), and the
observations that confirm the phase.
"""

Result = TypeVar("Result")


class FaultAbandonedError(Exception):
    """The cluster is shutting down, so the fault must stop at once, without healing or reporting anything."""


class TargetsDownError(ClusterError):
    """A fault could not be injected, because all of its target nodes stayed down."""

    def __init__(self) -> None:
        super().__init__(ALL_TARGETS_DOWN)


class FaultLifecycle:
    """The state of one running fault. Methods that wait raise `FaultAbandonedError` if the cluster shuts down."""

    def __init__(
        self,
        fault: Fault,
        on_progress: FaultProgressCallback,
        *,
        leader: str,
        time_scale: float = 1.0,
        recovery_timeout_seconds: float | None = None,
    ) -> None:
        self.fault = fault
        self.time_scale = time_scale
        self._recovery_timeout_seconds = recovery_timeout_seconds or 0
        # `resolved` says which nodes a target such as `leader` turned out to be. Every progress report includes it.
        self.resolved: dict[str, Any] = {"leader": leader}
        self.is_demand_met: bool | None = None  # the loop's reply; see `compound/demands.py`
        self._heal_requested = threading.Event()
        self._is_abandoned = False
        self._on_progress = on_progress
        self.steps = StepRecorder(time.monotonic_ns, lambda record: self.report_phase(FaultPhase.STEP, **record))
        self._phase_on_error = FaultPhase.FAILED

    def request_heal(self, *, abandon: bool = False) -> None:
        """Tells the running fault to end, and to undo its effects.

        With `abandon`, the fault gives up at once and undoes nothing. That is for a cluster that is shutting down.
        """
        self._is_abandoned = abandon
        self._heal_requested.set()

    @property
    def is_heal_requested(self) -> bool:
        return self._heal_requested.is_set()

    def report_phase(self, phase: FaultPhase, **evidence: Any) -> None:
        self._on_progress(self.fault.id, phase, self.resolved, evidence)

    def wait_for_heal_request(self, timeout_seconds: float | None = None) -> bool:
        """Waits until `request_heal` is called to end the fault. Returns False if the timeout expires first."""
        if timeout_seconds == 0:
            # `Event.wait(0)` is slow, and this check runs hundreds of times a second, so `is_set` is used instead.
            is_requested = self._heal_requested.is_set()
        else:
            is_requested = self._heal_requested.wait(timeout_seconds)
        if self._is_abandoned:
            raise FaultAbandonedError
        return is_requested

    def raise_if_abandoned(self) -> None:
        self.wait_for_heal_request(0)

    def poll_for_result(
        self, attempt: Callable[[], Result | None], grace_seconds: float | None = None
    ) -> Result | None:
        """Calls `attempt` until it returns something other than None, and returns that result.

        Gives up and returns None once the fault is past its planned end by `grace_seconds`. The extra time lets a fault
        still take effect if its target nodes were down, for example because another fault had killed them.
        """
        if grace_seconds is None:
            grace_seconds = EFFECT_GRACE_SECONDS
        deadline: float | None = None
        while (result := attempt()) is None:
            if self.wait_for_heal_request(POLL_INTERVAL_SECONDS):
                if deadline is None:
                    deadline = time.monotonic() + grace_seconds
                if time.monotonic() >= deadline:
                    return None
                time.sleep(POLL_INTERVAL_SECONDS)
        return result

    def poll_until(self, condition: Callable[[], bool], grace_seconds: float | None = None) -> bool:
        """Polls until `condition` holds. Returns False if the fault outlasts its planned end by `grace_seconds`."""
        return self.poll_for_result(lambda: condition() or None, grace_seconds) is not None

    def await_effect(self, probe: EvidenceProbe, grace_seconds: float | None = None, **evidence_if_none: str) -> bool:
        """Polls `probe` for evidence that the fault took effect, and reports the result. Returns True on success."""
        evidence = self.poll_for_result(probe, grace_seconds)
        if evidence is None:
            self.report_phase(FaultPhase.NO_EFFECT, **evidence_if_none)
            return False
        self.report_phase(FaultPhase.TOOK_EFFECT, **evidence)
        return True

    def await_effect_and_heal_request(
        self, probe: EvidenceProbe, grace_seconds: float | None = None, **evidence_if_none: str
    ) -> None:
        """Waits until the fault takes effect, and then until `request_heal` is called."""
        if self.await_effect(probe, grace_seconds, **evidence_if_none):
            self.wait_for_heal_request()

    def await_sync_and_heal_request(self, probe: EvidenceProbe) -> None:
        """Like `await_effect_and_heal_request`, for a fault that takes effect only when its nodes sync."""
        grace_seconds = 0.0 if self.fault.parameters.get(OPTIONAL_PARAMETER) else None
        self.await_effect_and_heal_request(probe, grace_seconds, reason=NO_FSYNC_CALLED)

    @staticmethod
    def now_seconds() -> float:
        return time.monotonic()

    @staticmethod
    def sleep_ns(duration_ns: int) -> None:
        time.sleep(duration_ns / SECOND)

    @staticmethod
    def measure_duration_ms(function: Callable[[], object]) -> float:
        """Calls the function, and returns how long it took."""
        start_seconds = time.monotonic()
        function()
        return round((time.monotonic() - start_seconds) * 1000, 3)

    @contextlib.contextmanager
    def heal_on_exit(self, heal: Callable[[], object]) -> Iterator[None]:
        """Calls `heal` when the `with` block ends, even after an error, unless the cluster is shutting down."""
        try:
            yield
        except FaultAbandonedError:
            raise
        except BaseException as error:
            self._phase_on_error = FaultPhase.HEAL_FAILED
            try:
                heal()
            except Exception as heal_error:
                heal_error.add_note(f"the fault was being healed because of: {error}")
                raise
            self._phase_on_error = FaultPhase.FAILED
            raise
        self._phase_on_error = FaultPhase.HEAL_FAILED
        heal()
        self._phase_on_error = FaultPhase.HEAL_UNCONFIRMED

    def run_and_report_errors(
        self,
        run_fault: Callable[[], None],
        nodes: Iterable[ClusterNode],
        infrastructure_errors: tuple[type[Exception], ...],
        format_error: Callable[[Exception], str],
        on_internal_error: Callable[[BaseException], None],
    ) -> None:
        """Runs the fault. If an infrastructure error occurs, reports it as the final state of the fault.

        Those of the nodes that the fault has left down are restarted first. Any other exception is a bug in Splitbrain,
        and is passed to `on_internal_error`.
        """
        try:
            run_fault()
        except FaultAbandonedError:
            return
        except infrastructure_errors as error:
            reasons = [format_error(error), *getattr(error, "__notes__", ())]
            for node in nodes:
                try:
                    node.undo_kill()
                except infrastructure_errors as restart_error:
                    self._phase_on_error = FaultPhase.HEAL_FAILED
                    reasons.append(format_error(restart_error))
            evidence: Evidence = {"reason": "; ".join(dict.fromkeys(reasons))}
            if isinstance(error, TargetsDownError):
                evidence["targets_down"] = True
            self.report_phase(self._phase_on_error, **evidence)
        except BaseException as error:  # noqa: BLE001 - the main loop raises the error again in its own thread
            on_internal_error(error)

    def await_recovery(
        self,
        probe: EvidenceProbe,
        describe_timeout: Callable[[], Evidence] = dict,
        fallback_probe: EvidenceProbe = lambda: None,
        **heal_evidence: Any,
    ) -> None:
        """Reports that the fault has ended, and polls `probe` until it shows that the cluster has recovered.

        After a timeout, `fallback_probe` is tried once as a less strict check. If that check fails too, the recovery is
        reported as unconfirmed, with the details that `describe_timeout` returns.
        """
        self.report_phase(FaultPhase.HEALED, **heal_evidence)
        timeout_seconds = max(RECOVERY_TIMEOUT_SECONDS * self.time_scale, self._recovery_timeout_seconds)
        deadline = time.monotonic() + timeout_seconds
        while (evidence := probe()) is None:
            if time.monotonic() > deadline:
                if (evidence := fallback_probe()) is not None:
                    break
                self.report_phase(FaultPhase.HEAL_UNCONFIRMED, waited_seconds=timeout_seconds, **describe_timeout())
                return
            time.sleep(POLL_INTERVAL_SECONDS)
            self.raise_if_abandoned()
        self.report_phase(FaultPhase.HEAL_CONFIRMED, **evidence)


def wait_until_nodes_serve_again(lifecycle: FaultLifecycle, nodes: Sequence[ClusterNode], **heal_evidence: Any) -> None:
    """Reports that the fault was healed, and waits until each of the nodes has accepted connections again.

    The nodes need not be up at the same time, because the next fault may already have taken one of them down.
    """
    recovered: set[str] = set()

    def probe_all_recovered() -> Evidence | None:
        recovered.update(node.name for node in nodes if node.is_serving)
        if len(recovered) != len(nodes):
            return None
        return {"listening": sorted(recovered)}

    def describe_unrecovered_nodes() -> Evidence:
        return {"silent": [node.name for node in nodes if node.name not in recovered]}

    lifecycle.await_recovery(probe_all_recovered, describe_unrecovered_nodes, **heal_evidence)
