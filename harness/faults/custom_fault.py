"""Runs the faults that an adapter defines in `custom_faults`, such as resharding or a backup.

A custom fault has a method `do` that injects it, `evidence` that confirms its effect, and optionally `undo`. It runs on
one node. If `do` raises `NotDone`, the next target node is tried. The fault's parameter `seed` initializes the random
generator that `do` receives.

Each custom fault counts as a separate fault type, for example in the schedule. The type is built from the fault's name
alone, so a stored run can be read without loading its adapter.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import cache, partial
from random import Random
from typing import NoReturn

from splitbrain.harness.adapters.declarations.custom_faults import CustomFaultStep
from splitbrain.harness.adapters.loader import AdapterError, AdapterProgrammingError
from splitbrain.harness.cluster import ClusterError, Fault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import format_nodes
from splitbrain.harness.faults.fault_lifecycle import FaultLifecycle, wait_until_nodes_serve_again
from splitbrain.harness.faults.fault_type import (
    VARIANT_PARAMETER,
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.targets import ROLE_PARAMETER
from splitbrain.harness.util.units import MILLISECOND

CUSTOM_FAULT_NAME_PATTERN = re.compile(r"[a-z][a-z0-9_-]*")
CUSTOM_FAULT_MECHANISM = "a custom fault of the adapter"
ANY_NODE = "one"
MAX_SEED = 2**31
# This timeout for each method of a custom fault is generous, because a method may have to start another program.
METHOD_TIMEOUT_SECONDS = 20.0
# This is the time limit for retrying a method of a custom fault:
# - `do` is retried if it raises `NotDone`, but never past the planned end of the fault.
# - `evidence` is retried if it sees no effect of the fault.
# - `undo` is retried if it fails.
RETRY_TIMEOUT_SECONDS = 10.0
RETRY_INTERVAL_NS = 100 * MILLISECOND


class _CustomFaultRun:
    """One occurrence of a custom fault on real nodes."""

    def __init__(self, lifecycle: FaultLifecycle, ctx: FaultContext) -> None:
        self._lifecycle = lifecycle
        self._ctx = ctx
        self._fault = lifecycle.fault
        # This is the last node on which the fault's `do` method was called. `evidence` and `undo` use the same node.
        self._node: str | None = None

    def run(self, candidates: Sequence[str]) -> None:
        lifecycle = self._lifecycle
        has_undo = self._ctx.admin.custom_faults[self._fault.family].has_undo
        lifecycle.resolved["nodes"] = list(candidates[:1])
        lifecycle.report_phase(FaultPhase.INSTALLED, mechanism=CUSTOM_FAULT_MECHANISM)
        updates_before = self._ctx.acknowledged_updates()
        try:
            if refusal := self._do_on_first_willing_node(candidates):
                lifecycle.report_phase(FaultPhase.NOT_REACHED, reason=refusal)
                return
            observed = self._await_evidence()
        except AdapterError as error:
            lifecycle.report_phase(FaultPhase.NO_EFFECT, reason=str(error))
        else:
            updates = self._ctx.acknowledged_updates() - updates_before
            lifecycle.report_phase(FaultPhase.TOOK_EFFECT, observed=observed, updates_meanwhile=updates)
            if has_undo:
                lifecycle.wait_for_heal_request()
        if has_undo and (failure := self._undo()):
            lifecycle.report_phase(FaultPhase.HEAL_FAILED, reason=failure)
            return
        wait_until_nodes_serve_again(lifecycle, [self._ctx.nodes[node] for node in lifecycle.resolved["nodes"]])

    def _do_on_first_willing_node(self, candidates: Sequence[str]) -> str | None:
        """Calls the custom fault's `do` method on one node after another, until a call succeeds.

        Returns None on success, and otherwise the reason why no node accepted the fault. Raises `AdapterError` if `do`
        itself fails.
        """
        deadline = self._new_deadline()
        refusal = "all of its nodes were down"
        while True:
            for node in candidates:
                if not self._ctx.nodes[node].is_up:
                    continue
                self._node = node
                self._lifecycle.resolved["nodes"] = [node]
                reason = self._call(CustomFaultStep.DO)
                if reason is None:
                    return None
                refusal = f"{self._fault.family}.do({node}) raised NotDone: {reason}"
            if self._lifecycle.is_heal_requested or not self._pause_before_retry(deadline):
                return refusal

    def _await_evidence(self) -> str:
        """Polls the custom fault's `evidence` method until it reports an effect, and returns that report.

        Raises `AdapterError` after a timeout.
        """
        deadline = self._new_deadline()
        while True:
            try:
                if observed := self._call(CustomFaultStep.EVIDENCE):
                    return observed
                problem = f"{self._fault.family}.evidence({self._node}) returned none"
            except AdapterProgrammingError:
                raise
            except AdapterError as error:
                problem = str(error)
            if not self._pause_before_retry(deadline):
                raise AdapterError(problem)

    def _undo(self) -> str | None:
        """Calls the custom fault's `undo` method. Returns None on success, and otherwise the last error.

        A failed call is retried for a while, because another fault may have taken a node down temporarily.
        """
        deadline = self._new_deadline()
        while True:
            try:
                self._call(CustomFaultStep.UNDO)
            except AdapterError as error:
                if isinstance(error, AdapterProgrammingError) or not self._pause_before_retry(deadline):
                    return str(error)
            else:
                return None

    def _call(self, step: CustomFaultStep) -> str | None:
        assert self._node is not None
        timeout_seconds = METHOD_TIMEOUT_SECONDS * self._lifecycle.time_scale
        try:
            return self._ctx.admin.call_custom_fault(self._node, self._fault, step, timeout_seconds)
        finally:
            self._lifecycle.raise_if_abandoned()

    def _new_deadline(self) -> float:
        return self._lifecycle.now_seconds() + RETRY_TIMEOUT_SECONDS * self._lifecycle.time_scale

    def _pause_before_retry(self, deadline: float) -> bool:
        """Sleeps briefly, and returns whether there is time for another attempt."""
        self._lifecycle.sleep_ns(RETRY_INTERVAL_NS)
        self._lifecycle.raise_if_abandoned()
        return self._lifecycle.now_seconds() < deadline


def _run_real_custom_fault(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    _CustomFaultRun(lifecycle, ctx).run(_list_candidate_nodes(lifecycle.fault, targets))


def _may_run_on_any_node(fault: Fault) -> bool:
    """Returns whether a custom fault may try other nodes if it cannot be injected on its first target.

    It may if the user asked for any one node (`one`), or for any one node of a group (such as `db:one`).
    """
    variant_for_role = f"{fault.parameters.get(ROLE_PARAMETER)}:{ANY_NODE}"
    return ANY_NODE in fault.targets or fault.parameters.get(VARIANT_PARAMETER) == variant_for_role


def _list_candidate_nodes(fault: Fault, targets: FaultTargets) -> list[str]:
    """Returns the nodes on which the fault may run, in the order in which they are tried."""
    candidates = list(targets.nodes)
    if _may_run_on_any_node(fault):
        candidates += fault.parameters["order"]
    return list(dict.fromkeys(candidates))


def _explain_undeclared_fault(name: str, ctx: FaultContext) -> str | None:
    if name in ctx.admin.custom_faults:
        return None
    return f"the adapter has no {name!r} in `custom_faults` (docs/custom-faults.md)"


def _reject_simulation(*_: object) -> NoReturn:
    raise ClusterError("custom faults need real nodes")


def _sample_custom_fault_variant(target: str, rng: Random, _number: int) -> SampledFault:
    return SampledFault(None, (target,), {"seed": rng.randrange(MAX_SEED)})


def _format_custom_fault_label(fault: Fault) -> str:
    if _may_run_on_any_node(fault):
        return fault.family
    return f"{fault.family} {', '.join(fault.targets)}"


@cache
def make_custom_fault_type(name: str) -> FaultType:
    """Builds the `FaultType` of a custom fault from its name alone.

    The adapter is not consulted, so that stored runs can be read without loading it.
    """
    return FaultType(
        name=name,
        description=CUSTOM_FAULT_MECHANISM,
        sequential=True,
        real=RealImplementation(
            _run_real_custom_fault,
            unsupported_reason=partial(_explain_undeclared_fault, name),
            can_target=lambda node: node.is_serving,
            external_methods=frozenset(),
        ),
        simulated=SimulatedImplementation(_reject_simulation, _reject_simulation),
        schedule_policy=SchedulePolicy(
            FaultTimeRanges(duration_seconds=(0.8, 1.6), gap_seconds=(0.8, 1.6)),
            variants=(ANY_NODE,),
            sample_variant=_sample_custom_fault_variant,
            opening_variants=(),
            leader_variant=ANY_NODE,
            opt_in_variants=("leader", "followers"),
        ),
        format_label=_format_custom_fault_label,
        describe_start=lambda _fault, nodes, _resolved: f"{name} runs on {format_nodes(nodes)}",
    )


class FaultTypesByName(dict[str, FaultType]):
    """Holds the built-in fault types. Looking up any other name with `[]` returns a custom fault type of that name.

    Custom types are never stored in this dict, so iteration, `in` and `get` do not see them. That keeps one adapter's
    custom faults out of the runs of other adapters.
    """

    def __missing__(self, name: str) -> FaultType:
        return make_custom_fault_type(name)
