"""Reads the files that users write: UTF-8, UTF-16 or UTF-32, with or without a byte order mark.

Windows PowerShell writes UTF-16, and some editors start UTF-8 with a byte order mark.
"""

from __future__ import annotations

import importlib.util
import json
import re
from pathlib import Path
from typing import TypeVar

import msgspec

from splitbrain.harness.util.errors import UsageError

T = TypeVar("T")
CONFLICT_MARKER = re.compile(r"(?m)^([<|>])\1{6}( |$)")


def read_user_text(path: Path, errors: str = "strict") -> str:
    """Returns a file's text with Unix line endings. Raises `OSError`, or `UsageError` for another encoding."""
    data = path.read_bytes()
    encoding = json.detect_encoding(data)  # This works for any text that starts with ASCII or a byte order mark.
    try:
        return data.decode(encoding, errors).replace("\r\n", "\n").replace("\r", "\n")
    except UnicodeDecodeError as error:
        line = error.object[: error.start].decode(encoding, "replace").count("\n") + 1
        raise UsageError(
            f"{path} is not text in {error.encoding.upper()}: line {line} has the byte"
            f" {error.object[error.start]:#04x}; save the file as UTF-8"
        ) from None


def read_user_toml(path: Path, schema: type[T]) -> T:
    """Raises like `read_user_text` and `msgspec.toml.decode`, and `UsageError` for a merge conflict."""
    text = read_user_text(path)
    # Within a string of several lines, the markers would be valid TOML.
    if marker := CONFLICT_MARKER.search(text):
        line = text.count("\n", 0, marker.start()) + 1
        raise UsageError(f"{path} has an unresolved merge conflict at line {line}: resolve it, and remove its markers")
    return msgspec.toml.decode(text, type=schema)


def read_python_source(path: Path) -> str:
    """Like `read_user_text`, but honors a declaration such as `# coding: latin-1`."""
    try:
        return read_user_text(path)
    except UsageError as error:
        try:
            return importlib.util.decode_source(path.read_bytes())
        except (SyntaxError, UnicodeDecodeError):
            raise error from None
