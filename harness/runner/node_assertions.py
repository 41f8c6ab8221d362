"""Records what the nodes' own assertions have shown (`harness/nodes/assertions/`)."""

from __future__ import annotations

from pathlib import Path

import msgspec

from splitbrain.harness.nodes.assertions.records import Assertion, PropertyState, merge_states, read_assertions
from splitbrain.harness.record.run_log import RunLog


def record_assertions(log: RunLog, run_folder: Path) -> None:
    """Follows the shutdown of the cluster, even if it never came up."""
    assertions: list[Assertion] = []
    try:
        assertions.extend(read_assertions(run_folder))  # What precedes an error still counts.
    except (OSError, msgspec.DecodeError) as error:
        log.add_infrastructure_error(f"the assertions of the nodes could not be read: {error}")
    log.nodes.broken_assertions = [each for each in assertions if each.state is PropertyState.BROKEN]
    # No run should reach an `unreachable`, so those are no part of the coverage.
    log.nodes.properties = merge_states({each.name: each.state} for each in assertions if not each.is_unreachable)
