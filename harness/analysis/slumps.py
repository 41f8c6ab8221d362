"""Follows the share of requests that a store answers, and finds its slumps.

A single success does not show that a store has recovered, and a single failure does not show that it is broken. Stores
also differ in what they refuse while they are healthy. So each is measured against its own earlier share of answers
(`service.py`).

A *service* is one kind of operation, or the reads or the updates at one node. Only its requests in calm periods count.
A *slump* begins with a request that gets no answer, and ends once the service answers as it used to. Page's CUSUM test
decides that: each request adds to a score by how much likelier it is with half of the usual share of answers than with
the usual share, and the slump ends when the score is back at 0. For a service that had always answered, five answers
make up for one failure:

    answered     +    -    -    -    +    +    +    +    +         an outage, such as an election
    score        0  3.2  3.3  3.3  2.6  1.9  1.2  0.5    0

    answered     +    -    -    +    -    -    -    -    +  ...    a slump that goes on, although some requests succeed
    score        0  3.2  3.3  2.6  5.8  9.1 12.3 15.0 14.3

The score has a cap, so a long outage takes no more answers to end than a short one. Once a failure follows an answer,
the slump is *mixed*, and its cap is higher: a store that answers now and then must not end its slump with a few lucky
requests. A slump that has reached its cap is *long*.

Every failover makes slumps. Only their length tells whether the store is wrong (`liveness.py`).

Chaos may start its faults before a service has shown its usual share. Such a service is *presumed* to answer four
requests of five. Otherwise a store that breaks at the first fault would set its own standard.

Keys are used only for a while, so a key has no usual share. It is *stuck* if its latest updates have all failed, beyond
chance, while those of other keys succeeded.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

from splitbrain.harness.analysis.service import Event, Reply, Service, ServiceLog, find_most_frequent_error
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.stats import fisher_exact_p_value

CHANCE = 1e-4  # A run has dozens of services, and a night has hundreds of runs.
SUSPICIOUS_CHANCE = 1e-2  # enough for a closer look
MAX_SAMPLE = 200  # Failures come in bursts, so more requests are no more evidence.
MAX_USUAL_SHARE = 0.98  # The nearer to 1, the more answers it would take to make up for a stray failure.
# A long outage must not take as long to make up for. Where answers and failures alternate, it takes more to tell.
MAX_OUTAGE_SCORE = 3.3
MAX_SCORE = 15.0
MIN_FAILED_UPDATES = 10  # Fewer failures could be bad luck, such as transactions that conflict.
MIN_NODE_SHARE = 0.9  # A node that has always refused some requests, such as those for other shards, may refuse all.
MIN_BASELINE = 20  # requests before the first fault
# A run sleeps between its events, so the processor's caches are cold for each. In batches, they cost a third as much.
BATCH_EVENTS = 64


class Share(NamedTuple):
    answered: int = 0
    total: int = 0

    @classmethod
    def of(cls, replies: Sequence[Reply]) -> Share:
        return cls(sum(reply.error is None for reply in replies), len(replies))

    @property
    def fraction(self) -> float:
        return self.answered / max(1, self.total)

    @lru_cache(maxsize=1024)  # noqa: B019 - The loop asks about the same streaks and slumps after every event.
    def is_below(self, usual: Share, chance: float = CHANCE) -> bool:
        """Returns whether this share is lower than `usual` beyond chance, by Fisher's exact test."""
        hits, tries = zip(self._cap(), usual._cap(), strict=True)
        return self.fraction < usual.fraction and fisher_exact_p_value(hits, tries) < chance

    def _cap(self) -> Share:
        return self if self.total <= MAX_SAMPLE else Share(round(self.fraction * MAX_SAMPLE), MAX_SAMPLE)


PRESUMED_SHARE = Share(160, 200)


@dataclass
class Slump:
    service: Service
    usual: Share  # `seen`, or the presumed share
    seen: Share  # before this slump
    last_answer_ns: int  # the invocation of the last request before it; -1 if there was none
    replies: list[Reply] = field(default_factory=list)
    score: float = 0.0
    is_long: bool = False
    is_mixed: bool = False  # A failure has followed an answer in the same calm period.

    @property
    def is_beyond_chance(self) -> bool:
        return Share.of(self.replies).is_below(self.usual)

    @property
    def goes_on(self) -> bool:
        """False after an outage whose end only lacks some more answers."""
        return (self.is_mixed or self.replies[-1].error is not None) and self.is_beyond_chance

    def replay(self, replies: Iterable[Reply]) -> Slump:
        """Returns what would be open of this slump with only these of its replies. That may have none."""
        rest = Slump(self.service, self.usual, self.seen, self.last_answer_ns)
        for reply in replies:
            rest.add(reply)
            if rest.score <= 0:
                rest = Slump(self.service, self.usual, self.seen, reply.invoked_ns)
        return rest

    def add(self, reply: Reply) -> None:
        previous = self.replies[-1] if self.replies else reply
        is_same_period = previous.period and reply.period and previous.period.start_ns == reply.period.start_ns
        if is_same_period and previous.error is None and reply.error is not None:
            self.is_mixed = True
        self.replies.append(reply)
        # Laplace's rule of succession: a few requests, or none, give a share near one half.
        usual = min(MAX_USUAL_SHARE, (self.usual.answered + 1) / (self.usual.total + 2))
        # The logarithm of P(reply | half of the usual share) / P(reply | the usual share)
        self.score += math.log(1 / 2) if reply.error is None else math.log((1 - usual / 2) / (1 - usual))
        if self.score > (limit := MAX_SCORE if self.is_mixed else MAX_OUTAGE_SCORE):
            self.score, self.is_long = limit, True


@dataclass
class KeyStreak:
    """The updates of a key that have failed since its last success."""

    workload: str
    key: str
    has_worked: bool
    before: Share  # of all updates of its workload, up to its first failure
    others: Share = field(default_factory=Share)  # of the workload's other updates since, up to its last failure
    failures: list[Reply] = field(default_factory=list)

    @property
    def is_stuck(self) -> bool:
        return Share(0, len(self.failures)).is_below(self.others, SUSPICIOUS_CHANCE)


class SlumpDetector:
    """Takes the events of a history in order: while a run is going on, or afterwards."""

    def __init__(self, log: RunLog) -> None:
        self.service = ServiceLog(log)
        self._log = log
        self._batch: list[Event] = []
        self._ended: list[Slump] = []  # only the long ones
        self._open: dict[Service, Slump] = {}
        self._answered: Counter[Service] = Counter()  # outside of long slumps
        self._failed: Counter[Service] = Counter()
        self._baselines: dict[Service, Share] = defaultdict(Share)
        self._answering: set[Service] = set()
        self._possible_conflicts: Counter[Service] = Counter()
        self._last_answers_ns: dict[Service, int] = {}
        self._updates: dict[str, Share] = defaultdict(Share)  # by workload
        self._updated_keys: set[tuple[str, str]] = set()
        self._streaks: dict[tuple[str, str], KeyStreak] = {}

    @classmethod
    def from_log(cls, log: RunLog) -> SlumpDetector:
        """Simulated nodes show their state instead."""
        detector = cls(log)
        for event in () if log.capabilities.is_deterministic else log.history:
            detector.observe(event)
        return detector

    def list_open_slumps(self) -> list[Slump]:
        self.take_batch()
        return list(filter(self._has_worked, self._open.values()))

    def list_ended_slumps(self) -> list[Slump]:
        self.take_batch()
        return list(filter(self._has_worked, self._ended))

    def list_stuck_keys(self) -> list[KeyStreak]:
        self.take_batch()
        return [streak for streak in self._streaks.values() if len(streak.failures) > 1 and streak.is_stuck]

    def observe(self, event: Event) -> None:
        self._batch.append(event)
        if len(self._batch) >= BATCH_EVENTS:
            self.take_batch()

    def take_batch(self) -> None:
        batch, self._batch = self._batch, []
        for event in batch:
            if reply := self.service.add(event):
                self._follow(reply)

    def _follow(self, reply: Reply) -> None:
        kind, at_nodes = reply.kind, reply.at_nodes
        if reply.attempts and find_corrupted_nodes(self._log, reply.completed_ns) & {each.node for each in at_nodes}:
            return  # For that node, the fault is still in force.
        keys = reply.keys if kind.proves_updates else ()
        for key in keys:
            self._add_update(key, reply)
        if reply.is_final and (not keys or self._is_stuck(kind.workload, keys[0])):
            return  # Final reads and stuck keys have their own checks.
        if reply.period:
            self._add(kind, reply, is_baseline=not reply.period.start_ns)
            for each in at_nodes:
                self._add(Service(kind.is_read, node=each.node), each, is_baseline=not reply.period.start_ns)

    def has_served_reads(self, node: str) -> bool:
        return self.has_served(Service(is_read=True, node=node))

    def has_served(self, service: Service) -> bool:
        self.take_batch()
        return self._has_served(
            service, Share(self._answered[service], self._answered[service] + self._failed[service])
        )

    def _has_worked(self, slump: Slump) -> bool:
        return self._has_served(slump.service, slump.seen)

    def _has_served(self, service: Service, seen: Share) -> bool:
        """A node may refuse for good, as a follower does, unless all nodes of its role once served at the same time."""
        if not service.node:
            return service in self._answering
        handled_count = seen.answered + self._possible_conflicts[service]
        return self.service.has_served_jointly(service) and handled_count >= MIN_NODE_SHARE * max(1, seen.total)

    def _is_stuck(self, workload: str, key: str) -> bool:
        return (workload, key) in self._streaks and self._streaks[workload, key].is_stuck

    def _add(self, service: Service, reply: Reply, *, is_baseline: bool) -> None:
        if is_baseline:
            baseline = self._baselines[service]
            self._baselines[service] = Share(baseline.answered + (reply.error is None), baseline.total + 1)
        if reply.error is None:
            self._answering.add(service)
        self._possible_conflicts[service] += reply.may_be_conflict
        slump = self._open.get(service)
        if slump is None and reply.error is None:
            self._answered[service] += 1
            self._last_answers_ns[service] = reply.invoked_ns
            return
        if slump is None:
            seen = Share(self._answered[service], self._answered[service] + self._failed[service])
            slump = self._open[service] = Slump(service, seen, seen, self._last_answers_ns.get(service, -1))
        if not is_baseline and not self._knows_usual_share(slump):
            slump.usual = PRESUMED_SHARE
        slump.add(reply)
        if slump.score > 0:
            return
        del self._open[service]
        share = Share.of(slump.replies)
        self._answered[service] += share.answered
        self._last_answers_ns[service] = reply.invoked_ns
        # Stray failures are part of the usual share. Those of a real slump are not, or each would lower the standard.
        if slump.is_long and share.is_below(slump.usual, SUSPICIOUS_CHANCE):
            self._ended.append(slump)
        else:
            self._failed[service] += share.total - share.answered

    def _knows_usual_share(self, slump: Slump) -> bool:
        """Returns False if the share must be presumed. The *baseline* has the requests before the first fault.

        A share from after the first fault counts only if it is high, since the store may have been broken by then.
        A short baseline counts if it already shows that the store answers less than is presumed.
        """
        baseline, seen = self._baselines[slump.service], slump.seen
        return (
            baseline.total >= MIN_BASELINE
            or (seen.total >= MIN_BASELINE and seen.fraction >= PRESUMED_SHARE.fraction)
            or not self._log.operations.has_answers
            or baseline.is_below(PRESUMED_SHARE, SUSPICIOUS_CHANCE)
        )

    def _add_update(self, key: str, reply: Reply) -> None:
        workload, is_ok, error = reply.kind.workload, reply.is_ok, reply.error
        before = self._updates[workload]
        self._updates[workload] = after = Share(before.answered + is_ok, before.total + (is_ok or error is not None))
        if is_ok:
            self._updated_keys.add((workload, key))
            self._streaks.pop((workload, key), None)
        elif error is not None:
            if (streak := self._streaks.get((workload, key))) is None:
                has_worked = (workload, key) in self._updated_keys
                streak = self._streaks[workload, key] = KeyStreak(workload, key, has_worked, before)
            streak.failures.append(reply)
            other_count = after.total - streak.before.total - len(streak.failures)
            streak.others = Share(after.answered - streak.before.answered, other_count)


def may_be_conflicts(replies: Sequence[Reply]) -> bool:
    return 2 * sum(reply.may_be_conflict for reply in replies) > sum(reply.error is not None for reply in replies)


def describe_most_frequent_error(replies: Iterable[Reply]) -> str:
    return f"the most frequent error: {find_most_frequent_error(replies)}"
