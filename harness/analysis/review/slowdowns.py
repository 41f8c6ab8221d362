"""Decides from measurements whether the machine explains that a store was late.

The machine is blamed only for the time that this run's nodes and clients have waited for a processor
(`harness/clusters/cpu_waits.py`), and for stalls. Of a wait, the run has *caused* its own share of the machine's
load, or a store that spins would excuse itself. The rest is *lost*, and does not count against the store.
Nothing is lost if only a few threads of a node have waited, since the store may not have needed them.
For example, a store takes 40 s to recover, and 20 s are allowed:

| it waited | its share of the machine | lost | the delay |
|---|---|---|---|
| 30 s | 10 % | 27 s | is the machine's |
| 30 s | 90 % | 3 s | is unexplained: on machines of their own, the nodes might have been in time |
| 30 s, in one thread of twenty | 10 % | 0 s | is unexplained |
| 2 s | 10 % | 1.8 s | counts against the store, however busy the machine was |

A *stall* is a time in which Splitbrain itself could not run. One of 3 s adds 12 s to the allowed time, if it was during
the delay or at most 12 s before it. Any other stall in the run makes the delay unexplained.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import MIN_STALL_NS, CpuWait
from splitbrain.harness.util.units import SECOND

STALL_REACH = 4  # A stall may delay a store by more than its own length, as when it causes an election.
STARVED_SHARE = 1 / 2  # A node that waits so much misses its own timeouts, and may never recover.
BUSY_SHARE = 1 / 3
MIN_SHARE_RISE = 0.1


def describe_stall(log: RunLog) -> str | None:
    stall_ns = log.machine.worst_stall_ns
    return f"this machine stalled for {stall_ns / SECOND:.0f} s during the run" if stall_ns >= MIN_STALL_NS else None


def explain_by_stall(log: RunLog, start_ns: int, end_ns: int, allowed_ns: int) -> str | None:
    """Returns the stall that explains that something took from `start_ns` to `end_ns`, and not `allowed_ns`."""
    stall_ns = _measure_stall_ns(log, start_ns, end_ns)
    left_ns = end_ns - start_ns - _measure_lost_ns(log, start_ns, end_ns) - STALL_REACH * stall_ns
    return f"this machine stalled for {stall_ns / SECOND:.0f} s" if stall_ns and left_ns <= allowed_ns else None


def explain_delay(log: RunLog, start_ns: int, end_ns: int, allowed_ns: int, nodes: Collection[str] = ()) -> str | None:
    """Like `explain_by_stall`, but the lost time may explain it too. With `nodes`, only theirs counts."""
    lost_ns = _measure_lost_ns(log, start_ns, end_ns, nodes)
    if lost_ns and end_ns - start_ns - lost_ns <= allowed_ns:
        return _describe_wait(lost_ns, end_ns - start_ns)
    return explain_by_stall(log, start_ns, end_ns, allowed_ns)


def doubt_delay(log: RunLog, start_ns: int, end_ns: int, allowed_ns: int) -> str | None:
    length_ns, waited_ns = end_ns - start_ns, measure_wait_ns(log, start_ns, end_ns)
    is_starved = measure_wait_ns(log, start_ns, end_ns, log.plan.node_ids) > STARVED_SHARE * length_ns
    if is_starved or (waited_ns and length_ns - waited_ns <= allowed_ns):
        return _describe_doubtful_wait(waited_ns, length_ns)
    return None


def doubt_timeouts(log: RunLog, start_ns: int, end_ns: int) -> str | None:
    """Like `explain_timeouts`, but all waits count."""
    length_ns, waited_ns = end_ns - start_ns, measure_wait_ns(log, start_ns, end_ns)
    is_busier = _is_busier(waited_ns / length_ns, measure_wait_ns(log, 0, start_ns) / max(1, start_ns))
    return _describe_doubtful_wait(waited_ns, length_ns) if is_busier else None


def explain_timeouts(log: RunLog, start_ns: int, end_ns: int, *, has_coped: bool = True) -> str | None:
    """Returns how the machine explains that requests timed out in that time.

    If the store `has_coped` with the machine before, it must lose more time now. Otherwise a machine that is always
    busy would explain any share of hanging requests.
    """
    lost_ns = _measure_lost_ns(log, start_ns, end_ns)
    earlier_share = _measure_lost_ns(log, 0, start_ns) / max(1, start_ns) if has_coped else 0
    if _is_busier(lost_ns / max(1, end_ns - start_ns), earlier_share):
        return _describe_wait(lost_ns, end_ns - start_ns)
    return explain_by_stall(log, start_ns, end_ns, 0)


def _is_busier(share: float, earlier_share: float) -> bool:
    return share > max(BUSY_SHARE, earlier_share + MIN_SHARE_RISE)


def _measure_stall_ns(log: RunLog, start_ns: int, end_ns: int) -> int:
    """Returns the length of the worst stall that reaches into that time, or 0."""
    if not log.machine.stalls:  # Release 1.2 did not record when it was.
        return log.machine.worst_stall_ns if describe_stall(log) else 0
    lengths_ns = [
        until_ns - from_ns
        for from_ns, until_ns in log.machine.stalls
        if from_ns <= end_ns and start_ns <= until_ns + STALL_REACH * (until_ns - from_ns)
    ]
    return max(lengths_ns, default=0)


def measure_wait_ns(log: RunLog, start_ns: int, end_ns: int, nodes: Collection[str] = ()) -> float:
    """Counts all waits, lost or not. At each moment, the node or client that waited most counts."""
    return _add_up(log, start_ns, end_ns, lambda wait: _find_largest_share(wait, nodes or wait.shares))


def _measure_lost_ns(log: RunLog, start_ns: int, end_ns: int, nodes: Collection[str] = ()) -> float:
    def find_share(wait: CpuWait) -> float:
        return _find_largest_share(wait, set(nodes or wait.shares).difference(wait.narrow)) * (1 - wait.own_share)

    return _add_up(log, start_ns, end_ns, find_share)


def _find_largest_share(wait: CpuWait, names: Collection[str]) -> float:
    return max((wait.shares.get(name, 0) for name in names), default=0)


def _add_up(log: RunLog, start_ns: int, end_ns: int, find_share: Callable[[CpuWait], float]) -> float:
    total_ns = sum(
        max(0, min(end_ns, wait.end_ns) - max(start_ns, wait.start_ns)) * find_share(wait)
        for wait in log.machine.cpu_waits
    )
    return min(max(0, end_ns - start_ns), total_ns)


def _describe_doubtful_wait(waited_ns: float, length_ns: int) -> str:
    return f"{_describe_wait(waited_ns, length_ns)}, perhaps because of its own load, or only in background work"


def _describe_wait(waited_ns: float, length_ns: int) -> str:
    return f"the run waited for a processor for {waited_ns / SECOND:.1f} s of those {length_ns / SECOND:.1f} s"
