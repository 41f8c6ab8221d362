"""Converts the scenarios of releases up to 1.4, which have no version."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from splitbrain.harness.migrations.namings import list_needed_namings
from splitbrain.harness.migrations.plans import upgrade_plan


def upgrade_scenario(content: dict[str, Any], base: Path) -> dict[str, Any]:
    """The paths of the scenario are relative to `base`."""
    scenario = dict(content)
    has_own_frames = bool(scenario.pop("signature_in_1_2", ""))  # Only a later release has stored that name.
    if isinstance(plan := scenario.get("plan"), dict):
        # Its faults are listed, and it leaves out what has the default value. So it needs no `schedule_version`.
        scenario["plan"] = plan | {key: value for key, value in upgrade_plan(plan, base).items() if key in plan}
        if scenario.get("signature") or scenario.get("failure"):
            signature = str(scenario.get("signature", ""))
            scenario["plan"]["alias_namings"] = list_needed_namings(signature, has_own_frames=has_own_frames)
    return scenario
