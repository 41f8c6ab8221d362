"""Tells which `[[matrix]]` tables the `keep` of releases up to 1.2 has written. They have no `schedule_version`."""

from __future__ import annotations

import re
from pathlib import Path

from splitbrain.harness.util.text_files import read_user_text

MATRIX_HEADER = re.compile(r"(?m)^\s*\[\[\s*matrix\s*\]\](.*)")


def was_added_by_keep(seeds: tuple[int, ...], file: Path, index: int) -> bool:
    """`keep` writes one seed, and the failure's signature as a comment. `index` counts the tables of the file."""
    headers = MATRIX_HEADER.findall(read_user_text(file)) if len(seeds) == 1 and file.is_file() else []
    return index < len(headers) and headers[index].startswith(" # ")
