"""Runs pytest with Splitbrain's plugin in a child process, as a user's project would."""

import os
import subprocess
import sys
from pathlib import Path

from tests.support.source_tree import ROOT

# If a test in the child hangs, the child prints the stacks of its threads before the calling test times out.
STACK_DUMP_AFTER_SECONDS = 400


def run_pytest_with_plugin(folder: Path, *arguments: str) -> str:
    """Runs pytest in `folder`, and returns its standard output. Its standard error goes to the calling test."""
    command = [sys.executable, "-P", "-m", "pytest", "-q", "-p", "splitbrain.pytest_plugin", "-p", "no:cacheprovider"]
    command += ["-o", f"faulthandler_timeout={STACK_DUMP_AFTER_SECONDS}"]
    # With the default temporary folder, the child would delete the files of earlier test runs on this machine before
    # it exits. That can take minutes.
    command += [f"--basetemp={folder / '.tmp'}"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "packaging")}
    return subprocess.run(
        [*command, *arguments], cwd=folder, env=environment, stdout=subprocess.PIPE, text=True, check=False
    ).stdout
