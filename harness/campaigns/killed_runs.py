"""Does to the nodes' files of a killed run what the run would have done at its end."""

from __future__ import annotations

import contextlib
import time
from pathlib import Path

from splitbrain.harness.clusters.output_masking import mask_folder
from splitbrain.harness.run_pruning import has_excess_files, prune_node_files


def limit_node_files(run: Path) -> int:
    """Returns the number of bytes removed. A run that has limited its files itself stays as it is."""
    with contextlib.suppress(OSError):
        if has_excess_files(run):
            mask_folder(run)  # Pruning could cut a secret in two.
            return prune_node_files(run, time.time)
    return 0
