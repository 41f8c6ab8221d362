"""Keeps the runs of an experiment or of `shrink` that have a violation which the failed run did not have."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from pathlib import Path

from splitbrain.harness.diagnosis.anomalies import get_anomaly_type
from splitbrain.harness.diagnosis.failure import Match, identify, match_failure
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.signatures import compute_finding_signature, compute_violation_signatures
from splitbrain.harness.reports.causes.experiment import OtherViolation
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.run_report import write_report
from splitbrain.harness.reports.text.findings import format_finding_as_line
from splitbrain.harness.runner.run_result import RunResult

OTHER_VIOLATIONS_FOLDER = "experiment"


def keep_other_violations(
    failed_run: RunFiles, result: RunResult, kept: Sequence[OtherViolation]
) -> list[OtherViolation]:
    """Returns the violations that are new. If there are any, moves their run into the folder of the failed one."""
    signatures = compute_violation_signatures(result.findings)
    new_signatures = set(signatures) - {other.signature for other in kept}
    folder = failed_run.folder.absolute() / OTHER_VIOLATIONS_FOLDER / Path(result.run).name
    sightings = result.observation.sightings if result.observation else ()
    conditions = {sighting.failure.signature: sighting.failure.conditions for sighting in sightings}
    others: dict[str, OtherViolation] = {}
    for finding in result.findings:
        signature = compute_finding_signature(finding)
        is_new = finding.is_store_failure and signature in new_signatures
        if is_new and not any(_adds_nothing(earlier, finding) for earlier in failed_run.findings):
            reason, is_primary = format_finding_as_line(finding), signature == signatures[0]
            other = OtherViolation(signature, reason, str(folder), finding, is_primary, conditions.get(signature))
            others.setdefault(signature, other)
    if others:
        folder.parent.mkdir(exist_ok=True)
        shutil.move(result.run, folder)
        write_report(folder)
    return list(others.values())


def _adds_nothing(earlier: Finding, found: Finding) -> bool:
    """A run that decides an earlier, undecided anomaly is worth keeping: it may be the only proof of a loss."""
    if not earlier.is_store_failure:
        return False
    match = match_failure(identify(earlier), identify(found))
    return match is Match.SAME or (match is Match.POSSIBLE and get_anomaly_type(found.rule).is_undecided)
