"""Builds the setups of an experiment's runs from the failed run.

A *plain* fault takes down the same nodes as a suspect episode, without its crash point or its other steps. To *soften*
faults is to do the same in a milder way: with kills in place of power cuts, or with clean stops in place of both.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from itertools import chain

from msgspec.structs import replace

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import ANY_FAULT, KILL, POWER
from splitbrain.harness.diagnosis.failure import identify
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.signatures import parse_signature
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.episode_names import name_faults
from splitbrain.harness.failures.episodes import Episode, build_repeating_scenario
from splitbrain.harness.failures.held_places import HeldPlaces, remove_holds
from splitbrain.harness.failures.incident_load import focus_load_on_incident
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.failures.shrink.passes import replace_scenario_fields
from splitbrain.harness.failures.suspect_faults import has_failed_before_any_fault, rank_suspect_episodes
from splitbrain.harness.faults.crashes.records import (
    encode_crashes_as_fault_parameters,
    is_first_start_crash,
    parse_crashes_from_fault_parameters,
)
from splitbrain.harness.faults.process.hold_records import HOLD_TYPE_NAME
from splitbrain.harness.faults.process.stop import STOP
from splitbrain.harness.faults.scheduling.rounds import EPISODE_PARAMETER, FORMER_LEADER_PARAMETER, split_round_from_id
from splitbrain.harness.faults.step import Effect, FaultStep
from splitbrain.harness.faults.targets import ROLE_PARAMETER, resolve_targets
from splitbrain.harness.reports.causes.experiment import Setup
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.steps.reader import list_fault_steps
from splitbrain.harness.search.allowed_faults import allowed_variants_by_fault_type, excluded_fault_types
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.catalog import WORKLOADS

# These are scaled up for slow stores. A short run has two rounds of a plain fault.
SHORT_SECONDS = 5.0
LONG_SECONDS = 12.0
TARGET_PARAMETERS = ("order", ROLE_PARAMETER, FORMER_LEADER_PARAMETER, EPISODE_PARAMETER)


class TrialSetups:
    def __init__(self, run: RunFiles, violation: Finding) -> None:
        scenario = load_run_or_scenario_to_replay(run.folder.parent, str(run.folder)).scenario
        self.plan = scenario.plan
        self.has_failed_before_any_fault = has_failed_before_any_fault(run)
        self._scenario = _drop_unrelated_workloads(focus_load_on_incident(scenario, run), violation)
        self._violation = violation
        self._episodes = [] if self.has_failed_before_any_fault else rank_suspect_episodes(scenario, run)
        self._places = HeldPlaces(run)
        self._recorded_faults = run.faults
        self._steps = list_fault_steps(run)
        # A kill is part of every power cut. A stop runs other code of the store, so the user must have asked for it.
        self._milder_types = {KILL} - excluded_fault_types(self.plan)
        self._milder_types |= {STOP.name} & allowed_variants_by_fault_type(self.plan).keys()

    def list_starts(self, max_seconds: float, *, suspects_faults: bool, needs_power_cut: bool) -> list[Setup]:
        """Returns the setups that may bring the failure back, the plainest first.

        They last longer than `max_seconds` only if they cannot be shorter.
        """
        scale = max(1.0, self.plan.time_scale)
        short = min(self.plan.seconds, SHORT_SECONDS * scale)
        long = max(short, min(self.plan.seconds, LONG_SECONDS * scale, max_seconds))
        plain = [fault for fault in self._list_plain_faults() if fault.family == POWER or not needs_power_cut]
        starts = [self._fit((fault,), short) for fault in plain]
        starts += [self._fit(faults, long) for faults in _list_suspect_combinations(self._episodes)]
        if holds := self._places.build_episode(self._episodes, 1):
            position = len(plain) if self._places.is_main_suspect(self._episodes) else len(plain) + 1
            starts.insert(position, self._fit(holds, long))
        # Repeated faults hasten a failure. Without them, it takes about as long as it did in the failed run.
        usual = max(short, min(self.plan.seconds, LONG_SECONDS * scale, 2 * (self._violation.at_ns or 0) / SECOND))
        without_faults = self._fit((), max(usual, long))
        if not starts:
            return [self._fit((), usual), without_faults]
        if suspects_faults and not _is_about_request(self._violation, self.plan):
            return [*starts, without_faults]
        return [without_faults, *starts]

    def soften(self, setup: Setup, condition: str) -> Setup | None:
        """Returns the setup without `hold`, `power`, `kill` or `any` fault, or None if that cannot be done."""
        faults: Episode = ()
        if condition == HOLD_TYPE_NAME:
            faults = remove_holds(setup.faults) or setup.faults  # A run without faults is the control for `any`.
        elif condition != ANY_FAULT:
            milder_type = KILL if condition == POWER else STOP.name
            if milder_type not in self._milder_types:
                return None
            faults = tuple(_soften_fault(fault, milder_type) for fault in setup.faults)
        return None if faults == setup.faults else replace(setup, faults=faults)

    def narrow_holds(self, setup: Setup) -> list[Setup]:
        return [replace(setup, faults=faults) for faults in self._places.narrow(setup.faults)]

    def list_contrasts(self, setup: Setup) -> dict[str, Setup]:
        return {
            name: replace(setup, faults=faults) for name, faults in self._places.list_contrasts(setup.faults).items()
        }

    def build_scenario(self, setup: Setup) -> Scenario:
        settings = {setting.partition("=")[0]: setting for setting in (*self.plan.varied_options, *setup.settings)}
        return replace_scenario_fields(
            build_repeating_scenario(self._scenario, [setup.faults], setup.seconds),
            load_periods=tuple(replace(period, omitted_requests=()) for period in self._scenario.plan.load_periods),
            varied_options=tuple(settings.values()),
            omitted_requests=(*self.plan.omitted_requests, *setup.omitted_requests),
        )

    def name_faults(self, faults: Episode) -> str:
        """A plain fault keeps the id of the fault that it stands for, but may hit other nodes."""
        plain_nodes = {
            fault.id: resolve_targets(fault, "", self.plan.node_ids)
            for fault in faults
            if any((fault.id, fault.targets) == (plain.id, plain.targets) for plain in self._list_plain_faults())
        }
        recorded = [
            replace(fault, resolved={"nodes": list(plain_nodes.get(split_round_from_id(fault.id)[0], fault.nodes))})
            for fault in self._recorded_faults
        ]
        return name_faults(faults, self.plan, recorded) if faults else ""

    def _fit(self, faults: Episode, seconds: float) -> Setup:
        return Setup(faults, build_repeating_scenario(self._scenario, [faults], seconds).plan.seconds)

    def _list_plain_faults(self) -> Iterator[Fault]:
        """Yields a kill for the main suspect, and then a power cut if it had one."""
        if not self._episodes or is_first_start_crash(suspect := self._episodes[0][0]):
            return
        steps = [step for step in self._steps if split_round_from_id(step.fault_id)[0] == suspect.id]
        power_cuts = [step for step in steps if step.effect is Effect.POWER_CUT]
        kills = [step for step in steps if step.takes_nodes_down and not step.is_graceful]
        nodes = _find_most_nodes_down(power_cuts or kills)
        if nodes and KILL in self._milder_types:
            yield _build_plain_fault(suspect, KILL, nodes, self.plan)
        if nodes and power_cuts:
            yield _build_plain_fault(suspect, POWER, nodes, self.plan)


def _drop_unrelated_workloads(scenario: Scenario, violation: Finding) -> Scenario:
    """Drops those with timers, because waiting for the last leases would take longer than a short run's load.

    If the anomaly is about one kind of request, its workload gets the whole load. Other anomalies may show in any
    workload, and a request would seem needed only because the alternatives are gone.
    """
    plan = scenario.plan
    if "workloads" in plan.explicit_fields or violation.subject not in plan.workloads:
        return scenario
    if _is_about_request(violation, plan):
        return replace_scenario_fields(scenario, workloads=(violation.subject,))
    workloads = (name for name in plan.workloads if name == violation.subject or not WORKLOADS[name].timer_seconds)
    return replace_scenario_fields(scenario, workloads=tuple(workloads))


def _is_about_request(violation: Finding, plan: Plan) -> bool:
    return parse_signature(identify(violation).signature).detail in plan.list_request_kinds()


def _list_suspect_combinations(episodes: Sequence[Episode]) -> list[Episode]:
    """Returns the main suspect alone, its whole episode, the next episode, both episodes, and the third one."""
    if not episodes:
        return []
    first, *others = episodes
    combinations = [first[:1], first] if len(first) > 1 else [first]
    if others:
        combinations += [others[0], first + others[0]]
    return combinations + others[1:2]


def _find_most_nodes_down(steps: Sequence[FaultStep]) -> set[str]:
    down_together = (
        set(chain.from_iterable(other.nodes for other in steps if other.spans(step.start_ns, step.start_ns)))
        for step in steps
    )
    return max(down_together, key=len, default=set())


def _build_plain_fault(suspect: Fault, family: str, nodes: Collection[str], plan: Plan) -> Fault:
    fault = replace(_change_type(suspect, family), at=SECOND, until=SECOND + round(max(1.0, plan.time_scale) * SECOND))
    if plan.roles:
        return replace(fault, targets=tuple(sorted(nodes)))
    if suspect.family in {KILL, POWER}:
        return fault
    order = sorted(plan.node_ids, key=lambda node: node not in nodes)
    targets = ("all",) if len(nodes) == plan.nodes else ("one",) * len(nodes)
    return replace(fault, targets=targets, parameters={**fault.parameters, "order": order})


def _soften_fault(fault: Fault, milder_type: str) -> Fault:
    if fault.family in {KILL, POWER} - {milder_type}:
        return _change_type(fault, milder_type)
    crashes = parse_crashes_from_fault_parameters(fault.parameters)
    if crashes and fault.kind == POWER and milder_type == KILL:
        kills = [replace(crash, method=f"{KILL} {crash.method.split()[-1]}") for crash in crashes]
        return replace(fault, kind=KILL, parameters=fault.parameters | encode_crashes_as_fault_parameters(kills))
    return fault


def _change_type(fault: Fault, family: str) -> Fault:
    parameters = {name: value for name, value in fault.parameters.items() if name in TARGET_PARAMETERS}
    return replace(fault, family=family, kind=family, parameters=parameters)
