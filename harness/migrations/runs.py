"""Converts the run.json of releases up to 1.4, and the files beside it.

All of those releases wrote the version 1, so here the keys of a file have to tell them apart.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import pairwise
from typing import Any

import msgspec

from splitbrain.harness.adapters.build_identity import BuildIdentity, identify_build
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import identify_primary
from splitbrain.harness.event_kinds import EXIT_EVENTS, EventKind
from splitbrain.harness.migrations.findings import parse_legacy_failure_messages, upgrade_findings
from splitbrain.harness.migrations.namings import Naming, list_needed_namings, upgrade_names
from splitbrain.harness.migrations.plans import upgrade_plan
from splitbrain.harness.nodes.crashes.exit_reader import read_crash
from splitbrain.harness.record.subjects import CpuWait

OMITTED_BY_SEARCH = "left out by the search in this run"
MASKING_CAVEAT = "a secret was overwritten after the analysis"
NOT_GO = "it is not a Go program"


def upgrade_run_json(content: dict[str, Any]) -> dict[str, Any]:
    """A value of a wrong type stays as it is, for the loader to reject."""
    run = {"version": 1} | {key: value for key, value in content.items() if value is not None}
    run |= {key: upgrade_names(run[key]) for key in ("findings", "symptoms", "observation") if key in run}
    upgraded: dict[str, Any] = {"plan": upgrade_plan(run.get("plan", {}))}
    if isinstance(run.get("build"), str):
        upgraded["build"] = {"name": run["build"]}
    if not run.get("build_identity"):
        upgraded["build_identity"] = msgspec.to_builtins(_identify_build(run))
    with suppress(msgspec.ValidationError):
        findings = upgrade_findings(run)
        upgraded["findings"] = msgspec.to_builtins(findings)
        if isinstance(upgraded["plan"], dict) and (primary := identify_primary(findings)):
            has_own_frames = any(alias.naming == Naming.CRASH_SITES for alias in primary.aliases)
            upgraded["plan"]["alias_namings"] = list_needed_namings(primary.signature, has_own_frames=has_own_frames)
    upgraded["is_unexamined"] = bool(_get_table(run, "plan").get("stop_at_violation")) and "examination" not in run
    if isinstance(caveats := run.get("caveats"), list):
        upgraded["masking_caveats"] = [each for each in caveats if str(each).startswith(MASKING_CAVEAT)]
    return add_search_caveats(run | upgraded)


def upgrade_cluster_event(event: dict[str, Any]) -> dict[str, Any]:
    """An exit had only the line that its release chose. A broken invariant and its evidence were one sentence."""
    if event.get("kind") in EXIT_EVENTS and "crash" not in event and isinstance(cause := event.get("cause"), dict):
        output = [{"lines": [str(cause.get("message", ""))], "is_fresh": True}]
        return {**event, "crash": msgspec.to_builtins(read_crash({**event, "output": output}))}
    if event.get("kind") != EventKind.INVARIANT_BROKEN or "evidence" in event or not event.get("sentence"):
        return event
    (finding,) = parse_legacy_failure_messages([f"safety: {event['sentence']}"])
    return {**event, "rule": finding.rule, "evidence": finding.evidence}


def add_search_caveats(result: dict[str, Any]) -> dict[str, Any]:
    """Only their wording told these caveats from the others."""
    caveats = result.get("caveats")
    if not isinstance(caveats, list):
        return result
    return {"search_caveats": [each for each in caveats if OMITTED_BY_SEARCH in str(each)]} | result


def upgrade_experiment(experiment: dict[str, Any]) -> dict[str, Any]:
    """Only the whole sentence was stored."""
    needs = msgspec.convert(experiment.get("needs", {}), ConditionSet)
    starts = {f"needs {condition.describe()}{mark} ": condition for condition in needs for mark in ":,"}
    clauses = [
        {"text": text, "need": next((need for start, need in starts.items() if text.startswith(start)), None)}
        for text in experiment["sentence"].split("; ")
    ]
    return {**upgrade_names(experiment), "clauses": clauses}


def upgrade_run_log(log: dict[str, Any]) -> dict[str, Any]:
    """Release 1.3 has sampled the whole machine's load. It counts as a wait of the clients."""
    loads = msgspec.convert(log.get("loads", []), list[tuple[int, float]])
    waits = [CpuWait(start, end, {"": 1 - 1 / load}) for (start, _), (end, load) in pairwise(loads) if load > 1]
    reasons = log.get("unsupported_fault_types", {})
    inapplicable = [name for name, text in reasons.items() if all(each.endswith(NOT_GO) for each in text.split("; "))]
    return log | {
        "plan": upgrade_plan(log.get("plan")),
        "inapplicable_types": inapplicable,
        "cpu_waits": [*log.get("cpu_waits", ()), *waits],
    }


def _identify_build(run: dict[str, Any]) -> BuildIdentity:
    """Releases up to 1.2 stored only the parts."""
    plan, facts, system = (_get_table(run, key) for key in ("plan", "build", "system"))
    build, version = str(plan.get("build", "")), str(system.get("version") or "")
    # They also named the empty image in which the host's own programs run, so only a chosen image is the store's.
    image = str(system.get("image") or "") if build.startswith("image:") else ""
    return identify_build(build, facts, image, version)


def _get_table(run: dict[str, Any], key: str) -> dict[str, Any]:
    return value if isinstance(value := run.get(key), dict) else {}
