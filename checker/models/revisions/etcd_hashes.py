"""Hashes long values, so that they can be compared with the hashes that etcd's robustness tests record."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

_MIN_HASHED_BYTES = 20
"""etcd's tests record a value of this size or more as its 32-bit FNV-1a hash."""
_FNV_OFFSET_BASIS = 0x811C9DC5
_FNV_PRIME = 0x01000193


def hash_value_if_long(recorded_value: Mapping[str, Any] | None) -> Any:
    """Returns the value unchanged if it is short, and the tuple ("hash", its hash) if it is long.

    etcd's tests record only the hash of a long value in a response, so long values must be compared by hash.
    """
    recorded_value = recorded_value or {}
    if recorded_value.get("Hash"):
        return ("hash", recorded_value["Hash"])
    value = recorded_value.get("Value") or ""
    data = value.encode()
    if len(data) < _MIN_HASHED_BYTES:
        return value
    digest = _FNV_OFFSET_BASIS
    for byte in data:
        digest = (digest ^ byte) * _FNV_PRIME & 0xFFFFFFFF
    return ("hash", digest)
