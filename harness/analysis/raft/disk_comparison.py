"""Compares the Raft logs on the disks of the built-in store's nodes after a run.

The logs must match, and every committed entry must be on a majority of the disks. The nodes' event logs show only what
the nodes claim, whereas the disks show what they really stored. This check does not modify the disks.
"""

from __future__ import annotations

from collections.abc import Collection
from itertools import combinations
from pathlib import Path

import msgspec

from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.util.text import join_with_and
from splitbrain.raftnode.files import LocalFiles
from splitbrain.raftnode.log import Log
from splitbrain.raftnode.storage import DamagedError, ForeignError, read_as_it_is

RaftLogs = list[Log]
NOTHING_COMMITTED = (0, "")


class DiskComparison(msgspec.Struct, frozen=True):
    """Holds the content of `checks/disks.json`.

    Attributes:
        index: The last committed index, which a majority of the disks must have.
        messages: One line of text for each finding.
        read_errors: One line of text for each disk that could not be read.
    """

    readable_nodes: tuple[str, ...] = msgspec.field(default=(), name="read")
    index: int = 0
    findings: tuple[Finding, ...] = ()
    messages: tuple[str, ...] = msgspec.field(default=(), name="broken")
    read_errors: tuple[str, ...] = msgspec.field(default=(), name="unread")


def compare_raft_logs_on_disk(
    nodes_dir: Path, committed: tuple[int, str], excluded_nodes: Collection[str] = ()
) -> tuple[DiskComparison, RaftLogs]:
    """Compares the data directories `<nodes_dir>/<node>/data`, and returns the result together with the logs.

    `committed` is the index and digest of the last entry that any node has reported as committed. `excluded_nodes` are
    the nodes whose disks a fault has corrupted on purpose.
    """
    nodes = sorted(
        path.name for path in nodes_dir.iterdir() if (path / "data").is_dir() and path.name not in excluded_nodes
    )
    logs: dict[str, Log] = {}
    violations: list[tuple[str, str]] = []
    read_errors = []
    for node in nodes:
        try:
            disk = read_as_it_is(LocalFiles(), str(nodes_dir / node / "data"))
        except DamagedError as error:
            violations.append(("recovery", f"{node} would not start on the data that it has left on its disk: {error}"))
        except (ForeignError, OSError) as error:
            read_errors.append(f"{node}: {error}")
        else:
            logs[node] = Log(disk.entries, disk.base)

    for node, other_node in combinations(logs, 2):
        index = _find_log_matching_violation(logs[node], logs[other_node])
        if index is not None:
            position = f"index {index} of term {logs[node].term_at(index)}"
            violations.append(
                ("log-matching", f"the disks of {node} and {other_node} have different logs up to {position}")
            )

    committed_index, committed_digest = committed
    holders = [node for node, log in logs.items() if _contains_entry(log, committed_index, committed_digest)]
    has_all_disks = not read_errors and not excluded_nodes
    if committed_index and has_all_disks and len(holders) * 2 <= len(nodes):
        holders_text = join_with_and(holders) or "none"
        message = f"index {committed_index} was committed, and of {len(nodes)} disks {holders_text} has it"
        violations.append(("durability", message))

    comparison = DiskComparison(
        readable_nodes=tuple(logs),
        index=committed_index,
        findings=tuple(Finding(Outcome.VIOLATION, Check.INVARIANT, rule, evidence=text) for rule, text in violations),
        messages=tuple(f"{rule}: {text}" for rule, text in violations),
        read_errors=tuple(read_errors),
    )
    return comparison, list(logs.values())


def _find_log_matching_violation(log: Log, other_log: Log) -> int | None:
    """Checks Raft's log matching property for two logs, and returns the offending index or None.

    It finds the last index at which both logs have the same term. The logs must be equal up to that index.
    """
    for index in range(min(log.last_index, other_log.last_index), max(log.base, other_log.base), -1):
        if log.term_at(index) == other_log.term_at(index):
            return None if log.digest_at(index) == other_log.digest_at(index) else index
    return None


def _contains_entry(log: Log, index: int, digest: str) -> bool:
    """Returns whether the log has this entry. An entry that a snapshot has replaced counts as present."""
    return index < log.base or (index <= log.last_index and log.digest_at(index) == digest)
