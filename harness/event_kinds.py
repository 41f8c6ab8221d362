"""Names the events that the harness reports, or reacts to."""

from enum import StrEnum


class EventKind(StrEnum):
    """The `kind` of a line in `cluster.jsonl` or in a node's `events.jsonl`, and the `on` of a trigger.

    Fields that hold a kind have the type `str`, because a node may write kinds that are not listed here.
    """

    # The built-in store writes these. For other stores, the harness derives them by asking the nodes who leads.
    LEADER_ELECTED = "leader-elected"
    RESIGNED = "resigned"

    # Protocol events of the built-in store (`raftnode/events.py`).
    STARTED = "started"
    READY = "ready"
    STOPPING = "stopping"
    TORN_TAIL = "torn-tail"
    ROLE_CHANGED = "role"
    VOTE_GRANTED = "vote-granted"
    LEADER_KNOWN = "leader-known"
    APPENDED = "appended"
    TRUNCATED = "cut"
    DURABLE = "durable"
    COMMITTED = "committed"
    CONFIGURED = "configured"
    CHANGE_REFUSED = "change-refused"
    TRANSFER_BEGUN = "transfer-begun"
    TRANSFER_GIVEN_UP = "transfer-given-up"
    SNAPSHOT_BEGUN = "snapshot-begun"
    SNAPSHOT_TAKEN = "snapshot-taken"
    SNAPSHOT_KEPT = "snapshot-kept"
    SNAPSHOT_INSTALLED = "snapshot-installed"
    COMPACTED = "compacted"
    EVENTS_LATE = "events-late"
    EVENTS_WHOLE = "events-whole"

    # Observations of the harness.
    PROCESS_EXITED = "process-exited"
    EXITED_IN_FAULT = "exited-in-fault"  # like PROCESS_EXITED, but a fault restarts the node
    FAILED_OPENING = "failed-opening"  # the last exit of a node that never came back after a crash in its first start
    WORKER_CRASHED = "worker-crashed"  # a process of the node other than its first
    CRASHED_AT_SHUTDOWN = "crashed-at-shutdown"  # at the end of the run
    SERVES_AGAIN = "serves-again"  # after the node had exited by itself
    START_REFUSED = "refused"  # because a fault has damaged the node's files
    DISK_REPLACED = "disk-replaced"
    INVARIANT_BROKEN = "invariant-broken"
    LEADER_POLL_FAILED = "silent"  # The field `trouble` holds the error.
    RESOURCES = "resources"
    LOG_TIMES_START = "notes-begin"  # The field `clock` relates the times of log lines to the run's times.

    # Client operations. Only triggers use these.
    OP_INVOKED = "op-invoked"
    OP_OK = "op-ok"


EXIT_EVENTS = (
    EventKind.PROCESS_EXITED,
    EventKind.EXITED_IN_FAULT,
    EventKind.WORKER_CRASHED,
    EventKind.CRASHED_AT_SHUTDOWN,
)
