"""Processes that read the history of a run while it is written, and end when they have proved a violation.

Each workload has its own process, so that a search never delays the run loop. What they prove only ends the run early; the
verdict is that of the check of the whole history afterwards.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from splitbrain.workloads.catalog import WORKLOADS

_PROVED = 1
_FOR_EVER = "1e9"


def _options(of_model: Mapping[str, Any]) -> list[str]:
    """The options of a model, as the checker's command line takes them."""
    words = []
    for name, value in of_model.items():
        words += ["--init", json.dumps(value)] if name == "init" else [f"--{name.replace('_', '-')}"]
    return words


class StreamingChecks:
    """One process for each workload; none of them outlives this one."""

    def __init__(self, history: Path, workloads: Iterable[str]) -> None:
        # They must not take time from the nodes and clients of the run.
        modestly = ["nice", "-n", "10"] if shutil.which("nice") else []
        self._processes = {
            name: subprocess.Popen(
                [
                    *(
                        *modestly,
                        sys.executable,
                        "-P",
                        "-m",
                        "splitbrain.checker",
                        str(history),
                        "--follow",
                        "--idle",
                        _FOR_EVER,
                    ),
                    *("--parent", str(os.getpid()), "--workload", name, "--model", WORKLOADS[name].model),
                    *_options(WORKLOADS[name].options),
                ],
                env={**os.environ, "OPENBLAS_NUM_THREADS": "1"},  # numpy's threads would spin, and get no work
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,  # Ctrl-C is for the run alone
            )
            for name in workloads
        }

    def proved(self) -> bool:
        """Whether one of them has proved a violation."""
        return any(process.poll() == _PROVED for process in self._processes.values())

    def ended(self) -> list[str]:
        """The workloads whose onlooker is gone without having proved anything."""
        return [name for name, process in self._processes.items() if process.poll() not in {None, _PROVED}]

    def close(self) -> list[str]:
        """Ends them all; the workloads whose onlooker was gone before."""
        lost = self.ended()
        for process in self._processes.values():
            process.kill()
            process.wait()
        return lost
