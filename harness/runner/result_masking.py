"""Masks the secrets that a finished analysis quotes from the nodes' output."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from splitbrain.harness.analysis.analyze import RunAnalysis
from splitbrain.harness.diagnosis.findings import CHECKS_WITH_MULTILINE_EVIDENCE, Finding
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.util.secrets.masking import mask_secrets


def mask_analysis(analysis: RunAnalysis, masked_data_files: Sequence[str]) -> None:
    """Also adds a caveat if masking has changed data files that the run keeps."""
    analysis.findings = list(map(_mask_finding, analysis.findings))
    analysis.symptoms = list(map(_mask_finding, analysis.symptoms))
    analysis.excused_crashes = [
        replace(crash, message=mask_secrets(crash.message)) for crash in analysis.excused_crashes
    ]
    if masked_data_files and analysis.outcome != Outcome.PASS:
        analysis.caveats.append(
            f"a secret was overwritten after the analysis, so checksums may fail in {', '.join(masked_data_files)}"
        )


def _mask_finding(finding: Finding) -> Finding:
    if finding.check not in CHECKS_WITH_MULTILINE_EVIDENCE:
        return finding
    headline, *facts = finding.lines
    return replace(finding, evidence="\n".join([headline, *map(mask_secrets, facts)]))
