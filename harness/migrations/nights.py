"""Converts the files of the nights and comparisons of releases up to 1.4."""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.diagnosis.conditions import omit_secret_settings
from splitbrain.harness.diagnosis.findings import Alias, Finding
from splitbrain.harness.diagnosis.signatures import parse_signature, select_failures
from splitbrain.harness.migrations.findings import parse_legacy_failure_messages, upgrade_findings
from splitbrain.harness.migrations.namings import Naming, upgrade_names
from splitbrain.harness.migrations.plans import upgrade_plan
from splitbrain.harness.migrations.runs import add_search_caveats
from splitbrain.harness.migrations.signatures import migrate_legacy_failure_signature, migrate_legacy_failure_signatures
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.util.build_blame import BuildBlame, BuildStage
from splitbrain.harness.util.secrets.references import hide_secrets_in_options

OUTCOME_IN_MARKDOWN = re.compile(rf"# Campaign .*: ({'|'.join(Outcome)})\n\n(.*)\n")
RENAMED_ROWS = {"without an answered write after a killed leader, median": "failover time, median"}
MAKE_FAILED = "cannot be built"
STAGES = {MAKE_FAILED: BuildStage.MAKE, "could not be built": BuildStage.IMAGE, "does not start": BuildStage.START}
ROW_OUTCOME, ROW_REASONS, ROW_SIGNATURES = 1, 5, 7  # positions in the array of one seed's result


def upgrade_campaign_metadata(metadata: dict[str, Any]) -> dict[str, Any]:
    return metadata | {"cells": [cell | {"plan": upgrade_plan(cell["plan"])} for cell in metadata["cells"]]}


def upgrade_job_result(
    job: dict[str, Any], format_failures: Callable[[Mapping[str, Finding]], dict[str, str]]
) -> dict[str, Any]:
    """Takes a line of a journal. Releases up to 0.2 described each failure only by a message."""
    record = add_search_caveats(upgrade_names(job["record"]))
    if record["outcome"] != Outcome.PASS:
        record["findings"] = upgrade_findings(record)
        record["findings"] = _add_build_blame(record["findings"], record["reasons"])
    for row in job["rows"]:
        if row[ROW_OUTCOME] == Outcome.VIOLATION and not any(row[ROW_SIGNATURES : ROW_SIGNATURES + 1]):
            findings = parse_legacy_failure_messages(row[ROW_REASONS], Outcome.VIOLATION)
            reasons = format_failures(select_failures(findings))
            row[ROW_REASONS] = list(dict.fromkeys([*reasons.values(), *row[ROW_REASONS]]))
            row += [""] * (ROW_SIGNATURES + 1 - len(row))
            row[ROW_SIGNATURES] = list(reasons)
    return job | {"record": record}


def upgrade_summary(summary: dict[str, Any]) -> dict[str, Any]:
    """Takes a findings.json."""
    upgraded = upgrade_names(summary)
    groups = [_upgrade_group(group) | _read_wording(group) for group in upgraded.get("groups", ())]
    combinations = list(map(_add_hampered, upgraded.get("combinations", ())))
    broken = [each | {"compiles": MAKE_FAILED not in each["error"]} for each in upgraded.get("broken_builds", ())]
    return {**upgraded, "groups": groups, "combinations": combinations, "broken_builds": broken}


def upgrade_comparison(comparison: dict[str, Any]) -> dict[str, Any]:
    rows = [row | {"name": RENAMED_ROWS.get(row["name"], row["name"])} for row in comparison["rows"]]
    return comparison | {"rows": rows, "runs": upgrade_names(comparison["runs"])}


def read_markdown_verdict(folder: Path) -> tuple[Outcome | None, str]:
    """Until release 1.2, only summary.md had a night's outcome and headline."""
    try:
        match = OUTCOME_IN_MARKDOWN.match((folder / "summary.md").read_text(encoding="utf-8", errors="replace"))
    except OSError:
        return None, ""
    return (Outcome(match[1]), match[2]) if match else (None, "")


def _add_build_blame(findings: Sequence[Any], reasons: Sequence[str]) -> list[Finding]:
    """Only the message said that a build was at fault."""
    stage = next((stage for words, stage in STAGES.items() if words in "".join(reasons[:1])), None)
    converted = msgspec.convert(msgspec.to_builtins(findings), list[Finding])
    return [msgspec.structs.replace(each, build_blame=BuildBlame(stage) if stage else None) for each in converted]


def _upgrade_group(stored: dict[str, Any]) -> dict[str, Any]:
    signature, *others = migrate_legacy_failure_signatures([stored["signature"], *stored.get("also", ())])
    shown = [(build, migrate_legacy_failure_signature(name)) for build, name in stored.get("shown", ())]
    pairs = shown or list(itertools.product(stored["builds"], [signature, *others]))
    sightings = map(_upgrade_sighting, stored.get("sightings") or _infer_sightings(pairs))
    if len(combinations := stored.get("combinations", ())) == 1:
        stored = stored | {"example_combination": combinations[0]}
    return stored | {"signature": signature, "also": others, "shown": shown, "sightings": list(sightings)}


def _read_wording(group: dict[str, Any]) -> dict[str, Any]:
    """Returns the facts that only the group's texts had."""
    command, evidence, cause = group.get("command", ""), group.get("evidence", []), group.get("cause", "")
    stated = [line for line in evidence if ("".join(line.rpartition(": ")[:2]) or line) in cause]
    return {
        "is_replay": " replay " in command,
        "is_simulated": " --cluster sim" in command,
        "stated_evidence": stated,
        "kept_needs": group.get("needs", {}) if group.get("kept_cause") and stated == evidence else {},
    }


def _add_hampered(runs: dict[str, Any]) -> dict[str, Any]:
    """Release 1.3 did not record what chaos on real nodes avoided. So no such run shows that a failure is gone."""
    if runs.get("hampered") is not None:
        return runs
    is_steered = "chaos" in runs["combination"] and " on sim" not in runs["combination"]
    every_run = {"signatures": [], "avoided": {}, "is_cut_short": True, "count": runs["judged"]}
    return runs | {"hampered": [every_run] if is_steered else []}


def _infer_sightings(signatures_by_build: list[tuple[str, str]]) -> Iterator[dict[str, Any]]:
    """Releases up to 1.0 stored the fixed settings only in the build's name, and at first not which build had what."""
    for build, signature in signatures_by_build:
        settings = omit_secret_settings(hide_secrets_in_options(re.split(r" (?=[^\s=]+=)", build)[1:]))
        yield {
            "target": {"name": build, "prefix": parse_signature(signature).store, "settings": settings},
            "failure": {"signature": signature, "conditions": {"settings": settings}},
            "is_observed": False,
        }


def _upgrade_sighting(sighting: dict[str, Any]) -> dict[str, Any]:
    failure = sighting["failure"]
    aliases = msgspec.convert(failure.get("aliases", []), list[Alias])
    mark_format = _choose_mark_format(failure, {alias.naming for alias in aliases})
    if name := sighting.get("earlier_name"):
        aliases.append(Alias(int(Naming.PREFIXES), sighting["target"].get("prefix", "") + name, varies=True))
    return sighting | {"failure": failure | {"aliases": aliases}, "mark_format": int(mark_format)}


def _choose_mark_format(failure: dict[str, Any], alias_namings: set[int]) -> Naming:
    """A stored night can be marked after an upgrade. A crash has no alias by the rules that have named it."""
    if Naming.CRASH_SITES in alias_namings and not failure.get("is_unexplained"):
        return Naming.OWN_FRAMES
    is_crash = parse_signature(failure["signature"]).rule in {Check.EXIT, Check.LOG, Check.ASSERTION}
    is_named_by_message = is_crash and Naming.MESSAGES not in alias_namings and not failure.get("is_unexplained")
    return Naming.MESSAGES if is_named_by_message else Naming.CRASH_SITES
