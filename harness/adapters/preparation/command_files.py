"""Finds the files in a node's start command, so that the harness can tell when the store's programs change."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from splitbrain.harness.adapters.clients.process import ClientStart, parse_node_address_into_location
from splitbrain.harness.adapters.clients.process_pool import ClientProcess
from splitbrain.harness.adapters.loader import AdapterCapabilities, AdapterChoice, AdapterError
from splitbrain.harness.process.ledger import temp_folder_prefix
from splitbrain.harness.topology import generate_node_names

NODE_COUNT = 3
COMMAND_TIMEOUT_SECONDS = 10.0


def find_files_in_start_commands(selected_adapter: AdapterChoice, capabilities: AdapterCapabilities) -> list[str]:
    """Returns the existing files that the nodes' start commands mention, such as the store's executable.

    The adapter is asked for the command of one node of each kind (role), without starting a cluster. If the adapter
    fails to return a command, that command is skipped.
    """
    topology = capabilities.describe_topology(generate_node_names(NODE_COUNT))
    with tempfile.TemporaryDirectory(prefix=temp_folder_prefix()) as folder:
        nodes = tuple(
            parse_node_address_into_location(topology, name, f"127.0.0.{number}", f"{folder}/{name}/data")
            for number, name in enumerate(topology.node_ids, start=1)
        )
        for node in nodes:
            Path(node.data).mkdir(parents=True)
        starts = [ClientStart(selected_adapter, nodes, role.nodes[0]) for role in topology.roles]
        words = [word for start in starts for word in _fetch_command(start)]
    # Split each argument, because paths may be embedded in a shell command, a Java class path or `--option=PATH`.
    tokens = {token for word in words for token in (word, *re.split(r"[\s:=,'\"]+", word)) if token}
    paths = {shutil.which(token) or token for token in tokens if folder not in token}
    return sorted(path for path in paths if Path(path).is_file())


def _fetch_command(start: ClientStart) -> list[str]:
    client_process = ClientProcess(start, _spawn_python, (), lambda _state: None, lambda _error: None)
    try:
        client_process.await_started()
        return list(client_process.call_adapter("command", (), COMMAND_TIMEOUT_SECONDS))
    except AdapterError:
        return []
    finally:
        client_process.close()
        client_process.process.wait(COMMAND_TIMEOUT_SECONDS)


def _spawn_python(_node: str, arguments: Sequence[str], fds: tuple[int, int]) -> subprocess.Popen[bytes]:
    stdin, stdout = fds
    return subprocess.Popen([sys.executable, *arguments], stdin=stdin, stdout=stdout, stderr=subprocess.DEVNULL)
