"""Measures from the history when each node, key and kind of operation was served.

A request is *served* if it gets an answer (`harness/record/answers.py`). Outages, slumps and late recoveries are all
questions to this one measure. It covers the whole run: a reply says whether a fault was in force during its request.

The load is *idle* if no request is open for longer than the recovery timeout, as between the demands of quiet steps.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from operator import attrgetter
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from splitbrain.harness.nodes.error_lines import TIMEOUT_ERROR
from splitbrain.harness.record.answers import ANSWER_FIELD, Answer, list_proving_updates
from splitbrain.harness.record.calm_periods import CalmPeriod, list_calm_periods
from splitbrain.harness.record.client_errors import CAS_REJECTIONS
from splitbrain.harness.record.run_log import RunLog
from splitbrain.workloads.catalog import WORKLOADS

Event = Mapping[str, Any]

# All nodes served at the same time once each has answered so many requests, with no refusal in between.
MIN_JOINT_ANSWERS = 5
MIN_FAILURES_IN_HANG = 20


class Service(NamedTuple):
    """One kind of operation, or the reads or the updates at one node."""

    is_read: bool
    workload: str = ""  # and `f`, for a kind of operation
    f: str = ""
    node: str = ""

    @property
    def kind(self) -> str:
        """Such as "write" or "txn reads"; at a node, "reads" or "updates"."""
        operations = "reads" if self.is_read else "updates"
        return f"txn {operations}" if self.f == "txn" else self.f or operations

    @property
    def operations(self) -> str:
        return self.kind if self.node else f"{self.workload} {self.kind} operations"

    @property
    def proves_updates(self) -> bool:
        return not self.is_read and self.f in list_proving_updates(WORKLOADS[self.workload])


_make_kind = cache(Service)  # A run keeps a reply for each of millions of requests.


class Reply(msgspec.Struct, frozen=True, gc=False):
    """The end of a request, or of its attempt at one node."""

    kind: Service
    keys: tuple[str, ...]  # of a transaction that updates, only the updated ones
    invoked_ns: int
    completed_ns: int
    period: CalmPeriod | None  # None unless the whole request lies in one. Otherwise a fault may have failed it.
    node: str  # of the last attempt
    error: str | None  # None for an answer
    may_be_conflict: bool = False
    is_ok: bool = False
    is_final: bool = False  # It is no part of the load.
    worker: int = 0
    attempts: tuple[Reply, ...] = ()  # unless it stands for its only attempt

    @property
    def at_nodes(self) -> Sequence[Reply]:
        """Returns the last attempt at each node."""
        return list({each.node: each for each in self.attempts}.values()) if self.attempts else (self,)

    @property
    def is_timeout(self) -> bool:
        return bool(TIMEOUT_ERROR.search(self.error or ""))


class Gap(NamedTuple):
    """A time between two answers, from its first failed request to its last."""

    start_ns: int = 0
    end_ns: int = 0
    failure_count: int = 0

    @property
    def length_ns(self) -> int:
        return self.end_ns - self.start_ns

    @property
    def is_hang(self) -> bool:
        """A store that answers now and then has shorter runs of failures by chance."""
        return self.failure_count >= MIN_FAILURES_IN_HANG


class ServiceLog:
    """Takes the events of a history in order: while a run is going on, or afterwards."""

    def __init__(self, log: RunLog) -> None:
        self.replies: list[Reply] = []  # in the order of their completion
        self.longest_answer_ns = self._longest_request_ns = 0
        self.long_failures: list[Reply] = []  # that were open for longer than the recovery timeout
        self.idle_ends_ns: list[int] = []
        self._log = log
        self._invocations: dict[int, Event] = {}
        self._periods: list[CalmPeriod] = []
        self._period_starts_ns: list[int] = []
        self._facts_seen = -1
        self._peers = {node: role.nodes for role in log.plan.topology.roles for node in role.nodes}
        self._joint_answers: dict[tuple[bool, tuple[str, ...]], Counter[str]] = defaultdict(Counter)
        self._jointly_served: set[Service] = set()

    def add(self, event: Event) -> Reply | None:
        if event["type"] == "invoke":
            if self.replies and not self._invocations and self._is_long(self.replies[-1].completed_ns, event["t"]):
                self.idle_ends_ns.append(event["t"])
            self._invocations[event["process"]] = event
            return None
        if (invocation := self._invocations.pop(event["process"], None)) is None:
            return None
        reply = _make_reply(invocation, event, self._find_period(invocation["t"], event["t"]))
        self.replies.append(reply)
        self._longest_request_ns = max(self._longest_request_ns, reply.completed_ns - reply.invoked_ns)
        if reply.error is None:
            self.longest_answer_ns = max(self.longest_answer_ns, reply.completed_ns - reply.invoked_ns)
        elif self._is_long(reply.invoked_ns, reply.completed_ns):
            self.long_failures.append(reply)
        if not reply.is_final:
            self._count_joint_answers(reply)
        return reply

    def select(self, *, is_read: bool, node: str = "") -> Iterator[Reply]:
        """Yields the replies to all reads or all updates. With a node, it yields the attempts there."""
        replies = (reply for reply in self.replies if reply.kind.is_read == is_read)
        return (each for reply in replies for each in reply.at_nodes if each.node == node) if node else replies

    def select_between(self, start_ns: int, end_ns: int) -> list[Reply]:
        """Returns the replies that came in that time, and the later ones to requests that were open at its end."""
        key = attrgetter("completed_ns")
        first, last = bisect_left(self.replies, start_ns, key=key), bisect_right(self.replies, end_ns, key=key)
        later = self.replies[last : bisect_right(self.replies, end_ns + self._longest_request_ns, key=key)]
        return self.replies[first:last] + [each for each in later if each.invoked_ns < end_ns]

    def _is_long(self, start_ns: int, end_ns: int) -> bool:
        return end_ns - start_ns > self._log.max_outage_ns

    def has_served_jointly(self, service: Service) -> bool:
        """Returns whether all nodes of that node's role have served at the same time.

        That each has served at some time would not do: the nodes of a store with standbys take turns as the leader.
        """
        return service in self._jointly_served

    def _count_joint_answers(self, reply: Reply) -> None:
        is_read, attempts = reply.kind.is_read, reply.attempts or (reply,)
        for attempt in attempts:
            nodes = self._peers.get(attempt.node, ())
            if len(nodes) < 2 or Service(is_read, node=attempt.node) in self._jointly_served:
                continue
            counts = self._joint_answers[is_read, nodes]
            if attempt.error is not None or attempt is not attempts[-1]:
                counts.clear()
            elif reply.is_ok:
                counts[attempt.node] += 1
                if all(counts[each] >= MIN_JOINT_ANSWERS for each in nodes):
                    self._jointly_served.update(Service(is_read, node=each) for each in nodes)

    def _find_period(self, invoked_ns: int, completed_ns: int) -> CalmPeriod | None:
        if (fact_count := len(self._log.faults.steps) + len(self._log.nodes.recorded_exits)) != self._facts_seen:
            self._facts_seen, self._periods = fact_count, list_calm_periods(self._log)
            self._period_starts_ns = [period.start_ns for period in self._periods]
        index = bisect_right(self._period_starts_ns, invoked_ns) - 1
        return self._periods[index] if index >= 0 and completed_ns <= self._periods[index].end_ns else None


def find_last_answer_ns(replies: Iterable[Reply]) -> int:
    return max((reply.completed_ns for reply in replies if reply.error is None), default=0)


def find_longest_gap(replies: Iterable[Reply], since_ns: int) -> Gap:
    """Takes the replies of one calm period. Before the first answer, the gap counts from `since_ns`.

    A failure shows that the store did not serve when it was sent, and an answer that it served when it arrived. So
    neither the order of completion nor the length of a timeout matters.
    """
    moments = sorted((each.completed_ns, True) if each.error is None else (each.invoked_ns, False) for each in replies)
    longest, current = Gap(), Gap(since_ns, since_ns)
    for at_ns, is_answer in moments:
        if is_answer:
            current = Gap(-1)
            continue
        start_ns = max(at_ns, since_ns) if current.start_ns < 0 else current.start_ns
        current = Gap(start_ns, at_ns, current.failure_count + 1)
        longest = max(longest, current, key=lambda gap: gap.length_ns)
    return longest


def find_most_frequent_error(replies: Iterable[Reply]) -> str:
    counts = Counter(reply.error for reply in replies if reply.error is not None)
    return counts.most_common(1)[0][0] if counts else ""


def _make_reply(invocation: Event, completion: Event, period: CalmPeriod | None) -> Reply:
    workload, f, value = completion["workload"], completion["f"], invocation["value"]
    kind = _make_kind(WORKLOADS[workload].is_read(f, value), workload, f)
    keys = [key for step, key, _ in value if kind.is_read or step != "r"] if f == "txn" else [completion["key"]]
    reply = Reply(
        kind,
        tuple(dict.fromkeys(keys)),
        invocation["t"],
        completion["t"],
        period,
        completion.get("node", ""),
        None,
        is_ok=completion["type"] == "ok",
        is_final=bool(invocation.get("final")),
        worker=invocation.get("worker", 0),
    )
    attempts = tuple(_make_attempt(reply, each) for each in completion.get("attempts", ()))
    if reply.is_ok and len(attempts) < 2:
        return attempts[0] if attempts else reply
    attempts = attempts or (reply,)
    return replace(attempts[-1], error=_find_error(completion), attempts=attempts)


def _make_attempt(request: Reply, attempt: Event) -> Reply:
    may_be_conflict = attempt.get(ANSWER_FIELD) == Answer.POSSIBLE_CONFLICT
    is_answer = (ANSWER_FIELD in attempt and not may_be_conflict) or attempt["error"] in CAS_REJECTIONS
    error = None if is_answer else attempt["error"] or None
    return replace(request, node=attempt["node"], error=error, may_be_conflict=may_be_conflict)


def _find_error(completion: Event) -> str | None:
    if completion["type"] == "ok":
        return None
    code = str(completion.get("error", [""])[0])
    attempts = completion.get("attempts") or [{}]
    return None if code in CAS_REJECTIONS or attempts[-1].get(ANSWER_FIELD) == Answer.REJECTION else code
