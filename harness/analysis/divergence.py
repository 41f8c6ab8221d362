"""Keeps a name importable while its user moves to `diagnosis/`."""

from splitbrain.harness.diagnosis.anomalies import AMBIGUOUS_REVISIONS
from splitbrain.harness.diagnosis.findings import Finding


def is_ambiguous_revision(finding: Finding) -> bool:
    return finding.rule in AMBIGUOUS_REVISIONS and not finding.part
