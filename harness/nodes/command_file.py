"""Keeps the command line of a node's latest start in its folder, for bug reports."""

from __future__ import annotations

import functools
import shlex
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path

from splitbrain.harness.util.secrets.detection import find_secrets
from splitbrain.harness.util.secrets.masking import mask_secrets_in_data

COMMAND_FILE = "command.txt"


def write_command(node_folder: Path, command: Sequence[str]) -> None:
    """Also masks what looks like a secret, since an adapter or a Compose file may have one that is no setting."""
    folder, short_folder = f"{node_folder}/", f"nodes/{node_folder.name}/"
    words = [word.replace(folder, short_folder) for word in mask_secrets_in_data(list(command))]
    words = [_mask_argument(previous, word) for previous, word in pairwise(("", *words))]
    with suppress(OSError):  # The node's start reports a full disk.
        (node_folder / COMMAND_FILE).write_text(f"{shlex.join(words)}\n", encoding="utf-8", errors="replace")


@functools.lru_cache(maxsize=1024)  # A run starts its nodes dozens of times, with the same arguments.
def _mask_argument(previous: str, word: str) -> str:
    if word.startswith("-") and "=" in word:
        option, _, value = word.partition("=")
        return f"{option}={_mask_argument(option, value)}"
    option = previous if previous.startswith("-") and "=" not in previous else ""
    spans = find_secrets(option.lstrip("-"), word)
    if not spans and find_secrets("command", f"{option} {word}"):
        return "***"
    for start, end in sorted(spans, reverse=True):
        word = f"{word[:start]}***{word[end:]}"
    return word


def read_command(node_folder: Path) -> str | None:
    """Simulated and external nodes have none, nor do those of earlier releases."""
    try:
        return (node_folder / COMMAND_FILE).read_text(encoding="utf-8", errors="replace").strip()
    except OSError:
        return None
