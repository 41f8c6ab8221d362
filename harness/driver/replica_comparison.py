"""Checks that all replicas hold the same data after the faults have healed.

Replicas may lag, and operations with an unknown outcome may still take effect. So a difference is a violation only if
it stays exactly the same for as long as the store is given to recover from a fault. If a lag can explain it
(`replica_lag.py`), the replicas get the overtime too, since a store may retry a snapshot only after a long pause.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.harness.diagnosis.anomalies import LAG
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.driver.replica_lag import Lag, find_lag
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.fault_history import is_membership_restored
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.record.run_log import ADVICE_RECOVERY_TIMEOUT, RunLog
from splitbrain.harness.util.text import format_count, join_with_and
from splitbrain.harness.util.units import SECOND

# The number of consecutive comparisons that must show the same difference before the replicas count as diverged. A
# timeout alone would be unreliable, because the test machine itself may have stalled.
MIN_STABLE_ROUNDS = 3
# The time limit for comparing replicas, as a multiple of the time that a store gets to recover from a fault. If the
# replicas are still changing by then, the comparison ends without a verdict.
MAX_RECOVERY_TIMEOUTS = 3
UNREADABLE_REPLICA_TIMEOUT_NS = 3 * SECOND
MAX_VALUE_LENGTH = 80
MAX_LISTED_KEYS = 100

ReadReplica = Callable[[str], Mapping[str, Any] | None]
"""Returns a node's own copy of the data, or None if it cannot be read now."""

Differences = dict[str, dict[str, str]]
"""Maps each key on which the replicas differ to a dict of {node: that node's value as JSON}."""


def select_nodes_to_compare(log: RunLog, unhealed: Collection[str]) -> list[str]:
    """Returns the nodes that must hold the same data now. The list is empty until all faults have healed."""
    if unhealed or not is_membership_restored(log):
        return []
    excluded = {
        *find_corrupted_nodes(log),
        *log.nodes.refused_starts,
        *(node for _, node in log.final.unresponsive_nodes),
    }
    return [node for node in log.plan.node_ids if node not in excluded]


class ReplicaComparison:
    """Checks whether the replicas end up with the same data, by reading and comparing them repeatedly.

    The caller calls `run_round` until `summary` is set, and waits between the calls so that lagging replicas can catch
    up.
    """

    def __init__(
        self,
        nodes: Collection[str],
        read_replica: ReadReplica,
        used_keys: Collection[str],
        start_ns: int,
        recovery_ns: int,
        *,
        lag_timeout_ns: int = 0,
        is_lag_known: bool = False,
        read_history: Callable[[], Sequence[Mapping[str, Any]]] = tuple,
        circumstance: str = "all faults had healed",
    ) -> None:
        self._circumstance, self._is_lag_known = circumstance, is_lag_known
        self._nodes, self._read_replica, self._used_keys = nodes, read_replica, used_keys
        self._start_ns, self._recovery_ns = start_ns, recovery_ns
        self._lag_timeout_ns, self._read_history = lag_timeout_ns, read_history
        self.differences: Differences = {}
        self._lag: Lag | None = None  # It is looked for once the differences have lasted for `recovery_ns`.
        self.longest_lag_ns = 0  # for how long such a lag has stood still
        self._stable_since_ns = start_ns
        self._stable_rounds = 0
        self._all_read_ns = start_ns  # The last time at which every replica involved in a mismatch could be read.
        self.finding: Finding | None = None
        self.is_complete = False  # whether every replica was compared
        self.summary: str | None = None  # The result as text. It is None until the comparison is over.

    def run_round(self, now_ns: int) -> None:
        """Reads all replicas once and compares them. Sets `summary` when no more rounds are needed."""
        states = {node: state for node in self._nodes if (state := self._read_replica(node)) is not None}
        differences = find_keys_where_replicas_differ(states)
        if differences and not self._contains_client_keys(states):
            self.summary = "the replicas could not be compared: `local_state` returns no key that the clients used"
            return
        if self._is_differing_replica_unreadable(states, now_ns):
            return
        if differences != self.differences:
            self.differences, self._stable_since_ns, self._stable_rounds = differences, now_ns, 0
            self._lag = None
        self._stable_rounds += 1
        stable_ns = now_ns - self._stable_since_ns
        if not differences:
            if len(states) == len(self._nodes) or stable_ns >= UNREADABLE_REPLICA_TIMEOUT_NS:
                self.summary = self._describe_agreement(states)
                self.is_complete = len(states) == len(self._nodes)
        elif stable_ns >= self._recovery_ns and self._stable_rounds >= MIN_STABLE_ROUNDS:
            self._judge_stable_difference(states, stable_ns)
        if (
            self.summary is None
            and not stable_ns
            and now_ns - self._start_ns >= MAX_RECOVERY_TIMEOUTS * self._recovery_ns
        ):
            self.summary = "the replicas could not be compared, because they kept changing"

    def _judge_stable_difference(self, states: Mapping[str, Mapping[str, Any]], stable_ns: int) -> None:
        self._lag = self._lag or find_lag(states, self._read_history())
        if self._lag and stable_ns < self._lag_timeout_ns and not (self._is_lag_known and self._lag.is_shown):
            self.longest_lag_ns = max(self.longest_lag_ns, stable_ns)
            return
        finding = _divergence_finding(self.differences, self._stable_since_ns, stable_ns, self._circumstance)
        self.finding = _add_lag(finding, self._lag) if self._lag else finding
        self.is_complete = True
        self.summary = f"the replicas differ in {format_count(len(self.differences), 'key')}"

    def _is_differing_replica_unreadable(self, states: Mapping[str, Mapping[str, Any]], now_ns: int) -> bool:
        """Returns whether to postpone the comparison, because a replica that had different data is now unreadable.

        Without that replica, the others might agree, and the difference would wrongly seem to be gone. The comparison
        waits for the replica no longer than the store's recovery timeout.
        """
        compared = {node for values in self.differences.values() for node in values}
        if compared <= states.keys():
            self._all_read_ns = now_ns
        return not compared <= states.keys() and now_ns - self._all_read_ns < self._recovery_ns

    def _contains_client_keys(self, states: Mapping[str, Mapping[str, Any]]) -> bool:
        """Returns whether the data read from the replicas contains at least one key that the clients used.

        Anything else, such as a node's status, differs even between healthy nodes, and must not accuse the store.
        """
        # Match substrings, because the store may add a prefix to keys.
        return any(used in key for state in states.values() for key in state for used in self._used_keys)

    def _describe_agreement(self, states: Mapping[str, Mapping[str, Any]]) -> str:
        unreadable = [node for node in self._nodes if node not in states]
        failure = f"`local_state` failed for {join_with_and(unreadable)}" if unreadable else None
        if len(states) < 2:
            return f"the replicas could not be compared: {failure}"
        keys = format_count(max(map(len, states.values())), "key")
        agreement = f"the replicas of {join_with_and(list(states))} agree on {keys}"
        return f"{agreement}; {failure}" if failure else agreement


def find_keys_where_replicas_differ(states: Mapping[str, Mapping[str, Any]]) -> Differences:
    """Returns the keys whose values differ between replicas. A missing key is treated as having the value None."""
    differences = {}
    for key in sorted({key for state in states.values() for key in state}):
        values = {node: msgspec.json.encode(state.get(key), order="sorted").decode() for node, state in states.items()}
        if len(set(values.values())) > 1:
            differences[key] = values
    return differences


def _divergence_finding(differences: Differences, since_ns: int, stable_ns: int, circumstance: str) -> Finding:
    key, values = next(iter(differences.items()))
    groups: dict[str, list[str]] = {}
    for node, value in values.items():
        groups.setdefault(value, []).append(node)
    minority_first = sorted(groups.items(), key=lambda group: len(group[1]))
    lines = [f"the replicas differ in key {key[:MAX_VALUE_LENGTH]!r}"]
    for value, nodes in minority_first:
        verb = "has" if len(nodes) == 1 else "have"
        lines.append(f"{join_with_and(nodes)} {verb} {_format_differing_value(value, groups.keys())}")
    if len(differences) > 1:
        lines.append(f"they also differ in {format_count(len(differences) - 1, 'other key')}")
    lines.append(f"{circumstance}, and the difference did not change for {stable_ns / SECOND:.0f} s")
    (_, rarest), (_, next_rarest), *_ = minority_first
    outlier = rarest[0] if len(rarest) == 1 < len(next_rarest) else ""
    return Finding(
        Outcome.VIOLATION,
        Check.REPLICAS,
        node=outlier,
        evidence="\n".join(lines),
        at_ns=since_ns,
        key=key,
        other_keys=tuple(differences)[1:MAX_LISTED_KEYS],
    )


def _add_lag(finding: Finding, lag: Lag) -> Finding:
    if not lag.is_shown:
        advice = f"the values do not rule out a lag; {ADVICE_RECOVERY_TIMEOUT}"
        return msgspec.structs.replace(finding, evidence=f"{finding.evidence}\n{advice}")
    headline = f"{join_with_and(lag.nodes)} lagged behind, and did not catch up"
    evidence = f"{headline}\n{finding.evidence}\n{ADVICE_RECOVERY_TIMEOUT}"
    return msgspec.structs.replace(finding, part=LAG, node=lag.nodes[0], evidence=evidence)


def _format_differing_value(value: str, all_values: Collection[str]) -> str:
    """Formats one replica's value for a message. A long value is cut to the part where the replicas begin to differ."""
    if value == "null":
        return "no value"
    if len(value) <= MAX_VALUE_LENGTH:
        return value
    columns = zip(*(other for other in all_values if other != "null"), strict=False)
    first_difference = next((i for i, column in enumerate(columns) if len(set(column)) > 1), None)
    if first_difference is None:
        first_difference = min(map(len, all_values))
    start = max(0, first_difference - MAX_VALUE_LENGTH // 2)
    end = start + MAX_VALUE_LENGTH
    prefix = "..." if start else ""
    suffix = "..." if end < len(value) else ""
    return f"{prefix}{value[start:end]}{suffix}"
