"""Remembers which crash points a store has and which were tried, and chooses what to try next.

The same call can be harmless while a node serves and fatal while it catches up, so a point counts once for each phase
of a node's life.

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

import msgspec


class NodePhase(enum.StrEnum):
    """What a node is doing when it crashes."""

    FIRST_START = "first-start"  # starts with an empty data folder, before the cluster has formed
    LEADER = "leader"
    FOLLOWER = "follower"
    SERVING = "serving"  # in a store without leaders
    MAINTENANCE = "maintenance"  # runs the adapter's maintenance actions
    RESTART = "restart"  # starts again after a kill or a crash
    CATCH_UP = "catch-up"  # starts again after it has missed many updates
    QUORUM = "quorum"  # starts again while the other nodes need it for a majority


SERVING_PHASES = frozenset({NodePhase.LEADER, NodePhase.FOLLOWER, NodePhase.SERVING})
RESTART_PHASES = frozenset({NodePhase.RESTART, NodePhase.CATCH_UP, NodePhase.QUORUM})

WRITE_CALL = "write"
CALL_KINDS = ("rename", "create", "unlink", "truncate", "allocate", "sync", WRITE_CALL)
METHOD_COSTS = {
    method: dict(zip(CALL_KINDS, costs, strict=True))
    for method, costs in {
        # A rename or an unlink completes the update of one file, and a create begins that of the next. A sync changes
        # nothing that a killed process could see; it matters for a power cut.
        "kill before": (4, 1, 4, 4, 4, 3, 1),
        "kill after": (0, 3, 1, 1, 3, 6, 1),
        "power cut before": (2, 2, 3, 3, 4, 0, 2),
        "power cut after": (4, 4, 4, 4, 4, 2, 2),
        "stall before": (1, 1, 2, 2, 2, 0, 1),
        "error in": (1, 1, 2, 2, 1, 0, 0),
    }.items()
}
INHERITED_COST = 2  # for a point that is typical of a simpler phase
SCRATCH_COST = 3  # for a file that is removed as soon as it is created, such as a probe for write permission
TRIED_COST = 5  # for a point at which the node has been killed with another method
REPEAT_COST = 12  # for each try with the same method
FAILURE_COST = 4 * REPEAT_COST  # for each violation that followed a crash at the point
RELATED_FAILURE_COST = REPEAT_COST  # one bug usually shows at neighbouring points too, and in other phases
MISS_COST = 6  # for each wait in vain since the point was last seen
PROMISING_COST = 2
# Exploring waits for the very cheapest calls, and otherwise lets all points pass to learn them. Maintenance is repeated
# after a crash, which shows its points anyway.
EXPLORING_LIMITS = {NodePhase.MAINTENANCE: 1}

# The higher its weight, the fewer turns a phase gets. Code that runs rarely has the most bugs. Most crashes are
# followed by others during the restart, so that phase needs few turns of its own. A turn in the phase `quorum` has
# only one crash, while a turn in `catch-up` has several.
TURN_WEIGHTS = {NodePhase.CATCH_UP: 0.7, NodePhase.QUORUM: 0.45, NodePhase.FOLLOWER: 3.0, NodePhase.RESTART: 3.0}
DEFAULT_TURN_WEIGHT = 1.5
SLOW_PHASES = frozenset({NodePhase.CATCH_UP, NodePhase.QUORUM})
SLOW_PHASE_WEIGHT = 8  # for stalls, errors and plain writes, which leave these phases to kills and power cuts at first
KILLING_FAULT_KINDS = frozenset({"kill", "power"})
EXHAUSTED_WEIGHT = 2
FAILED_WEIGHT = 8  # for a phase in which any crash is likely to repeat a violation
TURNS_WITHOUT_CRASH = 3  # what a visit counts for if the node reached no point at all
VISITS_PER_EMPTY_VISIT = 4
TYPICAL_SHARE = 1 / 4  # of the visits of a phase


def call_kind_of_point(point: str) -> str:
    """Returns the kind of call: "sync" for `sync wal/*.wal`."""
    return point.partition(" ")[0]


def fault_kind_of_method(method: str) -> str:
    """Returns the kind of fault: "power" for `power cut before`."""
    return method.partition(" ")[0]


class CrashAttempt(msgspec.Struct, frozen=True, omit_defaults=True):
    """One attempt to crash a node in a phase."""

    phase: NodePhase
    method: str  # what is done at the point, such as "kill before"
    fired_at: str | None  # None: the node was not crashed
    seen: tuple[str, ...]  # all points that the node passed, in order
    missed: tuple[str, ...] = ()  # known points that were awaited in vain
    late: bool = False  # no wanted point came, so the node was crashed at the next point of any kind
    follow_up: bool = False  # the visit was part of the recovery from another crash
    failed: bool = False  # the crash belongs to the last fault before a violation


class PointRecord(msgspec.Struct, omit_defaults=True):
    """What has happened at one point in one phase."""

    tries: dict[str, int] = {}  # method -> number of crashes
    misses: int = 0  # how often the point was awaited in vain since it was last seen
    passes: int = 0  # the number of visits that saw it
    follows: str | None = None  # the point before it
    failures: int = 0  # violations after a crash here, since the store last changed


class PhaseRecord(msgspec.Struct):
    visits: int = 0
    empty_visits: int = 0  # those on which the node reached no wanted point
    turns: dict[str, int] = {}  # by kind of fault; faults at plain writes count as a kind of their own
    points: dict[str, PointRecord] = {}

    @property
    def has_untried_points(self) -> bool:
        return any(not point.tries and not point.misses for point in self.points.values())

    @property
    def typical_points(self) -> set[str]:
        return {name for name, point in self.points.items() if point.passes >= TYPICAL_SHARE * self.visits}

    @property
    def scratch_points(self) -> set[str]:
        pairs = [
            (str(record.follows), name) for name, record in self.points.items() if call_kind_of_point(name) == "unlink"
        ]
        return {point for pair in pairs if pair[0] == pair[1].replace("unlink", "create", 1) for point in pair}

    def neighbours_of(self, point: str) -> set[str]:
        """Returns the points directly before and after this one."""
        previous = self.points[point].follows
        return {name for name, record in self.points.items() if name == previous or record.follows == point}


class CoverageRecord(msgspec.Struct):
    """The coverage of one store, as it is saved."""

    version: int = 1
    phases: dict[NodePhase, PhaseRecord] = {}

    def add_attempt(self, visit: CrashAttempt) -> None:
        phase = self.phases.setdefault(visit.phase, PhaseRecord())
        phase.visits += 1
        phase.empty_visits += visit.fired_at is None or visit.late
        if not visit.follow_up:
            kind = (
                WRITE_CALL
                if any(call_kind_of_point(point) == WRITE_CALL for point in visit.seen)
                else fault_kind_of_method(visit.method)
            )
            phase.turns[kind] = phase.turns.get(kind, 0) + (1 if visit.fired_at else TURNS_WITHOUT_CRASH)
        for missed in visit.missed:
            phase.points.setdefault(missed, PointRecord()).misses += 1
        for previous, point in pairwise((None, *visit.seen)):
            record = phase.points.setdefault(str(point), PointRecord())
            record.passes += 1
            record.misses = 0
            record.follows = record.follows or previous
        if visit.fired_at is not None:
            record = phase.points.setdefault(visit.fired_at, PointRecord())
            record.tries[visit.method] = record.tries.get(visit.method, 0) + 1
            record.failures += visit.failed

    def forget_failures(self) -> None:
        for phase in self.phases.values():
            for point in phase.points.values():
                point.failures = 0

    def failure_costs(self, phase: NodePhase) -> Counter[str]:
        """Returns an extra cost for each point at which a crash in this phase would probably repeat a violation."""
        costs: Counter[str] = Counter()
        for failed_phase, record in self.phases.items():
            failures = {name: point.failures for name, point in record.points.items() if point.failures}
            for name, count in failures.items():
                if failed_phase is not phase:
                    costs[name] += RELATED_FAILURE_COST * count
                    continue
                costs[name] += FAILURE_COST * count
                for neighbour in record.neighbours_of(name):
                    costs[neighbour] += RELATED_FAILURE_COST * count
        return costs


class CrashChoice(msgspec.Struct, frozen=True):
    """Where to crash next: at the first point in this phase for which `method_at` returns a method."""

    phase: NodePhase
    methods: dict[str, str]  # by point; for points that are not known yet, by kind of call
    avoid: frozenset[str] = frozenset()  # the other known points
    wanted: tuple[str, ...] = ()  # the known points that are expected to come

    def method_at(self, point: str) -> str | None:
        if point in self.avoid:
            return None
        return self.methods.get(point) or self.methods.get(call_kind_of_point(point))


def choose_any_point(phase: NodePhase, methods: Sequence[str]) -> CrashChoice:
    """Returns the choice that crashes a node at its next call, with the method that suits the call best."""
    return CrashChoice(
        phase, {call: min(methods, key=lambda method: METHOD_COSTS[method][call]) for call in CALL_KINDS}
    )


class CrashCoverage:
    """The coverage during a run. Methods may be called from any thread."""

    def __init__(self) -> None:
        self.attempts: list[CrashAttempt] = []  # those of this run
        self._record = CoverageRecord()
        # Earlier runs may have had other settings of the store, so that this run cannot reach all of their points.
        self._unreachable: dict[NodePhase, set[str]] = defaultdict(set)
        self._lock = threading.Lock()

    def resume_from(self, earlier_runs: CoverageRecord) -> None:
        self._record = earlier_runs

    def add_attempt(self, visit: CrashAttempt) -> None:
        with self._lock:
            self.attempts.append(visit)
            self._record.add_attempt(visit)
            unreachable = self._unreachable[visit.phase]
            if visit.missed:
                unreachable.update(self._phase(visit.phase).points)
            unreachable.difference_update(visit.seen)

    def typical_points(self, phase: NodePhase) -> frozenset[str]:
        with self._lock:
            return frozenset(self._phase(phase).typical_points)

    def choose_next_crash(
        self, phases: Sequence[NodePhase], methods: Sequence[str], *, writes: bool = False
    ) -> CrashChoice:
        """Returns the phase whose turn it is, with its cheapest points. Ties between phases are broken by order.

        With `writes`, only plain writes are considered; otherwise only the other calls are.
        """
        calls = [call for call in CALL_KINDS if (call == WRITE_CALL) == writes]
        kind = WRITE_CALL if writes else fault_kind_of_method(methods[0])
        with self._lock:
            phase = min(phases, key=lambda phase: self._weighted_turns(phase, kind))
            known, inherited = self._phase(phase).points, self._inherited(phase)
            candidates = [point for point in (*known, *sorted(inherited)) if call_kind_of_point(point) in calls]
            scratch = self._phase(phase).scratch_points
            extra = self._record.failure_costs(phase)
            for point in set(candidates):
                extra[point] += INHERITED_COST * (point in inherited) + SCRATCH_COST * (point in scratch)
            best = {
                point: _cheapest(point, known.get(point), methods, extra[point])
                for point in (*candidates, *calls)  # a bare call stands for the points that are not known yet
            }
            expected = {
                point: best[point][0] + MISS_COST * record.misses
                for point, record in known.items()
                if point in best and point not in self._unreachable[phase]
            }
            limit = min(expected.values(), default=None)
            if limit is None or self._should_explore(phase, limit):
                limit = max(min(best[call][0] for call in calls), EXPLORING_LIMITS.get(phase, 0))
            chosen = {point: method for point, (cost, method) in best.items() if cost <= limit}
            wanted = tuple(point for point in expected if point in chosen)
            return CrashChoice(phase, chosen, frozenset(candidates) - chosen.keys(), wanted)

    def _weighted_turns(self, phase: NodePhase, kind: str) -> float:
        """Phases take turns for each kind of fault, and those with untried points get more of them.

        A phase keeps some turns after all its points were tried, because a crash at a busy point, such as the sync
        of the log, meets other operations each time.
        """
        record = self._phase(phase)
        weight = TURN_WEIGHTS.get(phase, DEFAULT_TURN_WEIGHT)
        if phase in SLOW_PHASES and kind not in KILLING_FAULT_KINDS:
            weight *= SLOW_PHASE_WEIGHT
        if record.visits and not record.has_untried_points:
            weight *= EXHAUSTED_WEIGHT
        failure_costs = self._record.failure_costs(phase)
        if record.points and all(failure_costs[point] for point in record.points):
            weight *= FAILED_WEIGHT
        return (record.turns.get(kind, 0) + 0.5) * weight

    def _should_explore(self, phase: NodePhase, cheapest_known: int) -> bool:
        """Returns whether to wait for a point that is not known yet.

        A crash hides the points that would have come after it, so a phase is unknown until a node has passed all of it.

        A serving node syncs its log all the time. Unless a trap lets all known points pass, it fires there long before
        a rare call comes, such as one of a compaction. So a share of the visits keeps looking for such calls.
        """
        record = self._phase(phase)
        if not record.empty_visits:
            return True
        is_due = record.visits >= VISITS_PER_EMPTY_VISIT * record.empty_visits
        return phase in SERVING_PHASES and is_due and cheapest_known > PROMISING_COST

    def _phase(self, phase: NodePhase) -> PhaseRecord:
        return self._record.phases.get(phase) or PhaseRecord()

    def _inherited(self, phase: NodePhase) -> set[str]:
        """Returns the points that a node passes in this phase although they are typical of a simpler one.

        A node restarts before it catches up, it goes on to serve after a start, and it serves during maintenance. A
        point that directly follows one of the phase's own points is part of the same work, so it is not inherited.
        """
        if phase in SERVING_PHASES or phase is NodePhase.FIRST_START:
            return set()
        typical = {point for serving in SERVING_PHASES for point in self._phase(serving).typical_points}
        if phase is NodePhase.CATCH_UP:
            # A node stores what it receives with the calls that it also makes while it serves.
            typical = self._phase(NodePhase.RESTART).typical_points - typical
        known = self._phase(phase).points
        own = known.keys() - typical
        return {point for point in typical if point not in known or known[point].follows not in own}


def _cheapest(point: str, record: PointRecord | None, methods: Sequence[str], extra_cost: int) -> tuple[int, str]:
    """Returns the cheapest method for a point, after its cost."""
    tries = record.tries if record else {}

    def cost(method: str) -> int:
        others = [other for other in tries if other != method and fault_kind_of_method(other) in KILLING_FAULT_KINDS]
        history = REPEAT_COST * tries.get(method, 0) + TRIED_COST * bool(others)
        return METHOD_COSTS[method][call_kind_of_point(point)] + extra_cost + history

    method = min(methods, key=cost)
    return cost(method), method


class PointSummary(msgspec.Struct, frozen=True):
    """One crash point in one phase, for results and reports."""

    phase: NodePhase
    point: str
    tries: int  # in this run
    total_tries: int  # in all runs of this store so far
    methods: dict[str, int] = {}  # `total_tries` by method, such as "kill before"


def summarize_crash_points(record: CoverageRecord, visits: Iterable[CrashAttempt]) -> list[PointSummary]:
    """Lists all known points. `record` already includes `visits`, which are those of one run."""
    in_this_run = Counter((visit.phase, visit.fired_at) for visit in visits)
    return [
        PointSummary(phase, point, in_this_run[phase, point], sum(history.tries.values()), dict(history.tries))
        for phase in NodePhase
        if phase in record.phases
        for point, history in record.phases[phase].points.items()
    ]
