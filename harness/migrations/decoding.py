"""Decodes a JSON file that has a `version`, and converts it first if that is an earlier one."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import msgspec

Record = TypeVar("Record")
Upgrade = Callable[[dict[str, Any]], dict[str, Any]]


class _Versioned(msgspec.Struct):
    version: int = 1  # for a format that had no number


def read_version(content: bytes) -> int:
    return msgspec.json.decode(content, type=_Versioned).version


def decode_versioned(content: bytes, record: type[Record], version: int, upgrade: Upgrade) -> Record:
    """`version` is today's. Raises `msgspec.DecodeError`."""
    if read_version(content) < version:
        return decode_upgraded(content, record, upgrade)
    return msgspec.json.decode(content, type=record)


def decode_upgraded(content: bytes, record: type[Record], upgrade: Upgrade) -> Record:
    """Raises `msgspec.DecodeError`."""
    stored = msgspec.json.decode(content, type=dict[str, Any])
    try:
        upgraded = upgrade(stored)
    except (AttributeError, LookupError, TypeError, ValueError) as error:
        msgspec.json.decode(content, type=record)  # Its error would say where the damage is.
        raise msgspec.ValidationError(f"no release has written this: {error!r}") from error
    return msgspec.json.decode(msgspec.json.encode(upgraded), type=record)
