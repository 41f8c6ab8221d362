"""Selects the slumps and stuck keys that have lasted to the end of a run, and that no other one accounts for.

A stuck key drags down its kind of operation, a kind drags down all nodes, and a sick node drags down all kinds. Where
the failures happened tells which it is. What is left without the requests of one cause is judged by itself, so a node
that refuses is found even while every cas fails.

For example, clients send 300 writes to three nodes in turn:

| the failed writes | in a slump | the cause |
|---|---|---|
| all 100 at n3 | writes, and the updates at n3 | the updates at n3 |
| 180, at all nodes | writes, and the updates at each node | writes |

If every slump were reported, one bug would have several signatures. If only one were, its mark or its excuse would hide
an unrelated failure.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import NamedTuple

from splitbrain.harness.analysis.slumps import KeyStreak, Reply, Share, Slump, SlumpDetector
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.record.run_log import RunLog
from splitbrain.workloads.catalog import WORKLOADS

# Fewer failures could be bad luck, such as transactions that conflict.
MIN_FAILED_UPDATES = 10
MIN_LOCAL_SHARE = 0.9  # of a kind's failures; with so many, stuck keys or sick nodes account for its slump


class Causes(NamedTuple):
    slumps: list[Slump]  # the plain updates first, and the nodes last
    keys: list[KeyStreak]


def find_causes(log: RunLog, slumps: SlumpDetector, down: Collection[str], stuck_workloads: Collection[str]) -> Causes:
    """The nodes that are `down`, and the updates of `stuck_workloads`, are failures of their own."""
    lasting = _select_lasting(log, slumps.list_open_slumps(), lambda reply: reply.node in down)
    keys = [streak for streak in slumps.list_stuck_keys() if _has_stayed_stuck(log, streak)]
    of_keys = {at_ns for streak in keys for at_ns, _ in streak.failures}
    at_nodes = [slump for slump in lasting if slump.service.node]
    of_kinds = [slump for slump in lasting if not slump.service.node and not _comes_from_keys(slump, of_keys)]
    general = [slump for slump in of_kinds if not _is_local(log, slump, at_nodes)]
    explained = of_keys.union(reply.invoked_ns for slump in general for reply in slump.replies)
    causes = [
        *(slump for slump in general if slump.service.is_read or slump.service.workload not in stuck_workloads),
        *_select_lasting(log, at_nodes, lambda reply: reply.invoked_ns in explained),
    ]
    return Causes(
        sorted(causes, key=lambda slump: (bool(slump.service.node), not _is_plain_update(slump), slump.service)),
        [each for each in keys if each.workload not in stuck_workloads and not _comes_from_slump(log, each, of_kinds)],
    )


def _select_lasting(log: RunLog, slumps: Iterable[Slump], is_explained: Callable[[Reply], bool]) -> list[Slump]:
    rests = (slump.without(is_explained) for slump in slumps)
    return [slump for slump in rests if slump.replies and _has_lasted(log, slump)]


def _has_lasted(log: RunLog, slump: Slump) -> bool:
    """The requests after the recovery timeout must show the slump by themselves. Earlier ones may rightly fail."""
    deadline_ns = max(slump.replies[0].invoked_ns, log.last_heal_ns) + log.max_outage_ns
    late = Share.of([reply for reply in slump.replies if reply.invoked_ns > deadline_ns])
    return slump.goes_on and late.is_below(slump.usual)


def _has_stayed_stuck(log: RunLog, streak: KeyStreak) -> bool:
    times_ns = [at_ns for at_ns, _ in streak.failures if at_ns >= log.last_heal_ns]
    has_lasted = len(times_ns) >= MIN_FAILED_UPDATES and times_ns[-1] - times_ns[0] > log.max_outage_ns
    return has_lasted and not find_corrupted_nodes(log)


def _comes_from_keys(slump: Slump, of_keys: Collection[int]) -> bool:
    failed = [reply.invoked_ns for reply in slump.replies if reply.error is not None]
    return sum(at_ns in of_keys for at_ns in failed) >= MIN_LOCAL_SHARE * len(failed)


def _comes_from_slump(log: RunLog, streak: KeyStreak, slumps: Sequence[Slump]) -> bool:
    """Returns whether the updates that have probed a key fared no better at other keys, beyond chance."""
    since_ns = max(streak.failures[0][0], log.last_heal_ns)
    shares = (
        Share.of([reply for reply in slump.replies if reply.invoked_ns >= since_ns])
        for slump in slumps
        if slump.service.workload == streak.workload and _is_plain_update(slump)
    )
    return any(not Share(0, len(streak.failures)).is_below(share) for share in shares)


def _is_local(log: RunLog, slump: Slump, at_nodes: Sequence[Slump]) -> bool:
    """Returns whether nearly all failures of a kind were at sick nodes, and some node had none."""
    sick_nodes = {each.service.node for each in at_nodes if each.service.is_read == slump.service.is_read}
    counts = Counter(reply.node for reply in slump.replies if reply.error is not None)
    has_healthy_node = any(node not in sick_nodes or not counts[node] for node in log.plan.topology.client_nodes)
    return has_healthy_node and sum(counts[node] for node in sick_nodes) >= MIN_LOCAL_SHARE * counts.total()


def _is_plain_update(slump: Slump) -> bool:
    service = slump.service
    return bool(service.workload) and not service.is_read and service.f == WORKLOADS[service.workload].update
