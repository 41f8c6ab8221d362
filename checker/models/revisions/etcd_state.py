"""Defines the state of the model `etcd`."""

from __future__ import annotations

from typing import Any, NamedTuple


class EtcdEntry(NamedTuple):
    """The state of one key."""

    value: Any
    mod_revision: int
    version: int  # the number of puts since the key was created
    lease: int  # 0 if the key has no lease


Entries = tuple[tuple[str, EtcdEntry], ...]
"""Keys with their entries, sorted by key."""


class EtcdState(NamedTuple):
    """The state of the whole store."""

    revision: int = 1
    compacted: int = -1  # The revision of the last compaction. Earlier revisions can no longer be read.
    keys: Entries = ()
    leases: frozenset[int] = frozenset()
    past: tuple[tuple[int, Entries], ...] = ()  # the contents of the store at earlier revisions, by revision
