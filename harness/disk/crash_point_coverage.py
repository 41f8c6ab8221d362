"""Chooses the file system call at which to crash a node next, and records the crashes that were already tried.

A crash is described by three things:

- Where it happens ("point"): a system call and a file name pattern, such as `sync wal/*.wal`.
- How it happens ("method"): for example, the node is killed just before the call.
- When it happens ("phase"): for example, during a restart. A crash may be harmless in one phase and fatal in another.

There is time for only a few dozen crashes, so their order matters. Each possible crash has a score, called its cost,
and the cheapest crash is tried first. A crash that is likely to expose a bug starts with a low cost. Its cost rises
each time that it is tried, also in another phase. The run's seed adds a little to the cost of each point, so that
simultaneous runs divide them among themselves.
"""

from __future__ import annotations

import copy
import enum
import threading
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from itertools import pairwise
from random import Random
from typing import NamedTuple

import msgspec

from splitbrain.harness.disk.path_patterns import replace_uuid_remainders


class NodePhase(enum.StrEnum):
    """Says what a node is doing when it crashes."""

    FIRST_START = "first-start"  # The node starts with an empty data folder, before the cluster has formed.
    LEADER = "leader"
    FOLLOWER = "follower"
    SERVING = "serving"  # The node serves clients in a store that has no leader.
    MAINTENANCE = "maintenance"  # The node runs an admin command that the adapter defines, such as a compaction.
    RESTART = "restart"  # The node restarts after a kill or a crash.
    CATCH_UP = "catch-up"  # The node restarts after it has missed many updates.
    QUORUM = "quorum"  # The node restarts while the other nodes need it for a majority.


SERVING_PHASES = frozenset({NodePhase.LEADER, NodePhase.FOLLOWER, NodePhase.SERVING})
RESTART_PHASES = frozenset({NodePhase.RESTART, NodePhase.CATCH_UP, NodePhase.QUORUM})
KILLING_FAULT_KINDS = frozenset({"kill", "power"})

WRITE_CALL = "write"
CALL_KINDS = ("rename", "create", "unlink", "truncate", "allocate", "sync", WRITE_CALL)

# Decides which crashes are tested first: the lower the cost, the earlier. Each row is a way to crash a node, and each
# column is a system call from `CALL_KINDS`.
#
# Renames, unlinks and creates are tested early, because a crash there can interrupt an update that spans several files.
# At a sync, a power cut is tried before a kill, because a kill does not lose unsynced data.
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
# Lowers the priority of crashing a node at a system call that gets tested at other times anyway. For example, a node
# syncs its log all the time. So during a compaction, it should be crashed at the compaction's own calls first, and not
# at yet another log sync.
INHERITED_POINT_COST = 2
# For the calls of a plain start, in a node that is meant to crash while it catches up.
STARTUP_POINT_COST = 8
MAX_SEED_COST = 3
# A recovering node passes most of its calls only once, and a crash costs just one more start. So it crashes at the
# first call that costs at most this much more than the cheapest, which may never come.
RECOVERY_COST_SLACK = 2
# Lowers the priority of crashing a node while it creates or removes a short-lived temporary file.
SCRATCH_FILE_COST = 3
# Lowers the priority of crashing a node at a system call where it has already been crashed in another way. For example,
# once a kill just before a rename has been tested, a kill just after that rename is less urgent than a crash at an
# untested call.
OTHER_METHOD_TRIED_COST = 5
# For a crash that was tried in another phase only. It waits for the other calls, and for their other sides.
OTHER_PHASE_TRIED_COST = 10
# These phases share no tries with others. The first start has no data to lose, and only after `QUORUM` does the cluster
# depend on what the node has recovered.
SEPARATE_PHASES = frozenset({NodePhase.FIRST_START, NodePhase.QUORUM})
# Lowers the priority of a crash each time that it is tried, so that untried crashes come first.
REPEAT_COST = 12
# The penalty for crashing a node at a system call where a crash has already exposed a bug. It is large because a
# violation spoils the rest of its run. Hitting the same bug again and again would leave no time to find others.
VIOLATION_COST = 4 * REPEAT_COST
# This penalty makes the harness avoid crashes that would probably expose a known bug again. For example, suppose that
# crashing the leader at a rename has exposed a bug. The penalty then applies to the system calls just before and after
# that rename, and to the same rename on a follower.
RELATED_VIOLATION_COST = REPEAT_COST
# The harness may plan to crash a node at a system call that the node then never makes. Each time this happens, the
# call's priority is lowered by this amount. The priority is restored as soon as a node does make the call.
MISS_COST = 6
# The harness sometimes lets a node run longer before crashing it, in order to discover rare system calls. After doing
# this once, it does not do it again while a crash that is likely to find a bug is still available. A crash counts as
# likely to find a bug if its cost (its rank; lower is better) is at most this value.
PROMISING_COST = 2
# While the harness lets a node run to discover its calls, a crash may cost only this much more than at a new call.
EXPLORATION_COST_SLACK = 1
# A busy node syncs its log so often that nearly every injected crash would happen at a log sync. So in about one out of
# this many attempts, the harness waits for a rarer system call at which to crash the node.
ATTEMPTS_PER_EXPLORATION = 4
# How common a system call must be to count as typical of an activity, such as restarting. With 1/4, the call must have
# occurred in at least a quarter of the observed restarts.
TYPICAL_POINT_FRACTION = 1 / 4

# Controls how the injected crashes are divided among a node's phases, such as restarting or following a leader. A lower
# number means more crashes: a phase with 1.5 is chosen twice as often as one with 3.0.
PHASE_WEIGHTS = {
    # Crashing a node while it catches up on missed updates gets a high priority. That code rarely runs, so it tends to
    # have the most bugs.
    NodePhase.CATCH_UP: 0.4,
    NodePhase.QUORUM: 1.2,
    NodePhase.LEADER: 1.0,  # Its crash also brings an election.
    # A plain restart is chosen rarely, because restarts get tested anyway: after most crashes, the harness crashes the
    # node a second time while it restarts.
    NodePhase.RESTART: 3.0,
}
DEFAULT_PHASE_WEIGHT = 1.5
# To crash a node in one of these phases, the harness needs a slow set-up first. For `CATCH_UP`, it keeps the node down
# until the node has missed many updates. For `QUORUM`, it takes other nodes down until the cluster needs this node for
# a majority.
SLOW_PHASES = frozenset({NodePhase.CATCH_UP, NodePhase.QUORUM})
# Some crash tests need a slow set-up, such as keeping a node down until it has missed many updates. That time is best
# spent on kills and power cuts. So for less valuable faults (stalled calls, I/O errors, and any fault at write(2)),
# these tests are chosen this many times less often.
SLOW_PHASE_WEIGHT_FACTOR = 8
# Once a node has been crashed at every system call of a phase, such as restarting, more crashes in that phase are
# unlikely to find anything new. The phase is then chosen this many times less often.
EXHAUSTED_PHASE_WEIGHT_FACTOR = 2
# If every crash in a phase, such as restarting, would probably just expose a known bug again, the harness crashes nodes
# in that phase this many times less often.
FAILING_PHASE_WEIGHT_FACTOR = 8
# The harness spreads its attempts to crash a node over phases such as restarting and leading, and prefers the phases
# with few attempts so far. An attempt that caused no crash is counted this many times, so that the harness moves on to
# other phases.
SELECTIONS_PER_ATTEMPT_WITHOUT_CRASH = 3


def parse_syscall_from_crash_point(point: str) -> str:
    """Returns the system call of a crash point, for example "sync" for `sync wal/*.wal`."""
    return point.partition(" ")[0]


def parse_fault_kind_from_crash_method(method: str) -> str:
    """Returns the first word of `method`. For example, "power cut before" gives "power"."""
    return method.partition(" ")[0]


class CrashAttempt(msgspec.Struct, frozen=True, omit_defaults=True):
    """Records one attempt to crash a node at a file system call, in a phase such as restarting or leading."""

    phase: NodePhase
    method: str
    # `fired_at` is the system call at which the node crashed, such as `sync wal/*.wal`, or None if it did not crash.
    fired_at: str | None
    # `seen` lists the distinct file system calls that the node made, in order.
    seen: tuple[str, ...]
    # `missed` lists the system calls at which the node was supposed to crash, but which it never made.
    missed: tuple[str, ...] = ()
    # `late` is True if the planned system calls did not occur in time, so the node was crashed at another call.
    late: bool = False
    # `follow_up` is True if the attempt was made while the node was recovering from another crash.
    follow_up: bool = False
    # `failed` is True if the crash was part of the suspect in a violation, and so may have caused the violation.
    failed: bool = False
    # The kind of node that the attempt targeted, such as "db". It is "" if the store has only one kind.
    role: str = ""


class DamagedFile(msgspec.Struct, frozen=True, omit_defaults=True):
    """Records how a fault has damaged a file (such as "truncate"), and the file's name pattern (`wal/*.wal`)."""

    damage: str
    file: str
    role: str = ""
    # `seen` lists the name patterns, such as `wal/*.wal`, of all files that the fault could have damaged.
    seen: tuple[str, ...] = ()


class PointRecord(msgspec.Struct, omit_defaults=True):
    """Counts how often nodes have made one file system call, and how often the harness has crashed them there.

    Each phase of a node, such as restarting or leading, has its own counts.
    """

    # `tries` counts the crashes by method. For example, {"kill before": 2} means that a node was killed twice just
    # before the system call.
    tries: dict[str, int] = {}
    # `miss_count` says how often a fault waited to crash a node at this system call, but the call never came. It is
    # reset to 0 when a node makes the call.
    miss_count: int = msgspec.field(default=0, name="misses")
    seen_count: int = msgspec.field(default=0, name="passes")
    previous_point: str | None = msgspec.field(default=None, name="follows")
    # `violation_count` says how often a crash at the system call has led to a violation. It is reset when a new version
    # of the store is tested.
    violation_count: int = msgspec.field(default=0, name="failures")


class PhaseRecord(msgspec.Struct):
    """Holds the crash statistics of all file system calls that nodes make in one phase, such as restarting."""

    attempt_count: int = msgspec.field(default=0, name="visits")
    # How often the harness has watched a node long enough to learn which system calls it makes in this phase. That
    # happens whenever a planned crash comes late or not at all.
    exploration_count: int = msgspec.field(default=0, name="empty_visits")
    # How often the harness has tried to crash a node in this phase (such as restarting), by fault type, as in {"kill":
    # 3, "power": 1}. Attempts at write(2) and similar calls are counted separately, under the key "write".
    selection_counts: dict[str, int] = msgspec.field(default_factory=dict, name="turns")
    points: dict[str, PointRecord] = {}

    def __post_init__(self) -> None:
        """Merges the points that a stored search history has under several names."""
        for point, record in list(self.points.items()):
            if record.previous_point:
                record.previous_point = replace_uuid_remainders(record.previous_point)
            if (name := replace_uuid_remainders(point)) != point:
                del self.points[point]
                merged = self.points.setdefault(name, PointRecord(previous_point=record.previous_point))
                merged.seen_count += record.seen_count
                merged.violation_count += record.violation_count
                for method, count in record.tries.items():
                    merged.tries[method] = merged.tries.get(method, 0) + count

    @property
    def has_untried_points(self) -> bool:
        return any(not record.tries and not record.miss_count for record in self.points.values())

    @property
    def typical_points(self) -> set[str]:
        min_seen_count = TYPICAL_POINT_FRACTION * self.attempt_count
        return {point for point, record in self.points.items() if record.seen_count >= min_seen_count}

    @property
    def scratch_file_points(self) -> set[str]:
        """Returns the `create` and `unlink` system calls for temporary files that the store removes right away."""
        scratch_points = set()
        for point, record in self.points.items():
            create_point = point.replace("unlink", "create", 1)
            if parse_syscall_from_crash_point(point) == "unlink" and record.previous_point == create_point:
                scratch_points |= {create_point, point}
        return scratch_points

    def neighbouring_points(self, point: str) -> set[str]:
        """Returns the file system calls that a node makes directly before and after the given call."""
        previous_point = self.points[point].previous_point
        return {
            other for other, record in self.points.items() if other == previous_point or record.previous_point == point
        }

    def count_selection(self, attempt: CrashAttempt) -> None:
        """Counts one crash attempt in this phase, such as restarting. Phases with few attempts are chosen first."""
        fault_kind = parse_fault_kind_from_crash_method(attempt.method)
        if any(parse_syscall_from_crash_point(point) == WRITE_CALL for point in attempt.seen):
            fault_kind = WRITE_CALL
        selections = 1 if attempt.fired_at else SELECTIONS_PER_ATTEMPT_WITHOUT_CRASH
        self.selection_counts[fault_kind] = self.selection_counts.get(fault_kind, 0) + selections


class CoverageRecord(msgspec.Struct):
    """Lists the file system calls that crash tests of a store have covered so far. It is saved between runs."""

    version: int = 1
    phases: dict[NodePhase, PhaseRecord] = {}
    # Each kind of node, such as "app" or "db", has its own crash statistics, because it runs its own program on its own
    # files.
    roles: dict[str, CoverageRecord] = {}
    # Counts the corrupted files by type of damage and by file name pattern, as in {"truncate": {"wal/*.wal": 2}}.
    damaged_files: dict[str, dict[str, int]] = {}

    def record_of_role(self, role: str) -> CoverageRecord:
        return self.roles.setdefault(role, CoverageRecord()) if role else self

    def list_phases(self) -> list[tuple[str, NodePhase, PhaseRecord]]:
        """Lists all crash statistics as tuples of (kind of node, phase, statistics).

        For example, one tuple covers the crashes of "db" nodes while they restart.
        """
        return [
            (role, phase, record.phases[phase])
            for role, record in {"": self, **self.roles}.items()
            for phase in NodePhase
            if phase in record.phases
        ]

    def add_attempt(self, attempt: CrashAttempt) -> None:
        phase = self.record_of_role(attempt.role).phases.setdefault(attempt.phase, PhaseRecord())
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

    def add_damaged_file(self, damaged_file: DamagedFile) -> None:
        counts = self.record_of_role(damaged_file.role).damaged_files.setdefault(damaged_file.damage, {})
        for kind in damaged_file.seen:
            counts.setdefault(kind, 0)
        counts[damaged_file.file] = counts.get(damaged_file.file, 0) + 1

    def summarize_damaged_files(self) -> dict[str, int]:
        """Returns how often each kind of file was damaged in each way, for example {"truncate wal/*.wal": 2}.

        A count of 0 means that such files exist, but have not been damaged in this way yet.
        """
        return {
            f"{damage} {kind} ({role})" if role else f"{damage} {kind}": count
            for role, record in {"": self, **self.roles}.items()
            for damage, counts in record.damaged_files.items()
            for kind, count in sorted(counts.items())
        }

    def forget_failures(self) -> None:
        """Forgets which crashes have led to violations. A new version of the store may have fixed those bugs."""
        for _, _, phase in self.list_phases():
            for record in phase.points.values():
                record.violation_count = 0

    def violation_costs(self, phase: NodePhase) -> Counter[str]:
        """Returns penalties that steer crashes away from the system calls where a crash has already exposed a bug.

        The penalties apply to crashes during `phase`. A call that exposed a bug during this same phase gets a large
        penalty, and the calls just before and after it get a small one. A call that exposed a bug during another phase
        gets a small penalty.
        """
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
    """The plan for a node's next crash: a set of file system calls, each with an action such as "kill before".

    The node is crashed as soon as it makes one of these calls.
    """

    phase: NodePhase
    # `methods` says how to crash the node at each system call. For example, {"sync wal/*.wal": "kill before"} kills the
    # node just before it syncs its log. A key without a path, such as "sync", is the default for all other files.
    methods: dict[str, str]
    # The node is never crashed at the system calls in `avoid`. For example, `methods` may crash the node at any sync,
    # while `avoid` exempts the frequent `sync wal/*.wal`.
    avoid: frozenset[str] = frozenset()
    # `wanted` lists the known system calls at which the harness hopes to crash the node. If the node makes none of
    # them, the attempt is wasted. These calls then get a lower priority when later crashes are planned.
    wanted: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        """Lets the points of a stored schedule match, although they may have parts of UUIDs."""
        self.methods.update({replace_uuid_remainders(point): method for point, method in self.methods.items()})

    def method_at(self, point: str) -> str | None:
        """Returns the planned action at a system call, or None if the node should keep running.

        For example, "kill before" means that the node is killed just before the call runs.
        """
        if point in self.avoid:
            return None
        return self.methods.get(point) or self.methods.get(parse_syscall_from_crash_point(point))


def choose_crash_at_next_syscall(phase: NodePhase, methods: Sequence[str]) -> CrashChoice:
    """Returns a plan to crash a node at its very next file system call, whichever call that is."""
    return CrashChoice(phase, {call: _find_cheapest_method(call, methods).method for call in CALL_KINDS})


class PricedMethod(NamedTuple):
    method: str
    cost: int


class CrashCoverage:
    """Decides where to crash a node next, such as at a rename, and records each attempt. It is thread-safe."""

    def __init__(self) -> None:
        self.attempts: list[CrashAttempt] = []
        self._record_of_all_roles = CoverageRecord()
        self._seed: int | None = None
        self._spared_points: tuple[str, ...] = ()
        self.role = ""
        # To crash a node at a system call, the harness has to wait for that call. But a call that is known from an
        # earlier run may never occur in this one, for example because the store's settings differ. These are the calls
        # that the harness has stopped waiting for, by kind of node and by phase (such as restarting).
        self._unreachable_points: dict[tuple[str, NodePhase], set[str]] = defaultdict(set)
        self._lock = threading.Lock()

    def resume_from(self, earlier_runs: CoverageRecord, seed: int | None = None, spared: tuple[str, ...] = ()) -> None:
        """Loads the record of where earlier runs have crashed the store, so that this run can crash it elsewhere.

        The `spared` points are never chosen.
        """
        self._spared_points = spared
        self._record_of_all_roles = earlier_runs
        self._seed = seed

    def for_role(self, role: str) -> CrashCoverage:
        """Returns a view for one kind of node, such as "db". The view shares all state with this object."""
        view = copy.copy(self)
        view.role = role
        return view

    @property
    def _record(self) -> CoverageRecord:
        return self._record_of_all_roles.record_of_role(self.role)

    def add_attempt(self, attempt: CrashAttempt) -> None:
        attempt = msgspec.structs.replace(attempt, role=self.role)
        with self._lock:
            self.attempts.append(attempt)
            self._record_of_all_roles.add_attempt(attempt)
            unreachable_points = self._unreachable_points[self.role, attempt.phase]
            if attempt.missed:
                unreachable_points.update(self._phase_record(attempt.phase).points)
            unreachable_points.difference_update(attempt.seen)

    def add_damaged_file(self, damage: str, file: str) -> None:
        with self._lock:
            self._record_of_all_roles.add_damaged_file(DamagedFile(damage, file, self.role))

    def count_damaged_files(self, damage: str) -> dict[str, int]:
        """Returns how often files have been damaged in the given way, such as "truncate", in all runs so far.

        The counts are keyed by file name pattern, such as `wal/*.wal`.
        """
        with self._lock:
            return dict(self._record.damaged_files.get(damage, {}))

    def typical_points(self, phase: NodePhase) -> frozenset[str]:
        with self._lock:
            return frozenset(self._phase_record(phase).typical_points)

    def choose_next_crash(
        self, phases: Sequence[NodePhase], methods: Sequence[str], *, writes: bool = False
    ) -> CrashChoice:
        """Plans the next crash of a node.

        First, one of `phases`, such as restarting or leading, is chosen by weighted round robin. Then the file system
        calls that will trigger the crash are chosen. Untested calls that are likely to expose a bug are preferred.

        If `writes` is True, only write(2) and similar calls are chosen. Otherwise they are never chosen.
        """
        call_kinds = [call for call in CALL_KINDS if (call == WRITE_CALL) == writes]
        fault_kind = WRITE_CALL if writes else parse_fault_kind_from_crash_method(methods[0])
        with self._lock:
            # In a tie, the phase that is listed first is chosen.
            phase = min(phases, key=lambda phase: self._weighted_selection_count(phase, fault_kind))
            return self._choose_cheapest_points(phase, methods, call_kinds)

    def choose_recovery_crash(self, phase: NodePhase, methods: Sequence[str]) -> CrashChoice:
        """Plans a further crash of a node. It never explores, since the node's last recovery is only watched."""
        call_kinds = [call for call in CALL_KINDS if call != WRITE_CALL]
        with self._lock:
            return self._choose_cheapest_points(phase, methods, call_kinds, is_recovery=True)

    def _draw_fraction(self, *subject: str) -> float:
        """Returns a number from 0 to 1 that stays the same throughout a run."""
        if self._seed is None:
            return 0.5
        return Random("/".join((f"{self._seed}/nemesis/crash", *subject))).random()  # noqa: S311 - not for security

    def _choose_cheapest_points(
        self, phase: NodePhase, methods: Sequence[str], call_kinds: list[str], *, is_recovery: bool = False
    ) -> CrashChoice:
        known_points = self._phase_record(phase).points
        inherited_points = self._find_inherited_points(phase)
        tried_elsewhere = self._find_methods_tried_elsewhere(phase)
        all_points = (*known_points, *sorted(inherited_points), *tried_elsewhere)
        candidates = [point for point in all_points if parse_syscall_from_crash_point(point) in call_kinds]
        candidates = [point for point in candidates if point not in self._spared_points]
        extra_costs = self._record.violation_costs(phase)
        for point in inherited_points.intersection(candidates):
            extra_costs[point] += STARTUP_POINT_COST if phase is NodePhase.CATCH_UP else INHERITED_POINT_COST
        if self._seed is not None:
            for point in {*candidates, *call_kinds}:
                extra_costs[point] += int((MAX_SEED_COST + 1) * self._draw_fraction(phase, point))
        for point in self._phase_record(phase).scratch_file_points.intersection(candidates):
            extra_costs[point] += SCRATCH_FILE_COST
        # Find the best way to crash the node at each known call, such as `sync wal/*.wal`. Do the same for each bare
        # call name, such as "sync", so that the node can also be crashed at a file that no run has seen yet.
        cheapest = {
            point: _find_cheapest_method(
                point, methods, known_points.get(point), tried_elsewhere.get(point, ()), extra_costs[point]
            )
            for point in (*candidates, *call_kinds)
        }
        reachable_costs = {
            point: cheapest[point].cost + MISS_COST * record.miss_count
            for point, record in known_points.items()
            if point in cheapest and point not in self._unreachable_points[self.role, phase]
        }
        cost_limit = min(reachable_costs.values(), default=None)
        cheapest_unknown_cost = min(cheapest[call].cost for call in call_kinds)
        if is_recovery:
            # Until a recovery has been watched to its end, cheaper calls than the known ones may follow.
            is_explored = self._phase_record(phase).exploration_count > 0
            cost_limit = RECOVERY_COST_SLACK + (cost_limit if cost_limit and is_explored else cheapest_unknown_cost)
        elif cost_limit is None or self._should_explore_phase(phase, cost_limit):
            cost_limit = cheapest_unknown_cost + EXPLORATION_COST_SLACK
        chosen_methods = {point: method for point, (method, cost) in cheapest.items() if cost <= cost_limit}
        wanted_points = tuple(point for point in reachable_costs if point in chosen_methods)
        avoided_points = frozenset((*candidates, *self._spared_points)) - chosen_methods.keys()
        return CrashChoice(phase, chosen_methods, avoided_points, wanted_points)

    def _find_methods_tried_elsewhere(self, phase: NodePhase) -> dict[str, set[str]]:
        """Returns, by point, the methods that other phases have tried."""
        methods_by_point: dict[str, set[str]] = {}
        for other_phase, phase_record in self._record.phases.items():
            if other_phase != phase and SEPARATE_PHASES.isdisjoint((phase, other_phase)):
                for point, record in phase_record.points.items():
                    methods_by_point.setdefault(point, set()).update(record.tries)
        return methods_by_point

    def _weighted_selection_count(self, phase: NodePhase, fault_kind: str) -> float:
        """Returns a score for a phase, such as restarting. The phase with the lowest score gets the next crash.

        The score grows each time that the phase is chosen, so the phases take turns. It grows faster for less useful
        phases.
        """
        record = self._phase_record(phase)
        weight = PHASE_WEIGHTS.get(phase, DEFAULT_PHASE_WEIGHT)
        if phase in SLOW_PHASES and fault_kind not in KILLING_FAULT_KINDS:
            weight *= SLOW_PHASE_WEIGHT_FACTOR
        # Once a crash has been tested at every system call of a phase, the phase is chosen less often. It is not
        # dropped, because a crash at a frequent call, such as a log sync, interrupts different operations each time.
        if record.attempt_count and not record.has_untried_points:
            weight *= EXHAUSTED_PHASE_WEIGHT_FACTOR
        violation_costs = self._record.violation_costs(phase)
        if record.points and all(violation_costs[point] for point in record.points):
            weight *= FAILING_PHASE_WEIGHT_FACTOR
        count = record.selection_counts.get(fault_kind, 0) + self._draw_fraction(phase)
        if fault_kind in KILLING_FAULT_KINDS:
            # Otherwise power cuts would go through the same phases as the kills just before them.
            count += sum(record.selection_counts.get(kind, 0) for kind in KILLING_FAULT_KINDS - {fault_kind}) / 2
        return count * weight

    def _should_explore_phase(self, phase: NodePhase, cheapest_known_cost: int) -> bool:
        """Returns whether to let the node run longer before its next crash, to discover more of its system calls.

        If a node always crashed early, the harness would never see its later calls. So the result is True until the
        harness has watched one node go through `phase`, such as a restart, without crashing early.

        For a node that serves clients, the result is also True at regular intervals. Otherwise the node would always
        crash at a frequent log sync, and never get as far as a compaction.
        """
        record = self._phase_record(phase)
        if not record.exploration_count:
            return True
        is_exploration_due = record.attempt_count >= ATTEMPTS_PER_EXPLORATION * record.exploration_count
        return phase in SERVING_PHASES and is_exploration_due and cheapest_known_cost > PROMISING_COST

    def _phase_record(self, phase: NodePhase) -> PhaseRecord:
        return self._record.phases.get(phase) or PhaseRecord()

    def _find_inherited_points(self, phase: NodePhase) -> set[str]:
        """Returns the file system calls that get a low priority in `phase`, because another phase already tests them.

        For example, a node keeps syncing its log during a compaction. That sync is already tested while the node only
        serves clients. So during a compaction, the compaction's own calls should be tested first.
        """
        if phase in SERVING_PHASES or phase == NodePhase.FIRST_START:
            return set()
        typical_points = {point for serving in SERVING_PHASES for point in self._phase_record(serving).typical_points}
        if phase == NodePhase.CATCH_UP:
            # A node that catches up first restarts, and then stores the updates that it has missed. Crashes should
            # focus on the second step, because the tests of plain restarts already cover the first. So lower the
            # priority of the system calls of a restart, except for those that also occur in normal operation, such as
            # log syncs. The second step consists of those calls.
            typical_points = self._phase_record(NodePhase.RESTART).typical_points - typical_points
        known_points = self._phase_record(phase).points
        # Routine system calls, such as log syncs, get a low priority for crash tests. Make an exception for one that
        # directly follows a non-routine call. For example, a sync right after a compaction's rename is part of the
        # compaction, so a crash there tests something new.
        specific_points = known_points.keys() - typical_points
        return {
            point
            for point in typical_points
            if point not in known_points or known_points[point].previous_point not in specific_points
        }


def _find_cheapest_method(
    point: str,
    methods: Sequence[str],
    record: PointRecord | None = None,
    tried_elsewhere: Collection[str] = (),
    extra_cost: int = 0,
) -> PricedMethod:
    """Chooses the best way to crash a node at a system call, such as a kill just before the call.

    Returns that method and its cost, a score for which lower is better. A method that was already tried at this call
    has a higher cost.
    """
    tries = record.tries if record else {}

    def price_method(method: str) -> PricedMethod:
        cost = (
            METHOD_COSTS[method][parse_syscall_from_crash_point(point)]
            + extra_cost
            + REPEAT_COST * tries.get(method, 0)
        )
        if method in tried_elsewhere and method not in tries:
            cost += OTHER_PHASE_TRIED_COST
        other_methods = {*tries, *tried_elsewhere} - {method}
        if KILLING_FAULT_KINDS.intersection(map(parse_fault_kind_from_crash_method, other_methods)):
            cost += OTHER_METHOD_TRIED_COST
        return PricedMethod(method, cost)

    return min(map(price_method, methods), key=lambda priced: priced.cost)


class PointSummary(msgspec.Struct, frozen=True):
    """Summarizes the crashes at one file system call, such as `sync wal/*.wal`, for results and reports."""

    phase: NodePhase
    point: str
    # `tries` counts the crashes at this call in the current run.
    tries: int
    # `total_tries` counts the crashes at this call in all runs against the store so far.
    total_tries: int
    # `methods` splits `total_tries` by how the node was crashed, such as "kill before" (killed just before the call).
    methods: dict[str, int] = {}
    # `role` says which kind of node makes the system call, such as "db". It is "" if all nodes are of one kind.
    role: str = ""


def count_crashes_per_crash_point(record: CoverageRecord, attempts: Iterable[CrashAttempt]) -> list[PointSummary]:
    """Lists all known file system calls of the store, each with the number of crashes at that call.

    The counts for the current run come from `attempts`. The totals for all runs, including the current one, come from
    `record`.
    """
    tries_in_run = Counter((attempt.role, attempt.phase, attempt.fired_at) for attempt in attempts)
    return [
        PointSummary(
            phase, point, tries_in_run[role, phase, point], sum(history.tries.values()), dict(history.tries), role
        )
        for role, phase, phase_record in record.list_phases()
        for point, history in phase_record.points.items()
    ]
