"""Converts the plans in the runs, scenarios and nights of releases up to 1.4."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from splitbrain.harness.config.spec import CHAOS

MOVED_ADAPTER = re.compile(r"(?<![^/])docs/findings/(d_engine|mongodb|mysql|nomad|vault)\.py(?=:|$)")


def upgrade_plan(plan: Any, base: Path = Path()) -> Any:
    """The plan's paths are relative to `base`. What is no plan stays as it is, for the loader to reject."""
    if not isinstance(plan, dict):
        return plan
    upgraded = dict(plan)
    if isinstance(system := plan.get("system"), str):
        upgraded["system"] = find_moved_adapter(system, base)
    if isinstance(faults := plan.get("faults"), list) and faults and CHAOS not in faults:
        upgraded.setdefault("schedule_version", 1)  # Releases up to 1.2 had no other.
    return upgraded


def find_moved_adapter(system: str, base: Path) -> str:
    """Five adapters have moved from docs/findings/ to examples/. A user's own file with such a path stays."""
    match = MOVED_ADAPTER.search(system)
    if match is None or (base / system[: match.end()]).exists():
        return system
    return MOVED_ADAPTER.sub(r"examples/\1/\1.py", system)
