"""Finds the files that a node's command line names, so that a campaign notices when the store's programs change."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from splitbrain.harness.adapters.client_process_main import ClientStart, NodeLocation
from splitbrain.harness.adapters.client_process_pool import ClientProcess
from splitbrain.harness.adapters.loader import AdapterChoice, AdapterError
from splitbrain.harness.process.clean_up_orphan_processes import temp_folder_prefix

NODE_COUNT = 3
COMMAND_TIMEOUT_SECONDS = 10.0


def find_files_in_start_command(choice: AdapterChoice, port: int) -> list[str]:
    """Asks the adapter for a node's command line, and returns the existing files that appear in it.

    No cluster is running at this point. Returns [] if the adapter's `command` method fails.
    """
    with tempfile.TemporaryDirectory(prefix=temp_folder_prefix()) as folder:
        nodes = tuple(
            NodeLocation(f"n{number}", f"127.0.0.{number}", port, f"{folder}/n{number}/data")
            for number in range(1, NODE_COUNT + 1)
        )
        for node in nodes:
            Path(node.data).mkdir(parents=True)
        start = ClientStart(choice, nodes, "n1")
        client_process = ClientProcess(start, _spawn_python, (), lambda _state: None, lambda _error: None)
        try:
            client_process.await_started()
            command = client_process.call_adapter("command", (), COMMAND_TIMEOUT_SECONDS)
        except AdapterError:
            return []
        finally:
            client_process.close()
            client_process.process.wait(COMMAND_TIMEOUT_SECONDS)
    # Split each argument, because paths may be embedded in a shell command, a Java class path or `--option=PATH`.
    tokens = {token for word in command for token in (word, *re.split(r"[\s:=,'\"]+", word)) if token}
    paths = {shutil.which(token) or token for token in tokens if folder not in token}
    return sorted(path for path in paths if Path(path).is_file())


def _spawn_python(_node: str, arguments: Sequence[str], fds: tuple[int, int]) -> subprocess.Popen[bytes]:
    stdin, stdout = fds
    return subprocess.Popen([sys.executable, *arguments], stdin=stdin, stdout=stdout, stderr=subprocess.DEVNULL)
