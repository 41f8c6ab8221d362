"""Keeps the command line of a node's latest start in its folder, for bug reports."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path

from splitbrain.harness.util.secrets.detection import find_secrets
from splitbrain.harness.util.secrets.masking import mask_secrets

COMMAND_FILE = "command.txt"


def write_command(node_folder: Path, command: Sequence[str]) -> None:
    """Also masks what looks like a secret, since an adapter or a Compose file may have one that is no setting."""
    words = []
    for previous, word in pairwise(("", *command)):
        text = mask_secrets(word).replace(f"{node_folder}/", f"nodes/{node_folder.name}/")
        for start, end in sorted(
            find_secrets(previous.lstrip("-") if previous.startswith("-") and "=" not in previous else "", text),
            reverse=True,
        ):
            text = f"{text[:start]}***{text[end:]}"
        words.append(text)
    with suppress(OSError):  # The node's start reports a full disk.
        (node_folder / COMMAND_FILE).write_text(f"{shlex.join(words)}\n", encoding="utf-8", errors="replace")


def read_command(node_folder: Path) -> str | None:
    """Simulated and external nodes have none, nor do those of earlier releases."""
    try:
        return (node_folder / COMMAND_FILE).read_text(encoding="utf-8", errors="replace").strip()
    except OSError:
        return None
