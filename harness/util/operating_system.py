"""Explains what Splitbrain cannot do on operating systems other than Linux, and how to run it there in a container.

Entry points use this module before they import the rest of Splitbrain, most of which cannot be imported on Windows. So
it must import only modules that exist everywhere.
"""

from __future__ import annotations

import platform

DISPLAY_NAMES = {"Darwin": "macOS"}
CONTAINER_INSTRUCTIONS = """\
To run Splitbrain in a Linux container, start Docker, and type this in a clone of Splitbrain's repository:
  docker compose -f .devcontainer/compose.yaml up --build --wait
  docker compose -f .devcontainer/compose.yaml exec splitbrain bash
docs/mac-and-windows.md has the details."""


def explain_why_splitbrain_cannot_start() -> str | None:
    """Returns an error message if no part of Splitbrain can run on this operating system, and None otherwise."""
    if platform.system() != "Windows":
        return None
    return f"Splitbrain does not run directly on Windows.\n{CONTAINER_INSTRUCTIONS}"


def explain_why_real_clusters_cannot_run() -> str | None:
    """Returns an error message if this operating system cannot run real (non-simulated) clusters, or None if it can."""
    system = platform.system()
    if system == "Linux":
        return None
    return explain_why_splitbrain_cannot_start() or (
        f"clusters of processes and containers need Linux, and this is {DISPLAY_NAMES.get(system, system)}:"
        f" only the checker and --cluster sim work here.\n{CONTAINER_INSTRUCTIONS}"
    )
