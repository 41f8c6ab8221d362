"""Rewrites the paths of adapters and workloads in a scenario, so that its file works from another folder."""

from __future__ import annotations

import os
import re
from pathlib import Path

import msgspec

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario, encode_scenario

# Matches anything that looks like a file path in the name of an adapter or workload, such as "store.py" in
# "store.py:Class", or "node.py" in "maelstrom:python3 node.py".
POSSIBLE_PATH_PATTERN = re.compile(r"[^\s:,]*[./][^\s:,]*")


def rebase_file_paths(text: str, old_base: Path, new_base: Path) -> str:
    """Makes the file paths in `text` relative to `new_base` instead of `old_base`.

    `text` names an adapter or a workload, such as "store.py:Class". Only paths of existing files are changed.
    """
    if old_base.resolve() == new_base.resolve():
        return text

    def rebase_matched_path(match: re.Match[str]) -> str:
        file = old_base / match[0]
        if not file.is_file():
            return match[0]
        path = os.path.relpath(file, new_base)
        # A bare name such as "store" would not be recognized as a path later, so it becomes "./store".
        return path if POSSIBLE_PATH_PATTERN.fullmatch(path) else f"./{path}"

    return POSSIBLE_PATH_PATTERN.sub(rebase_matched_path, text)


def rebase_plan_paths(plan: Plan, old_base: Path, new_base: Path) -> Plan:
    """Returns the plan with the paths of its adapter and workload files relative to `new_base`."""
    return msgspec.structs.replace(
        plan,
        system=rebase_file_paths(plan.system, old_base, new_base),
        workload_files=tuple(rebase_file_paths(file, old_base, new_base) for file in plan.workload_files),
    )


def encode_portable_scenario(scenario: Scenario, folder: Path) -> bytes:
    """Encodes the scenario for a file in `folder`, with relative paths, so that the project can be moved or cloned."""
    defaults = Plan()
    plan = rebase_plan_paths(scenario.plan, Path(), folder)
    plan = msgspec.structs.replace(plan, out=defaults.out, name=defaults.name)
    return encode_scenario(msgspec.structs.replace(scenario, plan=plan))
