"""Repeats the failed steps of the adapter check, to tell real problems from one-off failures.

When a step finds a problem in an adapter method, the remaining steps skip that method. The failed step is then repeated
on a new cluster. If the problem occurs again, it is reported. If not, it was a false alarm, and the steps that skipped
the method are repeated too.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from threading import Event

import msgspec

from splitbrain.harness.adapter_check.check_round import ClusterCheckResult
from splitbrain.harness.adapter_check.findings import AdapterFinding
from splitbrain.harness.adapter_check.step_catalog import CheckStep

# The maximum number of times that a step of the adapter check is run. Even a correct adapter may fail once on a busy
# machine, so each problem takes two rounds: one to find it, and one to confirm or dismiss it. A false alarm can hide a
# real problem, because later steps skip a method that seems broken. Six rounds allow for two false alarms and then a
# real problem.
MAX_ROUNDS = 6


class StepGroupResult(msgspec.Struct):
    """The combined result of running some steps of the adapter check and repeating them on new clusters as needed."""

    rounds: list[ClusterCheckResult] = []
    confirmed: dict[str, AdapterFinding] = {}
    """The problems that occurred in two rounds, keyed by the name of the adapter method that has the problem."""
    dismissed: dict[tuple[str, bool], AdapterFinding] = {}
    """The findings that occurred in only one round. The key is the finding's (method, is_warning)."""
    notes: list[str] = []
    is_complete: bool = True


RoundRunner = Callable[[Sequence[CheckStep], Collection[AdapterFinding], Path], ClusterCheckResult]
"""A function that runs check steps on a new cluster.

It takes the steps, the confirmed problems, and a folder for the cluster. The steps skip the adapter methods that have a
confirmed problem.
"""


def run_checks_and_confirm_findings(
    run_round: RoundRunner,
    print_message: Callable[[str], None],
    steps: Sequence[CheckStep],
    folder: Path,
    cancelled: Event,
) -> StepGroupResult:
    """Runs steps of the adapter check, and repeats them in rounds until each problem is confirmed or dismissed.

    A problem is confirmed when the same adapter method fails in two rounds. These rounds need not be consecutive. For
    example, a socket that is wrongly shared between clients may break `read`, then `write`, and then `read` again.

    Once a round finds no new problem, the problems that occurred only once are dismissed.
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
            if not finding.supersedes(group.confirmed.get(finding.method)):
                continue
            # A problem counts as repeated only if it is in the same method and has the same severity (warning or
            # error).
            key = (finding.method, finding.is_warning)
            if suspected.pop(key, None):
                group.confirmed[finding.method] = finding
            else:
                suspected[key] = finding
                has_new_finding = True
        if has_new_finding:
            # Repeat the failed steps to see whether the new problems occur again. Steps normally skip the adapter
            # methods that are known to be broken, but do not extend that list (`findings_to_skip`) yet. A step may need
            # one of those methods to reproduce its problem.
            pending_steps = result.steps_to_repeat
        else:
            group.is_complete &= result.is_complete
            group.dismissed |= suspected
            # The problems in `suspected` did not recur, so they were false alarms. Some steps skipped the adapter
            # methods that seemed broken, so run those steps again.
            pending_steps = [step for step in steps if step in partly_run_steps] if suspected else []
            findings_to_skip = list(group.confirmed.values())
            suspected, partly_run_steps = {}, []
        if not pending_steps or cancelled.is_set():
            return group
    group.is_complete = False
    group.notes.append(f"the check is incomplete: each of its {MAX_ROUNDS} rounds left steps to repeat")
    group.notes += [f"this happened once: {finding.message}" for finding in suspected.values()]
    return group
