"""Records the exits that the loop has not seen, because it had ended or had never begun."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import msgspec

from splitbrain.harness.analysis.review.node_exits import NodeExits
from splitbrain.harness.cluster import NodeEvent
from splitbrain.harness.nodes.output import mask_exit_details
from splitbrain.harness.record.run_log import RunLog


def record_late_exits(log: RunLog, folder: Path | None, events: Iterable[NodeEvent]) -> None:
    """Skips the events that the log has already. Also adds the others to the timeline in `folder`, if there is one."""
    count = len(log.nodes.recorded_exits)
    seen = {(each.event.node, each.event.kind, each.event.at) for each in log.nodes.recorded_exits}
    for event in events:
        if (event.node, event.kind, event.at) not in seen:
            log.record_exit(event, event.at - log.times.start_ns)
    if folder is None or len(log.nodes.recorded_exits) == count:
        return
    # The verdict does not depend on the timeline, and the disk may be full.
    with suppress(OSError), (folder / "cluster.jsonl").open("ab") as file:
        for each in list(NodeExits(log))[count:]:
            file.write(msgspec.json.encode(mask_exit_details(each.timeline_line), enc_hook=str) + b"\n")
