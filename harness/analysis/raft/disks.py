"""What the disks of our own nodes hold when a run is over: logs that agree, and on most of them all that was committed.

Events tell what nodes have said; this is what they have. Nothing is changed on the disks.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from itertools import combinations
from pathlib import Path

import msgspec

from splitbrain.harness.analysis.findings import Finding
from splitbrain.harness.util.text import join_with_and
from splitbrain.raftnode.files import LocalFiles
from splitbrain.raftnode.log import Log
from splitbrain.raftnode.storage import DamagedError, ForeignError, read_as_it_is

RaftLogs = list[Log]
NOTHING_COMMITTED = (0, "")  # is known to be committed


class DiskComparison(msgspec.Struct, frozen=True):
    """`checks/disks.json`."""

    readable_nodes: tuple[str, ...] = msgspec.field(default=(), name="read")  # nodes whose disks could be read
    index: int = 0  # up to where most of them hold what was committed
    findings: tuple[Finding, ...] = ()
    messages: tuple[str, ...] = msgspec.field(default=(), name="broken")  # the same in sentences
    read_errors: tuple[str, ...] = msgspec.field(default=(), name="unread")  # why others could not


def compare_disks(
    nodes_dir: Path, committed: tuple[int, str], excluded_nodes: Collection[str] = ()
) -> tuple[DiskComparison, list[Log]]:
    """The disks below `<nodes>/<node>/data`, but those that a fault has damaged; and the logs on them.

    `committed`: index and digest of the last entry that a node has told as committed.
    """
    logs: dict[str, Log] = {}
    found: list[tuple[str, str]] = []
    unread = []
    names = sorted(
        path.name for path in nodes_dir.iterdir() if (path / "data").is_dir() and path.name not in excluded_nodes
    )
    for name in names:
        try:
            disk = read_as_it_is(LocalFiles(), str(nodes_dir / name / "data"))
        except DamagedError as error:
            found.append(("recovery", f"{name} would not start on what it has left on its disk: {error}"))
        except (ForeignError, OSError) as error:
            unread.append(f"{name}: {error}")
        else:
            logs[name] = Log(disk.entries, disk.base)
    found += [("log-matching", words) for pair in combinations(logs, 2) if (words := _differ(pair, logs))]
    holders = [name for name, log in logs.items() if _holds(log, *committed)]
    if committed[0] and not unread and not excluded_nodes and len(holders) * 2 <= len(names):
        who = join_with_and(holders) or "none"
        found.append(("durability", f"index {committed[0]} was committed, and of {len(names)} disks {who} has it"))
    findings = tuple(Finding("violation", "invariant", rule, evidence=words) for rule, words in found)
    broken = tuple(f"{rule}: {words}" for rule, words in found)
    return DiskComparison(tuple(logs), committed[0], findings, broken, tuple(unread)), list(logs.values())


def _differ(pair: tuple[str, str], logs: Mapping[str, Log]) -> str:
    """Where both have an entry of the same index and term, the logs up to there must be the same (figure 3)."""
    one, other = (logs[name] for name in pair)
    for index in range(min(one.last_index, other.last_index), max(one.base, other.base), -1):
        if one.term_at(index) == other.term_at(index):
            same = one.digest_at(index) == other.digest_at(index)
            where = f"index {index} of term {one.term_at(index)}"
            return "" if same else f"on their disks {join_with_and(pair)} have {where} behind different logs"
    return ""


def _holds(log: Log, index: int, digest: str) -> bool:
    """A snapshot stands for what is before its last entry."""
    return index < log.base or (index <= log.last_index and log.digest_at(index) == digest)
