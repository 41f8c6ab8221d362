"""What can be removed from a scenario or made simpler in it: each reduction returns a scenario. Pure.

Whether the result still fails is decided by `harness/failures/shrink_sim.py`. Everything in a scenario is data, and randomness
belongs to entities, so a removal changes as little as possible of the rest.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import combinations, islice
from typing import Any

from msgspec.structs import replace

from splitbrain.harness.cluster import Fault, FaultTime, Trigger
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.sim.env.config import MILLISECOND, Conditions
from splitbrain.workloads.scripted import PlannedOp

Edit = Callable[[Scenario], Scenario]
Change = Callable[[Fault], Fault]

MOST_SUBSETS = 12  # of nodes of one size that are tried
# What a fault can be keyed to, the rarest and so the most telling first.
MOMENTS = (
    *("leader-elected", "resigned", "started", "cut", "vote-granted"),
    *("committed", "appended", "op-ok", "op-invoked"),
)
FARTHEST = 1_000 * MILLISECOND  # what happened longer before a fault has nothing to do with it
SHARES = (0.05, 0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.7, 0.8, 0.9, 0.95)
# Events that a fault still waits for, of so many.
FEWER: tuple[Callable[[int], int], ...] = (lambda _nth: 1, lambda nth: nth // 2, lambda nth: nth - 1)
DURATIONS = tuple(time * MILLISECOND for time in (1, 20, 200, 1_000))
GRIDS = tuple(time * MILLISECOND for time in (500, 100, 10, 1))
PLAN = Plan()
PATIENCE = (PLAN.operation_timeout_ms, PLAN.attempt_timeout_ms)
OPTIONAL = ("effects", "stagger_ns", "hold", "room")  # parameters of faults that may be absent
# A simpler way to say it -> what it may stand for.
SYMBOLS = {"one": ("minority", "majority", "all", "followers"), "leader": ("minority", "majority", "all", "followers")}


def planned_operations(scenario: Scenario) -> tuple[PlannedOp, ...]:
    return scenario.operations or ()


def active_workers(scenario: Scenario) -> list[int]:
    """The clients that ask anything."""
    return sorted({each.worker for each in planned_operations(scenario)})


def fault_types_by_count(scenario: Scenario) -> list[str]:
    """Those with the most faults last."""
    names = [fault.family for fault in scenario.faults]
    return sorted(dict.fromkeys(names), key=names.count)


def replace_scenario_fields(scenario: Scenario, **changes: Any) -> Scenario:
    """The scenario with some fields of itself or of its plan changed."""
    own = {name: changes.pop(name) for name in tuple(changes) if name in Scenario.__struct_fields__}
    if changes:
        own["plan"] = replace(scenario.plan, **changes)
    return replace(scenario, **own)


def remove_unused_parts(scenario: Scenario) -> Scenario:
    """Without what a run of it never comes to: operations after its end, faults after theirs, clients that ask nothing."""
    plan = scenario.plan
    asked = tuple(each for each in planned_operations(scenario) if each.at < plan.end_ns)
    faults = []
    for fault in scenario.faults:
        if isinstance(fault.at, int) and fault.at >= plan.faults_end_ns:
            continue
        if isinstance(fault.until, int) and fault.until > plan.faults_end_ns:
            fault = replace(fault, until=plan.faults_end_ns)
        for name in OPTIONAL:
            fault = fault if fault.parameters.get(name) else _without(name, fault)
        faults.append(fault)
    used = {each.workload for each in asked}
    workloads = tuple(name for name in plan.workloads if name in used) or plan.workloads[:1]
    left = replace_scenario_fields(
        scenario, operations=asked, faults=tuple(faults), workloads=workloads, rate=PLAN.rate, strategy=""
    )
    return _with_workers(left, plan.nodes, {worker: worker % plan.nodes for worker in active_workers(left)})


def _with_workers(scenario: Scenario, nodes: int, homes: dict[int, int]) -> Scenario:
    """Numbers the clients anew, as low as can be, so that each stands beside the node of that place (`homes`)."""
    numbers: dict[int, int] = {}
    for worker, home in homes.items():
        number = home
        while number in numbers.values():
            number += nodes
        numbers[worker] = number
    asked = tuple(replace(each, worker=numbers[each.worker]) for each in planned_operations(scenario))
    return replace_scenario_fields(scenario, operations=asked, concurrency=max(numbers.values(), default=0) + 1)


# --- what is taken away -------------------------------------------------------------------------------------------------


def shorter_run_candidates(scenario: Scenario) -> Iterator[Scenario]:
    """Shorter runs, the shortest first; tenths of a second are enough."""
    for share in SHARES:
        seconds = max(0.2, round(scenario.plan.seconds * share, 1))
        if seconds < scenario.plan.seconds:
            yield remove_unused_parts(replace_scenario_fields(scenario, seconds=seconds))
    if scenario.plan.seconds != round(scenario.plan.seconds, 1):
        yield remove_unused_parts(replace_scenario_fields(scenario, seconds=round(scenario.plan.seconds + 0.05, 1)))


def keep_fault_types(scenario: Scenario, left: Sequence[str]) -> Scenario:
    return replace_scenario_fields(scenario, faults=tuple(fault for fault in scenario.faults if fault.family in left))


def keep_workers(scenario: Scenario, left: Sequence[int]) -> Scenario:
    return remove_unused_parts(
        replace_scenario_fields(
            scenario, operations=tuple(each for each in planned_operations(scenario) if each.worker in left)
        )
    )


def client_merge_candidates(scenario: Scenario) -> Iterator[Scenario]:
    """Clients whose operations another one asks as well."""
    for gone in active_workers(scenario)[::-1]:
        for heir in active_workers(scenario):
            if heir != gone:
                asked = tuple(
                    replace(each, worker=heir) if each.worker == gone else each for each in planned_operations(scenario)
                )
                yield remove_unused_parts(replace_scenario_fields(scenario, operations=asked))


def smaller_cluster_candidates(scenario: Scenario) -> Iterator[Scenario]:
    """Fewer nodes, the fewest first; some choices of which ones stay for each size, all of them for one node less."""
    ids = scenario.plan.node_ids
    for size in range(1, len(ids)):
        most = len(ids) if size == len(ids) - 1 else MOST_SUBSETS
        for kept in islice(combinations(ids, size), most):
            yield keep_nodes(scenario, kept)


def keep_nodes(scenario: Scenario, kept: Sequence[str]) -> Scenario:
    """The nodes that are kept get new names in their order, and keep their clients; the others' clients go to them in turn."""
    ids = scenario.plan.node_ids
    names = {node: f"n{place + 1}" for place, node in enumerate(kept)}
    faults = tuple(each for fault in scenario.faults if (each := _among(fault, ids, names)) is not None)
    homes = {}
    for worker in active_workers(scenario):
        home = ids[worker % len(ids)]
        homes[worker] = kept.index(home) if home in names else worker % len(kept)
    own = scenario.conditions.own_limits and tuple(scenario.conditions.own_limits[ids.index(node)] for node in kept)
    conditions = replace(scenario.conditions, own_limits=own)
    left = replace_scenario_fields(scenario, nodes=len(kept), faults=faults, conditions=conditions)
    left = _with_workers(left, len(kept), homes)
    return remove_unused_parts(left)


def _among(fault: Fault, ids: Sequence[str], names: dict[str, str]) -> Fault | None:
    """A fault without the nodes that are gone; None where it named nobody else."""
    targets = tuple(names.get(target, target) for target in fault.targets if target in names or target not in ids)
    moments = [moment for moment in (fault.at, fault.until) if isinstance(moment, Trigger) and moment.node]
    if (fault.targets and not targets) or any(moment.node not in names for moment in moments):
        return None
    order = tuple(names[node] for node in fault.parameters["order"] if node in names)
    return replace(
        fault,
        targets=targets,
        parameters={**fault.parameters, "order": order},
        at=_renamed(fault.at, names),
        until=_renamed(fault.until, names),
    )


def _renamed(moment: FaultTime, names: dict[str, str]) -> FaultTime:
    if isinstance(moment, Trigger) and moment.node:
        return replace(moment, node=names[moment.node])
    return moment


# --- what is made simpler -----------------------------------------------------------------------------------------------


def default_condition_edits(scenario: Scenario) -> list[Edit]:
    """Each field of the world back to what it is by default; the two ends of the election timeout together.

    All nodes alike come first, and then one after the other like those that have no limits of their own.

    Of a world that stands for a real cluster only the limits can be chosen.
    """
    defaults = Conditions()
    edits: list[Edit] = []
    for name in ("founders", "lost_disks", "own_limits", "by_turns"):
        if getattr(scenario.conditions, name):
            edits.append(partial(_under, **{name: getattr(defaults, name)}))
    edits += [partial(_alike, place) for place in range(len(scenario.conditions.own_limits))]
    for part in ("limits",) if scenario.black_box else ("limits", "network", "disk", "host"):
        usual, drawn = getattr(defaults, part), getattr(scenario.conditions, part)
        odd = [name for name in usual.__struct_fields__ if getattr(usual, name) != getattr(drawn, name)]
        groups = [[name] for name in odd if not name.startswith("election_")]
        elections = [name for name in odd if name.startswith("election_")]
        for group in [*groups, *([elections] if elections else [])]:
            edits.append(partial(_usual, part, {name: getattr(usual, name) for name in group}))
    return edits


def _under(scenario: Scenario, **changes: Any) -> Scenario:
    """The scenario under other conditions."""
    return replace_scenario_fields(scenario, conditions=replace(scenario.conditions, **changes))


def _alike(place: int, scenario: Scenario) -> Scenario:
    own = list(scenario.conditions.own_limits)
    own[place : place + 1] = [scenario.conditions.limits] if own else []
    return _under(scenario, own_limits=tuple(own))


def _usual(part: str, values: dict[str, Any], scenario: Scenario) -> Scenario:
    return _under(scenario, **{part: replace(getattr(scenario.conditions, part), **values)})


def simpler_fault_edits(scenario: Scenario) -> list[Edit]:
    """Faults with plainer parameters: at once, whole, lossy rather than late, named by what they do."""
    return _fault_edits(scenario, [*_PLAINER, *(partial(_without, name) for name in OPTIONAL)])


def shorter_fault_edits(scenario: Scenario) -> list[list[Edit]]:
    """Faults at earlier events of a kind, at once, and for less long: one list a step, the largest step first."""
    changes = [*(partial(_sooner, fewer) for fewer in FEWER), partial(_follows, after=0)]
    return [_fault_edits(scenario, [each]) for each in (*changes, *(partial(_lasting, time) for time in DURATIONS))]


def _fault_edits(scenario: Scenario, changes: Sequence[Change]) -> list[Edit]:
    """Those of the changes to each fault that change anything."""
    return [
        partial(_with_fault, fault.id, change)
        for fault in scenario.faults
        for change in changes
        if change(fault) != fault
    ]


def _with_fault(name: str, change: Change, scenario: Scenario) -> Scenario:
    return replace_scenario_fields(
        scenario, faults=tuple(change(fault) if fault.id == name else fault for fault in scenario.faults)
    )


def _without(name: str, fault: Fault) -> Fault:
    if name == "room" and fault.kind == "full":
        return fault  # it is full once so much has been written
    return replace(fault, parameters={key: value for key, value in fault.parameters.items() if key != name})


def _killed(fault: Fault) -> Fault:
    """A killed process in place of a power cut."""
    return replace(fault, family="kill", kind="kill") if fault.family == "power" else fault


def _in_order(fault: Fault) -> Fault:
    return replace(fault, parameters={**fault.parameters, "order": tuple(sorted(fault.parameters["order"]))})


def _without_rate(name: str, fault: Fault) -> Fault:
    return replace(fault, parameters={**fault.parameters, name: 0}) if fault.parameters.get(name) else fault


def _aimed(name: str, fault: Fault) -> Fault:
    return replace(fault, targets=(name,)) if set(fault.targets) & set(SYMBOLS[name]) else fault


def _follows(fault: Fault, **changes: int) -> Fault:
    """The fault with another trigger; itself where it begins at a time."""
    return replace(fault, at=replace(fault.at, **changes)) if isinstance(fault.at, Trigger) else fault


_PLAINER: tuple[Change, ...] = (
    partial(_follows, within=0),  # as late as the run lets it come
    _in_order,
    _killed,
    *(partial(_without_rate, name) for name in ("loss", "double", "late", "jitter_ms")),
    *(partial(_aimed, name) for name in SYMBOLS),
)


def _sooner(fewer: Callable[[int], int], fault: Fault) -> Fault:
    """At an earlier event of the kind that it follows."""
    return _follows(fault, nth=max(1, fewer(fault.at.nth))) if isinstance(fault.at, Trigger) else fault


def fault_duration_ns(fault: Fault) -> int:
    """How long a fault lasts (ns); 0 where an event ends it, or where it begins at an event and ends at a time."""
    if isinstance(fault.until, Trigger):
        return fault.until.after if fault.until.on == "installed" else 0
    return fault.until - fault.at if isinstance(fault.at, int) else 0


def _lasting(time: int, fault: Fault) -> Fault:
    if fault_duration_ns(fault) <= time:
        return fault
    if isinstance(fault.at, int) and not isinstance(fault.until, Trigger):
        return replace(fault, until=fault.at + time)
    return replace(fault, until=Trigger(on="installed", after=time))


def time_rounding_edits(scenario: Scenario) -> list[list[Edit]]:
    """Times on grids, the coarsest first: of operations, of faults, and of what follows events."""
    steps: list[list[Edit]] = []
    for grid in GRIDS:
        asked = [
            partial(_asked_on, place, grid) for place, each in enumerate(planned_operations(scenario)) if each.at % grid
        ]
        steps.append([*asked, *_fault_edits(scenario, [partial(_moment_on, name, grid) for name in ("at", "until")])])
    return steps


def _with_operation(place: int, scenario: Scenario, **changes: int) -> Scenario:
    asked = list(planned_operations(scenario))
    asked[place] = replace(asked[place], **changes)
    return replace_scenario_fields(scenario, operations=tuple(asked))


def _asked_on(place: int, grid: int, scenario: Scenario) -> Scenario:
    return _with_operation(place, scenario, at=_on(planned_operations(scenario)[place].at, grid))


def _on(time: int, grid: int) -> int:
    return (time + grid // 2) // grid * grid


def _moment_on(name: str, grid: int, fault: Fault) -> Fault:
    moment = getattr(fault, name)
    if isinstance(moment, Trigger):
        # What is to follow at once follows at once, and what is to last lasts.
        time = _on(moment.after, grid)
        changed = replace(fault, **{name: replace(moment, after=time) if time else moment})
    else:
        changed = replace(fault, **{name: _on(moment, grid)})
    at, until = changed.at, changed.until
    return fault if isinstance(at, int) and isinstance(until, int) and at >= until else changed


def default_timeout_edits(scenario: Scenario) -> list[Edit]:
    """Clients that wait as long as clients do by default."""
    return [
        partial(_with_operation, place, deadline_ms=PATIENCE[0], attempt_ms=PATIENCE[1])
        for place, each in enumerate(planned_operations(scenario))
        if (each.deadline_ms, each.attempt_ms) != PATIENCE
    ]


# --- moments of the protocol in place of times ----------------------------------------------------------------------------


def faults_with_fixed_start(scenario: Scenario) -> list[Fault]:
    """Faults that begin at a time, but for those of the very start."""
    return [fault for fault in scenario.faults if isinstance(fault.at, int) and fault.at > 0]


def event_trigger_candidates(scenario: Scenario, fault: Fault, seen: Sequence[tuple[int, str]]) -> Iterator[Scenario]:
    """The scenario with one fault keyed to what happened before it, to the nearest event of each kind.

    `seen`: what happened in a run of it, as (ns from its start, kind), in order.
    """
    assert isinstance(fault.at, int), "only those that begin at a time are keyed"
    until: FaultTime = fault.until
    if isinstance(until, int):
        until = Trigger(on="installed", after=until - fault.at)
    for kind in MOMENTS:
        times = [at for at, name in seen if name == kind and at <= fault.at]
        if times and fault.at - times[-1] <= FARTHEST:
            at = Trigger(on=kind, nth=len(times), after=fault.at - times[-1])
            moved = replace(fault, at=at, until=until)
            faults = tuple(moved if each.id == fault.id else each for each in scenario.faults)
            yield replace_scenario_fields(scenario, faults=faults)
