"""Parses `--nodes`, which is either a total such as `5`, or a count per kind of node such as `app=3,cache=2`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from splitbrain.harness.topology import RoleLayout, Topology
from splitbrain.harness.util.errors import UsageError

MAX_NODES = 25
ROLE_COUNT_PATTERN = re.compile(r"([^=]+)=([0-9]{1,4})")


class NodeCounts(NamedTuple):
    """The parsed value of `--nodes`."""

    total: int | None = None
    by_role: tuple[str, ...] = ()
    """The node counts that the user gave for individual kinds of node (roles), such as ("app=3", "cache=2")."""

    def total_or(self, default: int) -> int:
        return default if self.total is None else self.total


def parse_node_counts(value: int | str | None, option: str = "--nodes") -> NodeCounts:
    """Parses the value of `--nodes`, such as "5" or "app=3,cache=2".

    Raises `UsageError` if the text is malformed, names a role twice, or gives a role a count that is out of range.
    """
    if value is None or isinstance(value, int):
        return NodeCounts(value)
    if re.fullmatch(r"\s*[+-]?[0-9]{1,9}\s*", value):
        return NodeCounts(int(value))
    entries = tuple(entry.strip() for entry in value.split(","))
    if not all(ROLE_COUNT_PATTERN.fullmatch(entry) for entry in entries):
        raise UsageError(f"{option} must be a number, or counts of roles such as app=3,cache=2, not {value!r}")
    counts = parse_node_count_per_role(entries)
    if len(counts) < len(entries):
        raise UsageError(f"{option} names a role twice: {value}")
    if not all(1 <= count <= MAX_NODES for count in counts.values()):
        raise UsageError(f"{option} must give each role between 1 and {MAX_NODES} nodes, not {value}")
    return NodeCounts(by_role=entries)


def parse_node_count_per_role(entries: Sequence[str]) -> dict[str, int]:
    """Converts entries of the form ROLE=COUNT into a dict."""
    return {role: int(count) for role, _, count in (entry.partition("=") for entry in entries)}


def validate_node_counts_against_roles(
    counts: NodeCounts, roles: Sequence[RoleLayout], option: str = "--nodes"
) -> None:
    """Checks `--nodes` against the adapter's roles. Raises `UsageError` on a mismatch, or for too many nodes."""
    if not roles:
        if counts.by_role:
            raise UsageError(f"this store has no roles, so {option} must be a number, not {','.join(counts.by_role)}")
        return
    total = len(Topology(tuple(roles)).node_ids)
    if counts.total not in {None, total}:
        example = ",".join(f"{role.name}={len(role.nodes)}" for role in roles)
        raise UsageError(f"this store has roles, so {option} must say which role gets how many nodes, as in {example}")
    if total > MAX_NODES:
        raise UsageError(f"the roles have {total} nodes together, and a cluster can have at most {MAX_NODES}")
