"""Gives the faults of chaos strengths on both sides of the store's timeouts.

The timeouts are unknown, but a failover takes two or three of them, and compound faults measure that. By default a
pause outlasts a failover, and a stalled sync stays far below it. Chaos gives some of them the other strength.

Likewise, some *absences* of nodes last for so many updates that they should need a snapshot.
"""

from __future__ import annotations

from collections.abc import Collection
from random import Random

import msgspec
from msgspec.structs import replace

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.load_variation import can_pause_load
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.compound.catalog import COMPOUND, COMPOUND_FAULTS, takes_steps
from splitbrain.harness.faults.compound.random_steps import EPISODE_SECONDS
from splitbrain.harness.faults.compound.records import CompoundParameters
from splitbrain.harness.faults.compound.scenario_scripting_api import ASSUMED_FAILOVER_SECONDS, estimate_failover
from splitbrain.harness.faults.crashes.crash import CRASH
from splitbrain.harness.faults.crashes.records import CrashParameters
from splitbrain.harness.faults.network.clog import CLOG
from splitbrain.harness.faults.process.pause import PAUSE
from splitbrain.harness.faults.storage.stall import STALL
from splitbrain.harness.faults.targets import find_role_targeted_by_fault
from splitbrain.harness.search.history import SearchHistory
from splitbrain.harness.search.step_limits import list_step_types, must_spare_majority
from splitbrain.harness.util.units import MILLISECOND, SECOND

SHORT_FAILOVERS = (0.15, 0.5)
LONG_FAILOVERS = (1.2, 2.5)
SHORT_OUTAGE_PROBABILITY = 0.3
LONG_STALL_PROBABILITY = 0.5
LONG_ABSENCE_PARAMETER = "falls_behind"
LONG_ABSENCE_PROBABILITY = 0.7
PEER_RESTART_PROBABILITY = 0.85
CRASHES_IN_A_ROW = (1, 3, 4, 5, 6, 7)
# A node that redirects reads is promoted anyway (`harness/driver/promotion.py`). One that forwards them unseen is not.
PROMOTION_PROBABILITY = 0.25
QUIET_PROBABILITY = 0.6
MAX_STEPS_SHARE = 1 / 3  # of a run, for one episode


def choose_steps_seconds(plan: Plan) -> float:
    return round(min(EPISODE_SECONDS * max(1.0, plan.time_scale), MAX_STEPS_SHARE * plan.seconds), 1)


class FaultStrengths:
    def __init__(
        self, plan: Plan, search_history: SearchHistory, excluded_types: Collection[str] = (), *, may_stop_clocks: bool
    ) -> None:
        self._plan, self._excluded_types = plan, excluded_types
        self._rng = Random(f"{plan.seed}/nemesis/strengths")  # noqa: S311 - not used for security
        self._may_stop_clocks = may_stop_clocks
        self._may_kill_all = "-kill:all" not in plan.faults
        assumed_seconds = ASSUMED_FAILOVER_SECONDS * max(1.0, plan.time_scale)
        self._failover_seconds = estimate_failover(search_history.failover_seconds or [assumed_seconds])

    def vary(self, fault: Fault) -> Fault:
        assert isinstance(fault.at, int)
        assert isinstance(fault.until, int)
        chance = self._rng.random()
        if takes_steps(fault):
            return self._vary_steps(fault, is_quiet=chance < QUIET_PROBABILITY and can_pause_load(self._plan))
        if fault.family == COMPOUND.name:
            parameters = CompoundParameters(
                failover_seconds=self._failover_seconds,
                outlasts_failover=chance < LONG_STALL_PROBABILITY,
                may_stop_clocks=self._may_stop_clocks and COMPOUND_FAULTS[fault.kind].wants_stopped_clocks,
                restarts_peers=self._may_kill_all and self._rng.random() < PEER_RESTART_PROBABILITY,
            )
            return replace(fault, parameters={**fault.parameters, **msgspec.to_builtins(parameters)})
        if fault.family == STALL.name and chance < LONG_STALL_PROBABILITY:
            slow_ns = self._draw_duration_ns(LONG_FAILOVERS)
            until_ns = max(fault.until, fault.at + slow_ns)
            return replace(fault, until=until_ns, parameters={**fault.parameters, "slow_ns": slow_ns})
        if fault.family in {PAUSE.name, CLOG.name} and chance < SHORT_OUTAGE_PROBABILITY:
            return replace(fault, until=fault.at + self._draw_duration_ns(SHORT_FAILOVERS))
        if fault.family == CRASH.name:
            return self._vary_crash(fault)
        if FAULT_TYPES[fault.family].causes_failover and self._rng.random() < LONG_ABSENCE_PROBABILITY:
            return replace(fault, parameters={**fault.parameters, LONG_ABSENCE_PARAMETER: True})
        return fault

    def _vary_steps(self, fault: Fault, *, is_quiet: bool) -> Fault:
        plan, role = self._plan, find_role_targeted_by_fault(fault, self._plan.topology)
        parameters = CompoundParameters(
            failover_seconds=self._failover_seconds,
            step_types=tuple(list_step_types(plan, self._excluded_types, is_durable=role.durable)),
            episode_seconds=choose_steps_seconds(plan),
            spares_majority=must_spare_majority(plan),
            is_quiet=is_quiet,
        )
        return replace(fault, parameters={**fault.parameters, **msgspec.to_builtins(parameters)})

    def _vary_crash(self, fault: Fault) -> Fault:
        promote = self._rng.random() < PROMOTION_PROBABILITY and not CrashParameters.from_fault(fault).spares_majority
        crashes = self._rng.choice(CRASHES_IN_A_ROW)
        return replace(fault, parameters={**fault.parameters, "crashes": crashes, "promote": promote})

    def _draw_duration_ns(self, failovers: tuple[float, float]) -> int:
        seconds = self._rng.uniform(*failovers) * self._failover_seconds
        return max(1, round(seconds * SECOND / MILLISECOND)) * MILLISECOND
