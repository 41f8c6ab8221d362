"""Reads the scenario file of any release."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.migrations.scenarios import upgrade_scenario
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.text_files import decode_user_json


def decode_scenario(text: bytes | str, base: Path = Path(), problem: str = "this is not a valid scenario") -> Scenario:
    """Its paths are relative to `base`. Raises `UsageError`, with the problem and the position of the error."""
    try:
        content = decode_user_json(text, dict[str, Any])
        if "version" not in content:
            text = msgspec.json.encode(upgrade_scenario(content, base))
        return msgspec.json.decode(text, type=Scenario)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise UsageError(f"{problem}: {error}") from error
