"""Notices signs that a node has done something unusual to its files.

A *rare effect* is a torn record, or a rename, truncation or log line about storage that only one process has shown
since the last episode, and few in the whole run. Each start of a node is another process. This only guides the search,
and is no evidence of a bug.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from splitbrain.harness.cluster import RareEffect
from splitbrain.harness.disk.disk_fault_interface import Disks
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.nodes.error_lines import NETWORK_ERROR
from splitbrain.harness.nodes.output import OutputSpan
from splitbrain.harness.util.errors import HostError

STORAGE_WORDS = re.compile(
    r"snap|checkpoint|compact|trunc|torn|corrupt|repair|recover|discard|roll\w* ?back|clear|resync|conflict"
)
WORD = re.compile(r"\b[a-z]{3,}\b")
MAX_SIGHTINGS = 4
WORDS_PER_LINE = 10  # Later ones are mostly details.
MAX_READ_BYTES = 1 << 16  # The load waits meanwhile.


class RareEffectDetector:
    def __init__(self, nodes: Mapping[str, ClusterNode], disks: Disks | None) -> None:
        self._nodes, self._disks = nodes, disks
        self._counts: Counter[str] = Counter()
        self._read_offsets: Counter[Path] = Counter()

    def take_effects(self) -> list[tuple[str, RareEffect]]:
        """Returns the rare effects since the last call, each with its node, if that is serving."""
        effects, candidates = [], []
        counts: Counter[str] = Counter()
        for name, node in self._nodes.items():
            for span in node.output.list_spans():
                lines = set(self._read_new_lines(span))
                counts.update(lines)
                if node.output.is_current(span):
                    candidates += [(name, RareEffect.LOG_LINE, line) for line in lines]
            if self._disks is None:
                continue
            with suppress(HostError):  # This machine cannot intercept file calls.
                activity = self._disks.take_activity(name)
                counts.update([*activity.calls, *activity.earlier_calls])
                candidates += [(name, RareEffect.FILE_CALL, call) for call in activity.calls]
                if activity.was_torn:
                    effects.append((name, RareEffect.TORN_RECORD))
        self._counts += counts
        rare_signs = {sign for sign, count in counts.items() if count == 1 and self._counts[sign] <= MAX_SIGHTINGS}
        effects += [(name, effect) for name, effect, sign in candidates if sign in rare_signs]
        return [(name, effect) for name, effect in dict.fromkeys(effects) if self._nodes[name].is_serving]

    def count_syncs(self, node: str) -> int:
        with suppress(HostError):
            return self._disks.sync_counts(node).requested if self._disks else 0
        return 0

    def _read_new_lines(self, span: OutputSpan) -> Iterator[str]:
        start = max(span.start, self._read_offsets[span.path], span.end - MAX_READ_BYTES)
        if start >= span.end:
            return
        self._read_offsets[span.path] = span.end
        with span.path.open("rb") as file:
            file.seek(start)
            lines = file.read(span.end - start).decode(errors="replace").splitlines()
        for line in lines:
            if STORAGE_WORDS.search(line.lower()) and not NETWORK_ERROR.search(line):
                yield " ".join(WORD.findall(line.lower())[:WORDS_PER_LINE])
