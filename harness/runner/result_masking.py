"""Masks the secrets that a run's log and its analysis quote from the nodes' output."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from splitbrain.harness.analysis.analyze import RunAnalysis
from splitbrain.harness.diagnosis.findings import CHECKS_WITH_MULTILINE_EVIDENCE, Finding
from splitbrain.harness.nodes.output import mask_exit_details
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import RecordedExit
from splitbrain.harness.util.secrets.masking import mask_secrets, mask_secrets_in_data


def mask_analysis(analysis: RunAnalysis, masked_data_files: Sequence[str]) -> list[str]:
    """Also adds a caveat if masking has changed data files that the run keeps, and returns what it has added."""
    analysis.findings = list(map(_mask_finding, analysis.findings))
    analysis.symptoms = list(map(_mask_finding, analysis.symptoms))
    analysis.excused_crashes = [
        replace(crash, message=mask_secrets(crash.message)) for crash in analysis.excused_crashes
    ]
    analysis.lowered = [replace(each, lines=list(map(mask_secrets, each.lines))) for each in analysis.lowered]
    if not masked_data_files or analysis.outcome == Outcome.PASS:
        return []
    caveat = f"a secret was overwritten after the analysis, so checksums may fail in {', '.join(masked_data_files)}"
    analysis.caveats.append(caveat)
    return [caveat]


def mask_run_log(log: RunLog) -> RunLog:
    """Returns a copy to store."""
    node_logs = log.nodes.logs and replace(log.nodes.logs, last_errors=mask_secrets_in_data(log.nodes.logs.last_errors))
    exits = list(map(_mask_exit, log.nodes.recorded_exits))
    return replace(
        log,
        findings=list(map(_mask_finding, log.findings)),
        nodes=replace(
            log.nodes,
            recorded_exits=exits,
            logs=node_logs,
            startup_failure=log.nodes.startup_failure and mask_secrets(log.nodes.startup_failure),
        ),
    )


def _mask_exit(recorded: RecordedExit) -> RecordedExit:
    fields = mask_exit_details(recorded.event.fields)
    if "output" in recorded.event.fields:
        fields["output"] = mask_secrets_in_data(recorded.event.fields["output"])
    return replace(recorded, event=replace(recorded.event, fields=fields))


def _mask_finding(finding: Finding) -> Finding:
    if finding.check not in CHECKS_WITH_MULTILINE_EVIDENCE:
        return finding
    headline, *facts = finding.lines
    return replace(finding, evidence="\n".join([headline, *map(mask_secrets, facts)]))
