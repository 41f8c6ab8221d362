"""Reads JSON Lines files that are optional for a report. Missing files and corrupt lines are silently ignored."""

from __future__ import annotations

import gzip
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeVar

import msgspec

from splitbrain.harness.util.files import JSON_DECODE_ERRORS, JSON_READ_ERRORS

T = TypeVar("T")


def iter_jsonl_records(path: Path, record_type: type[T], line_filter: Callable[[bytes], object] = bool) -> Iterator[T]:
    """Yields the decoded lines that pass `line_filter`, and skips any line that a killed node left half written."""
    if not path.is_file():
        return
    decoder = msgspec.json.Decoder(record_type)
    with path.open("rb") as file:
        for line in filter(line_filter, file):
            try:
                yield decoder.decode(line)
            except JSON_DECODE_ERRORS:
                continue


def read_gzipped_jsonl(path: Path, record_type: type[T]) -> list[T]:
    """Returns the decoded lines of a compressed file, or [] if the file is missing or corrupt."""
    try:
        return [msgspec.json.decode(line, type=record_type) for line in gzip.decompress(path.read_bytes()).splitlines()]
    except (*JSON_READ_ERRORS, EOFError, zlib.error):
        return []
