"""Guesses the mistake behind an invariant violation, from the cluster's state at the moment of the violation.

Each function returns a `Cause`, which has a name and an explanation. The name is used to tell different bugs apart. The
explanation helps a reader to find the faulty code. These guesses never change whether a run passes or fails.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from msgspec import msgpack

from splitbrain.harness.sim.invariants.shadow_state import (
    UNKNOWN_CAUSE,
    Cause,
    ClusterShadow,
    NodeShadow,
    StateFingerprint,
    VoterGroups,
    get_voter_groups,
    is_quorum,
    serialize_state_machine,
)
from splitbrain.harness.util.text import join_with_and
from splitbrain.raftnode.messages import AppendEntries, Arrived, Configuration, Event
from splitbrain.raftnode.replica import LEADER
from splitbrain.raftnode.storage import is_segment

REPEATED_REQUEST = Cause("repeated-request", "the request came a second time")
SKIPPED_ENTRY = Cause("entry-left-out", "an entry was left out")
APPLIED_AGAIN = Cause("applied-again", "it has applied some entries once more")
ONE_HALF_OF_JOINT = Cause("one-half", "a majority of one half of the joint configuration")
IGNORED_HIGHER_TERM = Cause("ignores-higher-term", "it must adopt a higher term")
COUNTED_EARLIER_TERM = Cause("earlier-term", "only entries of its own term may be committed by counting replicas")
STATE_PART_DESCRIPTIONS = {"key": "keys", "client": "client sessions"}
# If a node has a wrong state after applying a batch of entries, the checker tries to find an entry that the node
# skipped or applied twice. Testing each entry means replaying the whole log, which is slow. So the checker tries this
# only for batches of at most this many entries.
MAX_REPLAYED_STEP_ENTRIES = 6
MAX_LISTED_STATE_PARTS = 3

StateParts = dict[tuple[str, str], object]
"""The content of a state machine as one flat dict, so that two states can be compared item by item.

The dict maps ("key", key) to the value stored at that key, and ("client", session id) to that client session.
"""


def explain_commit_without_quorum(leader: NodeShadow, holders: Sequence[str], *configurations: Configuration) -> Cause:
    """Guesses why a leader committed an entry that is not on a quorum. `holders` are the nodes that store the entry."""
    candidate_groups = [get_voter_groups(configuration) for configuration in configurations]
    for groups in candidate_groups:
        is_non_voter = any(leader.id not in group for group in groups)
        if is_non_voter and _is_quorum_with_non_voters(groups, holders, [leader.id]):
            return Cause("counts-itself", f"{leader.id} must not count itself, having no vote")
    if any(_is_half_of_joint_quorum(groups, holders) for groups in candidate_groups):
        return ONE_HALF_OF_JOINT
    groups = candidate_groups[0]
    voters = sum(groups, ())
    learners = [node for node in holders if node not in voters]
    if learners and _is_quorum_with_non_voters(groups, holders, learners):
        return Cause("counts-learners", f"{' and '.join(learners)} must not be counted, having no vote")
    if leader.id not in holders and is_quorum(groups, [*holders, leader.id]):
        return Cause("own-copy", f"{leader.id} counts its own copy, which is not on its disk yet")
    if any(is_quorum(groups, [*holders, node]) for node in voters):
        return Cause("one-too-few", "one copy too few")
    return UNKNOWN_CAUSE


def _is_quorum_with_non_voters(groups: VoterGroups, holders: Sequence[str], non_voters: Sequence[str]) -> bool:
    """Returns whether an entry would be on a quorum if `non_voters` were wrongly counted as voters.

    `holders` are the nodes that store the entry.
    """
    return all(2 * len({*group, *non_voters} & {*holders, *non_voters}) > len(group) for group in groups)


def _is_half_of_joint_quorum(groups: VoterGroups, nodes: Sequence[str]) -> bool:
    """Returns whether the configuration is joint, and `nodes` include a majority of its old or of its new voters."""
    return len(groups) > 1 and any(is_quorum((group,), nodes) for group in groups)


def explain_election_without_majority(
    candidate: NodeShadow, groups: VoterGroups, voters: Sequence[str], earlier_voters: Iterable[str]
) -> Cause:
    """Guesses why a candidate mistook these votes or pre-votes for a majority."""
    if _is_half_of_joint_quorum(groups, voters):
        return ONE_HALF_OF_JOINT
    if candidate.has_duplicate_grant:
        return Cause("repeated-vote", "a vote that comes twice counts once")
    if is_quorum(groups, [*voters, *earlier_voters]):
        return Cause("earlier-round", "votes of an earlier round do not count")
    return Cause("too-few", "too few for a majority")


def explain_corrupt_log(unsynced_appends: Mapping[str, int]) -> Cause:
    """Guesses why a power cut damaged more than the last record of a log.

    `unsynced_appends` says how many appends to each file were unsynced when the power was cut.
    """
    append_count = max((count for name, count in unsynced_appends.items() if is_segment(name)), default=0)
    if append_count < 2:
        return UNKNOWN_CAUSE
    explanation = f"it lost power with {append_count} unsynced writes in its log, but must sync after each write"
    return Cause("unsynced-writes", explanation)


def explain_ack_sent_before_sync(follower: NodeShadow, index: int) -> Cause:
    """Guesses why a follower acknowledged an index that is not on its disk."""
    if index > follower.last_index:
        return Cause("gap", f"its log ends at {follower.last_index}, and it must reject entries that leave a gap")
    return Cause("in-memory", "it has the rest in memory only")


def explain_vote_sent_before_sync(voter: NodeShadow) -> Cause:
    """Guesses why a node sent a vote that is not on its disk."""
    if voter.core.issued > voter.durable_persist:
        return Cause("being-written", "it is still being written")
    return Cause("not-written", "nothing is being written")


def explain_stale_read(cluster: ClusterShadow, node: NodeShadow) -> Cause:
    """Guesses why a node answered a read from a stale state."""
    core = node.core
    if cluster.newest_leader_term > core.term:
        explanation = f"{cluster.leaders[cluster.newest_leader_term]} leads already"
        if core.role == LEADER and not core.limits.lease_drift:
            explanation += f", and no majority has confirmed {node.id} since the read came"
        return Cause("deposed", explanation)
    leader = cluster.nodes.get(core.leader, node).core
    if leader.log.term_at(leader.commit) != leader.term:
        explanation = f"{leader.id} leads, and must commit an entry of its own term before it answers reads"
        return Cause("new-leader", explanation)
    if core.role != LEADER:
        return Cause("not-applied", f"as a {core.role} it must wait until it has applied that index")
    return UNKNOWN_CAUSE


def explain_accepted_old_term_message(event: Arrived, term: int) -> Cause:
    """Guesses which messages from an earlier term a node failed to ignore. The result names the message types."""
    message_types = sorted({type(message).__name__ for message in event.messages if message.term < term})
    if not message_types:
        return UNKNOWN_CAUSE
    return Cause("obeys-earlier", f"it must ignore {' and '.join(message_types)} of an earlier term")


def explain_wrong_configuration(node: NodeShadow) -> Cause:
    """Guesses why a node does not use the last configuration in its log."""
    used = node.core.configuration
    if any(configuration == used for _, configuration in node.configurations):
        return Cause("waits-for-commit", "the last one counts, committed or not")
    if used == node.configuration_before_step[1]:
        return Cause("removed", "it is no longer in the log")
    return Cause("of-snapshot", "its snapshot has another one")


def explain_wrong_commit(event: Event, index: int) -> Cause:
    """Guesses why a follower committed entries that differ from its leader's."""
    if type(event) is not Arrived:
        return UNKNOWN_CAUSE
    appends = [message for message in event.messages if type(message) is AppendEntries]
    matched_index = max((message.prev_index + len(message.entries) for message in appends), default=0)
    if not 0 < matched_index < index:
        return UNKNOWN_CAUSE
    explanation = f"its leader has compared the logs up to {matched_index} only, and no more may be committed"
    return Cause("not-compared", explanation)


def explain_leader_missing_commits(leader: NodeShadow, committed_index: int) -> Cause:
    """Guesses why a node was elected although it lacks committed entries."""
    if leader.last_index >= committed_index:
        last_term = leader.core.log.term_at(leader.last_index - 1)
        return Cause("older-log", f"its log is longer, and older (term {last_term})")
    return Cause("shorter-log", "its log is shorter")


def explain_wrong_applied_state(
    cluster: ClusterShadow, node: NodeShadow, previous_applied: int, fingerprint: StateFingerprint
) -> Cause:
    """Guesses why a node's state machine is wrong after it has applied new entries.

    This tries three mistakes on a correct state machine: reversing the entries, skipping one, and applying one twice.
    If a mistake reproduces the node's state, it is returned as the cause. Otherwise, the result only says which parts
    of the state differ.
    """
    applied = node.core.applied
    new_indexes = range(previous_applied + 1, applied + 1)
    if len(new_indexes) <= MAX_REPLAYED_STEP_ENTRIES:
        node_state = serialize_state_machine(node.core.state)

        def yields_node_state(*indexes: int) -> bool:
            all_indexes = [*range(1, previous_applied + 1), *indexes]
            return cluster.replay_entries(all_indexes, node.core.limits.sessions) == node_state

        if len(new_indexes) > 1 and yields_node_state(*reversed(new_indexes)):
            return Cause("another-order", "it has applied entries out of log order")
        for skipped in new_indexes:
            if yields_node_state(*(index for index in new_indexes if index != skipped)):
                return SKIPPED_ENTRY
        for repeated in new_indexes:
            if yields_node_state(*range(previous_applied + 1, repeated + 1), *range(repeated, applied + 1)):
                return Cause("applied-twice", "it has applied an entry twice")
    return _explain_fingerprint_mismatch(fingerprint, cluster.reference_fingerprints[applied])


def _explain_fingerprint_mismatch(actual: StateFingerprint, expected: StateFingerprint) -> Cause:
    _, session_count, value, sequence = actual
    _, expected_session_count, expected_value, expected_sequence = expected
    if session_count != expected_session_count:
        return Cause("other-sessions", "other clients have sessions")
    if sequence != expected_sequence:
        return SKIPPED_ENTRY
    if value != expected_value:
        return Cause("another-value", f"the same entries gave {value!r} instead of {expected_value!r}")
    return Cause("other-keys", "the same entries left other keys")


def explain_wrong_restored_state(cluster: ClusterShadow, node: NodeShadow) -> Cause:
    """Describes how a state that was restored from a snapshot differs from the correct state."""
    index, max_sessions = node.core.applied, node.core.limits.sessions
    actual = _decode_state_parts(serialize_state_machine(node.core.state))
    expected = _decode_state_parts(cluster.encode_state_at(index, max_sessions))
    missing = expected.keys() - actual.keys()
    extra = actual.keys() - expected.keys()
    changed = {part for part in actual.keys() & expected.keys() if actual[part] != expected[part]}
    if not (missing or extra or changed):
        return Cause("order-of-sessions", "its sessions are in the wrong order")
    if missing and not extra and not changed:
        kinds = sorted({kind for kind, _ in missing})
        missing_text = " and ".join(STATE_PART_DESCRIPTIONS[kind] for kind in kinds)
        return Cause("lacks-" + "-and-".join(kinds), f"it lacks {missing_text}")
    if not missing and not changed:
        examples = join_with_and([f"{kind} {name}" for kind, name in sorted(extra)[:MAX_LISTED_STATE_PARTS]])
        if len(extra) > MAX_LISTED_STATE_PARTS:
            examples += " and more"
        return Cause("keeps-more", f"it has kept what the snapshot does not have ({examples})")
    if actual == _decode_state_parts(cluster.encode_state_at(node.snapshot_index, max_sessions)):
        return APPLIED_AGAIN
    other_snapshot_indexes = {other.snapshot_index for other in cluster.nodes.values()} - {index, 0}
    for other_index in sorted(other_snapshot_indexes):
        other_parts = _decode_state_parts(cluster.encode_state_at(other_index, max_sessions))
        if all(part in other_parts and other_parts[part] == actual[part] for part in extra | changed):
            return Cause("another-snapshot", "parts of it come from another snapshot")
    if missing:
        return Cause("another-state", "parts of it come from another state")
    return APPLIED_AGAIN


def _decode_state_parts(encoded_state: bytes) -> StateParts:
    """Decodes a serialized state machine into a dict with one item per stored key and one per client session."""
    data, sessions = msgpack.decode(encoded_state)
    parts: StateParts = {("key", key): value for key, value in data}
    parts.update({("client", name): session for name, *session in sessions})
    return parts
