"""The files of a store's own that an adapter starts nodes with: a campaign must not mix what two versions of them did."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from splitbrain.harness.adapters.client_daemon import ClientStart, NodeLocation
from splitbrain.harness.adapters.client_pool import ClientProcess
from splitbrain.harness.adapters.loader import AdapterChoice, AdapterError
from splitbrain.harness.process.orphans import temp_folder_prefix

NODES = 3
COMMAND_SECONDS = 10.0


def find_node_programs(chosen: AdapterChoice, port: int) -> list[str]:
    """The files that the command line of a node names; none if the adapter cannot say it without a cluster."""

    def begin(_node: str, words: Sequence[str], pipes: tuple[int, int]) -> subprocess.Popen[bytes]:
        return subprocess.Popen([sys.executable, *words], stdin=pipes[0], stdout=pipes[1], stderr=subprocess.DEVNULL)

    with tempfile.TemporaryDirectory(prefix=temp_folder_prefix()) as folder:
        places = tuple(NodeLocation(f"n{n}", f"127.0.0.{n}", port, f"{folder}/n{n}/data") for n in range(1, NODES + 1))
        for place in places:
            Path(place.data).mkdir(parents=True)
        asked = ClientProcess(ClientStart(chosen, places, "n1"), begin, (), lambda _: None, lambda _: None)
        try:
            asked.started()
            command = asked.ask("command", (), COMMAND_SECONDS)
        except AdapterError:
            return []
        finally:
            asked.close()
            asked.process.wait(COMMAND_SECONDS)
    pieces = {piece for word in command for piece in (word, *re.split(r"[\s:=,'\"]+", word)) if piece}
    found = {shutil.which(piece) or piece for piece in pieces if folder not in piece}
    return sorted(path for path in found if Path(path).is_file())
