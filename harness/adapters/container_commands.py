"""Lets an adapter run set-up commands in the containers of its nodes.

This module runs in the adapter's environment, so it uses only the standard library.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Sequence

from splitbrain.harness.adapters.api import Node

CONTAINER_PREFIX_VARIABLE = "SPLITBRAIN_CONTAINER_PREFIX"
MAX_OUTPUT_CHARACTERS = 500


def run_in_container(node: Node, command: Sequence[object], *, stdin: str = "") -> str:
    """Runs a command in a node's container, as `docker exec` does, and returns its standard output.

    Raises `OSError` if the command fails, and `subprocess.TimeoutExpired` if it takes longer than `node.seconds`.
    """
    if not hasattr(node, "name") or isinstance(command, str | bytes) or not command:
        raise TypeError('expected one node and a list of words, as in run_in_container(nodes["db"][0], ["ls", "/"])')
    prefix = os.environ.get(CONTAINER_PREFIX_VARIABLE)
    if not prefix:
        raise OSError(f"{node.name} has no container: run_in_container() needs `compose` or --cluster docker")
    program = shutil.which("docker") or shutil.which("podman")
    if program is None:
        raise OSError("run_in_container() needs the program docker or podman: install one")
    process = subprocess.run(
        [program, "exec", "--interactive", prefix + node.name, *map(str, command)],
        input=stdin,
        capture_output=True,
        encoding="utf-8",
        errors="replace",
        timeout=node.seconds,
        check=False,
    )
    if process.returncode != 0:
        output = " ".join(f"{process.stdout} {process.stderr}".split())[-MAX_OUTPUT_CHARACTERS:]
        raise OSError(f"{command[0]} exited with {process.returncode} in {node.name}: {output or 'it wrote nothing'}")
    return process.stdout
