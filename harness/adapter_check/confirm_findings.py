"""Repeats steps of the adapter check until each problem that they found is confirmed or dismissed.

A step that finds a problem is repeated on a new cluster. The problem is reported only if it occurs again. If it does
not, the later steps are repeated too, because they skipped the method that had the problem.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from threading import Event

import msgspec

from splitbrain.harness.adapter_check.findings import AdapterFinding
from splitbrain.harness.adapter_check.run_steps_on_cluster import ClusterCheckResult
from splitbrain.harness.adapter_check.step_catalog import CheckStep

# A problem is reported only if it occurs in two rounds, because a correct adapter may fail once on a busy machine.
# Six rounds suffice to dismiss two such failures, and then to find and confirm a problem that they had hidden.
MAX_ROUNDS = 6


class StepGroupResult(msgspec.Struct):
    """The result of running a group of steps in rounds, each round on a new cluster."""

    rounds: list[ClusterCheckResult] = []
    confirmed: dict[str, AdapterFinding] = {}
    """The findings that occurred in two rounds, by the name of their method."""
    dismissed: dict[str, AdapterFinding] = {}
    """The findings that occurred in only one round, by the name of their method."""
    notes: list[str] = []
    is_complete: bool = True


RoundRunner = Callable[[Sequence[CheckStep], Collection[AdapterFinding], Path], ClusterCheckResult]
"""Runs steps on a new cluster in a folder. The steps skip the methods of the given findings."""


def run_checks_and_confirm_findings(
    run_round: RoundRunner,
    print_message: Callable[[str], None],
    steps: Sequence[CheckStep],
    folder: Path,
    cancelled: Event,
) -> StepGroupResult:
    """Runs the steps, and repeats some of them until each finding is either confirmed or dismissed.

    A finding is suspected until it occurs again, or until a round has no new finding. It need not occur in consecutive
    rounds, because some mistakes, such as a shared socket, show up in a different method each time.
    """
    group = StepGroupResult()
    pending_steps = steps
    suspected: dict[tuple[str, bool], AdapterFinding] = {}
    findings_to_skip: list[AdapterFinding] = []
    partly_run_steps: list[CheckStep] = []
    for round_number in range(MAX_ROUNDS):
        if round_number > 0:
            print_message(f"repeating the steps that {'failed' if suspected else 'may have skipped a method'}")
        result = run_round(pending_steps, findings_to_skip, folder / str(round_number))
        group.rounds.append(result)
        partly_run_steps += result.partly_run_steps
        has_new_finding = False
        for finding in result.collector.findings:
            if finding.method in group.confirmed:
                continue
            # A warning and a definite mistake in the same method do not confirm each other.
            key = (finding.method, finding.is_warning)
            if suspected.pop(key, None):
                group.confirmed[finding.method] = finding
            else:
                suspected[key] = finding
                has_new_finding = True
        if has_new_finding:
            # Leave `findings_to_skip` unchanged: the step that had the new finding may need a method that is wrong too.
            pending_steps = result.steps_to_repeat
        else:
            group.is_complete &= result.is_complete
            group.dismissed |= {finding.method: finding for finding in suspected.values()}
            # The steps after a dismissed finding skipped its method for no reason, so they have to run again.
            pending_steps = [step for step in steps if step in partly_run_steps] if suspected else []
            findings_to_skip = list(group.confirmed.values())
            suspected, partly_run_steps = {}, []
        if not pending_steps or cancelled.is_set():
            return group
    group.is_complete = False
    group.notes.append(f"the check is incomplete: each of its {MAX_ROUNDS} rounds left steps to repeat")
    group.notes += [f"this happened once: {finding.message}" for finding in suspected.values()]
    return group
