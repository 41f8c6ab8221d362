"""Decides from measurements whether the machine explains that a store was late.

Only the load of other processes excuses a store, or one that spins would excuse itself. The load of its own nodes is a
doubt: on machines of their own, they might have been in time.

The *load* is the number of runnable threads for each core. The *slowdown* is the part of it that is not the nodes', but
at least 1. A store gets its allowed time multiplied by the slowdown. Without that, a busy CI machine would accuse a
correct store. For example, a store takes 40 s to recover, and 20 s are allowed:

| load | of that, the nodes' | slowdown | the delay |
|---|---|---|---|
| 3 | 0.5 | 2.5 | is excused, as any up to 50 s would be |
| 3 | 2.5 | 1 | is in doubt, and so is an unexplained failure at most |
| 1 | 0.5 | 1 | counts against the store |

A *stall* is a time in which Splitbrain itself did not get to run. One of 3 s adds 12 s to the allowed time, if it was
during the delay or at most 12 s before it. Any other stall in the run is only a doubt.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import pairwise
from statistics import fmean

from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import MIN_STALL_NS
from splitbrain.harness.util.units import SECOND

STALL_REACH = 4  # A stall may delay a store by more than its own length, as when it causes an election.
BUSY_SLOWDOWN = 1.5
MIN_LOAD_RISE = 1.2
MAX_IDLE_SHARE = 0.1


def has_stalled(log: RunLog) -> bool:
    return log.machine.worst_stall_ns >= MIN_STALL_NS


def measure_stall_ns(log: RunLog, start_ns: int, end_ns: int) -> int:
    """Returns the length of the worst stall that reaches into that time, or 0."""
    if not log.machine.stalls:  # Release 1.2 did not record when it was.
        return log.machine.worst_stall_ns if has_stalled(log) else 0
    lengths_ns = [
        until_ns - from_ns
        for from_ns, until_ns in log.machine.stalls
        if from_ns <= end_ns and start_ns <= until_ns + STALL_REACH * (until_ns - from_ns)
    ]
    return max(lengths_ns, default=0)


def has_been_busy(log: RunLog) -> bool:
    """Only then do the rules here need the nodes' resource samples."""
    return any(load > 1 for _, load in log.machine.loads)


def measure_slowdown(log: RunLog, start_ns: int, end_ns: int) -> float:
    """Returns how many times longer work took for other processes: with three of their threads for each core, 3."""
    loads_by_node = defaultdict(list)
    for each in log.nodes.resource_samples:
        if "load" in each and start_ns <= each["t"] <= end_ns:
            loads_by_node[each["node"]].append(each["load"])
    return max(1.0, _measure_whole_load(log, start_ns, end_ns) - sum(map(fmean, loads_by_node.values())))


def _measure_whole_load(log: RunLog, start_ns: int, end_ns: int) -> float:
    return fmean([load for at_ns, load in log.machine.loads if start_ns <= at_ns <= end_ns] or [0])


def explain_delay(log: RunLog, start_ns: int, end_ns: int, allowed_ns: int, stall_ns: int = 0) -> str | None:
    """Returns how the machine explains that something took from `start_ns` to `end_ns`, and not `allowed_ns`.

    `stall_ns` is a stall that counts in any case, if the exact time of the delay is not known.
    """
    stall_ns, slowdown = stall_ns or measure_stall_ns(log, start_ns, end_ns), measure_slowdown(log, start_ns, end_ns)
    if stall_ns and end_ns - start_ns <= allowed_ns * slowdown + STALL_REACH * stall_ns:
        return f"this machine stalled for {stall_ns / SECOND:.0f} s"
    if slowdown > 1 and end_ns - start_ns <= allowed_ns * slowdown:
        return _describe_load(slowdown)
    return None


def doubt_delay(log: RunLog, start_ns: int, end_ns: int, allowed_ns: int) -> str | None:
    """Like `explain_delay`, but it counts the load of the nodes too."""
    load = _measure_whole_load(log, start_ns, end_ns)
    return f"{_describe_load(load)}, counting the nodes' own" if end_ns - start_ns <= allowed_ns * load else None


def discount_machine(log: RunLog, start_ns: int, end_ns: int, length_ns: int) -> float:
    """Returns what `length_ns` of that time were worth on an idle machine."""
    stall_ns = STALL_REACH * measure_stall_ns(log, start_ns, end_ns)
    return max(0, length_ns - stall_ns) / measure_slowdown(log, start_ns, end_ns)


def measure_idle_ns(log: RunLog, node: str, start_ns: int, end_ns: int) -> int:
    """Returns for how long a node used hardly any of the processor time that it could have had."""
    own = (each for each in log.nodes.resource_samples if each.get("node") == node and "cpu_seconds" in each)
    samples = [(each["t"], each["cpu_seconds"] * SECOND) for each in own if start_ns <= each["t"] <= end_ns]
    max_share = MAX_IDLE_SHARE / measure_slowdown(log, start_ns, end_ns)
    steps = ((later[0] - earlier[0], later[1] - earlier[1]) for earlier, later in pairwise(samples))
    return sum(length_ns for length_ns, used_ns in steps if 0 <= used_ns < max_share * length_ns)


def explain_timeouts(log: RunLog, start_ns: int, end_ns: int, *, has_coped: bool = True) -> str | None:
    """Returns how the machine explains that requests timed out in that time.

    If the store `has_coped` with the machine's load before, that must have risen. Otherwise a machine that is always
    busy would explain any share of hanging requests.
    """
    slowdown = measure_slowdown(log, start_ns, end_ns)
    earlier = measure_slowdown(log, 0, start_ns - 1) if has_coped else 1.0
    is_busier = slowdown >= max(BUSY_SLOWDOWN, MIN_LOAD_RISE * earlier)
    return _describe_load(slowdown) if is_busier else explain_delay(log, start_ns, end_ns, 0)


def _describe_load(slowdown: float) -> str:
    return f"this machine was busy, with {slowdown:.1f} runnable threads for each core"
