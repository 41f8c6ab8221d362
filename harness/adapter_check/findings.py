"""The findings of the adapter check: which method is wrong, what is wrong with it, and how to fix it.

Some symptoms, such as a stale read, can come from a bug in the adapter or from a bug in the store. Such a finding is
only a warning that names both explanations, and the test of the store still goes ahead. The adapter is declared wrong
only if no behaviour of the store can explain the finding.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from splitbrain.harness.adapters.loader import AdapterCapabilities


class AdapterFinding(msgspec.Struct, frozen=True):
    """One problem with an adapter.

    `splitbrain try --json` prints these fields as they are, so a field without a value is "" rather than None.
    """

    method: str
    location: str = msgspec.field(name="place")
    """The method's file and line, such as "etcd.py:31", or "" if the adapter does not define the method itself."""
    problem: str = msgspec.field(name="says")
    """The description of the problem, worded to follow the method's name, as in "gets no response".

    If `method` is "", this is the whole message.
    """
    advice: str
    store_explanation: str = msgspec.field(default="", name="store")
    """The bug in the store that would also explain the finding, or "" if only the adapter can be the cause."""

    @property
    def is_warning(self) -> bool:
        """Whether the adapter may be correct, because a bug in the store would also explain the finding."""
        return bool(self.store_explanation)

    def supersedes(self, earlier: AdapterFinding | None) -> bool:
        """Returns whether this finding replaces `earlier`, the previous finding about the same adapter method.

        An error replaces a warning. The result is also True if `earlier` is None.
        """
        return earlier is None or (earlier.is_warning and not self.is_warning)

    @property
    def message(self) -> str:
        """The problem and the advice for fixing it, formatted as one message for the user."""
        if not self.method:
            return self.problem
        subject = f"{self.method}()"
        if self.location:
            subject += f" ({self.location})"
        advice = self.advice
        if self.is_warning:
            advice = f"Either {self.store_explanation}, or the adapter is wrong. If it is the adapter: {advice}"
        return f"{subject} {self.problem}. {advice}"


class FindingCollector:
    """Collects the results of the checks on one cluster.

    Only the first finding about a method is kept, because later ones are usually consequences of the first.
    """

    def __init__(self, capabilities: AdapterCapabilities) -> None:
        self._method_locations = capabilities.method_locations
        self.findings: list[AdapterFinding] = []
        self.notes: list[str] = []  # Notes are observations that are worth knowing, but are not mistakes.
        # This is the time that the cluster took to replace a killed leader, or None if no failover was measured.
        self.failover_seconds: float | None = None

    def add_finding(self, method: str, problem: str, advice: str, store_explanation: str | None = None) -> None:
        """Records that an adapter method has misbehaved.

        If a bug in the store could cause the same symptom, describe that bug in `store_explanation`. The finding is
        then only a warning, because the adapter may be correct.
        """
        method = method.replace("-", "_")
        if not self.has_finding_for(method):
            location = self._method_locations.get(method, "")
            self.findings.append(AdapterFinding(method, location, problem, advice, store_explanation or ""))

    def has_finding_for(self, *methods: str) -> bool:
        """Returns whether a problem has been recorded for any of these adapter methods."""
        names = {method.replace("-", "_") for method in methods}
        return any(finding.method in names for finding in self.findings)

    def pairs_without_findings(self, method_pairs: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
        return [pair for pair in method_pairs if not self.has_finding_for(*pair)]
