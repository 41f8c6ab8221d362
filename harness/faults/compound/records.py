"""Defines the parameters with which chaos adapts a compound fault to the store and to the run, and its evidence."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from splitbrain.harness.cluster import Fault
from splitbrain.harness.faults.fault_type import InvalidParameter
from splitbrain.harness.util.msgspec_race_workaround import make_struct_decoding_thread_safe

FAILOVERS_EVIDENCE = "failover_seconds"  # the key of the failovers that a compound fault has measured
MAX_FAILOVER_SECONDS = 3600
SICKNESS_EVIDENCE = "sick_leader"  # the key of a `Sickness`
CONTROL_EVIDENCE = "served_without_sick_leader"
WAITS_PER_SICKNESS = 2  # for updates with the sick leader, and then without it


@make_struct_decoding_thread_safe
class Sickness(msgspec.Struct, frozen=True):
    """How updates fared under a sick leader; see `sick_leader_scenarios.py`."""

    node: str
    pause_seconds: float  # the longest time without a successful update
    is_outage: bool


@make_struct_decoding_thread_safe
class CompoundParameters(msgspec.Struct, frozen=True, omit_defaults=True):
    """The defaults give the behavior of schedules that lack these parameters."""

    failover_seconds: float | None = None  # what earlier runs have measured
    outlasts_failover: bool = False  # whether a sync is held beyond the store's timeouts before a power cut
    may_stop_clocks: bool = False
    restarts_peers: bool = False  # whether the other nodes restart before a node that is far behind returns
    outage_seconds: float | None = None  # set by the run loop, from the recovery timeout

    @property
    def is_adapted(self) -> bool:
        """Scripts that the simulator shares ask this before they deviate, so that stored scenarios replay exactly."""
        return self.failover_seconds is not None

    @classmethod
    def from_fault(cls, fault: Fault) -> CompoundParameters:
        return msgspec.convert(fault.parameters, cls)


def find_invalid_compound_parameters(fault: Fault) -> Iterator[InvalidParameter]:
    for name in ("failover_seconds", "outage_seconds"):
        seconds = fault.parameters.get(name, 0)
        if type(seconds) not in {int, float} or not 0 <= seconds <= MAX_FAILOVER_SECONDS:
            yield InvalidParameter(name, seconds, f"a number from 0 to {MAX_FAILOVER_SECONDS}")
    for name in ("outlasts_failover", "may_stop_clocks", "restarts_peers"):
        if not isinstance(value := fault.parameters.get(name, False), bool):
            yield InvalidParameter(name, value, "true or false")
