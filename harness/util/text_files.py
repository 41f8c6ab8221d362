"""Reads the files that users write, in any encoding that `checker/text_decoding.py` knows."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TypeVar

import msgspec

from splitbrain.checker.text_decoding import NotTextError, decode_text
from splitbrain.harness.util.errors import UsageError

T = TypeVar("T")
CONFLICT_MARKER = re.compile(r"(?m)^([<|>])\1{6}( |$)")
BYTE_POSITION = re.compile(r"\(byte (\d+)\)$")


def read_user_text(path: Path, errors: str = "strict") -> str:
    """Returns a file's text with Unix line endings. Raises `OSError`, or `UsageError` for another encoding."""
    try:
        return decode_text(path.read_bytes(), errors).replace("\r\n", "\n").replace("\r", "\n")
    except NotTextError as error:
        raise UsageError(f"{path} is {error}") from None


def read_user_json(path: Path, schema: type[T]) -> T:
    """Raises like `read_user_text` and `msgspec.json.decode`, but a syntax error names its line instead of a byte."""
    return decode_user_json(read_user_text(path), schema)


def decode_user_json(text: str | bytes, schema: type[T]) -> T:
    data = text.encode() if isinstance(text, str) else text
    try:
        return msgspec.json.decode(data, type=schema)
    except msgspec.DecodeError as error:
        if position := BYTE_POSITION.search(str(error)):
            line = data.count(b"\n", 0, int(position[1])) + 1
            raise msgspec.DecodeError(BYTE_POSITION.sub(f"(line {line})", str(error))) from None
        raise


def read_user_toml(path: Path, schema: type[T]) -> T:
    """Raises like `read_user_text` and `msgspec.toml.decode`, and `UsageError` for a merge conflict."""
    text = read_user_text(path)
    # Within a string of several lines, the markers would be valid TOML.
    if marker := CONFLICT_MARKER.search(text):
        line = text.count("\n", 0, marker.start()) + 1
        raise UsageError(f"{path} has an unresolved merge conflict at line {line}: resolve it, and remove its markers")
    return msgspec.toml.decode(text, type=schema)
