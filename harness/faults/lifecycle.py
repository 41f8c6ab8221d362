"""The life of a fault: how it reports, how long it is watched for taking effect and recovering, and what happens when a step fails.

Not here: what a partition, a kill or a pause does (the files beside this one).
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeVar

from splitbrain.harness.cluster import NANOSECONDS, ClusterError, Fault
from splitbrain.harness.nodes.cluster_node import ClusterNode

POLL_INTERVAL_SECONDS = 0.05  # between two looks at whether a fault bites, or has healed
RECOVERY_TIMEOUT_SECONDS = (
    18.0  # for a heal to show: a restarted node takes about a second, and ten on a machine that is busy
)
EFFECT_GRACE_SECONDS = (
    10.0  # how much longer a fault lasts that could not bite before its end: others held its nodes down
)

ALL_TARGETS_DOWN = "all of its nodes were down until its end"
NO_FSYNC_CALLED = "the store called no fsync meanwhile; writes to files opened with O_DSYNC cannot be held back"

Evidence = dict[str, Any]
Found = TypeVar("Found")

FaultProgressCallback = Callable[[str, str, dict[str, Any], Evidence], None]
"""Told (fault id, phase, resolved, evidence), from whichever thread it happens in."""


class FaultAbandonedError(Exception):
    """The cluster is being closed: what a fault acts on is removed, and nobody listens any more."""


class TargetsDownError(ClusterError):
    """A fault could not be injected, because all of its target nodes stayed down."""

    def __init__(self) -> None:
        super().__init__(ALL_TARGETS_DOWN)


class FaultLifecycle:
    """One fault from its start to its end."""

    def __init__(self, fault: Fault, tell: FaultProgressCallback, *, leader: str, time_scale: float = 1.0) -> None:
        self.fault = fault
        self.time_scale = time_scale
        self.resolved: dict[str, Any] = {"leader": leader}
        self._ended = threading.Event()
        self._abandoned = False
        self._tell = tell
        self._trouble_is = "failed"  # the phase that an exception means now

    def request_heal(self, *, abandon: bool = False) -> None:
        """Asks the fault to heal; or, if it is abandoned, to stop where it is."""
        self._abandoned = abandon
        self._ended.set()

    @property
    def is_heal_requested(self) -> bool:
        """Whether the fault was asked to heal."""
        return self._ended.is_set()

    def report_phase(self, phase: str, **evidence: Any) -> None:
        """A step of this fault."""
        self._tell(self.fault.id, phase, self.resolved, evidence)

    def report_step(self, action: str, nodes: Sequence[ClusterNode]) -> None:
        """Reports that a script has killed, started, paused or resumed nodes. The timeline shows their outages."""
        if nodes:
            self.report_phase("step", action=action, nodes=[node.name for node in nodes])

    def wait_for_heal_request(self, seconds: float | None = None) -> bool:
        """Whether the fault was asked to heal; waits for it, at most so long. Raises `Abandoned`."""
        # Scripts check hundreds of times a second, and `wait(0)` costs as much as a real wait.
        ended = self._ended.is_set() if seconds == 0 else self._ended.wait(seconds)
        if self._abandoned:
            raise FaultAbandonedError
        return ended

    def poll_for_result(self, act: Callable[[], Found | None], hold_seconds: float | None = None) -> Found | None:
        """Acts until that comes to something, and returns it; None if it did not in time. Raises `Abandoned`.

        A fault that is asked to end before it could act may hold on for some seconds more (`HOLD_SECONDS`): what it acts on
        may be held down by a fault of another family.
        """
        end = 0.0
        while (found := act()) is None:
            if self.wait_for_heal_request(POLL_INTERVAL_SECONDS):
                end = end or time.monotonic() + (EFFECT_GRACE_SECONDS if hold_seconds is None else hold_seconds)
                if time.monotonic() >= end:
                    return None
                time.sleep(POLL_INTERVAL_SECONDS)
        return found

    def await_effect(
        self, bites: Callable[[], Evidence | None], hold_seconds: float | None = None, **vain: str
    ) -> bool:
        """Looks until the fault bites, as `tries` does, and says whether it did; if not, with `vain`. Raises `Abandoned`."""
        evidence = self.poll_for_result(bites, hold_seconds)
        self.report_phase("not-bitten" if evidence is None else "bitten", **(vain if evidence is None else evidence))
        return evidence is not None

    def await_effect_and_heal_request(
        self, bites: Callable[[], Evidence | None], hold_seconds: float | None = None, **vain: str
    ) -> None:
        """The same, and then waits for the end of a fault that bites."""
        if self.await_effect(bites, hold_seconds, **vain):
            self.wait_for_heal_request()

    @staticmethod
    def now_seconds() -> float:
        return time.monotonic()

    @staticmethod
    def sleep_ns(nanoseconds: int) -> None:
        """Lets time pass between two parts of an act."""
        time.sleep(nanoseconds / NANOSECONDS)

    @staticmethod
    def measure_duration_ms(act: Callable[[], object]) -> float:
        """Does something, and says how many milliseconds it took."""
        began = time.monotonic()
        act()
        return round((time.monotonic() - began) * 1000, 3)

    @contextlib.contextmanager
    def heal_on_exit(self, heal: Callable[[], object]) -> Iterator[None]:
        """Heals at the end, however it comes: also where something failed. Only what is abandoned stays as it is."""
        try:
            yield
        except FaultAbandonedError:
            raise
        except BaseException as error:
            self._trouble_is = "heal-failed"
            try:
                heal()
            except Exception as second:
                second.add_note(f"it was to be healed because of: {error}")
                raise
            self._trouble_is = "failed"
            raise
        self._trouble_is = "heal-failed"
        heal()
        self._trouble_is = "heal-not-shown"

    def run_and_report_errors(
        self,
        act: Callable[[], None],
        trouble: tuple[type[Exception], ...],
        words_of: Callable[[Exception], str],
        broken: Callable[[BaseException], None],
    ) -> None:
        """The fault from its start to its end: what `trouble` names is told; `broken` hears of mistakes of our own."""
        try:
            act()
        except FaultAbandonedError:
            return
        except trouble as error:
            reason = "; ".join([words_of(error), *getattr(error, "__notes__", ())])
            details = {"targets_down": True} if isinstance(error, TargetsDownError) else {}
            self.report_phase(self._trouble_is, reason=reason, **details)
        except BaseException as error:  # noqa: BLE001 - handed on to the run loop, which raises it
            broken(error)

    def await_recovery(
        self,
        shown: Callable[[], Evidence | None],
        missing: Callable[[], Evidence] = dict,
        at_last: Callable[[], Evidence | None] = lambda: None,
        **healed: Any,
    ) -> None:
        """The fault is undone. Looks until that shows, but not for ever: `at_last` may be content with less. Raises `Abandoned`."""
        self.report_phase("healed", **healed)
        patience = RECOVERY_TIMEOUT_SECONDS * self.time_scale
        end = time.monotonic() + patience
        while (evidence := shown()) is None:
            if time.monotonic() > end:
                if (evidence := at_last()) is not None:
                    break
                self.report_phase("heal-not-shown", waited_seconds=patience, **missing())
                return
            time.sleep(POLL_INTERVAL_SECONDS)
            self.wait_for_heal_request(0)
        self.report_phase("heal-shown", **evidence)


def await_serving(life: FaultLifecycle, nodes: Sequence[ClusterNode], **healed: Any) -> None:
    """The fault is undone. Looks until each of them has accepted connections again: the next fault may take it away once more."""
    served: dict[str, bool] = {}

    def all_served() -> Evidence | None:
        served.update({each.name: True for each in nodes if each.is_serving})
        return {"answering": sorted(served)} if len(served) == len(nodes) else None

    life.await_recovery(
        all_served, lambda: {"silent": [each.name for each in nodes if each.name not in served]}, **healed
    )
