"""Reports the nodes whose files a fault has corrupted. The store is not blamed if such a node stops working.

For the rest of the run, the node may exit or stop serving, and its copy of the data is not trusted. There is no time
limit, because a store may read the damaged part long after the fault.

Repairing the file does not make the node trustworthy again. By then, the store may have copied the wrong value
elsewhere, or truncated a log that it could not read.

Wrong responses to clients, and failures of other nodes, still count as violations.
"""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.cluster import FaultProgress
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.faults.storage.records import DamageEvidence
from splitbrain.harness.faults.storage.rot import BIT_ROT
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.file_damage import describe_file_damage

CORRUPTION_EXCUSE = "one of its files had been damaged, and a correct store may refuse to serve from damaged data"
LOST_WRITE_CAVEAT = (
    "such damage can look like an unfinished write, so the other nodes had to acknowledge a newer update first\n"
    "that protects every update if they share one log; with shards or several logs, a correct store may lose some"
)
MISLEADING_NODE_CAVEAT = "if a damaged node has diverged, correct responses from healthy nodes can look wrong"
MAX_LISTED_DAMAGE = 8


def make_note_about_file_damage(steps: Sequence[FaultProgress]) -> Finding:
    """Returns a note that lists the files that faults have corrupted, to be shown next to a violation."""
    lines = ["files were damaged; a store may stop then, but must not serve wrong data or harm the healthy copies"]
    lines += map(describe_file_damage, steps[:MAX_LISTED_DAMAGE])
    if len(steps) > MAX_LISTED_DAMAGE:
        lines.append(f"faults.jsonl lists {len(steps) - MAX_LISTED_DAMAGE} more")
    lines.append(MISLEADING_NODE_CAVEAT)
    if any(DamageEvidence.from_step(step).resembles_lost_write for step in steps):
        lines.append(LOST_WRITE_CAVEAT)
    return Finding(Outcome.INCONCLUSIVE, Check.CONTROL, subject=BIT_ROT.name, evidence="\n".join(lines))


def make_finding_for_corrupted_node(node: str, evidence_lines: Sequence[str], at_ns: int | None = None) -> Finding:
    """Returns an "inconclusive" finding for a node that failed after a fault had corrupted its disk."""
    evidence = "\n".join([*evidence_lines, CORRUPTION_EXCUSE])
    return Finding(Outcome.INCONCLUSIVE, Check.UNRESPONSIVE_NODE, node=node, evidence=evidence, at_ns=at_ns)
