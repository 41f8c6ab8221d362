"""Defines the records that reports read from a run's files. All times are nanoseconds from the start of the run."""

from __future__ import annotations

from typing import Any

import msgspec

from splitbrain.workloads.generator import READS

COMPLETION_TYPES = ("ok", "fail", "info")
UPDATES_WITH_RESULT = frozenset({"generate", "txn", "dequeue", "pop"})
UPDATES = UPDATES_WITH_RESULT.union(
    ("write", "put", "cas", "append", "delete", "add", "remove", "enqueue", "push", "acquire", "release", "transfer")
)


class RecordedEvent(msgspec.Struct):
    """One line of history.jsonl. As in Jepsen, `f` is the operation's function, `i` the index and `t` the time."""

    type: str
    process: int | str
    f: str = ""
    i: int = -1
    t: int = 0
    worker: int = -1
    workload: str = ""
    key: Any = None
    value: Any = None
    op: str = ""
    node: str = ""
    error: Any = None
    attempts: list[dict[str, Any]] = []
    backoff_ns: int = msgspec.field(name="waited", default=0)
    # True if this operation is a read in a user-defined workload. The name in `f` does not show this, because users can
    # give their reads any name.
    readonly: bool = False


class RecordedOperation(msgspec.Struct):
    """An invocation together with its completion.

    An operation without a recorded completion has the type `info`, and its `end_ns` is None. Any operation of type
    `info` may have taken effect at any time after its start, even long after its end.
    """

    invocation: RecordedEvent
    completion: RecordedEvent | None = None

    @property
    def type(self) -> str:
        if self.completion:
            return self.completion.type
        return "info"

    @property
    def is_read(self) -> bool:
        return self.invocation.f in READS or self.invocation.readonly

    @property
    def has_result(self) -> bool:
        """Returns whether the operation succeeded and returned a value, rather than a mere acknowledgement."""
        if self.completion is None or self.completion.type != "ok":
            return False
        if self.is_read or self.invocation.f in UPDATES_WITH_RESULT:
            return True
        return bool(self.completion.value != self.invocation.value)

    @property
    def start_ns(self) -> int:
        return self.invocation.t

    @property
    def end_ns(self) -> int | None:
        if self.completion:
            return self.completion.t
        return None

    @property
    def last_event_ns(self) -> int:
        """Returns the time of the completion, or the time of the invocation if there is no completion."""
        return self.end_ns or self.start_ns

    @property
    def latency_ns(self) -> int | None:
        """Returns the operation's duration, without the time that the client itself waited before retrying."""
        if self.completion is None:
            return None
        return max(0, self.completion.t - self.invocation.t - self.completion.backoff_ns)

    @property
    def node(self) -> str:
        """Returns the node to which the client last sent this operation, or "" if that node is unknown."""
        if self.completion:
            return self.completion.node
        return ""

    @property
    def attempt_count(self) -> int:
        if self.completion:
            return max(1, len(self.completion.attempts))
        return 1

    @property
    def error_code(self) -> str | None:
        if self.completion is None:
            return "no completion was recorded"
        error = self.completion.error
        if not error:
            return None
        return str(error[0] if isinstance(error, list) else error)


class NodeInterval(msgspec.Struct, frozen=True):
    """A period in which a node was leader, down or paused. `end_ns` is None if it lasted until the run ended."""

    node: str
    start_ns: int
    end_ns: int | None
    term: int = 0

    def contains_time(self, at_ns: int) -> bool:
        return self.start_ns <= at_ns and (self.end_ns is None or at_ns <= self.end_ns)


class BrokenInvariantAt(msgspec.Struct, frozen=True):
    """When and where an invariant was first broken, an assertion failed, or a node crashed.

    `node` is empty if no single node is responsible. `rule` is empty for an assertion or a crash.
    """

    at_ns: int
    node: str
    evidence: str
    rule: str = ""

    @property
    def message(self) -> str:
        if self.rule:
            return f"{self.rule}: {self.evidence}"
        return self.evidence
