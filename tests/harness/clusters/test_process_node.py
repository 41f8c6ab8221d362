"""Tests the starter of processes on the host's network."""

from __future__ import annotations

import os
from pathlib import Path

from splitbrain.harness.clusters.process_node import ChildProcessStarter


def test_close_leaves_no_running_child_and_no_zombie(tmp_path: Path) -> None:
    starter = ChildProcessStarter()
    with open(os.devnull, "r+b") as devnull:
        child = starter.start("", ["sleep", "600"], os.environ, tmp_path, (devnull.fileno(),) * 3)
    starter.close()
    assert not Path(f"/proc/{child.pid}").exists()
    starter.close()
