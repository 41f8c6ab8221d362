"""Gives findings the aliases that the plan asks for. It asks for none unless an old mark or scenario was loaded."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from splitbrain.harness.adapters.shipped import get_store_specific_checks
from splitbrain.harness.analysis.crash_signatures import name_crash
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Alias, Finding
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.migrations.crashes.names import list_exit_aliases, list_log_aliases, list_outage_aliases
from splitbrain.harness.nodes.crashes.log_scanner import LogError
from splitbrain.harness.nodes.crashes.record import Crash


def add_exit_aliases(
    plan: Plan, finding: Finding, crash: Crash, fields: Mapping[str, Any], make_finding: Callable[[Crash], Finding]
) -> Finding:
    """`fields` are those of the exit event, and `make_finding` has made the finding from the crash."""

    def sign(other: Crash) -> str:
        return compute_finding_signature(make_finding(other))

    checks = get_store_specific_checks(plan.system)
    return _add_aliases(plan, finding, lambda: list_exit_aliases(crash, finding.check, fields, checks, sign))


def add_log_aliases(plan: Plan, finding: Finding, error: LogError) -> Finding:
    def sign(crash: Crash) -> str:
        return compute_finding_signature(replace(finding, rule=name_crash(crash)))

    return _add_aliases(plan, finding, lambda: list_log_aliases(error, sign))


def add_outage_aliases(plan: Plan, finding: Finding, logged_errors: Sequence[str]) -> Finding:
    return _add_aliases(plan, finding, lambda: list_outage_aliases(finding, logged_errors))


def _add_aliases(plan: Plan, finding: Finding, list_aliases: Callable[[], Iterable[Alias]]) -> Finding:
    if not plan.alias_namings:
        return finding
    return replace(finding, aliases=tuple(alias for alias in list_aliases() if alias.naming in plan.alias_namings))
