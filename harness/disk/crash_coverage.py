"""Records which crash points a store has and which of them were tried, and chooses the next one to try.

A crash point is a kind of file system call with a path pattern, such as `sync wal/*.wal`. A method says what is done at
that point, such as "kill before". The same call can be harmless while a node serves and fatal while it catches up, so
each point is tracked separately for each phase of a node's life.

A search has time for only a few dozen crashes, so their order matters. Every pair of a point and a method has a cost,
and the cheapest pairs come first. The cost is low for a crash between the updates of two files, because that is where
a store must keep several files consistent, and it rises with every try. It rises most after a violation: the rest of
such a run is lost, so a search that kept returning to one bug would have no time for others.
"""

from __future__ import annotations

import enum
import threading
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import NamedTuple

import msgspec


class NodePhase(enum.StrEnum):
    """Says what a node is doing when it crashes."""

    FIRST_START = "first-start"  # The node starts with an empty data folder, before the cluster has formed.
    LEADER = "leader"
    FOLLOWER = "follower"
    SERVING = "serving"  # The node serves clients in a store that has no leader.
    MAINTENANCE = "maintenance"  # The node runs the adapter's maintenance actions, such as a compaction.
    RESTART = "restart"  # The node restarts after a kill or a crash.
    CATCH_UP = "catch-up"  # The node restarts after it has missed many updates.
    QUORUM = "quorum"  # The node restarts while the other nodes need it for a majority.


SERVING_PHASES = frozenset({NodePhase.LEADER, NodePhase.FOLLOWER, NodePhase.SERVING})
RESTART_PHASES = frozenset({NodePhase.RESTART, NodePhase.CATCH_UP, NodePhase.QUORUM})
KILLING_FAULT_KINDS = frozenset({"kill", "power"})

WRITE_CALL = "write"
CALL_KINDS = ("rename", "create", "unlink", "truncate", "allocate", "sync", WRITE_CALL)

# This table holds the base cost of each method at each kind of call. A rename or an unlink completes the update of one
# file, and a create begins the update of the next. A sync matters only for a power cut, not for a killed process.
METHOD_COSTS = {
    method: dict(zip(CALL_KINDS, costs, strict=True))
    for method, costs in {
        "kill before": (4, 1, 4, 4, 4, 3, 1),
        "kill after": (0, 3, 1, 1, 3, 6, 1),
        "power cut before": (2, 2, 3, 3, 4, 0, 2),
        "power cut after": (4, 4, 4, 4, 4, 2, 2),
        "stall before": (1, 1, 2, 2, 2, 0, 1),
        "error in": (1, 1, 2, 2, 1, 0, 0),
    }.items()
}
# A point costs more if it is also typical of a simpler phase, where it can be tried more cheaply.
INHERITED_POINT_COST = 2
# A point costs more if its file is removed right after its creation, like a file that tests for write permission.
SCRATCH_FILE_COST = 3
# A point costs more if the node has already been killed there with another method.
OTHER_METHOD_TRIED_COST = 5
# Each earlier crash at the same point with the same method adds this cost.
REPEAT_COST = 12
# Each violation that followed a crash at the point adds this cost.
VIOLATION_COST = 4 * REPEAT_COST
# One bug usually also shows at the neighbouring points and in other phases, so a violation adds this cost to those.
RELATED_VIOLATION_COST = REPEAT_COST
# Each attempt that has waited for the point in vain since it was last seen adds this cost.
MISS_COST = 6
# While a serving phase has a known point of at most this cost, that point is tried before looking for new points.
PROMISING_COST = 2
# An attempt that explores a phase crashes only at the very cheapest calls, and lets all other points pass to discover
# them. Maintenance is repeated after a crash, which reveals its points anyway, so it may crash at costlier calls.
EXPLORATION_COST_LIMITS = {NodePhase.MAINTENANCE: 1}
# In a serving phase, one in this many attempts explores.
ATTEMPTS_PER_EXPLORATION = 4
# A point is typical of a phase if at least this fraction of the attempts in that phase saw it.
TYPICAL_POINT_FRACTION = 1 / 4

# Phases are selected by weighted round robin: the higher its weight, the less often a phase is selected. Code that runs
# rarely has the most bugs. Most crashes are followed by others during the restart, so that phase rarely needs to be
# selected itself. Selecting the phase `quorum` yields only one crash, while selecting `catch-up` yields several.
PHASE_WEIGHTS = {NodePhase.CATCH_UP: 0.7, NodePhase.QUORUM: 0.45, NodePhase.FOLLOWER: 3.0, NodePhase.RESTART: 3.0}
DEFAULT_PHASE_WEIGHT = 1.5
# Reaching these phases takes long, so kills and power cuts get them first, before stalls, errors and plain writes.
SLOW_PHASES = frozenset({NodePhase.CATCH_UP, NodePhase.QUORUM})
SLOW_PHASE_WEIGHT_FACTOR = 8
# The weight of a phase rises by this factor once all its points have been tried.
EXHAUSTED_PHASE_WEIGHT_FACTOR = 2
# The weight of a phase rises by this factor if any crash in it would probably repeat a known violation.
FAILING_PHASE_WEIGHT_FACTOR = 8
# An attempt in which the node did not crash counts as this many selections of its phase.
SELECTIONS_PER_ATTEMPT_WITHOUT_CRASH = 3


def call_kind_of_point(point: str) -> str:
    """Returns the kind of call of a crash point, for example "sync" for `sync wal/*.wal`."""
    return point.partition(" ")[0]


def fault_kind_of_method(method: str) -> str:
    """Returns the kind of fault of a crash method, for example "power" for `power cut before`."""
    return method.partition(" ")[0]


class CrashAttempt(msgspec.Struct, frozen=True, omit_defaults=True):
    """Records one attempt to crash a node in a phase."""

    phase: NodePhase
    method: str
    fired_at: str | None  # `fired_at` is the point at which the node crashed, or None if it did not crash.
    seen: tuple[str, ...]  # `seen` lists the crash points that the node passed, in order.
    missed: tuple[str, ...] = ()  # `missed` lists the known points that the attempt waited for in vain.
    late: bool = False  # An attempt is late if no wanted point came in time, so the node crashed at another point.
    follow_up: bool = False  # A follow-up attempt happens during the recovery from another crash.
    failed: bool = False  # `failed` marks a crash that was part of the last fault before a violation.


class PointRecord(msgspec.Struct, omit_defaults=True):
    """Holds the history of one crash point in one phase."""

    tries: dict[str, int] = {}  # `tries` maps each method to the number of crashes with that method.
    # `miss_count` counts the attempts that have waited for the point in vain since it was last seen.
    miss_count: int = msgspec.field(default=0, name="misses")
    seen_count: int = msgspec.field(default=0, name="passes")
    previous_point: str | None = msgspec.field(default=None, name="follows")
    # A violation counts if it followed a crash at the point, and the store's code has not changed since.
    violation_count: int = msgspec.field(default=0, name="failures")


class PhaseRecord(msgspec.Struct):
    """Holds the history of all crash points in one phase."""

    attempt_count: int = msgspec.field(default=0, name="visits")
    # An attempt is an exploration if the node reached no wanted point, and so revealed all points of the phase.
    exploration_count: int = msgspec.field(default=0, name="empty_visits")
    # Selections of the phase are counted for each kind of fault. Faults at plain writes are a separate kind.
    selection_counts: dict[str, int] = msgspec.field(default_factory=dict, name="turns")
    points: dict[str, PointRecord] = {}

    @property
    def has_untried_points(self) -> bool:
        return any(not record.tries and not record.miss_count for record in self.points.values())

    @property
    def typical_points(self) -> set[str]:
        min_seen_count = TYPICAL_POINT_FRACTION * self.attempt_count
        return {point for point, record in self.points.items() if record.seen_count >= min_seen_count}

    @property
    def scratch_file_points(self) -> set[str]:
        """Returns the create and unlink points of all files that are removed right after their creation."""
        scratch_points = set()
        for point, record in self.points.items():
            create_point = point.replace("unlink", "create", 1)
            if call_kind_of_point(point) == "unlink" and record.previous_point == create_point:
                scratch_points |= {create_point, point}
        return scratch_points

    def neighbouring_points(self, point: str) -> set[str]:
        """Returns the points directly before and after the given one."""
        previous_point = self.points[point].previous_point
        return {
            other for other, record in self.points.items() if other == previous_point or record.previous_point == point
        }

    def count_selection(self, attempt: CrashAttempt) -> None:
        """Charges an attempt to this phase in the weighted round robin of the attempt's kind of fault."""
        fault_kind = fault_kind_of_method(attempt.method)
        if any(call_kind_of_point(point) == WRITE_CALL for point in attempt.seen):
            fault_kind = WRITE_CALL
        selections = 1 if attempt.fired_at else SELECTIONS_PER_ATTEMPT_WITHOUT_CRASH
        self.selection_counts[fault_kind] = self.selection_counts.get(fault_kind, 0) + selections


class CoverageRecord(msgspec.Struct):
    """Holds the crash point coverage of one store, in the form in which it is saved between runs."""

    version: int = 1
    phases: dict[NodePhase, PhaseRecord] = {}

    def add_attempt(self, attempt: CrashAttempt) -> None:
        phase = self.phases.setdefault(attempt.phase, PhaseRecord())
        phase.attempt_count += 1
        if attempt.fired_at is None or attempt.late:
            phase.exploration_count += 1
        if not attempt.follow_up:
            phase.count_selection(attempt)
        for missed_point in attempt.missed:
            phase.points.setdefault(missed_point, PointRecord()).miss_count += 1
        for previous_point, point in pairwise((None, *attempt.seen)):
            record = phase.points.setdefault(str(point), PointRecord())
            record.seen_count += 1
            record.miss_count = 0
            record.previous_point = record.previous_point or previous_point
        if attempt.fired_at is not None:
            record = phase.points.setdefault(attempt.fired_at, PointRecord())
            record.tries[attempt.method] = record.tries.get(attempt.method, 0) + 1
            if attempt.failed:
                record.violation_count += 1

    def forget_failures(self) -> None:
        """Resets the violation counts of all points, because the store has changed and its bugs may be fixed."""
        for phase in self.phases.values():
            for record in phase.points.values():
                record.violation_count = 0

    def violation_costs(self, phase: NodePhase) -> Counter[str]:
        """Returns an extra cost for each point at which a crash in this phase would probably repeat a violation."""
        costs: Counter[str] = Counter()
        for failed_phase, phase_record in self.phases.items():
            for point, record in phase_record.points.items():
                if not record.violation_count:
                    continue
                if failed_phase != phase:
                    costs[point] += RELATED_VIOLATION_COST * record.violation_count
                    continue
                costs[point] += VIOLATION_COST * record.violation_count
                for neighbour in phase_record.neighbouring_points(point):
                    costs[neighbour] += RELATED_VIOLATION_COST * record.violation_count
        return costs


class CrashChoice(msgspec.Struct, frozen=True):
    """Says where to crash next: at the first point in the phase for which `method_at` returns a method."""

    phase: NodePhase
    methods: dict[str, str]  # Each key is a known point, or a kind of call that stands for the unknown points.
    avoid: frozenset[str] = frozenset()  # `avoid` holds the known points that were not chosen.
    wanted: tuple[str, ...] = ()  # `wanted` holds the chosen points that the node is expected to reach.

    def method_at(self, point: str) -> str | None:
        """Returns the crash method for a point, or None if the node should pass the point."""
        if point in self.avoid:
            return None
        return self.methods.get(point) or self.methods.get(call_kind_of_point(point))


def choose_any_point(phase: NodePhase, methods: Sequence[str]) -> CrashChoice:
    """Returns the choice that crashes a node at its next call, with the method that suits the call best."""
    return CrashChoice(phase, {call: _find_cheapest_method(call, None, methods).method for call in CALL_KINDS})


class PricedMethod(NamedTuple):
    method: str
    cost: int


class CrashCoverage:
    """Chooses crash points during one run, and records the run's attempts. Methods may be called from any thread."""

    def __init__(self) -> None:
        self.attempts: list[CrashAttempt] = []
        self._record = CoverageRecord()
        # Earlier runs may have configured the store differently, so this run may be unable to reach some known points.
        self._unreachable_points: dict[NodePhase, set[str]] = defaultdict(set)
        self._lock = threading.Lock()

    def resume_from(self, earlier_runs: CoverageRecord) -> None:
        """Continues with the coverage that earlier runs of the same store have reached."""
        self._record = earlier_runs

    def add_attempt(self, attempt: CrashAttempt) -> None:
        with self._lock:
            self.attempts.append(attempt)
            self._record.add_attempt(attempt)
            unreachable_points = self._unreachable_points[attempt.phase]
            if attempt.missed:
                unreachable_points.update(self._phase_record(attempt.phase).points)
            unreachable_points.difference_update(attempt.seen)

    def typical_points(self, phase: NodePhase) -> frozenset[str]:
        with self._lock:
            return frozenset(self._phase_record(phase).typical_points)

    def choose_next_crash(
        self, phases: Sequence[NodePhase], methods: Sequence[str], *, writes: bool = False
    ) -> CrashChoice:
        """Selects a phase by weighted round robin, and returns its cheapest points. On a tie, the first phase wins.

        With `writes`, only plain writes are considered; otherwise only the other calls are.
        """
        call_kinds = [call for call in CALL_KINDS if (call == WRITE_CALL) == writes]
        fault_kind = WRITE_CALL if writes else fault_kind_of_method(methods[0])
        with self._lock:
            phase = min(phases, key=lambda phase: self._weighted_selection_count(phase, fault_kind))
            return self._choose_cheapest_points(phase, methods, call_kinds)

    def _choose_cheapest_points(self, phase: NodePhase, methods: Sequence[str], call_kinds: list[str]) -> CrashChoice:
        known_points = self._phase_record(phase).points
        inherited_points = self._find_inherited_points(phase)
        all_points = (*known_points, *sorted(inherited_points))
        candidates = [point for point in all_points if call_kind_of_point(point) in call_kinds]
        extra_costs = self._record.violation_costs(phase)
        for point in inherited_points.intersection(candidates):
            extra_costs[point] += INHERITED_POINT_COST
        for point in self._phase_record(phase).scratch_file_points.intersection(candidates):
            extra_costs[point] += SCRATCH_FILE_COST
        # A bare kind of call, such as "sync", stands for all points of that kind that are not known yet.
        cheapest = {
            point: _find_cheapest_method(point, known_points.get(point), methods, extra_costs[point])
            for point in (*candidates, *call_kinds)
        }
        reachable_costs = {
            point: cheapest[point].cost + MISS_COST * record.miss_count
            for point, record in known_points.items()
            if point in cheapest and point not in self._unreachable_points[phase]
        }
        cost_limit = min(reachable_costs.values(), default=None)
        if cost_limit is None or self._should_explore_phase(phase, cost_limit):
            cheapest_unknown_cost = min(cheapest[call].cost for call in call_kinds)
            cost_limit = max(cheapest_unknown_cost, EXPLORATION_COST_LIMITS.get(phase, 0))
        chosen_methods = {point: method for point, (method, cost) in cheapest.items() if cost <= cost_limit}
        wanted_points = tuple(point for point in reachable_costs if point in chosen_methods)
        return CrashChoice(phase, chosen_methods, frozenset(candidates) - chosen_methods.keys(), wanted_points)

    def _weighted_selection_count(self, phase: NodePhase, fault_kind: str) -> float:
        """Returns a phase's position in the weighted round robin of one kind of fault. The lowest value goes next.

        A phase is still selected sometimes after all its points were tried, because a crash at a busy point, such as
        the sync of the log, meets different operations each time.
        """
        record = self._phase_record(phase)
        weight = PHASE_WEIGHTS.get(phase, DEFAULT_PHASE_WEIGHT)
        if phase in SLOW_PHASES and fault_kind not in KILLING_FAULT_KINDS:
            weight *= SLOW_PHASE_WEIGHT_FACTOR
        if record.attempt_count and not record.has_untried_points:
            weight *= EXHAUSTED_PHASE_WEIGHT_FACTOR
        violation_costs = self._record.violation_costs(phase)
        if record.points and all(violation_costs[point] for point in record.points):
            weight *= FAILING_PHASE_WEIGHT_FACTOR
        return (record.selection_counts.get(fault_kind, 0) + 0.5) * weight

    def _should_explore_phase(self, phase: NodePhase, cheapest_known_cost: int) -> bool:
        """Returns whether to wait for a point that is not known yet.

        A crash hides the points that would have come after it, so a phase is unknown until a node has passed all of it.

        A serving node syncs its log all the time. Unless a trap lets all known points pass, it fires there long before
        a rare call comes, such as one of a compaction. So a share of the attempts keeps looking for such calls.
        """
        record = self._phase_record(phase)
        if not record.exploration_count:
            return True
        is_exploration_due = record.attempt_count >= ATTEMPTS_PER_EXPLORATION * record.exploration_count
        return phase in SERVING_PHASES and is_exploration_due and cheapest_known_cost > PROMISING_COST

    def _phase_record(self, phase: NodePhase) -> PhaseRecord:
        return self._record.phases.get(phase) or PhaseRecord()

    def _find_inherited_points(self, phase: NodePhase) -> set[str]:
        """Returns the points that a node passes in this phase although they are typical of a simpler one.

        A node restarts before it catches up, it goes on to serve after a start, and it serves during maintenance. A
        point that directly follows a point specific to this phase is part of the same work, so it is not inherited.
        """
        if phase in SERVING_PHASES or phase == NodePhase.FIRST_START:
            return set()
        typical_points = {point for serving in SERVING_PHASES for point in self._phase_record(serving).typical_points}
        if phase == NodePhase.CATCH_UP:
            # A node that catches up stores the missed updates with the same calls that it makes while it serves, so
            # those calls are part of the catch-up itself.
            typical_points = self._phase_record(NodePhase.RESTART).typical_points - typical_points
        known_points = self._phase_record(phase).points
        specific_points = known_points.keys() - typical_points
        return {
            point
            for point in typical_points
            if point not in known_points or known_points[point].previous_point not in specific_points
        }


def _find_cheapest_method(
    point: str, record: PointRecord | None, methods: Sequence[str], extra_cost: int = 0
) -> PricedMethod:
    """Returns the cheapest of the methods for a crash point, given the point's history."""
    tries = record.tries if record else {}

    def price_method(method: str) -> PricedMethod:
        cost = METHOD_COSTS[method][call_kind_of_point(point)] + extra_cost + REPEAT_COST * tries.get(method, 0)
        if any(other != method and fault_kind_of_method(other) in KILLING_FAULT_KINDS for other in tries):
            cost += OTHER_METHOD_TRIED_COST
        return PricedMethod(method, cost)

    return min(map(price_method, methods), key=lambda priced: priced.cost)


class PointSummary(msgspec.Struct, frozen=True):
    """Summarizes one crash point in one phase, for results and reports."""

    phase: NodePhase
    point: str
    tries: int  # `tries` counts the crashes at the point in the current run.
    total_tries: int  # `total_tries` counts the crashes at the point in all runs of the store so far.
    methods: dict[str, int] = {}  # `methods` splits `total_tries` by method, such as "kill before".


def summarize_crash_points(record: CoverageRecord, attempts: Iterable[CrashAttempt]) -> list[PointSummary]:
    """Lists all known crash points. `attempts` are those of the current run, and `record` must include them."""
    tries_in_run = Counter((attempt.phase, attempt.fired_at) for attempt in attempts)
    return [
        PointSummary(phase, point, tries_in_run[phase, point], sum(history.tries.values()), dict(history.tries))
        for phase in NodePhase
        if phase in record.phases
        for point, history in record.phases[phase].points.items()
    ]
