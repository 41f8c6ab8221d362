"""Finds the outages under a sick leader (`faults/compound/sick_leader_scenarios.py`).

A *sick* leader runs but cannot work: its disk hangs, or it hears no peer. An outage means that no update succeeds at
any node within the recovery timeout and two client timeouts. The checks of `liveness.py` cannot see that, since they
apply only while no fault is in force.
"""

from __future__ import annotations

from collections.abc import Iterator

from splitbrain.harness.analysis.outages import Extent, Outage
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.faults.compound.catalog import COMPOUND_FAULTS
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import ADVICE_RECOVERY_TIMEOUT, RunLog
from splitbrain.harness.record.sick_periods import list_outages

OUTAGE_RULE = "outage"


def check_sick_leaders(log: RunLog) -> Iterator[Outage]:
    for period in list_outages(log):
        kind, node = period.fault.kind, period.sickness.node
        sickness = COMPOUND_FAULTS[kind].sickness.format(node)
        lines = [f"no update succeeded for {period.sickness.pause_seconds:.0f} s while {sickness}"]
        if period.has_passed_control:
            lines.append(f"the other nodes served updates once {node} was cut off entirely")
        if kind in log.expected.promised_moves:
            lines.append(f"the adapter declares `{COMPOUND_FAULTS[kind].promise}`")
        evidence = "\n".join([*lines, ADVICE_RECOVERY_TIMEOUT])
        yield Outage(
            Finding(
                Outcome.VIOLATION, Check.LIVENESS, OUTAGE_RULE, kind, node=node, evidence=evidence, at_ns=period.end_ns
            ),
            Extent.UPDATES,
            period.start_ns,
            period.end_ns,
            period.start_ns,
            log.max_outage_ns,
            has_ended=True,
            sick_period=period,
        )
