"""Tracks each client request inside a node, and checks the node's response against the committed log."""

from __future__ import annotations

from splitbrain.harness.sim.invariants.root_causes import REPEATED_REQUEST, explain_stale_read
from splitbrain.harness.sim.invariants.shadow_state import (
    UNKNOWN_CAUSE,
    Cause,
    ClusterShadow,
    NodeShadow,
    raise_violation,
)
from splitbrain.raftnode.messages import (
    Answer,
    Arrived,
    Busy,
    Change,
    Configuration,
    Forgotten,
    NotLeader,
    Overwritten,
    Read,
    Register,
    Reply,
    Request,
    Scan,
)


def record_arrived_requests(cluster: ClusterShadow, node: NodeShadow, event: Arrived) -> None:
    """Remembers the client requests that have just arrived at a node, so that their responses can be checked later.

    For a write, this records the log index at which the node appended it. For a read, it records the cluster's commit
    index, because the response must reflect all entries up to that index.

    Call this function before recording any commits that the node made while handling `event`. Those commits came after
    the reads arrived, so the reads are not required to see them.
    """
    core = node.core
    for request in event.requests:
        operation, token = request.ask, request.token
        if not isinstance(operation, Read | Scan):
            index = core.waiting_at.get(token, 0)
            node.pending_commands[token] = (request, index, core.term)
            if not index and core.handover is not None:
                node.parked_tokens.add(token)
        elif not operation.stale:
            node.pending_reads[token] = cluster.commit


def record_log_indexes_of_queued_commands(node: NodeShadow) -> None:
    """Records the log indexes of client commands that had to wait because of a leadership transfer.

    Normally, a leader appends a command as soon as it arrives, and the index is recorded then. During a transfer, the
    leader holds commands back, so they have no index yet. This function adds each index once the command is in the log.
    """
    core = node.core
    for token in sorted(token for token in node.parked_tokens if token in core.waiting_at):
        node.parked_tokens.discard(token)
        if token in node.pending_commands:
            request, _, _ = node.pending_commands[token]
            node.pending_commands[token] = (request, core.waiting_at[token], core.term)
    if core.handover is None:
        node.parked_tokens.clear()


def forget_abandoned_requests(node: NodeShadow, event: Forgotten) -> None:
    for token in event.tokens:
        node.pending_reads.pop(token, None)
        node.pending_commands.pop(token, None)


def check_client_response(cluster: ClusterShadow, node: NodeShadow, reply: Reply) -> None:
    """Checks that a read is not stale, and that the response to a command agrees with the committed log."""
    token, outcome = reply.token, reply.outcome
    required_index = node.pending_reads.pop(token, None)
    if required_index is not None:
        if type(outcome) is Answer and outcome.index < required_index:
            message = (
                f"answers a read from its state at index {outcome.index};"
                f" {required_index} was committed when the read arrived"
            )
            raise_violation("read-safety", node, message, explain_stale_read(cluster, node))
        return
    command = node.pending_commands.pop(token, None)
    if command is None:
        # There is nothing to check: either the request was a read that explicitly allows stale results, or its client
        # has disconnected.
        return
    request, index, term = command
    if type(request.ask) is Change:
        if type(outcome) is Answer:
            _check_membership_change_response(cluster, node, request.ask, outcome)
    elif type(outcome) is Answer:
        _check_command_result(cluster, node, request, outcome, index=index, term=term)
    elif type(outcome) is Overwritten:
        if 0 < index <= cluster.commit and cluster.entries[index].term == term:
            message = f"says that {request.ask} was overwritten; it is committed at index {index}"
            raise_violation("exactly-once", node, message)
    elif (type(outcome) is NotLeader or type(outcome) is Busy) and index:
        raise_violation("exactly-once", node, f"says that {request.ask} did nothing; it is in its log at index {index}")


def _check_command_result(
    cluster: ClusterShadow, node: NodeShadow, request: Request, answer: Answer, *, index: int, term: int
) -> None:
    """Checks that the command is committed at the given index and term, and that `answer` is its correct result."""
    if not 0 < index <= cluster.commit:
        message = f"answers {request.ask} with {answer} although no entry of it is committed"
        raise_violation("exactly-once", node, message)
    entry = cluster.entries[index]
    # The code below checks that the log entry matches the client's request, including the session id (`identity`). A
    # `Register` command is an exception. It opens a new session, so it has no session id yet, and its log entry reuses
    # the field for the maximum number of sessions. Ignore the field in that case.
    identity = None if type(entry.command) is Register else entry.identity
    if entry.term != term or entry.command != request.ask or identity != request.identity:
        cause = UNKNOWN_CAUSE
        if identity is not None and identity == request.identity and entry.term == term:
            cause = Cause("another-command", f"its own entry is a {type(entry.command).__name__}")
        message = f"answers {request.ask} with the result of a different entry, {entry.command}"
        raise_violation("exactly-once", node, message, cause)
    correct_answer = cluster.reference_answers[index]
    if answer != correct_answer:
        cause = REPEATED_REQUEST if cluster.is_retried_request(index) else UNKNOWN_CAUSE
        message = f"answers {request.ask} with {answer}; a correct state machine gives {correct_answer}"
        raise_violation("exactly-once", node, message, cause)


def _check_membership_change_response(cluster: ClusterShadow, node: NodeShadow, change: Change, answer: Answer) -> None:
    """Checks a successful response to a membership change.

    The response gives a log index. That entry must be a committed configuration with the requested members, and must
    not be a joint configuration.
    """
    configuration = cluster.entries[answer.index].command if 0 < answer.index <= cluster.commit else None
    if type(configuration) is not Configuration or configuration.old:
        message = f"answers {change} with index {answer.index}, where no configuration is committed"
        raise_violation("change-made", node, message)
    has_voters = {member.id for member in change.voters} <= set(configuration.voters)
    has_learners = {member.id for member in change.learners} <= set(configuration.learners)
    has_removed_nodes = bool({*configuration.voters, *configuration.learners} & set(change.remove))
    if not has_voters or not has_learners or has_removed_nodes:
        raise_violation("change-made", node, f"answers {change} with {configuration}")
