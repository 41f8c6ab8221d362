"""Converts the run.json of releases up to 1.4, and the files beside it.

All of those releases wrote the version 1, so here the keys of a file have to tell them apart.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import msgspec

from splitbrain.harness.adapters.build_identity import BuildIdentity, identify_build
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.migrations.findings import parse_legacy_failure_messages, upgrade_findings
from splitbrain.harness.migrations.plans import upgrade_plan


def upgrade_run_json(content: dict[str, Any]) -> dict[str, Any]:
    """A value of a wrong type stays as it is, for the loader to reject."""
    run = {"version": 1} | {key: value for key, value in content.items() if value is not None}
    upgraded: dict[str, Any] = {"plan": upgrade_plan(run.get("plan", {}))}
    if isinstance(run.get("build"), str):
        upgraded["build"] = {"name": run["build"]}
    if not run.get("build_identity"):
        upgraded["build_identity"] = msgspec.to_builtins(_identify_build(run))
    with suppress(msgspec.ValidationError):
        upgraded["findings"] = msgspec.to_builtins(upgrade_findings(run))
    upgraded["is_unexamined"] = bool(_get_table(run, "plan").get("stop_at_violation")) and "examination" not in run
    return run | upgraded


def upgrade_cluster_event(event: dict[str, Any]) -> dict[str, Any]:
    """The name of a broken invariant and its evidence were one sentence."""
    if event.get("kind") != EventKind.INVARIANT_BROKEN or "evidence" in event or not event.get("sentence"):
        return event
    (finding,) = parse_legacy_failure_messages([f"safety: {event['sentence']}"])
    return {**event, "rule": finding.rule, "evidence": finding.evidence}


def _identify_build(run: dict[str, Any]) -> BuildIdentity:
    """Releases up to 1.2 stored only the parts."""
    plan, facts, system = (_get_table(run, key) for key in ("plan", "build", "system"))
    build, version = str(plan.get("build", "")), str(system.get("version") or "")
    # They also named the empty image in which the host's own programs run, so only a chosen image is the store's.
    image = str(system.get("image") or "") if build.startswith("image:") else ""
    return identify_build(build, facts, image, version)


def _get_table(run: dict[str, Any], key: str) -> dict[str, Any]:
    return value if isinstance(value := run.get(key), dict) else {}
